//! Proposes a command batch as far as it passes no woken worker, and then lets those workers go first.

use std::sync::Mutex;

use kvd_core::level::STEP_DETAILS_LEVEL;
use kvd_core::lock::Locked as _;
use tokio::time::timeout;

use super::woken::{Command, Passing, WokenKeys, signal_written};
use super::{BlockedClients, YIELD_TIME_MAX, Yields};
use crate::raft::entry::Group;
use crate::raft::steps::{StepMark, StepMarks};
use crate::server::proposed::{Extent, Proposed};

/// Where the steps of a command batch come from.
pub(crate) trait Pusher {
    /// For a command that begins a step, the ticket of the batch in which its connection has it.
    fn step_at(&self, position: usize) -> Option<u64>;

    fn yields(&self) -> &Mutex<Yields>;
}

/// A step that may pass a waiter.
struct Boundary {
    position: usize,
    /// The ticket of the step's batch.
    batch: u64,
    passing: Passing,
}

impl BlockedClients {
    /// Proposes the first steps of `group`. As in Redis, the clients that they unblock come before the
    /// next command of their sender.
    pub(crate) async fn propose(&self, mut group: Group, pusher: &impl Pusher) -> Proposed {
        let mut boundaries = Vec::new();
        if group.len() > 1 && self.awaited().any() {
            boundaries = self.set_boundaries(&mut group, pusher);
        }
        let sent = group.clone();
        let mut proposed = self.host.propose(group).await;
        let Proposed::Executed {
            index,
            extent,
            replies,
            ..
        } = &mut proposed
        else {
            return proposed;
        };
        let reached = boundaries
            .iter()
            .find(|boundary| boundary.position == replies.len());
        if reached.is_some() && *extent == Extent::Whole {
            *extent = Extent::BeforeWaiters;
        }
        let has_ended = *extent == Extent::BeforeWaiters;
        if let Some(boundary) = reached.filter(|_| has_ended) {
            let mut yields = pusher.yields().locked();
            yields.record(boundary.passing.waiter, boundary.batch, self.next_ticket());
        }
        if self.awaited().any() && signal_written(self, &sent, *index) {
            let mut patience = YIELD_TIME_MAX;
            if has_ended {
                // The next step could remove the job, so it waits as long as an attempt can take.
                let settings = self.settings.get();
                patience += settings.hold + settings.write_timeout;
            }
            let _ = timeout(patience, Box::pin(self.yield_to_waiters())).await;
        }
        proposed
    }

    /// Ends `group` before the first step that must wait for a worker, and gives earlier steps their
    /// conditions. Returns all those steps.
    fn set_boundaries(&self, group: &mut Group, pusher: &impl Pusher) -> Vec<Boundary> {
        let yields = pusher.yields().locked();
        let allows_conditions =
            group.is_divisible() && self.host.feature_level() >= STEP_DETAILS_LEVEL;
        let mut woken = WokenKeys::new(self, &yields, allows_conditions);
        let boundaries = find_boundaries(group, pusher, &mut woken);
        let Some(last) = boundaries.last() else {
            return boundaries;
        };
        if last.passing.condition.is_none() {
            group.truncate(last.position);
        }
        let mut conditions = boundaries
            .iter()
            .filter_map(|boundary| Some((boundary.position, boundary.passing.condition?)))
            .peekable();
        let has_conditions = conditions.peek().is_some();
        if has_conditions && group.steps.is_none() {
            group.steps = Some(StepMarks::new(&vec![StepMark::Begins; group.len()], None));
        }
        if let Some(steps) = &group.steps {
            let mut marks = steps.first(group.len());
            for (position, condition) in conditions {
                marks.require(position, condition);
            }
            if has_conditions {
                marks.details.queues = woken.queues;
            }
            group.steps = Some(marks.finish());
        }
        boundaries
    }
}

/// The steps that may pass a waiter, up to the first that has no condition.
fn find_boundaries(
    group: &Group,
    pusher: &impl Pusher,
    woken: &mut WokenKeys<'_>,
) -> Vec<Boundary> {
    let mut boundaries = Vec::new();
    let mut commands = Command::all(group);
    let mut step = Vec::new();
    let mut position = 0;
    while let Some(first) = commands.next() {
        let batch = pusher.step_at(position).expect("the last step has ended");
        let len = (position + 1..group.len())
            .take_while(|next| pusher.step_at(*next).is_none())
            .count();
        step.clear();
        step.push(first);
        step.extend(commands.by_ref().take(len));
        if let Some(passing) = woken.add(&step, batch) {
            boundaries.push(Boundary {
                position,
                batch,
                passing,
            });
            if passing.condition.is_none() {
                break;
            }
        }
        position += step.len();
    }
    boundaries
}
