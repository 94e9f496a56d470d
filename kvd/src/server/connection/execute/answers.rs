//! Completes the steps whose reads and writes have executed: performs their local effects, counts
//! them and sends their replies.
//!
//! The local commands of a transaction thus follow its reads and writes. An aborted or refused
//! transaction is replaced by its reply, so it has no effect.

use std::time::Duration;
use std::vec::IntoIter;

use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::local;
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::metrics::command_times::{CommandTimes, sum_of};
use crate::push::Probe;
use crate::raft::apply::entries::outcome::aborted;
use crate::raft::apply::scripts::messages;
use crate::server::connection::batch::{Batch, BatchStep, TransactionStep, commands};
use crate::server::connection::indexes::finish_index_change;
use crate::server::connection::output::ReplyWriter;
use crate::server::connection::socket::Disconnected;
use crate::server::host::{Host, internal};
use crate::server::reads::Claim;
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;
use crate::server::stats::{Stats, Took};

/// The results of the first steps of a batch.
#[derive(Default)]
pub(super) struct Executed {
    pub(super) steps: usize,
    /// One for each of their reads and writes.
    pub(super) replies: Vec<Reply>,
    pub(super) times: CommandTimes,
    /// The memory of a transaction's reads.
    pub(super) claim: Option<Claim>,
}

/// `probe` belongs to a transaction that changes the client's tracking.
pub(super) async fn answer(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    batch: &mut Batch,
    mut executed: Executed,
    mut probe: Option<Probe<'_>>,
    started: Instant,
) -> Result<(), Disconnected> {
    let steps = &mut batch.steps()[..executed.steps];
    refuse_aborted(&shared.stats, session, steps, &mut executed);
    if let (Some(BatchStep::Command(last)), Some(reply @ Reply::Ok)) =
        (steps.last(), executed.replies.last_mut())
        && last.changes_index()
    {
        *reply = Box::pin(finish_index_change(session, &shared.reader, last)).await;
    }
    let share = started.elapsed() / executed.replies.len().max(1) as u32;
    // A leader of an earlier release reports no times. The shares at least show a slow batch.
    executed.times.complete(executed.replies.len(), share);
    let times = executed.times.as_nanos();
    let failures = executed.replies.iter().map(messages::is_error);
    shared
        .stats
        .count(session, commands(steps).zip(failures), times, share);

    // The effects of committed writes must not depend on the socket, so they come before any output.
    // Only many long local replies are sent in between.
    let mut results = executed.replies.into_iter();
    let mut replies = Vec::with_capacity(executed.steps);
    let mut local_bytes = 0;
    let mut sent = Ok(());
    for _ in 0..executed.steps {
        let reply = match batch.pop() {
            BatchStep::Reply(reply) => reply,
            BatchStep::Command(request) => {
                next_reply(&*shared.host, session, &request, &mut results)
            }
            BatchStep::Transaction(transaction) => {
                if transaction.runs_alone {
                    // HELLO writes to the socket, and other reads must not wait for that.
                    executed.claim = None;
                }
                let probe = probe.take();
                let first = times.len() - results.len();
                let finished =
                    finish_transaction(shared, session, output, &transaction, &mut results, probe);
                let (reply, bytes, local_time) = Box::pin(finished).await;
                local_bytes += bytes;
                let own = &times[first..times.len() - results.len()];
                let took = Took {
                    latency: share * own.len().max(1) as u32,
                    execution: sum_of(own) + local_time,
                };
                let step = BatchStep::Transaction(transaction);
                count(&shared.stats, session, &step, &reply, took);
                reply
            }
            step @ (BatchStep::Local(..) | BatchStep::Blocking(_)) => {
                let reply = local::perform_step(shared, session, output, step).await;
                let reply = reply.expect("a command without a reply runs alone");
                local_bytes += reply.bytes();
                reply
            }
        };
        replies.push(reply);
        if local_bytes > OWN_REPLY_BYTES {
            local_bytes = 0;
            let replies = std::mem::take(&mut replies);
            if sent.is_ok() {
                sent =
                    Box::pin(output.send(session, &shared.reader, replies, executed.claim.take()))
                        .await;
            }
        }
    }
    sent?;
    output
        .send(session, &shared.reader, replies, executed.claim)
        .await
}

/// Replaces the transaction that apply has skipped for its watched keys, and removes its results.
fn refuse_aborted(
    stats: &Stats,
    session: &Session,
    steps: &mut [BatchStep],
    executed: &mut Executed,
) {
    let Some(position) = steps.iter().position(|step| step.watched().is_some()) else {
        return;
    };
    let first = commands(&steps[..position]).count();
    if executed.replies.get(first) == Some(&aborted()) {
        let skipped = first..first + steps[position].commands().count();
        executed
            .times
            .remove(|position| skipped.contains(&position));
        executed.replies.drain(skipped);
        refuse(
            stats,
            session,
            &mut steps[position],
            Reply::NullArray,
            Duration::ZERO,
        );
    }
}

/// Takes the result of `request`, and publishes the messages that have returned with it.
#[inline]
fn next_reply(
    host: &dyn Host,
    session: &Session,
    request: &Request,
    results: &mut IntoIter<Reply>,
) -> Reply {
    let (reply, returned) = messages::detach(results.next().unwrap_or_else(internal));
    for message in returned {
        host.publish(message);
    }
    request.shaped(reply, session.protocol())
}

/// Returns the reply of EXEC, the bytes that local commands have added to it, and their execution time.
async fn finish_transaction(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    transaction: &TransactionStep,
    results: &mut IntoIter<Reply>,
    probe: Option<Probe<'_>>,
) -> (Reply, usize, Duration) {
    let mut all = Vec::with_capacity(transaction.parts.len());
    let mut local_bytes = 0;
    let mut local_time = Duration::ZERO;
    for part in &transaction.parts {
        if transaction.is_shown_late
            && let Some(request) = part.request()
        {
            shared.stats.feed_monitors(session, request);
        }
        match part {
            BatchStep::Reply(denied) => all.push(denied.clone()),
            BatchStep::Command(request) => {
                if probe.is_some() {
                    session.tracker.track_probed(request);
                }
                let reply = next_reply(&*shared.host, session, request, results);
                if let Some(prefix) = reply.error_prefix() {
                    shared.stats.metrics.error(prefix);
                }
                all.push(reply);
            }
            BatchStep::Local(request, _) => {
                let (replies, time) = local::perform_queued(shared, session, output, request).await;
                local_time += time;
                local_bytes += replies.iter().map(Reply::bytes).sum::<usize>();
                all.extend(replies);
            }
            BatchStep::Blocking(_) | BatchStep::Transaction(_) => unreachable!("neither is queued"),
        }
    }
    if let Some(probe) = probe {
        probe.commit();
    }
    (Reply::Array(all), local_bytes, local_time)
}

/// Reports the end of a step.
fn count(stats: &Stats, session: &Session, step: &BatchStep, reply: &Reply, took: Took) {
    if let BatchStep::Transaction(transaction) = step
        && transaction.is_shown_late
    {
        stats.feed_monitors(session, &transaction.exec);
    }
    if let Some(request) = step.request() {
        stats.count_one(session, request, reply.is_error(), took);
    }
}

/// Replaces a step that will not execute by its reply.
pub(super) fn refuse(
    stats: &Stats,
    session: &Session,
    step: &mut BatchStep,
    reply: Reply,
    waited: Duration,
) {
    count(stats, session, step, &reply, Took::waiting(waited));
    *step = BatchStep::Reply(reply);
}

/// Refuses the steps for which `is_concerned` holds. They share the time since `started`.
pub(super) fn refuse_commands(
    stats: &Stats,
    session: &Session,
    steps: &mut [BatchStep],
    is_concerned: fn(&BatchStep) -> bool,
    reply: &Reply,
    started: Instant,
) {
    let concerned: Vec<&mut BatchStep> =
        steps.iter_mut().filter(|step| is_concerned(step)).collect();
    assert!(
        !concerned.is_empty(),
        "the segment would fail again for ever"
    );
    let took = started.elapsed() / concerned.len() as u32;
    for step in concerned {
        refuse(stats, session, step, reply.clone(), took);
    }
}
