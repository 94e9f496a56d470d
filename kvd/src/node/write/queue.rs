//! The proposer's queue: which batches the next entry takes, and which ones come back from it.
//!
//! A batch is long if it is large, if apply has deferred it, or if its kind has executed for long. An
//! entry takes a few long batches and then the short ones. If a short batch has already waited for a
//! long one, the entry takes only short ones. Neither class can therefore starve.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::work::ENTRY_WORK;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::callers::Callers;
use super::distance::Distance;
use super::flight::FlightShare;
use super::heavy::{LongAllowance, LongBatches, LongEntry};
use super::job::{Eligible, Job, Outcome, refuse, reject};
use super::schedule::QueueSummary;
use super::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, RETRY_AFTER};
use crate::admission::limits::{HIGH_DELAY, LARGE_BYTES, LONG_WRITE_TIME, LONG_WRITES_IN_FLIGHT};
use crate::admission::{Admission, WaitQueue, WorkClass};
use crate::metrics::command_times::CommandTimes;
use crate::node::core::Core;
use crate::outcome;
use crate::raft::NodeId;
use crate::raft::apply::costs::BatchKind;
use crate::raft::apply::entries::outcome::{AppliedBatch, BatchOutcome};

/// The batches of all connections, and on the leader those that followers have forwarded.
#[derive(new)]
pub(super) struct JobQueue {
    core: Arc<Core>,
    admission: Arc<Admission>,
    distance: Arc<Distance>,
    callers: Arc<Callers>,
    #[new(default)]
    classes: Mutex<ClassQueues>,
    #[new(default)]
    long: Arc<LongBatches>,
    /// The earliest time to retry refused batches.
    #[new(default)]
    retry_at: Mutex<Option<Instant>>,
    /// An arrival wakes the dispatcher only from this length on, because a wake-up crosses threads.
    #[new(default)]
    wake_length: AtomicUsize,
    #[new(default)]
    wake: Notify,
    #[new(default)]
    arrival: Arc<Notify>,
    /// See [`Self::wait_for_own_work`].
    #[new(default)]
    own_work: Notify,
    /// At the last review: another node that leads, and how long the leader had delayed writes.
    #[new(default)]
    delayed: Mutex<(Option<NodeId>, Duration)>,
}

#[derive(Default)]
struct ClassQueues {
    short: WaitQueue<Job>,
    long: WaitQueue<Job>,
}

impl ClassQueues {
    fn len(&self) -> usize {
        self.short.len() + self.long.len()
    }

    fn iter(&self) -> impl Iterator<Item = &Job> {
        self.long.iter().chain(self.short.iter())
    }

    fn of(&mut self, class: WorkClass) -> &mut WaitQueue<Job> {
        match class {
            WorkClass::Short => &mut self.short,
            WorkClass::Long => &mut self.long,
        }
    }

    fn both(&mut self) -> [&mut WaitQueue<Job>; 2] {
        [&mut self.short, &mut self.long]
    }
}

/// The batches of the next entry or forwarded request.
#[derive(Default)]
struct Selection {
    jobs: Vec<Job>,
    batches: usize,
    commands: usize,
    bytes: usize,
    work: u64,
}

impl Selection {
    /// Adds the size of a batch, unless the entry would be too large. The first batch always fits.
    fn count_if_it_fits(&mut self, job: &Job, work: u64) -> bool {
        let commands = self.commands + job.group.len();
        let bytes = self.bytes + job.group.bytes();
        let work = self.work + work;
        let is_full = commands > ENTRY_COMMANDS_MAX || bytes > ENTRY_BYTES_MAX || work > ENTRY_WORK;
        if is_full && self.batches > 0 {
            return false;
        }
        self.batches += 1;
        self.commands = commands;
        self.bytes = bytes;
        self.work = work;
        true
    }
}

impl JobQueue {
    pub(super) fn push(&self, job: Job) {
        self.push_all([job]);
    }

    pub(super) fn push_all(&self, mut jobs: impl AsMut<[Job]> + IntoIterator<Item = Job>) {
        for job in jobs.as_mut() {
            self.classify(job);
        }
        let mut queue = self.classes.locked();
        let was_empty = queue.len() == 0;
        for job in jobs {
            self.enqueue(&mut queue, job);
        }
        let waiting = queue.len();
        drop(queue);
        self.callers.arrived(waiting);
        if was_empty {
            self.arrival.notify_one();
        }
        if waiting >= self.wake_length.load(Ordering::SeqCst) {
            self.wake.notify_one();
        }
    }

    /// Wakes the task that enforces deadlines when a batch arrives in the empty queue.
    pub(super) fn arrival(&self) -> Arc<Notify> {
        self.arrival.clone()
    }

    /// Waits until a batch is queued. It may return earlier.
    pub(super) async fn wait_for_first(&self) {
        self.wait_until_queued(1).await;
    }

    /// Waits until `batches` are queued, or else until `end`. It may return earlier.
    pub(super) async fn wait_for_length(&self, batches: usize, end: Instant) {
        drop(timeout_at(end, self.wait_until_queued(batches)).await);
        self.wake_length.store(0, Ordering::SeqCst);
    }

    /// Waits until a batch has arrived or a long entry has ended since the last wait, or else until `end`.
    pub(super) async fn wait_for_change(&self, end: Instant) {
        self.wake_length.store(0, Ordering::SeqCst);
        drop(timeout_at(end, self.wake.notified()).await);
    }

    /// Waits until a batch of the leader's own has arrived or ended, or else until `end`. Such a batch
    /// may pass a delay, or have ended its cause.
    pub(super) async fn wait_for_own_work(&self, end: Instant) {
        drop(timeout_at(end, self.own_work.notified()).await);
    }

    pub(super) fn notify_own_work(&self) {
        self.own_work.notify_one();
    }

    async fn wait_until_queued(&self, batches: usize) {
        self.wake_length.store(batches, Ordering::SeqCst);
        // Checked after the length is published, so that no wake-up is lost.
        if self.len() < batches {
            self.wake.notified().await;
        }
    }

    /// `None` if no batch is eligible.
    pub(super) fn summary(
        &self,
        eligible: Eligible,
        share_of: fn(&Job) -> FlightShare,
    ) -> Option<QueueSummary> {
        let queue = self.classes.locked();
        let mut summary = QueueSummary {
            batches: 0,
            commands: 0,
            bytes: 0,
            has_scripts: false,
            share: FlightShare::SMALLEST,
        };
        for job in queue.iter().filter(|job| eligible.includes(job)) {
            summary.batches += 1;
            summary.commands += job.group.len();
            summary.bytes += job.group.bytes();
            summary.has_scripts |= job.has_scripts;
            summary.share = summary.share.max(share_of(job));
        }
        (summary.batches > 0).then_some(summary)
    }

    /// Puts back batches that were refused before they were appended.
    pub(super) fn try_again(&self, jobs: Vec<Job>) {
        let (forwarded, own): (Vec<_>, Vec<_>) =
            jobs.into_iter().partition(|job| job.term.is_some());
        refuse(forwarded);
        if own.is_empty() {
            return;
        }
        let now = Instant::now();
        let (held, expired): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|job| job.may_be_held(now));
        refuse(expired);
        *self.retry_at.locked() = Some(now + RETRY_AFTER);
        self.push_back_to_front(held);
    }

    /// The earliest time to retry the batches that were refused since the last call.
    pub(super) fn take_retry_time(&self) -> Option<Instant> {
        self.retry_at.locked().take()
    }

    /// Marks the ticket of a forwarded batch, and returns whether the batch is still queued.
    pub(super) fn mark_client(&self, origin: NodeId, sequence: u64, is_cancelled: bool) -> bool {
        let queue = self.classes.locked();
        let job = queue
            .iter()
            .find(|job| job.group.origin == origin && job.group.sequence == sequence);
        let Some(client) = job.and_then(|job| job.ticket.cancellation.as_ref()) else {
            return false;
        };
        if is_cancelled {
            client.cancel();
        } else {
            client.close();
        }
        true
    }

    pub(super) fn push_back_to_front(&self, jobs: Vec<Job>) {
        if jobs.is_empty() {
            return;
        }
        let mut queue = self.classes.locked();
        for mut job in jobs.into_iter().rev() {
            if job.group.is_heavy && job.ticket.class == WorkClass::Short {
                job.ticket.class = WorkClass::Long;
                queue.long.adopt(job);
            } else {
                queue.of(job.ticket.class).put_back(job);
            }
        }
        drop(queue);
        self.wake.notify_one();
    }

    /// Takes the batches of the leader's next entry.
    pub(super) fn take_for_entry(&self, eligible: Eligible) -> Vec<Job> {
        if eligible == Eligible::All {
            return self.take(|| self.long_allowance());
        }
        let mut selection = Selection::default();
        let mut allowance = self.long_allowance();
        self.extract(|job| {
            eligible.includes(job)
                && (job.ticket.class == WorkClass::Short || allowance.admits(job))
                && selection.count_if_it_fits(job, self.core.machine.estimated_work(&job.group))
        })
    }

    /// Whether an entry could take one of these batches now.
    pub(super) fn has(&self, eligible: Eligible) -> bool {
        let queue = self.classes.locked();
        let is_admitted = |job: &Job| self.long_allowance().admits(job);
        queue.short.iter().any(|job| eligible.includes(job))
            || (queue.long.iter()).any(|job| eligible.includes(job) && is_admitted(job))
    }

    /// Takes the batches of a follower's next request. The leader limits them.
    pub(super) fn take_for_request(&self) -> Vec<Job> {
        let jobs = self.take(|| LongAllowance::UNLIMITED);
        // That only records the turn of the long batches.
        drop(self.long.begin_entry(&jobs));
        jobs
    }

    /// Counts the long batches of an entry until it is settled. `None` if all `jobs` are short.
    pub(super) fn begin_entry(&self, jobs: &[Job]) -> Option<LongEntry> {
        self.long.begin_entry(jobs)
    }

    /// Whether all queued batches have to wait for the long ones in flight.
    pub(super) fn awaits_long_batches(&self) -> bool {
        let queue = self.classes.locked();
        queue.short.is_empty()
            && queue
                .long
                .peek()
                .is_some_and(|next| !self.long_allowance().admits(next))
    }

    pub(super) fn len(&self) -> usize {
        self.classes.locked().len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes the queued batches for which `leaves` holds.
    pub(super) fn extract(&self, mut leaves: impl FnMut(&mut Job) -> bool) -> Vec<Job> {
        let mut queue = self.classes.locked();
        queue
            .both()
            .into_iter()
            .flat_map(|class| class.extract(&mut leaves))
            .collect()
    }

    /// Applies the rules of admission control, and reports the queue's state.
    pub(super) fn review(&self) {
        let has_leader = self.core.has_leader();
        let delayed = self.newly_delayed_time();
        self.admission.note_write_delay(delayed);
        let mut queue = self.classes.locked();
        for class in queue.both() {
            class.note_stall(delayed);
            if !has_leader {
                class.excuse_delay();
            }
            // A withdrawal is no refusal, so the queue must not count it.
            reject(
                class.extract(|job| job.is_withdrawn()),
                &outcome::overloaded(),
            );
            reject(class.review(), &outcome::overloaded());
            class.extract(|job| job.done.is_closed());
        }
        for job in queue
            .long
            .extract(|job| self.must_go_alone(job, job.ticket.arrived.elapsed()))
        {
            job.finish(Outcome::SendAlone);
        }
        self.admission
            .report_writes(queue.short.status().merge(queue.long.status()));
    }

    /// How long the leader has delayed writes since the last call.
    fn newly_delayed_time(&self) -> Duration {
        let leader = self.core.other_leader().map(|(id, _)| id);
        let total = self.core.board.delayed_time(leader);
        let (last_leader, last_total) =
            std::mem::replace(&mut *self.delayed.locked(), (leader, total));
        if last_leader == leader {
            total.saturating_sub(last_total)
        } else {
            Duration::ZERO
        }
    }

    /// Finishes or defers each batch of entry `index`.
    pub(super) fn settle_entry(
        &self,
        index: u64,
        jobs: Vec<Job>,
        batches: Vec<Vec<Reply>>,
        times: Vec<CommandTimes>,
        long: Option<LongEntry>,
    ) {
        let mut fitted = 0;
        let mut deferred = Vec::new();
        let mut times = times.into_iter();
        for (mut job, replies) in jobs.into_iter().zip(batches) {
            let times = times.next().unwrap_or_default();
            let applied = AppliedBatch::decode(index, replies, times, &job.group);
            if !matches!(applied.outcome, BatchOutcome::Deferred) {
                fitted += usize::from(job.group.is_heavy);
                job.finish(Outcome::Done(applied));
            } else if job.shares_response {
                job.finish(Outcome::SendAlone);
            } else {
                job.group.is_heavy = true;
                deferred.push(job);
            }
        }
        self.push_back_to_front(deferred);
        let Some(long) = long else { return };
        long.end(fitted);
        // The queue advances, so its batches have not been waiting for a leader.
        let hold_until = Instant::now() + self.core.settings.hold;
        for job in self
            .classes
            .locked()
            .both()
            .into_iter()
            .flat_map(WaitQueue::iter_mut)
        {
            job.hold_until = hold_until;
        }
        self.wake.notify_one();
    }

    fn classify(&self, job: &mut Job) {
        let costs = self.core.machine.costs();
        if costs.has_long_kinds()
            && let Some(kind) = *job.kind.get_or_init(|| BatchKind::of(&job.group))
        {
            let estimate = Some(costs.estimate(kind)).filter(|time| *time >= LONG_WRITE_TIME);
            job.expected_time = estimate.unwrap_or_default();
        }
        if job.group.is_heavy || !job.expected_time.is_zero() {
            job.ticket.class = WorkClass::Long;
        }
    }

    fn enqueue(&self, queue: &mut ClassQueues, job: Job) {
        if job.ticket.class == WorkClass::Long && self.must_go_alone(&job, queue.long.delay()) {
            job.finish(Outcome::SendAlone);
        } else if let Some(refused) = queue.of(job.ticket.class).push(job) {
            refused.finish(Outcome::Rejected(outcome::overloaded()));
        }
    }

    /// Whether a long batch that waits for `delay` would hold up the short ones of its follower.
    fn must_go_alone(&self, job: &Job, delay: Duration) -> bool {
        // Sending a large one again costs more than a short wait.
        job.blocks_follower
            && delay >= self.long_time_max()
            && (job.ticket.bytes < LARGE_BYTES || delay >= HIGH_DELAY)
    }

    fn take(&self, allowance: impl FnOnce() -> LongAllowance) -> Vec<Job> {
        let mut queue = self.classes.locked();
        if self.core.machine.costs().has_long_kinds() {
            // The first of a burst may have executed since the others arrived.
            for job in queue.both().into_iter().flat_map(WaitQueue::iter_mut) {
                self.classify(job);
            }
            for job in queue
                .short
                .extract(|job| job.ticket.class == WorkClass::Long)
            {
                self.enqueue(&mut queue, job);
            }
        }
        let mut selection = Selection::default();
        selection.jobs.reserve(queue.len().min(ENTRY_COMMANDS_MAX));
        if self.is_turn_of_long(&queue) {
            let mut allowance = allowance();
            self.select(&mut selection, &mut queue.long, |job| allowance.admits(job));
        }
        self.select(&mut selection, &mut queue.short, |_| true);
        selection.jobs
    }

    fn is_turn_of_long(&self, queue: &ClassQueues) -> bool {
        let Some(next) = queue.long.peek() else {
            return false;
        };
        let is_passed = queue
            .short
            .peek()
            .is_some_and(|short| self.long.have_passed(short));
        // Otherwise the classes share the entry, and need not take turns at the commits.
        let would_wait_again = next.ticket.bytes >= LARGE_BYTES
            || queue.short.delay() + next.expected_time >= self.long_time_max();
        !(is_passed && would_wait_again)
    }

    /// Moves batches from `queue` to `selection` while they fit.
    fn select(
        &self,
        selection: &mut Selection,
        queue: &mut WaitQueue<Job>,
        mut admits: impl FnMut(&Job) -> bool,
    ) {
        while let Some(job) = queue.pop_if(|_| true) {
            if job.done.is_closed() || job.ticket.is_cancelled() {
                job.finish(Outcome::Rejected(outcome::overloaded()));
                continue;
            }
            let work = self.core.machine.estimated_work(&job.group);
            if !admits(&job) || !selection.count_if_it_fits(&job, work) {
                return queue.put_back(job);
            }
            selection.jobs.push(job);
        }
    }

    /// Apply must have enough to do during a commit.
    fn long_time_max(&self) -> Duration {
        LONG_WRITES_IN_FLIGHT + 2 * self.distance.commit_time()
    }

    fn long_allowance(&self) -> LongAllowance {
        let mut allowance = self.long.allowance(self.long_time_max(), || {
            let table = self.core.machine.store().counters();
            let room = table
                .unflushed_bytes_max
                .saturating_sub(table.unflushed.bytes);
            table.unflushed.bytes >= table.flush_bytes && (room as u64) < 2 * ENTRY_WORK
        });
        // Apply can make replies faster than the spool takes them.
        if self.admission.reply_overdraft.used() > 0 {
            allowance.heavy = 0;
        }
        allowance
    }
}
