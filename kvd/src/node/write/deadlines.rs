//! The deadlines of command batches, and the BUSY error.
//!
//! A batch that is still queued can be withdrawn, so its error is definite. Once it is appended, it
//! has the write timeout to commit, after which its outcome is unknown. Time spent behind a slow
//! script or a long apply does not count towards either deadline. A committed entry also waits longer
//! for a throttled engine, since the retry of its client would only add to the backlog.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::{Job, Outcome, refuse};
use crate::node::core::Leadership;
use crate::node::write::Proposer;

/// How often deadlines are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A committed entry waits for a throttled engine for this many further write timeouts.
const THROTTLED_TIMEOUTS_MAX: u32 = 2;

/// The batches of an appended entry, until its outcome or its deadline takes them.
pub(super) struct Appended(Mutex<Vec<Job>>);

impl Appended {
    /// Empty after the deadline.
    pub(super) fn take(&self) -> Vec<Job> {
        std::mem::take(&mut self.0.locked())
    }
}

/// Batches whose scripts run while an earlier entry is not committed. The sync of that entry may
/// block the proposer's thread, so they wait where their deadlines are enforced.
#[derive(Default)]
pub(super) struct Parked(Mutex<Option<Vec<Job>>>);

impl Parked {
    /// Parks `jobs` until `wait` ends, and returns whether they are back. If one is overdue
    /// meanwhile, all are refused.
    pub(super) async fn during(&self, jobs: &mut Vec<Job>, wait: impl Future<Output = ()>) -> bool {
        *self.0.locked() = Some(std::mem::take(jobs));
        wait.await;
        *jobs = self.0.locked().take().unwrap_or_default();
        !jobs.is_empty()
    }

    fn expire(&self, is_overdue: impl Fn(&Job) -> bool) {
        if let Some(jobs) = &mut *self.0.locked()
            && jobs.iter().any(is_overdue)
        {
            refuse(std::mem::take(jobs));
        }
    }

    /// The wait ends before a script counts as slow, so a longer one is a stalled sync.
    fn is_waiting(&self) -> bool {
        self.0.locked().is_some()
    }
}

/// The entries that have not been applied yet, oldest first.
#[derive(Default)]
pub(super) struct InFlight(Mutex<VecDeque<Entry>>);

struct Entry {
    jobs: Weak<Appended>,
    /// Dropped at the commit.
    uncommitted: Weak<OwnedSemaphorePermit>,
    deadline: Instant,
    /// It stays after the throttling has ended, so that apply has time to reach the entry.
    grace: Duration,
}

impl InFlight {
    /// Dropping the result tells the clients that their outcome is unknown.
    pub(super) fn add(
        &self,
        jobs: Vec<Job>,
        uncommitted: &Arc<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> Arc<Appended> {
        let jobs = Arc::new(Appended(Mutex::new(jobs)));
        self.unfinished().push_back(Entry {
            jobs: Arc::downgrade(&jobs),
            uncommitted: Arc::downgrade(uncommitted),
            deadline,
            grace: Duration::ZERO,
        });
        jobs
    }

    /// Times out overdue entries. Committed ones are first given until `extension`, if there is one,
    /// and may be overdue by `grace`.
    fn expire(&self, now: Instant, extension: Option<Instant>, grace: Duration) {
        for entry in self.unfinished().iter_mut() {
            let mut deadline = entry.deadline;
            if entry.uncommitted.strong_count() == 0 {
                entry.deadline = extension.unwrap_or(entry.deadline);
                entry.grace = entry.grace.max(grace);
                deadline = entry.deadline + entry.grace;
            }
            if deadline <= now
                && let Some(jobs) = entry.jobs.upgrade()
            {
                for job in jobs.take() {
                    job.finish(Outcome::TimedOut);
                }
            }
        }
    }

    fn unfinished(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        let mut entries = self.0.locked();
        entries.retain(|entry| entry.jobs.strong_count() > 0);
        entries
    }
}

impl Proposer {
    /// Enforces deadlines for as long as a client can wait on this proposer, even after Raft has stopped.
    /// It must not run on the Raft thread, which a slow disk can block.
    pub(in crate::node) async fn run_deadlines(proposer: Weak<Self>) {
        while let Some(proposer) = {
            sleep(CHECK_INTERVAL).await;
            proposer.upgrade()
        } {
            proposer.expire();
        }
    }

    fn expire(&self) {
        let (now, write_timeout) = (Instant::now(), self.core.settings.write_timeout);
        let extension = self.core.is_in_long_apply().then(|| now + write_timeout);
        let grace = if self.core.machine.flusher().is_throttled() {
            THROTTLED_TIMEOUTS_MAX * write_timeout
        } else {
            Duration::ZERO
        };
        self.in_flight.expire(now, extension, grace);
        self.parked
            .expire(|job| job.hold_until + write_timeout <= now);
        self.expire_queued();
    }

    /// Answers the queued batches that cannot wait any longer.
    pub(super) fn expire_queued(&self) {
        if self.is_empty() {
            return;
        }
        let (now, has_leader) = (Instant::now(), self.core.has_leader());
        let script_time = self.script_clock.elapsed();
        let script_time = script_time.filter(|_| !self.parked.is_waiting());
        let busy = script_time.and_then(|time| self.runner.scripts().running.busy_after(time));
        let is_held_up = match self.core.leadership() {
            Leadership::Mine { .. } => script_time.is_some() || self.core.is_in_long_apply(),
            // The leader bounds the requests that hold the permits.
            _ => self.forwards.is_reached(),
        };
        self.finish_queued(|job| {
            if !has_leader {
                return (job.hold_until <= now || job.term.is_some()).then_some(Outcome::Refused);
            }
            if let Some(busy) = busy.as_ref().filter(|_| !job.waits_for_scripts()) {
                return Some(Outcome::Rejected(busy.clone()));
            }
            if is_held_up {
                job.hold_until = now + self.core.settings.hold;
            }
            (job.hold_until + self.core.settings.write_timeout <= now).then_some(Outcome::Refused)
        });
    }
}
