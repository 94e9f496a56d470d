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

use derive_new::new;
use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::flight::{Flight, FlightShare, FlightSlot};
use super::job::{Job, Outcome, refuse, reject};
use super::queue::JobQueue;
use super::scripts::ScriptStage;
use crate::node::core::{Core, Leadership};

/// The batches of an appended entry, until its outcome or its deadline takes them.
pub(super) struct Appended(Mutex<Vec<Job>>);

impl Appended {
    /// Empty after the deadline.
    pub(super) fn take(&self) -> Vec<Job> {
        std::mem::take(&mut self.0.locked())
    }
}

/// The entries that have not been applied yet, oldest first.
#[derive(Default)]
pub(super) struct InFlight(Mutex<VecDeque<Entry>>);

struct Entry {
    jobs: Weak<Appended>,
    /// Dropped at the commit.
    uncommitted: Weak<FlightSlot>,
    deadline: Instant,
}

impl InFlight {
    /// Dropping the result tells the clients that their outcome is unknown.
    pub(super) fn add(
        &self,
        jobs: Vec<Job>,
        uncommitted: &Arc<FlightSlot>,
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

/// Answers the batches that have waited too long, wherever they are.
#[derive(new)]
pub(super) struct Deadlines {
    core: Arc<Core>,
    queue: Arc<JobQueue>,
    scripts: Arc<ScriptStage>,
    flight: Arc<Flight>,
    in_flight: Arc<InFlight>,
}

impl Deadlines {
    pub(super) fn enforce(&self) {
        let now = Instant::now();
        let write_timeout = self.core.settings.write_timeout;
        self.in_flight
            .expire(now, self.core.vitals.sidelined().is_some());
        self.scripts
            .expire_parked(|job| job.hold_until + write_timeout <= now && !job.is_unattended());
        self.expire_queued();
        self.queue.review();
    }

    /// Whether this is a sole member without a batch, queued or in flight.
    pub(super) fn is_idle(&self) -> bool {
        let windows = self.flight.windows();
        self.queue.is_empty() && windows.unapplied.is_empty() && !self.core.has_peers()
    }

    /// Answers the queued batches that cannot wait any longer.
    pub(super) fn expire_queued(&self) {
        if self.queue.is_empty() {
            return;
        }
        let (now, has_leader) = (Instant::now(), self.core.has_leader());
        let script_time = self.scripts.running_time();
        let busy = script_time.and_then(|time| self.scripts.busy_after(time));
        let is_held_up = match self.core.leadership() {
            Leadership::Mine { .. } => {
                script_time.is_some()
                    || self.core.is_in_long_apply()
                    || self.core.machine.flusher().is_throttled()
                    || self.core.machine.flusher().write_delay().is_some()
                    || self.core.disk.is_awaited()
            }
            // The leader bounds the requests that fill the window.
            _ => !self.flight.windows().forwarded.has_room(FlightShare::Usual),
        };
        if has_leader && let Some(busy) = busy {
            let stays = |job: &Job| job.waits_for_scripts() || job.is_unattended();
            reject(self.queue.extract(|job| !stays(job)), &busy);
        }
        refuse(self.queue.extract(|job| {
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
