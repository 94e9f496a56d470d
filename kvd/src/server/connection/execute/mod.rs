//! Executes a batch, segment by segment. Usually the whole batch is one segment.
//!
//! Every segment is checked, placed, tracked, executed and answered. Whatever keeps a step from executing
//! replaces it by its reply, and the remaining steps form the next segment.
//!
//! A connection has one proposal in flight. Its local effects follow that proposal, in order.

mod answers;
mod blocking;
mod inline_reads;
mod local;
mod reads;
mod redirect;
mod segment;
mod sync;
mod window;
mod writes;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kvd_core::command::{Flags, Role};
use kvd_core::resp::Reply;
use tokio::time::Instant;

use self::answers::{Executed, answer, refuse, refuse_commands};
use self::segment::{ProposalRules, Segment};
use self::writes::StepProposer;
use super::batch::{Batch, BatchStep, commands};
use super::cut_off::CutOffGuard;
use super::output::ReplyWriter;
use super::pause::{PauseEnd, Paused, unless_paused};
use super::slots::Hold;
use super::socket::{Activity, Disconnected, Socket};
use crate::admission::limits::OWN_REQUEST_BYTES;
use crate::outcome::{self, Fate};
use crate::server::departed::LookCount;
use crate::server::host::Condition;
use crate::server::proposed::BatchError;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// Executes the batches of one connection.
pub(super) struct BatchExecutor {
    shared: Arc<Shared>,
    proposer: StepProposer,
}

impl BatchExecutor {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        BatchExecutor {
            proposer: StepProposer::new(shared.writer.clone()),
            shared,
        }
    }

    /// Executes all steps and encodes their replies. If the client `is_alone`, no other has just sent input.
    pub(super) async fn execute(
        &mut self,
        session: &mut Session,
        output: &mut ReplyWriter,
        batch: &mut Batch,
        is_alone: bool,
    ) -> Result<(), Disconnected> {
        let shared = &*self.shared;
        let Some(last) = batch.steps().last() else {
            return Ok(());
        };
        let ended_by = last
            .request()
            .filter(|_| last.runs_alone())
            .map(|request| request.spec);
        let read_at = shared.departed.looks();
        if !is_alone
            && output.socket().is_close_reported()
            && batch.steps().iter().any(BatchStep::writes)
        {
            // The other connections that have input read it first, and one look serves them all.
            tokio::task::yield_now().await;
        }
        let rules = begin(shared, session, output.socket(), batch.steps(), read_at);
        self.proposer.begin_batch();
        let mut running = RunningBatch {
            shared,
            proposer: &mut self.proposer,
            rules,
            is_large: batch.bytes() > OWN_REQUEST_BYTES,
            hold: Hold::default(),
        };
        while let [first, ..] = batch.steps() {
            if let BatchStep::Reply(reply) = first {
                output.put(reply, session.protocol());
                batch.discard(1);
                output.socket().flush_if_large().await?;
            } else if session.entry.is_killed() {
                abandon(session, batch);
            } else if let Some(segment) = running.prepare(session, output.socket(), batch).await {
                running.execute(session, output, batch, segment).await?;
            }
        }
        output.socket().set_activity(Activity::Planning);
        output.socket().end_writes();
        if let Some(spec) = ended_by {
            session.report_state(spec.name);
            session.reset_caching_flag(Some(spec));
        }
        Ok(())
    }
}

/// Gives a batch its place among the waiters and the writes of closed connections. Returns the rules of
/// its proposals, if it has writes.
fn begin<'a>(
    shared: &'a Shared,
    session: &mut Session,
    socket: &mut Socket,
    steps: &[BatchStep],
    read_at: LookCount,
) -> Option<ProposalRules<'a>> {
    report_last_command(session, steps);
    // These requests may have arrived after the last barrier began.
    session.forget_barrier();
    let has_writes = steps.iter().any(BatchStep::writes);
    let blocking = match steps.last() {
        Some(BatchStep::Blocking(request)) => Some(request),
        _ => None,
    };
    if has_writes || blocking.is_some() {
        session.arrival.renew(&shared.blocked);
    }
    if has_writes || blocking.is_some_and(|request| request.spec.is_write()) {
        let requests = steps.iter().flat_map(BatchStep::requests);
        shared
            .departed
            .begin_batch(&session.entry, requests, read_at);
        socket.begin_writes();
    }
    has_writes.then(|| ProposalRules::new(&*shared.host, &shared.blocked, session, steps))
}

/// Drops the steps that are left, and closes the connection after the replies so far.
fn abandon(session: &mut Session, batch: &mut Batch) {
    session.close();
    batch.discard(batch.len());
}

/// Abandons a batch that begins with a blocking command, whose client may still read.
fn withdraw(session: &mut Session, batch: &mut Batch) {
    abandon(session, batch);
    batch.push(BatchStep::Reply(outcome::withdrawn()));
}

/// What the segments of one batch share.
struct RunningBatch<'a> {
    shared: &'a Shared,
    proposer: &'a mut StepProposer,
    rules: Option<ProposalRules<'a>>,
    is_large: bool,
    /// The time that a slot's move has held the next segment.
    hold: Hold,
}

impl RunningBatch<'_> {
    /// Chooses the next segment, and waits for its memory. `None` if it has to be chosen again, because a
    /// pause or a refusal has come in between.
    async fn prepare(
        &mut self,
        session: &mut Session,
        socket: &mut Socket,
        batch: &mut Batch,
    ) -> Option<Segment> {
        let shared = self.shared;
        let steps = batch.steps();
        let mut proposal = self
            .proposer
            .next_proposal(self.rules.as_mut(), session, steps);
        socket.forget_silence();
        if let Some(pop) = steps[0].attempt() {
            socket.set_activity(Activity::Watching);
            let behind = &steps[1..proposal.map_or(1, Segment::len)];
            let saves_commit = behind.iter().any(BatchStep::writes)
                && Box::pin(blocking::is_worth_trying(shared, session, socket, pop)).await;
            if !saves_commit {
                steps[0] = BatchStep::Blocking(pop.clone());
                proposal = None;
            }
        }
        let segment = proposal.unwrap_or_else(|| segment::unlogged(steps));
        socket.set_activity(match steps[0] {
            BatchStep::Local(..) | BatchStep::Blocking(_) => Activity::Waiting,
            _ => Activity::Watching,
        });
        if self.rules.is_some()
            && !steps
                .iter()
                .flat_map(BatchStep::requests)
                .any(|request| request.spec.is_write())
        {
            socket.end_writes();
        }
        let steps = &mut steps[..segment.len()];
        if !matches!(segment, Segment::Proposal(_)) {
            // Other steps may take any time, and are not copied.
            socket.end_requests();
        } else if self.is_large {
            let bytes = steps.iter().map(BatchStep::bytes).sum();
            Box::pin(socket.reserve_for_proposal(bytes)).await;
        }
        // The earlier segments may have taken long, so the pause and the user are checked again.
        if shared.clients.pause.any()
            && let Some(paused) = Box::pin(Paused::of_steps(shared, session, steps)).await
        {
            match Box::pin(paused.wait(shared, session, socket)).await {
                PauseEnd::Resumed => session.arrival.renew(&shared.blocked),
                PauseEnd::Closed => abandon(session, batch),
                PauseEnd::Withdrawn => withdraw(session, batch),
            }
            return None;
        }
        (!refuse_denied(shared, session, steps)).then_some(segment)
    }

    /// Executes `segment`. Its steps that are not answered stay in the batch.
    async fn execute(
        &mut self,
        session: &mut Session,
        output: &mut ReplyWriter,
        batch: &mut Batch,
        segment: Segment,
    ) -> Result<(), Disconnected> {
        let shared = self.shared;
        let steps = &mut batch.steps()[..segment.len()];
        if let [step @ BatchStep::Blocking(_)] = steps {
            Box::pin(blocking::execute(shared, session, output, step)).await?;
            // The commands of a client that has gone while it waited are not executed.
            batch.discard(if session.is_closing() { batch.len() } else { 1 });
            session.forget_barrier();
            session.arrival.renew(&shared.blocked);
            report_last_command(session, batch.steps());
            return Ok(());
        }
        let started = Instant::now();
        if redirect::may_refuse(shared, session, steps) {
            let refusals = Box::pin(redirect::refusals(shared, session, steps, &mut self.hold));
            let refusals = output.socket().watching(refusals).await;
            if refuse_misplaced(shared, session, steps, refusals, started) {
                return Ok(());
            }
        }
        let is_wait = steps[0].is_wait();
        let guard = cut_off_guard(session, segment, steps);
        let proposer = &mut *self.proposer;
        let ran = guard
            .run(pin!(run(
                shared, proposer, session, output, batch, segment, started
            )))
            .await??;
        match ran {
            Ok(()) if is_wait => session.arrival.renew(&shared.blocked),
            Ok(()) | Err(BatchError::Recalled) => {}
            Err(_) if session.entry.is_killed() => return Err(Disconnected),
            Err(BatchError::Misplaced) => {
                Box::pin(self.hold.back_off()).await;
                return Ok(());
            }
            Err(BatchError::Withdrawn) => withdraw(session, batch),
            Err(error)
                if error.only_delays_attempt()
                    && let Some(pop) = batch.steps()[0].attempt() =>
            {
                // Alone, the pop waits for a leader outside the proposer's queue.
                let pop = pop.clone();
                batch.steps()[0] = BatchStep::Blocking(pop);
            }
            Err(error) => {
                let steps = batch.steps();
                Box::pin(recover(shared, session, steps, segment, error, started)).await;
            }
        }
        self.hold = Hold::default();
        Ok(())
    }
}

/// Answers some steps of `segment`, unless apply cuts it before the first. After a `BatchError`, all
/// of them are still in the batch.
async fn run(
    shared: &Shared,
    proposer: &mut StepProposer,
    session: &mut Session,
    output: &mut ReplyWriter,
    batch: &mut Batch,
    segment: Segment,
    started: Instant,
) -> Result<Result<(), BatchError>, Disconnected> {
    let is_bulk = batch.is_bulk();
    let all = &*batch.steps();
    let steps = &all[..segment.len()];
    if (steps[0].runs_alone() || steps[0].is_wait())
        && let Some(request) = steps[0].request()
    {
        output.socket().report_running(request);
    }
    let table = &shared.host.audience().tracking;
    let probe = match &steps[0] {
        step @ BatchStep::Transaction(_) => {
            session.tracker.probe_transaction(table, step.requests())
        }
        _ => None,
    };
    if probe.is_none() {
        session.tracker.track_all(commands(steps));
    }
    // What scripts read is known only afterwards, so a probe covers all keys meanwhile.
    let scripts = session.tracker.probe_scripts(table);
    let executed = match (segment, &steps[0]) {
        (Segment::Reads(len), _) => {
            let answered = reads::answer_some(shared, session, output, batch, len, started).await;
            session.tracker.settle_scripts(scripts);
            return answered;
        }
        (Segment::Proposal(_), _) if shared.clients.is_too_late_to_write() => {
            Err(outcome::stopping().into())
        }
        (Segment::Proposal(len), _) => {
            let is_heavy = output.take_has_spooled_write();
            let socket = output.socket();
            let client = session.entry.cancellation.clone();
            let proposal =
                pin!(proposer.propose(session, all, len, is_heavy, socket.memory.waited()));
            let proposal = pin!(unless_paused(&shared.clients, &client, proposal));
            let proposed = match is_bulk.then(|| shared.admission.try_read_ahead()).flatten() {
                _ if steps[0].attempt().is_some() => {
                    Box::pin(blocking::unless_withdrawn(socket, &client, proposal)).await
                }
                Some(_grant) => Box::pin(socket.reading_ahead(proposal)).await,
                None => socket.watching(proposal).await,
            };
            socket.end_requests();
            proposed.map(Option::unwrap_or_default)
        }
        (Segment::Single, BatchStep::Local(..)) => {
            return local::answer(shared, session, output, batch.pop())
                .await
                .map(Ok);
        }
        (Segment::Single, step) => {
            Box::pin(reads::read_transaction(
                &shared.reader,
                session,
                output.socket(),
                step,
            ))
            .await?
        }
    };
    session.tracker.settle_scripts(scripts);
    let executed: Executed = match executed {
        Ok(executed) => executed,
        Err(error) => return Ok(Err(error)),
    };
    if executed.steps == batch.len()
        && matches!(batch.steps().last(), Some(BatchStep::Command(last)) if last.changes_index())
    {
        // Its reply may wait long for the deletion of documents.
        output.socket().set_activity(Activity::Waiting);
        output.socket().end_writes();
    }
    answer(shared, session, output, batch, executed, probe, started)
        .await
        .map(Ok)
}

/// Shows the last of `steps` in CLIENT LIST, if it is a read or a write.
#[inline]
fn report_last_command(session: &Session, steps: &[BatchStep]) {
    if let Some(BatchStep::Command(request)) = steps.last() {
        session.entry.info().command = request.spec.name;
    }
}

fn cut_off_guard(session: &Session, segment: Segment, steps: &[BatchStep]) -> CutOffGuard {
    let needs_quorum = || {
        steps[0]
            .commands()
            .any(|request| session.needs_quorum(request.spec))
    };
    match (segment, &steps[0]) {
        (Segment::Proposal(_), _) => CutOffGuard::new(session, true),
        (Segment::Reads(_), _) => CutOffGuard::new(session, needs_quorum()),
        (_, BatchStep::Local(request, _)) => {
            CutOffGuard::only_if(session, request.spec.is(Role::Watch))
        }
        (Segment::Single, _) => CutOffGuard::only_if(session, needs_quorum()),
    }
}

/// Replaces the steps that have a refusal, and returns whether there are any.
fn refuse_misplaced(
    shared: &Shared,
    session: &Session,
    steps: &mut [BatchStep],
    refusals: Vec<Option<Reply>>,
    started: Instant,
) -> bool {
    let has_refusals = refusals.iter().any(Option::is_some);
    for (step, refusal) in steps.iter_mut().zip(refusals) {
        match (&step, refusal) {
            (_, None) => {}
            // It counts on the node that executes it.
            (BatchStep::Command(_), Some(reply)) => *step = BatchStep::Reply(reply),
            (_, Some(reply)) => refuse(&shared.stats, session, step, reply, started.elapsed()),
        }
    }
    has_refusals
}

/// Gives `error` to the steps that it concerns. A batch is not atomic, so the others execute again.
async fn recover(
    shared: &Shared,
    session: &mut Session,
    all: &mut [BatchStep],
    segment: Segment,
    error: BatchError,
    started: Instant,
) {
    let error = match error {
        BatchError::UserChanged => match shared.host.ensure(Condition::UsersConfirmed).await {
            Ok(()) => return check_confirmed(shared, session, all),
            Err(reply) => BatchError::Other(reply),
        },
        BatchError::Overloaded => {
            // The rest of the pipeline is refused too, so that its writes have no gap.
            session.entry.cancellation.cancel();
            BatchError::Overloaded
        }
        other => other,
    };
    let is_cause: fn(&BatchStep) -> bool = match error {
        BatchError::Aborted => |step| step.watched().is_some(),
        BatchError::DiskFull(_) => |step| {
            step.commands()
                .any(|request| request.spec.has(Flags::DENYOOM))
        },
        BatchError::Busy(_) => BatchStep::writes,
        _ => |_| false,
    };
    let steps = &mut all[..segment.len()];
    let is_concerned = if steps.iter().any(is_cause) {
        is_cause
    } else {
        |step: &BatchStep| step.has_commands() || step.watched().is_some()
    };
    let reply = error.into_reply();
    if matches!(segment, Segment::Proposal(_))
        && session.entry.cancellation.is_closed()
        && outcome::fate(&reply) == Some(Fate::NotDone)
    {
        shared.departed.record_drop(&reply);
    }
    refuse_commands(&shared.stats, session, steps, is_concerned, &reply, started);
}

/// Checks all commands against the confirmed users. Those include every change that was acknowledged
/// before the requests arrived, so the leader need not check again.
fn check_confirmed(shared: &Shared, session: &mut Session, steps: &mut [BatchStep]) {
    refuse_denied(shared, session, steps);
    for part in steps.iter_mut().flat_map(BatchStep::parts_mut) {
        if let BatchStep::Command(request) = part {
            request.grant = None;
        }
    }
}

/// Refuses the requests that a change of the user has made forbidden, and returns whether there are
/// any. As in Redis, one in a transaction fails alone.
#[inline]
fn refuse_denied(shared: &Shared, session: &mut Session, steps: &mut [BatchStep]) -> bool {
    session.refresh_login();
    let mut has_denials = false;
    for part in steps.iter_mut().flat_map(BatchStep::parts_mut) {
        if let Some(request) = part.request()
            && let Err(denied) = shared.logins.recheck(session, request)
        {
            refuse(&shared.stats, session, part, denied, Duration::ZERO);
            has_denials = true;
        }
    }
    has_denials
}
