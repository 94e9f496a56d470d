//! Admission control: grants memory and workers to clients' batches, and decides which ones wait.
//!
//! A batch has a [`Ticket`]. Each resource is a [`Pool`] with a [`WaitQueue`], which has the rules for
//! order and refusal. The proposer uses the same queue for the places in the log. `limits` has all
//! sizes and times.
//!
//! Work takes its grants in the order of the fields of [`Admission`], so no two wait for each other. No
//! grant that has a queue is kept while the node waits long for a client.

pub(crate) mod limits;
mod memory;
mod pool;
mod queue;
#[cfg(test)]
mod tests;
mod ticket;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::command_limit::CommandLimit;
use kvd_core::lock::Locked as _;

use self::limits::PoolSizes;
pub(crate) use self::memory::{MemoryGrant, MemoryPools};
pub(crate) use self::pool::{Grant, Pool, Refused};
pub use self::queue::QueueStatus;
pub(crate) use self::queue::WaitQueue;
pub(crate) use self::ticket::{Cancellation, Ticket, WorkClass};

/// The resources that a node's clients share.
pub struct Admission {
    /// Large writes, from before they are read until they are applied.
    pub(crate) requests: MemoryPools,
    /// Other large requests, while they are read. They must not wait for the log.
    pub(crate) unlogged_requests: MemoryPools,
    /// The requests of slow senders and open transactions. Nothing queues for it.
    pub(crate) slow_senders: Arc<Pool>,
    /// Input that is read to find out whether a waiting client has closed. No work depends on it.
    pub(crate) close_searches: Arc<Pool>,
    /// What running reads hold.
    pub(crate) reads: MemoryPools,
    /// The time slices of long reads.
    pub(crate) slices: Arc<Pool>,
    /// A read on a worker has a grant of these, or else of `scans` or `interpreters`.
    pub(crate) workers: ClassPools,
    pub(crate) scans: ClassPools,
    pub(crate) interpreters: Arc<Pool>,
    /// Long writes that this node has sent to the leader.
    pub(crate) forwards: Arc<Pool>,
    /// Replies that wait for their clients. The excess goes to the spool, so nothing queues for it.
    pub(crate) replies: Arc<Pool>,
    /// Replies of writes on their way to the spool. Heavy writes wait until it is empty.
    pub(crate) reply_overdraft: Arc<Pool>,
    /// Push messages that wait for their clients. Their excess goes to the spool too.
    pub(crate) pushes: Arc<Pool>,
    /// The proposer's last report.
    writes: Mutex<QueueStatus>,
    /// The last report on the writes that wait for those of closed connections.
    held_writes: Mutex<QueueStatus>,
    /// How long the leader has delayed writes since that report.
    held_writes_stall: Mutex<Duration>,
    budget_bytes: AtomicUsize,
    command_bytes_max: AtomicUsize,
}

/// A pool for each [`WorkClass`].
pub(crate) struct ClassPools([Arc<Pool>; 2]);

impl Admission {
    pub(crate) fn new(budget_bytes: usize) -> Arc<Self> {
        let admission = Admission {
            requests: MemoryPools::new(limits::REQUEST_OVERDRAFTS),
            unlogged_requests: MemoryPools::new(limits::REQUEST_OVERDRAFTS),
            slow_senders: Arc::default(),
            close_searches: Pool::new(limits::CLOSE_SEARCH_POOL),
            reads: MemoryPools::new(limits::READ_OVERDRAFTS),
            slices: Pool::new(limits::SLICES_MIN),
            workers: ClassPools::new(limits::WORKERS),
            scans: ClassPools::new(limits::SCANS),
            interpreters: Pool::new(limits::INTERPRETERS),
            forwards: Pool::new(limits::FORWARDS),
            replies: Arc::default(),
            reply_overdraft: Arc::default(),
            pushes: Arc::default(),
            writes: Mutex::default(),
            held_writes: Mutex::default(),
            held_writes_stall: Mutex::default(),
            budget_bytes: AtomicUsize::default(),
            command_bytes_max: AtomicUsize::default(),
        };
        admission.set_budget(budget_bytes);
        Arc::new(admission)
    }

    /// The node's whole memory budget.
    pub(crate) fn budget_bytes(&self) -> usize {
        self.budget_bytes.load(Relaxed)
    }

    /// The limit that the members' budgets allow, whatever the cluster's feature level.
    pub(crate) fn command_limit(&self) -> CommandLimit {
        CommandLimit::new(self.command_bytes_max.load(Relaxed) as u64)
    }

    pub(crate) fn set_command_limit(&self, limit: CommandLimit) {
        self.command_bytes_max
            .store(limit.bytes() as usize, Relaxed);
    }

    pub(crate) fn set_budget(&self, bytes: usize) {
        let sizes = PoolSizes::of(bytes);
        self.budget_bytes.store(bytes, Relaxed);
        self.requests.set_capacity(sizes.requests);
        self.unlogged_requests.set_capacity(sizes.requests);
        self.slow_senders.set_capacity(sizes.slow_senders);
        self.reads.set_capacity(sizes.reads);
        self.replies.set_capacity(sizes.replies);
        self.pushes.set_capacity(sizes.pushes);
    }

    pub(crate) fn set_io_threads(&self, threads: usize) {
        self.slices
            .set_capacity(limits::SLICES_MIN.max(limits::SLICES_PER_IO_THREAD * threads));
    }

    /// The memory of large requests, without the overdrafts.
    pub(crate) fn request_bytes(&self) -> usize {
        self.requests.used_bytes()
            + self.unlogged_requests.used_bytes()
            + self.slow_senders.used()
            + self.close_searches.used()
    }

    /// Memory for reading the next batch during a proposal.
    pub(crate) fn try_read_ahead(&self) -> Option<Grant> {
        let pool = self.requests.bytes.of(WorkClass::Long);
        pool.try_take_within(limits::BATCH_BYTES_MAX, limits::READ_AHEAD_BYTES_MAX)
    }

    /// Memory for a reply that the spool has not taken.
    pub(crate) fn try_hold_unspooled(&self, bytes: usize) -> Option<Grant> {
        let limit = PoolSizes::of(self.budget_bytes()).replies_without_spool;
        self.replies.try_take_within(bytes, limit)
    }

    pub(crate) fn report_writes(&self, status: QueueStatus) {
        *self.writes.locked() = status;
    }

    /// Records that the leader has delayed writes for `time`. That holds up every queue on their way.
    pub(crate) fn note_write_delay(&self, time: Duration) {
        if !time.is_zero() {
            self.requests.note_stall(time);
            self.forwards.note_stall(time);
            *self.held_writes_stall.locked() += time;
        }
    }

    /// How long the leader has delayed writes since the last call.
    pub(crate) fn take_held_writes_stall(&self) -> Duration {
        std::mem::take(&mut self.held_writes_stall.locked())
    }

    pub(crate) fn report_held_writes(&self, status: QueueStatus) {
        *self.held_writes.locked() = status;
    }

    /// Each queue by its name in INFO, the metrics and the status.
    pub(crate) fn queues(&self) -> [(&'static str, QueueStatus); 7] {
        let writes = self.writes.locked().merge(*self.held_writes.locked());
        [
            (
                "request_memory",
                self.requests
                    .status()
                    .merge(self.unlogged_requests.status()),
            ),
            ("read_memory", self.reads.status()),
            ("long_reads", self.slices.status()),
            ("workers", self.workers.status()),
            ("scans", self.scans.status()),
            ("read_scripts", self.interpreters.status()),
            ("writes", writes.merge(self.forwards.status())),
        ]
    }
}

impl ClassPools {
    fn new(capacities: [usize; 2]) -> Self {
        ClassPools(capacities.map(Pool::new))
    }

    pub(crate) fn of(&self, class: WorkClass) -> &Arc<Pool> {
        &self.0[class as usize]
    }

    fn used(&self) -> usize {
        self.0.iter().map(|pool| pool.used()).sum()
    }

    fn status(&self) -> QueueStatus {
        let [short, long] = &self.0;
        short.status().merge(long.status())
    }
}
