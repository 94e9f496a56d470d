//! The memory that running reads share. `kvd_core::allowance` measures what each holds.
//!
//! A read takes more as it grows. If there is none, the read is stopped and gives back all that it has,
//! including its view. It then waits for twice what it needed, and starts again. No read waits for
//! memory while it holds some, so there is no deadlock.
//!
//! One read at a time may be *oversized*: it has only its command's own limits. It holds nothing of the
//! pool, so that smaller reads do not wait for it.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::allowance::{Allowance, timed_out};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::config::READ_POOL_PART;
use crate::outcome;
use crate::server::replies::ReplyStore;

/// A read of up to this size takes nothing from the pool, so it never waits.
const SMALL_BYTES: usize = 1 << 20;

/// The pool has this many equal shares, whose size follows the memory budget.
const SHARES: usize = 4096;

/// One read gets at most half of them, so that no single slow read holds up those that fit.
const READ_SHARES_MAX: usize = SHARES / 2;

/// With a small budget the pool has this size, or a quarter of the budget. The excess is part of
/// what the plan keeps for the process.
const POOL_BYTES_MIN: usize = 24 << 20;

/// The longest wait of a read that has no time limit. It equals the longest TIMEOUT of a query.
const WAIT_MAX: Duration = Duration::from_secs(600);

#[derive(new)]
pub(crate) struct ReadPool {
    replies: Arc<ReplyStore>,
    #[new(value = "Arc::new(Semaphore::new(SHARES))")]
    shares: Arc<Semaphore>,
    #[new(value = "Arc::new(Semaphore::new(1))")]
    oversized: Arc<Semaphore>,
    #[new(default)]
    waits: AtomicU64,
}

/// A connection's handle on the memory of its read. Dropping it stops the read.
pub(crate) struct Claim(Arc<Reservation>);

/// Shared with the worker, so that the memory counts until the read has ended.
#[derive(new)]
pub(super) struct Reservation {
    pool: Arc<ReadPool>,
    #[new(value = "AtomicUsize::new(SMALL_BYTES)")]
    granted_bytes: AtomicUsize,
    #[new(default)]
    is_cancelled: AtomicBool,
    #[new(default)]
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    /// Of either semaphore.
    permit: Option<OwnedSemaphorePermit>,
    /// What the read last asked for.
    wanted_bytes: usize,
    time_limit: Option<Duration>,
}

impl ReadPool {
    pub(crate) fn claim(self: &Arc<Self>) -> Claim {
        Claim(Arc::new(Reservation::new(self.clone())))
    }

    /// Without the oversized read.
    pub(crate) fn reserved_bytes(&self) -> usize {
        (SHARES - self.shares.available_permits()) * self.share_bytes()
    }

    pub(crate) fn has_oversized(&self) -> bool {
        self.oversized.available_permits() == 0
    }

    /// How often a read has had to wait.
    pub(crate) fn waits(&self) -> u64 {
        self.waits.load(Relaxed)
    }

    fn share_bytes(&self) -> usize {
        let budget = self.replies.budget_bytes();
        ((budget / READ_POOL_PART).max(POOL_BYTES_MIN.min(budget / 4)) / SHARES).max(1)
    }

    /// The shares for `bytes` and as much again, with their size. `None` for an oversized read.
    fn shares_for(&self, bytes: usize) -> Option<(u32, usize)> {
        let share_bytes = self.share_bytes();
        let needed =
            Some(bytes.div_ceil(share_bytes)).filter(|shares| *shares <= READ_SHARES_MAX)?;
        let shares = (2 * needed).min(READ_SHARES_MAX);
        Some((shares as u32, shares * share_bytes))
    }
}

impl Claim {
    pub(super) fn reservation(&self) -> Arc<Reservation> {
        self.0.clone()
    }

    /// Gives back the memory, while the read is not running.
    pub(super) fn release(&self) {
        self.0.granted_bytes.store(SMALL_BYTES, Relaxed);
        self.0.held.locked().permit = None;
    }

    /// Waits for the memory that the stopped read lacked.
    pub(super) async fn wait(&self, arrived: Instant) -> Result<(), Reply> {
        self.release();
        let (pool, held) = (&self.0.pool, std::mem::take(&mut *self.0.held.locked()));
        pool.waits.fetch_add(1, Relaxed);
        let (semaphore, (count, bytes)) = match pool.shares_for(held.wanted_bytes) {
            Some(shares) => (&pool.shares, shares),
            None => (&pool.oversized, (1, usize::MAX)),
        };
        let deadline = arrived + held.time_limit.unwrap_or(WAIT_MAX);
        let Ok(permit) = timeout_at(deadline, semaphore.clone().acquire_many_owned(count)).await
        else {
            return Err(held
                .time_limit
                .map_or_else(outcome::no_read_memory, |_| timed_out()));
        };
        self.0.held.locked().permit = permit.ok();
        self.0.granted_bytes.store(bytes, Relaxed);
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Relaxed);
    }
}

impl Reservation {
    /// Returns the new size. The semaphores give nothing while another read waits, so none starves.
    fn grow(&self, bytes: usize) -> Option<usize> {
        let mut held = self.held.locked();
        held.wanted_bytes = bytes;
        let before = held.permit.as_ref().map_or(0, |it| it.num_permits() as u32);
        if let Some((count, granted)) = self.pool.shares_for(bytes)
            && let Ok(mut more) = self
                .pool
                .shares
                .clone()
                .try_acquire_many_owned(count.saturating_sub(before))
        {
            if let Some(permit) = held.permit.take() {
                more.merge(permit);
            }
            held.permit = Some(more);
            return Some(granted);
        }
        held.permit = Some(self.pool.oversized.clone().try_acquire_owned().ok()?);
        Some(usize::MAX)
    }
}

impl Allowance for Reservation {
    fn allows(&self, bytes: usize) -> bool {
        if bytes > self.granted_bytes.load(Relaxed) {
            let Some(granted) = self.grow(bytes) else {
                return false;
            };
            self.granted_bytes.store(granted, Relaxed);
        }
        !self.is_cancelled.load(Relaxed)
    }

    fn limit_time(&self, limit: Duration) {
        self.held.locked().time_limit = Some(limit);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    /// Reads that share 32 MiB.
    fn claims<const N: usize>() -> [Claim; N] {
        let replies = ReplyStore::new(None, 32 * MIB * READ_POOL_PART);
        let pool = Arc::new(ReadPool::new(replies.into()));
        [(); N].map(|()| pool.claim())
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_outgrow_each_other_run_in_turn_and_small_ones_pass() {
        let [huge, slow, first, second, late] = claims();
        assert!(huge.0.allows(500 * MIB) && slow.0.allows(16 * MIB));
        assert!(first.0.allows(4 * MIB) && second.0.allows(4 * MIB));
        assert!(!first.0.allows(9 * MIB) && !second.0.allows(9 * MIB));
        let mut second_wait = pin!(second.wait(Instant::now()));
        let mut first_wait = pin!(first.wait(Instant::now()));
        assert_eq!(first_wait.as_mut().now_or_never(), None);
        assert!(late.0.allows(MIB) && !late.0.allows(2 * MIB));
        assert_eq!(second_wait.as_mut().now_or_never(), None);
        assert_eq!(first_wait.await, Ok(()));
        assert!(first.0.allows(16 * MIB));
        first.release();
        assert_eq!(second_wait.await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_at_the_time_limit() {
        let ([huge, query, other], began) = (claims(), Instant::now());
        assert!(huge.0.allows(17 * MIB));
        query.0.limit_time(Duration::from_secs(2));
        assert!(!query.0.allows(17 * MIB) && !other.0.allows(17 * MIB));
        assert_eq!(query.wait(began).await, Err(timed_out()));
        assert_eq!(began.elapsed(), Duration::from_secs(2));
        assert_eq!(other.wait(began).await, Err(outcome::no_read_memory()));
    }

    #[test]
    fn an_abandoned_read_is_stopped_and_holds_its_memory_until_then() {
        let [gone, next] = claims();
        let running = gone.reservation();
        assert!(running.allows(17 * MIB));
        drop(gone);
        assert!(!running.allows(1) && !next.0.allows(17 * MIB));
        drop(running);
        assert!(next.0.allows(17 * MIB));
    }
}
