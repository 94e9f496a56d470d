//! The deadlines of command batches, and the BUSY error.
//!
//! A batch that is still queued can be withdrawn, so its error is definite. Once it is appended, it
//! has the write timeout to commit, after which its outcome is unknown. Time spent behind a slow
//! script, a long apply or a throttled engine does not count for a queued batch. A committed entry has
//! no deadline, since its client must get what it has popped.
//!
//! The write of a closed connection outlasts any stall, as long as there is a leader.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use kvd_core::lock::Locked as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::{Job, Outcome, refuse, reject};
use crate::admission::limits::REVIEW_INTERVAL;
use crate::node::core::Leadership;
use crate::node::write::Proposer;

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
        });
        jobs
    }

    /// Times out the overdue entries that are not committed, or all if this node `cannot_apply`.
    fn expire(&self, now: Instant, cannot_apply: bool) {
        for entry in self.unfinished().iter() {
            if entry.deadline <= now
                && (cannot_apply || entry.uncommitted.strong_count() > 0)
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
            sleep(REVIEW_INTERVAL).await;
            proposer.upgrade()
        } {
            proposer.expire();
        }
    }

    fn expire(&self) {
        let (now, write_timeout) = (Instant::now(), self.core.settings.write_timeout);
        self.in_flight
            .expire(now, self.core.vitals.sidelined().is_some());
        self.parked
            .expire(|job| job.hold_until + write_timeout <= now && !job.is_unattended());
        self.expire_queued();
        self.review_queue();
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
            Leadership::Mine { .. } => {
                script_time.is_some()
                    || self.core.is_in_long_apply()
                    || self.core.machine.flusher().is_throttled()
                    || !self.core.board.spacing().is_zero()
            }
            // The leader bounds the requests that hold the permits.
            _ => self.forwards.is_reached(),
        };
        if has_leader && let Some(busy) = busy {
            let stays = |job: &Job| job.waits_for_scripts() || job.is_unattended();
            reject(self.extract_queued(|job| !stays(job)), &busy);
        }
        refuse(self.extract_queued(|job| {
            if !has_leader {
                return !job.may_be_held(now);
            }
            if is_held_up || job.is_unattended() {
                job.hold_until = now + self.core.settings.hold;
            }
            job.hold_until + self.core.settings.write_timeout <= now
        }));
    }
}
