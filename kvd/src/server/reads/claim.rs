//! The memory of one read, which `kvd_core::allowance` measures.
//!
//! A read takes more as it grows. If there is none, the read is stopped and gives back all that it has,
//! including its view. It then waits for twice what it needed, and starts again.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::allowance::{Allowance, timed_out};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::time::Instant;

use crate::admission::limits::OWN_READ_BYTES;
use crate::admission::{Admission, MemoryGrant, Refused, Ticket};
use crate::outcome;

/// A connection's handle on the memory of its read. Dropping it stops the read.
pub(crate) struct Claim(Arc<Reservation>);

/// Shared with the worker, so that the memory counts until the read has ended.
pub(super) struct Reservation {
    admission: Arc<Admission>,
    ticket: Ticket,
    granted_bytes: AtomicUsize,
    is_abandoned: AtomicBool,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    memory: MemoryGrant,
    /// What the read last asked for.
    wanted_bytes: usize,
    time_limit: Option<Duration>,
}

impl Claim {
    pub(super) fn new(admission: Arc<Admission>, ticket: Ticket) -> Self {
        Claim(Arc::new(Reservation {
            admission,
            ticket,
            granted_bytes: OWN_READ_BYTES.into(),
            is_abandoned: false.into(),
            held: Mutex::default(),
        }))
    }

    pub(super) fn ticket(&self) -> &Ticket {
        &self.0.ticket
    }

    pub(super) fn reservation(&self) -> Arc<Reservation> {
        self.0.clone()
    }

    /// Gives back the memory, while the read is not running.
    pub(super) fn release(&self) {
        self.0.granted_bytes.store(OWN_READ_BYTES, Relaxed);
        self.0.held.locked().memory = MemoryGrant::default();
    }

    /// Waits for the memory that the stopped read lacked.
    pub(super) async fn wait(&self) -> Result<(), Reply> {
        self.release();
        let mut held = std::mem::take(&mut *self.0.held.locked());
        let mut ticket = self.ticket().clone();
        if ticket.is_cancelled() {
            return Err(outcome::overloaded());
        }
        ticket.bytes = held.wanted_bytes;
        if let Some(limit) = held.time_limit {
            ticket.deadline = ticket.arrived + limit;
        }
        match self.0.admission.reads.grow(&mut held.memory, &ticket).await {
            Ok(()) => {}
            Err(Refused) if Instant::now() < ticket.deadline => return Err(outcome::overloaded()),
            Err(Refused) if held.time_limit.is_some() => return Err(timed_out()),
            Err(Refused) => return Err(outcome::no_read_memory()),
        }
        self.0.granted_bytes.store(held.memory.bytes(), Relaxed);
        self.0.held.locked().memory = held.memory;
        Ok(())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Relaxed);
    }
}

impl Reservation {
    fn try_grow(&self, bytes: usize) -> bool {
        let pools = &self.admission.reads;
        let class = self.ticket.class;
        let held = &mut *self.held.locked();
        held.wanted_bytes = pools.with_spare(class, bytes, bytes);
        let has_grown = pools.try_grow(&mut held.memory, class, held.wanted_bytes)
            || pools.try_overdraw(&mut held.memory, class);
        self.granted_bytes.fetch_max(held.memory.bytes(), Relaxed);
        has_grown
    }
}

impl Allowance for Reservation {
    fn allows(&self, bytes: usize) -> bool {
        let has_memory = bytes <= self.granted_bytes.load(Relaxed) || self.try_grow(bytes);
        has_memory && !self.is_abandoned.load(Relaxed) && !self.ticket.is_cancelled()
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
    use crate::admission::WorkClass;

    const MIB: usize = 1 << 20;

    /// Reads that share 32 MiB.
    fn claims<const N: usize>() -> [Claim; N] {
        let admission = Admission::new(1024 * MIB);
        [(); N].map(|()| Claim::new(admission.clone(), Ticket::new(WorkClass::Long, 0, None)))
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_outgrow_each_other_run_in_turn_and_small_ones_pass() {
        let [huge, slow, first, second, late] = claims();
        assert!(huge.0.allows(500 * MIB) && slow.0.allows(16 * MIB));
        assert!(first.0.allows(4 * MIB) && second.0.allows(4 * MIB));
        assert!(!first.0.allows(9 * MIB) && !second.0.allows(9 * MIB));
        let mut second_wait = pin!(second.wait());
        let mut first_wait = pin!(first.wait());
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
        assert_eq!(query.wait().await, Err(timed_out()));
        assert_eq!(began.elapsed(), Duration::from_secs(2));
        assert_eq!(other.wait().await, Err(outcome::no_read_memory()));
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
