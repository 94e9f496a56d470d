//! The limits of admission control, with their reasons and relations.

use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

// Waiting and refusing.

/// How often a queue looks at its waiters.
pub(crate) const REVIEW_INTERVAL: Duration = Duration::from_millis(50);
/// How often a waiter wakes up by itself. Thousands may be waiting.
pub(crate) const WAKE_INTERVAL: Duration = Duration::from_millis(100);
/// After this wait a connection watches for its client's close. Ordinary commands end sooner.
pub(crate) const WATCH_AFTER: Duration = Duration::from_millis(20);
/// A client that closes sooner never meant to wait, so it says nothing about the others' timeouts.
pub(super) const PATIENCE_MIN: Duration = Duration::from_millis(80);
/// A queue's delay is high from here on. Commits, checkpoints and elections cause less.
pub(crate) const HIGH_DELAY: Duration = Duration::from_millis(500);
/// A high delay ends after this time without one. Clients that time out together empty a queue.
pub(super) const CALM_TIME: Duration = Duration::from_secs(1);
/// The status names a queue whose delay has been high for this long.
pub(super) const REPORT_AFTER: Duration = Duration::from_secs(2);
/// A queue is overloaded if work still arrives after it has served for this long with a high delay,
/// and its waiters would take this long again.
pub(super) const OVERLOAD_AFTER: Duration = Duration::from_secs(5);
/// Without further arrivals, a queue whose clients have timed out gets this long to drain.
pub(super) const BURST_TIME: Duration = Duration::from_secs(8);
/// Fewer waiters are no overload, however long they wait: refusing them would relieve nothing.
pub(super) const OVERLOAD_WAITERS_MIN: usize = 16;
/// The most that the time between two turns counts as work. The rest is a stall.
pub(super) const TURN_TIME_MAX: Duration = Duration::from_millis(500);
/// A queue keeps the order of arrival until it has served for longer than this with a high delay.
pub(super) const REORDER_AFTER: Duration = Duration::from_secs(1);
/// With this many times the least waiters, overload begins at [`REPORT_AFTER`]. Each holds memory.
pub(super) const CROWD_FACTOR: usize = 32;
/// With this delay, a queue that most clients give up on refuses new work.
pub(super) const DOOR_DELAY: Duration = Duration::from_secs(10);
/// While clients give up, the oldest waiter still gets one of this many turns.
pub(super) const TURNS_PER_ROUND: u64 = 16;
/// The longest wait of a batch without a time limit. It equals the longest TIMEOUT of a query.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(600);

// Requests.

/// The requests that a connection holds without a grant.
pub(crate) const OWN_REQUEST_BYTES: usize = 64 * KIB;
/// Nothing is reserved before this much has arrived, so an announced length alone costs nothing.
pub(crate) const ARRIVED_BYTES_MIN: usize = 8 * KIB;
/// Requests of this size are long work.
pub(crate) const LARGE_BYTES: usize = 256 * KIB;
/// A pipeline is cut into batches of this size. A batch is in memory twice while it is proposed.
pub(crate) const BATCH_BYTES_MAX: usize = MIB;
/// When the node has waited this long for a sender, its bytes move to the pool of slow senders.
pub(crate) const SENDER_TIME: Duration = Duration::from_millis(10);
/// If that pool is full, the sender keeps its grant for this long. It then has only its own limits,
/// because stalled clients must not stop the others.
pub(crate) const SENDER_TIME_MAX: Duration = Duration::from_millis(250);
/// Enough for the largest value or transaction that a small budget allows.
const SLOW_SENDER_POOL_MIN: usize = 66 * MIB;
/// A close can lie behind this much input, in the buffers of both kernels.
pub(crate) const CLOSE_SEARCH_BYTES: usize = 8 * MIB;
pub(super) const CLOSE_SEARCH_POOL: usize = 4 * CLOSE_SEARCH_BYTES;
/// Connections read ahead only while their pool holds less. Many connections fill the entries anyway.
pub(super) const READ_AHEAD_BYTES_MAX: usize = 8 * BATCH_BYTES_MAX;
/// A smaller pool would leave the log idle.
const REQUEST_POOL_MIN: usize = 8 * MIB;
/// A larger pool would only lengthen the proposer's queue.
const REQUEST_POOL_MAX: usize = 32 * MIB;
/// One huge request is read while another commits.
pub(super) const REQUEST_OVERDRAFTS: usize = 2;

// Reads.

/// A read of up to this size needs no grant of memory, so it never waits for one.
pub(crate) const OWN_READ_BYTES: usize = MIB;
/// The running reads of both classes share this part of the budget.
pub(crate) const READ_POOL_PART: usize = 16;
/// A small budget takes the excess from what its plan keeps for the process.
const READ_POOL_MIN: usize = 24 * MIB;
/// For each class. An oversized read may take hundreds of MiB.
pub(super) const READ_OVERDRAFTS: usize = 1;
/// For short and long reads. Together they leave half of the runtime's 512 blocking threads.
pub(super) const WORKERS: [usize; 2] = [128, 128];
/// For short and long scans. A record of an earlier level may hold a large value. The engine loads it for
/// each scan that passes, which no pool can count. A scan is long with a very large `COUNT`, or beside
/// another costly read in a transaction.
pub(super) const SCANS: [usize; 2] = [4, 2];
/// Read-only scripts that run at once. Each has its own memory limit.
pub(crate) const INTERPRETERS: usize = 4;
/// A command's reads count as long after one has taken this time, until one takes `SHORT_READ_TIME`.
pub(crate) const LONG_READ_TIME: Duration = Duration::from_millis(100);
pub(crate) const SHORT_READ_TIME: Duration = Duration::from_millis(1);
/// Long reads get time slices, because more threads than cores only cost memory. One that runs for
/// longer than this lets the next one start.
pub(crate) const SLICE_TIME: Duration = Duration::from_millis(20);
pub(super) const SLICES_PER_IO_THREAD: usize = 2;
pub(super) const SLICES_MIN: usize = 4;

// Writes.

/// A batch that is expected to execute for this long is long work.
pub(crate) const LONG_WRITE_TIME: Duration = Duration::from_millis(5);
/// The long writes in flight may take this long together, so a short one waits for little more.
pub(crate) const LONG_WRITES_IN_FLIGHT: Duration = Duration::from_millis(50);
/// A follower's long writes that wait on the leader. The transport carries twice as many requests.
pub(super) const FORWARDS: usize = 512;

// Replies and messages.

/// The replies that a connection holds without a grant.
pub(crate) const OWN_REPLY_BYTES: usize = 256 * KIB;
/// Above one subscriber's default limit, so that those of one channel share its messages in memory.
const PUSH_POOL_MIN: usize = 40 * MIB;

const _: () = {
    assert!(WATCH_AFTER.as_millis() + REVIEW_INTERVAL.as_millis() < PATIENCE_MIN.as_millis());
    assert!(REVIEW_INTERVAL.as_millis() <= WAKE_INTERVAL.as_millis());
    // A queue with waiters is reviewed before it could count as calm.
    assert!(WAKE_INTERVAL.as_millis() < CALM_TIME.as_millis());
    // Neither one stalled sender nor the limit on long writes makes a delay high.
    assert!(SENDER_TIME.as_millis() < SENDER_TIME_MAX.as_millis());
    assert!(SENDER_TIME_MAX.as_millis() < HIGH_DELAY.as_millis());
    assert!(LONG_WRITES_IN_FLIGHT.as_millis() < HIGH_DELAY.as_millis());
    assert!(LONG_WRITE_TIME.as_millis() < LONG_WRITES_IN_FLIGHT.as_millis());
    // The turns before and after one stall change no order.
    assert!(2 * TURN_TIME_MAX.as_millis() <= REORDER_AFTER.as_millis());
    // The status warns first. Closed connections are refused next, and open ones last.
    assert!(REPORT_AFTER.as_millis() < OVERLOAD_AFTER.as_millis());
    assert!(OVERLOAD_AFTER.as_millis() < BURST_TIME.as_millis());
    assert!(HIGH_DELAY.as_millis() + BURST_TIME.as_millis() < DOOR_DELAY.as_millis());
    assert!(DOOR_DELAY.as_millis() < WAIT_MAX.as_millis());
    assert!(ARRIVED_BYTES_MIN < OWN_REQUEST_BYTES && OWN_REQUEST_BYTES < LARGE_BYTES);
    // A full batch and its next request need no overdraft.
    assert!(
        LARGE_BYTES < BATCH_BYTES_MAX && 2 * BATCH_BYTES_MAX <= largest_grant(REQUEST_POOL_MIN)
    );
    assert!(READ_AHEAD_BYTES_MAX <= REQUEST_POOL_MIN && REQUEST_POOL_MIN <= REQUEST_POOL_MAX);
    assert!(OWN_READ_BYTES < largest_grant(READ_POOL_MIN));
    assert!(SLICES_MIN < WORKERS[1] && WORKERS[0] + WORKERS[1] <= 256);
};

/// A larger amount needs the overdraft, so that no single slow holder stops those that fit.
pub(super) const fn largest_grant(pool_bytes: usize) -> usize {
    pool_bytes / 2
}

/// The sizes in bytes that follow the memory budget.
pub(super) struct PoolSizes {
    /// For each class.
    pub(super) requests: usize,
    pub(super) slow_senders: usize,
    /// For each class.
    pub(super) reads: usize,
    pub(super) replies: usize,
    /// While the spool fails, as on a full disk, where reads must go on.
    pub(super) replies_without_spool: usize,
    pub(super) pushes: usize,
}

impl PoolSizes {
    pub(super) fn of(budget_bytes: usize) -> Self {
        PoolSizes {
            requests: (budget_bytes / 16).clamp(REQUEST_POOL_MIN, REQUEST_POOL_MAX),
            slow_senders: (budget_bytes / 8).max(SLOW_SENDER_POOL_MIN),
            reads: (budget_bytes / READ_POOL_PART / 2).max(READ_POOL_MIN.min(budget_bytes / 4)),
            replies: budget_bytes / 16,
            replies_without_spool: budget_bytes / 2,
            pushes: (budget_bytes / 4).max(PUSH_POOL_MIN),
        }
    }
}
