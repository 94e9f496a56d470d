//! The proposer's queue: which batches the next entry takes, and which ones come back from it.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::work::ENTRY_WORK;
use tokio::time::Instant;

use super::heavy::HeavyEntry;
use super::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, Job, Outcome, Proposer};
use crate::raft::apply::entries::outcome::{AppliedBatch, BatchOutcome};

impl Proposer {
    pub(super) fn push(&self, job: Job) {
        self.push_all([job]);
    }

    pub(super) fn push_all(&self, jobs: impl IntoIterator<Item = Job>) {
        let waiting = {
            let mut queue = self.queue.locked();
            drop_given_up(&mut queue);
            queue.extend(jobs);
            queue.len()
        };
        self.lingering.pushed(waiting);
        self.wake.notify_one();
    }

    pub(super) fn push_back_to_front(&self, jobs: Vec<Job>) {
        let mut queue = self.queue.locked();
        for job in jobs.into_iter().rev() {
            queue.push_front(job);
        }
    }

    /// Takes the batches that fit into one entry, with at most `heavy_max` heavy ones.
    pub(super) fn take(&self, mut heavy_max: usize) -> Vec<Job> {
        let mut queue = self.queue.locked();
        let (mut commands, mut bytes, mut taken) = (0, 0, Vec::new());
        let mut work = 0;
        let mut passed = Vec::new();
        while let Some(job) = {
            drop_given_up(&mut queue);
            queue.front()
        } {
            if job.group.is_heavy && heavy_max == 0 {
                passed.extend(queue.pop_front());
                continue;
            }
            heavy_max -= usize::from(job.group.is_heavy);
            commands += job.group.len();
            bytes += job.group.bytes();
            work += self.core.machine.estimated_work(&job.group);
            let is_full =
                commands > ENTRY_COMMANDS_MAX || bytes > ENTRY_BYTES_MAX || work > ENTRY_WORK;
            if is_full && !taken.is_empty() {
                break;
            }
            taken.extend(queue.pop_front());
        }
        for job in passed.into_iter().rev() {
            queue.push_front(job);
        }
        taken
    }

    /// How many heavy batches the next entry may take.
    pub(super) fn heavy_allowance(&self) -> usize {
        if self.core.disk.unspooled.load(Relaxed) > 0 {
            return 0;
        }
        self.heavy.allowance(|| {
            let table = self.core.machine.store().counters();
            let room = table
                .unflushed_bytes_max
                .saturating_sub(table.unflushed.bytes);
            table.unflushed.bytes >= table.flush_bytes && (room as u64) < 2 * ENTRY_WORK
        })
    }

    /// Whether all queued batches have to wait for the last heavy entry.
    pub(super) fn is_paced(&self) -> bool {
        self.heavy_allowance() == 0 && self.queue.locked().iter().all(|job| job.group.is_heavy)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.locked().is_empty()
    }

    /// Removes and finishes the queued batches for which `outcome` has one.
    pub(super) fn finish_queued(&self, mut outcome: impl FnMut(&mut Job) -> Option<Outcome>) {
        let mut queue = self.queue.locked();
        for mut job in std::mem::take(&mut *queue) {
            match outcome(&mut job) {
                Some(outcome) => job.finish(outcome),
                None => queue.push_back(job),
            }
        }
    }

    /// Finishes or defers each batch of entry `index`.
    pub(super) fn settle_entry(
        &self,
        index: u64,
        jobs: Vec<Job>,
        batches: Vec<Vec<Reply>>,
        heavy: Option<HeavyEntry>,
    ) {
        let mut fitted = 0;
        for (job, replies) in jobs.into_iter().zip(batches) {
            let applied = AppliedBatch::decode(index, replies, &job.group);
            if matches!(applied.outcome, BatchOutcome::Deferred) {
                self.defer(job);
            } else {
                fitted += usize::from(job.group.is_heavy);
                job.finish(Outcome::Done(applied));
            }
        }
        let Some(heavy) = heavy else { return };
        heavy.end(fitted);
        // The queue advances, so its batches have not been waiting for a leader.
        let (now, hold) = (Instant::now(), self.core.settings.hold);
        for job in self.queue.locked().iter_mut() {
            // A follower needs a definite answer before its own deadline.
            let from = if job.term.is_some() { job.since } else { now };
            job.hold_until = job.hold_until.max(from + hold);
        }
        self.wake.notify_one();
    }

    /// Puts back a batch that apply has deferred, before all younger ones so that it cannot starve.
    fn defer(&self, mut job: Job) {
        if job.shares_response {
            return job.finish(Outcome::SendAlone);
        }
        job.group.is_heavy = true;
        let mut queue = self.queue.locked();
        let older = queue.iter().take_while(|other| other.since <= job.since);
        let place = older.count();
        queue.insert(place, job);
        drop(queue);
        self.wake.notify_one();
    }
}

/// Drops batches at the front whose clients have gone, so that they do not take effect much later.
fn drop_given_up(queue: &mut VecDeque<Job>) {
    while queue.pop_front_if(|job| job.done.is_closed()).is_some() {}
}
