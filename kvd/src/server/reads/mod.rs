//! Clients' reads: `views` checks each view, `worker` asks for a thread, `claim` for memory, and
//! `executor` runs the commands. The [`Reader`] repeats these steps until the replies stand.

mod claim;
mod executor;
pub(super) mod local;
mod views;
mod worker;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use derive_new::new;
use kvd_core::command::Flags;
use kvd_core::command::replicated::eval::{ScriptOperation, caching_command};
use kvd_core::level::CACHING_LEVEL;
use kvd_core::resp::{Protocol, Reply};
use tokio::time::{Instant, sleep};

pub(super) use self::claim::Claim;
pub(super) use self::executor::ReadExecutor;
use self::executor::{Obstacle, ReadOptions};
pub(super) use self::views::{InlineAccess, ReadAttempts, Views, failed};
pub(super) use self::worker::SHORT_SCAN_KEYS_MAX;
use self::worker::{LongCommands, WorkerGrant, class_of, spend_slice};
use super::cursors::Cursors;
use super::host::{Condition, Host};
use super::logins::Logins;
use super::proposed::BatchError;
use super::replies::{Collector, HeldReply, ReplyStore};
use super::request::Request;
use super::session::{Session, Watched};
use super::writes::{Division, Writer, encode, one_step};
use crate::admission::{Ticket, WorkClass};
use crate::config::Consistency;
use crate::env::{self, Env};
use crate::metrics::Metrics;
use crate::metrics::command_times::CommandTimes;
use crate::raft::entry::{GroupBuilder, Rule};

/// How often a query looks whether its index has been filled.
const QUERY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The most reads that execute at once on an I/O thread.
pub(super) const INLINE_READS_MAX: usize = 64;

/// How the reads of one view relate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// All execute, and their replies are built in memory.
    Transaction,
    /// At least one executes, and as many as fit in memory.
    Pipeline { needs_worker: bool },
}

#[derive(new)]
pub(crate) struct Reader {
    host: Arc<dyn Host>,
    env: Env,
    metrics: Arc<Metrics>,
    logins: Arc<Logins>,
    writer: Arc<Writer>,
    pub(super) views: Views,
    #[new(default)]
    memory_waits: AtomicU64,
    #[new(default)]
    long_commands: LongCommands,
    executor: Arc<ReadExecutor>,
}

impl Reader {
    pub(super) fn replies(&self) -> &Arc<ReplyStore> {
        &self.executor.replies
    }

    pub(super) fn cursors(&self) -> &Arc<Cursors> {
        &self.executor.cursors
    }

    /// How often a read has had to wait for memory.
    pub(super) fn memory_waits(&self) -> u64 {
        self.memory_waits.load(Relaxed)
    }

    pub(super) fn claim(&self, session: &Session, requests: &[Request]) -> Claim {
        Claim::new(
            self.views.admission.clone(),
            session.entry.ticket(class_of(requests), 0),
        )
    }

    /// Finds a place for large replies that were built elsewhere: shared memory, or else the spool.
    pub(super) async fn hold(
        &self,
        replies: Vec<Reply>,
        protocol: Protocol,
        are_applied: bool,
    ) -> Vec<HeldReply> {
        let store = self.replies().clone();
        let bytes = replies.iter().map(Reply::bytes).sum();
        if bytes <= store.room() {
            return replies
                .into_iter()
                .map(|reply| store.in_memory(reply))
                .collect();
        }
        let _overdraft = are_applied.then(|| self.views.admission.reply_overdraft.charge(bytes));
        // The replies exist already, so they are spooled even after a refusal.
        let ticket = Ticket::new(WorkClass::Short, bytes, None);
        let permit = self
            .views
            .admission
            .workers
            .of(ticket.class)
            .take(&ticket, 1)
            .await;
        let held = env::blocking(&*self.env.workers, move || {
            let (_permit, mut collector) = (permit, Collector::new(&store, None, protocol, true));
            replies
                .into_iter()
                .map(|reply| collector.keep(reply))
                .collect()
        });
        held.await.flatten().expect("a worker may spool")
    }

    /// Executes the reads of a transaction. `claim` then covers the replies.
    pub(super) async fn read_together(
        &self,
        session: &mut Session,
        requests: Vec<Request>,
        watched: Watched,
        claim: &Claim,
    ) -> Result<(Vec<Reply>, CommandTimes), BatchError> {
        let built = |held| match held {
            HeldReply::Built(reply, _) => reply,
            HeldReply::Encoded(_) => unreachable!("a transaction has no collector"),
        };
        let (held, times) = self
            .read(session, requests, watched, Mode::Transaction, claim)
            .await?;
        Ok((held.into_iter().map(built).collect(), times))
    }

    /// Executes the first reads of a pipeline. Their replies have the shape of the protocol.
    pub(super) async fn read_some(
        &self,
        session: &mut Session,
        requests: Vec<Request>,
        needs_worker: bool,
    ) -> Result<(Vec<HeldReply>, CommandTimes), BatchError> {
        let claim = self.claim(session, &requests);
        self.read(
            session,
            requests,
            Watched::new(),
            Mode::Pipeline { needs_worker },
            &claim,
        )
        .await
    }

    /// Executes reads on one view. Returns a reply and a time for each that it has executed.
    async fn read(
        &self,
        session: &mut Session,
        mut requests: Vec<Request>,
        mut watched: Watched,
        mode: Mode,
        claim: &Claim,
    ) -> Result<(Vec<HeldReply>, CommandTimes), BatchError> {
        let together = mode == Mode::Transaction;
        // A local read in a transaction must not weaken the consistency of the others.
        let mut specs = requests.iter().map(|request| request.spec);
        let local = !requests.is_empty() && specs.all(|spec| spec.has(Flags::LOCAL));
        // An importer resumes and verifies by these replies, so `--read-level` must not weaken them.
        let is_import = |request: &Request| request.spec.inherits(Flags::LINEARIZABLE);
        let level = if local {
            Consistency::Local
        } else if !session.is_readonly() && requests.iter().any(is_import) {
            Consistency::Linearizable
        } else {
            session.read_level()
        };
        let mut cheap = mode != (Mode::Pipeline { needs_worker: true })
            && requests.len() <= INLINE_READS_MAX
            && requests
                .iter()
                .all(|request| request.spec.is_cheap(request.args.len()));
        let mut has_cached = false;
        let mut attempts = ReadAttempts::new(level);
        let has_query = requests.iter().any(|request| request.spec.is_query());
        let ticket = &Ticket {
            class: self.long_commands.class_of(&requests),
            ..claim.ticket().clone()
        };
        loop {
            let (reading, permit) = self
                .views
                .checked(
                    session,
                    &mut attempts,
                    &requests,
                    (!cheap).then_some(ticket),
                )
                .await?;
            let mut _fetched = Vec::new();
            if let Some(fetcher) = &reading.fetcher
                && !cheap
                && has_several_keys(&requests)
            {
                reading.become_long();
                let groups = [encode(&one_step(&requests), &Watched::new(), Division::Forbidden).0];
                _fetched = Box::pin(fetcher.for_client(&*self.env.workers, &groups)).await;
            }
            let how = ReadOptions {
                memory: claim.reservation(),
                caller: session.script_caller(requests.iter()),
                seed: self.env.random.next(),
                together,
                protocol: session.protocol(),
                may_block: !cheap,
                lists_misses: session.settings().notify_keyspace_events.has_misses(),
                may_log: level != Consistency::Local,
                tracks_scripts: session.tracker.has_tracked_scripts(),
                has_cached,
                user: session.login().restricted().filter(|_| has_query).cloned(),
                user_name: session.login().name.clone(),
                approximates: session.settings().approximate_hnsw,
                arrived: ticket.arrived,
            };
            let outcome = if let Some(WorkerGrant { running, slice }) = permit {
                let executor = self.executor.clone();
                // Reads that wait for the disk need many threads, so their time does not count.
                let is_timed = reading.fetcher.is_none();
                let ran = env::blocking(&*self.env.workers, move || {
                    let began = is_timed.then(Instant::now);
                    let outcome = executor.run(&reading, &requests, &watched, &how);
                    drop((reading, running));
                    let time = began.map_or(Duration::ZERO, |began| began.elapsed());
                    (requests, watched, outcome, time)
                });
                let ran = match slice {
                    Some(slice) => Box::pin(spend_slice(slice, ticket, ran)).await,
                    None => ran.await,
                };
                let outcome;
                let time;
                (requests, watched, outcome, time) = ran.expect("a command's panic is contained");
                if outcome.as_ref().is_ok_and(|seen| seen.obstacle.is_none()) {
                    self.long_commands.record(&requests, time);
                }
                outcome
            } else {
                let run = || self.executor.run(&reading, &requests, &watched, &how);
                let Some(outcome) = self.views.inline(run) else {
                    attempts.keep_barrier();
                    cheap = false;
                    continue;
                };
                drop(reading);
                outcome
            };
            match outcome {
                Ok(seen) if attempts.must_repeat(seen.met_due) => {}
                Ok(seen) if seen.obstacle == Some(Obstacle::MustWait) => {
                    claim.release();
                    Box::pin(sleep(QUERY_POLL_INTERVAL)).await;
                }
                Ok(seen) if seen.obstacle == Some(Obstacle::NeedsWorker) => cheap = false,
                Ok(seen) if seen.obstacle == Some(Obstacle::NeedsMemory) => {
                    self.memory_waits.fetch_add(1, Relaxed);
                    match Box::pin(claim.wait()).await {
                        Ok(()) => cheap = false,
                        Err(error) if together => return Err(error.into()),
                        Err(error) => return Ok((vec![error.into()], vec![0].into())),
                    }
                }
                Ok(seen) if seen.obstacle == Some(Obstacle::NeedsLog) => {
                    claim.release();
                    let count = if together { requests.len() } else { 1 };
                    let logged = &requests[..count];
                    let has_level = self.host.ensure(Condition::Level("eval_ro", CACHING_LEVEL));
                    if Box::pin(has_level).await.is_err() {
                        let (replies, times) =
                            Box::pin(self.writer.propose_whole(session, logged, &watched)).await?;
                        let held = |(request, reply): (&Request, Reply)| match mode {
                            Mode::Transaction => reply.into(),
                            Mode::Pipeline { .. } => {
                                request.shaped(reply, session.protocol()).into()
                            }
                        };
                        return Ok((logged.iter().zip(replies).map(held).collect(), times));
                    }
                    Box::pin(self.cache_scripts(session, logged)).await;
                    has_cached = true;
                }
                Ok(seen) if seen.aborted => return Err(BatchError::Aborted),
                Ok(seen) => {
                    session.tracker.note_script_reads(&seen.script_reads);
                    for cursor in seen.cursors {
                        cursor.keep();
                    }
                    self.metrics.looked_up(seen.lookups);
                    for (db, key) in &seen.missed {
                        self.host.audience().topics.notify(*db, "keymiss", key);
                    }
                    let checked = requests.iter().zip(seen.replies);
                    let replies = checked
                        .map(|(request, reply)| {
                            self.logins
                                .recheck(session, request)
                                .err()
                                .map_or(reply, HeldReply::from)
                        })
                        .collect();
                    return Ok((replies, seen.times));
                }
                Err(error) => return Err(self.host.read_failed(&error).into()),
            }
        }
    }

    /// Adds the scripts of EVAL_RO requests to the replicated cache. They can also run if that fails.
    async fn cache_scripts(&self, session: &mut Session, requests: &[Request]) {
        let mut group = GroupBuilder::new(Rule::Each);
        for request in requests
            .iter()
            .filter(|request| request.spec.script_operation() == Some(ScriptOperation::Body))
        {
            if let Some(body) = request.args.slices().get(1) {
                group.command(&caching_command(body));
            }
        }
        let proposed = self.host.propose(group.finish()).await;
        session.record_write(proposed.index());
    }
}

fn has_several_keys(requests: &[Request]) -> bool {
    match requests {
        [only] => only.spec.keys_of(&only.args.slices()).nth(1).is_some(),
        _ => true,
    }
}
