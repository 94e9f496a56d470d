//! Proposes a command batch as far as it passes no woken worker, and then lets those workers go first.

use std::sync::Mutex;

use kvd_core::level::STEP_DETAILS_LEVEL;
use kvd_core::lock::Locked as _;
use tokio::time::timeout;

use super::woken::{Command, Passing, WokenKeys, signal_written};
use super::{BlockedClients, YIELD_TIME_MAX, Yields};
use crate::raft::entry::Group;
use crate::raft::steps::{StepCondition, StepMark, StepMarks};
use crate::server::proposed::{Extent, Proposed};

/// Where the steps of a command batch come from.
pub(crate) trait Pusher {
    /// For a command that begins a step, the ticket of the batch in which its connection has it.
    fn step_at(&self, position: usize) -> Option<u64>;

    fn yields(&self) -> &Mutex<Yields>;
}

/// Where a proposal may end for a waiter.
#[derive(Default)]
struct Boundaries {
    /// The position of the step that it has been ended before, and the ticket of that step's waiter.
    end: Option<(usize, u64)>,
    /// The oldest waiter of each queue that its conditions refer to.
    waiters: Vec<u64>,
}

impl BlockedClients {
    /// Proposes the first steps of `group`. As in Redis, the clients that they unblock come before the
    /// next command of their sender.
    pub(crate) async fn propose(&self, mut group: Group, pusher: &impl Pusher) -> Proposed {
        let mut boundaries = Boundaries::default();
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
        let record = |waiter, had_job| {
            let mut yields = pusher.yields().locked();
            yields.record(waiter, self.next_ticket(), had_job);
        };
        match (&*extent, boundaries.end) {
            (Extent::BeforeWaiters(Some(queue)), _) => {
                if let Some(waiter) = boundaries.waiters.get(*queue) {
                    record(*waiter, true);
                }
            }
            (Extent::Whole, Some((position, waiter))) if position == replies.len() => {
                *extent = Extent::BeforeWaiters(None);
                record(waiter, false);
            }
            _ => {}
        }
        let has_ended = matches!(extent, Extent::BeforeWaiters(_));
        if self.awaited().any() && signal_written(self, &sent, *index) {
            let mut patience = YIELD_TIME_MAX;
            if has_ended {
                // The next step could remove the job, so it waits as long as an attempt can take.
                let settings = self.settings.get();
                patience += settings.hold + settings.write_timeout;
            }
            let _ = timeout(patience, Box::pin(self.yield_to_waiters(has_ended))).await;
        }
        proposed
    }

    /// Ends `group` before the first step that must wait for a worker, and gives earlier steps their
    /// conditions.
    fn set_boundaries(&self, group: &mut Group, pusher: &impl Pusher) -> Boundaries {
        let yields = pusher.yields().locked();
        let allows_conditions =
            group.is_divisible() && self.host.feature_level() >= STEP_DETAILS_LEVEL;
        let mut woken = WokenKeys::new(self, &yields, allows_conditions);
        let (conditions, end) = passing_steps(group, pusher, &mut woken);
        let mut boundaries = Boundaries {
            end,
            waiters: Vec::new(),
        };
        if let Some((position, _)) = end {
            group.truncate(position);
        } else if conditions.is_empty() {
            return boundaries;
        }
        let mut marks = match &group.steps {
            Some(steps) => steps.first(group.len()),
            None if conditions.is_empty() => return boundaries,
            // Without marks, each command of a divisible batch is a step.
            None => StepMarks::new(&vec![StepMark::Begins; group.len()], None).first(group.len()),
        };
        if !conditions.is_empty() {
            let (queues, waiters) = woken.queues.into_iter().unzip();
            marks.details.queues = queues;
            boundaries.waiters = waiters;
        }
        for (position, condition) in conditions {
            marks.require(position, condition);
        }
        group.steps = Some(marks.finish());
        boundaries
    }
}

/// The conditions of the steps that may pass a waiter, by position, and [`Boundaries::end`].
fn passing_steps(
    group: &Group,
    pusher: &impl Pusher,
    woken: &mut WokenKeys<'_>,
) -> (Vec<(usize, StepCondition)>, Option<(usize, u64)>) {
    let mut conditions = Vec::new();
    let mut commands = Command::all(group);
    let mut step = Vec::new();
    let mut position = 0;
    while let Some(first) = commands.next() {
        let batch = pusher.step_at(position).expect("the last step has ended");
        let further = (position + 1..group.len())
            .take_while(|next| pusher.step_at(*next).is_none())
            .count();
        step.clear();
        step.push(first);
        step.extend(commands.by_ref().take(further));
        match woken.add(&step, batch) {
            Some(Passing::Waits(waiter)) => return (conditions, Some((position, waiter))),
            Some(Passing::If(condition)) => conditions.push((position, condition)),
            None => {}
        }
        position += step.len();
    }
    (conditions, None)
}
