//! Serves blocked clients in rounds, for as long as there are any.
//!
//! A round takes one linearizable view for all signalled keys, and proposes attempts for their oldest
//! waiters, no more than the keys can serve. The attempts are queued together, so they share log
//! entries. One that loses to another node keeps its place.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::command::data::blocking::{Step, Supplies};
use kvd_core::command::data::wait_queue::Queue;
use kvd_core::lock::Locked as _;
use tokio::time::{Instant, sleep_until};

use super::plan::Heads;
use super::timers::Timers;
use super::{BlockedClients, Served, Waiter};
use crate::env;
use crate::node::{ReadLevel, Reading};
use crate::push::Queued;
use crate::raft::entry::Group;
use crate::server::proposed::BatchError;

/// How often the node checks that it still has a leader, without which no signal would come.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The most rounds that a command yields to, when BLMOVE passes an element from waiter to waiter.
const CHAIN_ROUNDS_MAX: usize = 4;

/// An attempt to propose, or an outcome that needs none.
type Decision = (Arc<Waiter>, Result<Group, Served>);

pub(super) async fn run(blocked: Arc<BlockedClients>) {
    let mut probe_at = Instant::now() + PROBE_INTERVAL;
    let mut timers = Timers::default();
    loop {
        tokio::select! {
            biased;
            () = sleep_until(timers.next(probe_at)) => {
                timers.fire(blocked.awaited());
                if Instant::now() < probe_at {
                    continue;
                }
                if retire(&blocked) {
                    return;
                }
                drop(read_or_release(&blocked).await);
                probe_at = Instant::now() + PROBE_INTERVAL;
            }
            () = blocked.awaited().wake.notified() => {
                let _yielding = std::mem::take(&mut blocked.state.locked().yielding);
                for _ in 0..CHAIN_ROUNDS_MAX {
                    if !round(&blocked, &mut timers).await {
                        break;
                    }
                }
            }
        }
    }
}

/// Returns whether no client is left. The next one then starts a new dispatcher.
fn retire(blocked: &BlockedClients) -> bool {
    let mut state = blocked.state.locked();
    state.has_dispatcher = !state.places.is_empty() || !state.yielding.is_empty();
    !state.has_dispatcher
}

/// A linearizable view. If the node cannot get one, or its shard is fenced, all waiters get the error.
async fn read_or_release(blocked: &BlockedClients) -> Option<Reading> {
    let read = blocked.host.read(ReadLevel::Linearizable, 0).await;
    let error = match (
        read,
        blocked.routing.shared().and_then(|it| it.fence.clone()),
    ) {
        (Ok(reading), None) => return Some(reading),
        (Err(error), _) | (_, Some(error)) => error,
    };
    let served = Served::from(BatchError::from(error));
    let waiters: Vec<_> = (blocked.state.locked().places.values().flatten())
        .map(|place| place.waiter.clone())
        .collect();
    for waiter in waiters {
        waiter.end(served.clone()).await;
    }
    None
}

/// Returns whether it has left something for other waiters.
async fn round(blocked: &Arc<BlockedClients>, timers: &mut Timers) -> bool {
    let (signalled, mut heads) = (blocked.awaited().take_signalled(), Heads::default());
    // A client that blocks from here on is left out, and signals again the changes that it has missed.
    blocked.state.locked().round += 1;
    for queue in signalled {
        let head = next_in(blocked, &queue, 0);
        heads.push(queue, head);
    }
    if heads.is_empty() {
        return false;
    }
    blocked.clients.pause.over(true).await;
    let Some(reading) = read_or_release(blocked).await else {
        return false;
    };
    let planner = blocked.clone();
    let (decisions, supplies) = env::blocking(&*blocked.env.workers, move || {
        plan(&planner, &reading, heads)
    })
    .await
    .unwrap_or_default();
    for (queue, after) in supplies.due {
        timers.set(queue, after);
    }
    let decisions = decisions
        .into_iter()
        .map(|decision| serve(blocked, decision));
    join_all(decisions).await.contains(&true)
}

/// The oldest waiter after a ticket that this round may serve.
fn next_in(
    blocked: &BlockedClients,
    queue: &Queue,
    mut after: u64,
) -> Option<(Queued, Arc<Waiter>)> {
    loop {
        let queued = blocked.awaited().next_in(queue, after)?;
        let state = blocked.state.locked();
        if let Some(Some(place)) = state.places.get(&queued.ticket)
            && place.blocked_in_round < state.round
            && place.waiter.is_waiting()
        {
            return Some((queued, place.waiter.clone()));
        }
        after = queued.ticket;
    }
}

fn plan(blocked: &BlockedClients, reading: &Reading, heads: Heads) -> (Vec<Decision>, Supplies) {
    let redis = blocked.host.reported_redis(&blocked.settings);
    let (mut decisions, mut supplies) = (Vec::new(), Supplies::reporting(redis));
    let next = |queue: &Queue, after| next_in(blocked, queue, after);
    let ownership = match blocked.routing.any().then(|| reading.ownership()) {
        Some(Err(failure)) => {
            blocked.failed_step(failure.into());
            return Default::default();
        }
        read => read.and_then(Result::ok).flatten(),
    };
    for (waiter, step) in heads.plan(reading, ownership, &mut supplies, next) {
        let decision =
            match step.map(|step| step.unwrap_or_else(|failure| blocked.failed_step(failure))) {
                Some(Step::Wait) => continue,
                Some(Step::Reply(reply)) => Err(reply.into()),
                Some(Step::Attempt(args)) if waiter.command.is_read() => Err(Served::Read(args)),
                Some(Step::Attempt(args)) => Ok(waiter.batch(&args)),
                None => Err(Served::Misplaced),
            };
        decisions.push((waiter, decision));
    }
    (decisions, supplies)
}

/// Returns whether it has left something for other waiters.
async fn serve(blocked: &BlockedClients, (waiter, decision): Decision) -> bool {
    let took = match ((waiter.recheck)(), decision) {
        (Err(denied), _) => {
            waiter.end(denied.into()).await;
            false
        }
        (Ok(()), Ok(batch)) => waiter.attempt(&*blocked.host, batch).await,
        (Ok(()), Err(served)) => {
            waiter.end(served).await;
            return false;
        }
    };
    // An unused share causes no change that would signal the key. ONCE uses none for a stored reply.
    let unused = (!took || waiter.command.is_once())
        && blocked.awaited().signal_queues(waiter.queues(), u64::MAX);
    unused
        | blocked
            .awaited()
            .signal(waiter.command.destination().map(|key| (waiter.db, key)))
}
