//! An entry that changes nothing is a read: the leader answers it after a round, and logs nothing.
//!
//! While its whole log is applied, the leader executes an entry before the append. Under load it does
//! not, since such writes then share the commits of others. Nor does it while one real write follows
//! another (see `streak`).
//!
//! The replies are linearizable for the same reasons as a read's. Their state is committed, and has
//! every entry that was proposed before, also one whose client has timed out. The round begins after
//! the batches have arrived. It must confirm this node in the term of the rehearsal, because the state
//! of a deposed leader is stale. It never uses the lease, on which no write may depend.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::planted;
use tokio::time::{Instant, timeout};

use super::append::AppendPermit;
use super::callers::Callers;
use super::deadlines::InFlight;
use super::job::{Job, refuse};
use super::queue::JobQueue;
use super::streak::{ChangeStreak, PreviousEntry};
use crate::admission::WorkClass;
use crate::env::{self, Watched as _};
use crate::node::core::Core;
use crate::node::read::Barrier;
use crate::node::setup::NodeMetrics;
use crate::raft::apply::entries::executor::UnchangedEntry;

/// An entry whose first effect takes longer is appended, and goes on executing during its commit.
const REHEARSAL_PATIENCE: Duration = Duration::from_millis(25);

#[derive(new)]
pub(super) struct UnchangedEntries {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    metrics: Arc<NodeMetrics>,
    queue: Arc<JobQueue>,
    callers: Arc<Callers>,
    in_flight: Arc<InFlight>,
    #[new(default)]
    streak: ChangeStreak,
}

impl UnchangedEntries {
    /// The index of the state from which `jobs` may be answered. `None` if they must be appended.
    pub(super) fn answerable_at(&self, jobs: &[Job], permit: &AppendPermit) -> Option<u64> {
        let must_be_logged = |job: &Job| job.must_be_logged || job.group.is_internal();
        // Raft may have an entry that the log does not show yet.
        if !permit.entry.is_alone() || jobs.iter().any(must_be_logged) {
            return None;
        }
        let applied = self.core.machine.applied_index();
        (applied == self.core.log.stats().last_index).then_some(applied)
    }

    /// Executes an entry without scripts, and returns its replies if it has no effect.
    pub(super) async fn rehearse(
        &self,
        jobs: &[Job],
        proposal: &Bytes,
        permit: &AppendPermit,
    ) -> Option<UnchangedEntry> {
        let machine = &self.core.machine;
        let is_busy = self.streak.add(PreviousEntry {
            has_changed_nothing: machine.has_changed_nothing(),
            pause: self.callers.idle_for(),
        });
        if is_busy {
            return None;
        }
        let applied = self.answerable_at(jobs, permit)?;
        // The entry would remove keys, and only apply fetches those from a slow engine.
        if machine.fetcher().is_some() && machine.progress().current().due_left {
            return None;
        }
        let may_be_long = jobs.iter().any(|job| job.ticket.class == WorkClass::Long);
        let verdict = machine.rehearse(proposal.clone(), may_be_long);
        let unchanged = timeout(REHEARSAL_PATIENCE, verdict).await.ok()?.ok()?;
        (unchanged.index == applied).then_some(unchanged)
    }

    /// Answers `jobs` after a round, or else queues them again. The round takes the place of a commit,
    /// so the next batches gather meanwhile.
    pub(super) fn answer(
        self: &Arc<Self>,
        term: u64,
        mut jobs: Vec<Job>,
        entry: UnchangedEntry,
        permit: AppendPermit,
    ) {
        let take_admitted = |job: &mut Job| std::mem::take(&mut job.admitted_bytes);
        let bytes = jobs.iter_mut().map(take_admitted).sum();
        self.core.disk.refund(bytes);
        self.core.machine.set_has_changed_nothing(true);
        let commands = jobs.iter().map(|job| job.group.len()).sum();
        let long = self.queue.begin_entry(&jobs);
        let unanswered = self
            .callers
            .begin_entry(jobs.len(), commands, self.queue.len());
        let uncommitted = Arc::new(permit.uncommitted.expect("scripts wait for it"));
        let deadline = Instant::now() + self.core.settings.write_timeout;
        let waiting = self.in_flight.add(jobs, &uncommitted, deadline);
        let this = self.clone();
        env::spawn(async move {
            let is_confirmed = this.confirm(term).await;
            drop((uncommitted, unanswered));
            let jobs = waiting.take();
            if !is_confirmed {
                return this.requeue(jobs);
            }
            this.metrics.clients.looked_up(entry.lookups);
            this.metrics.unchanged_entry(commands as u64);
            this.queue
                .settle_entry(entry.index, jobs, entry.batches, entry.times, long);
        });
    }

    /// Commits may still work after a round has failed, and further rounds would only hold them up.
    /// Without contact to a majority, the queue refuses these batches like any others.
    fn requeue(&self, mut jobs: Vec<Job>) {
        // A blocking pop is appended only just after a majority has answered.
        refuse(jobs.extract_if(.., |job| job.group.is_attempt).collect());
        for job in &mut jobs {
            job.must_be_logged = true;
        }
        self.queue.push_back_to_front(jobs);
    }

    async fn confirm(&self, term: u64) -> bool {
        if planted!("skipped_round") {
            return true;
        }
        if planted!("next_leaders_round") {
            self.barrier.round().await;
            return true;
        }
        self.barrier.confirms_term(term).await
    }
}
