//! The grants for the requests that a connection holds.
//!
//! A large request waits in the kernel until it has memory. A pipeline never waits: without memory its
//! batch just ends early.
//!
//! The grant ends with the proposal, or when the client keeps the node waiting, as a slow sender or an
//! open MULTI does. The bytes that it has sent then count in the pool of slow senders. If that pool is
//! full, the client has only its own limits, until its requests have doubled.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use tokio::time::Instant;

use crate::admission::limits::{
    ARRIVED_BYTES_MIN, BATCH_BYTES_MAX, OWN_REQUEST_BYTES, SENDER_TIME, SENDER_TIME_MAX,
};
use crate::admission::{Admission, Grant, MemoryGrant, MemoryPools, Ticket, WorkClass};
use crate::server::clients::ClientEntry;

/// For the arguments that follow a large one.
const SPARE_BYTES: usize = 16 << 10;

/// What the memory is for.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum RequestKind {
    #[default]
    Write,
    Unlogged,
}

#[derive(new)]
pub(super) struct RequestMemory {
    admission: Arc<Admission>,
    entry: Arc<ClientEntry>,
    #[new(default)]
    kind: RequestKind,
    #[new(default)]
    grant: MemoryGrant,
    /// Counts the bytes so far in the pool of slow senders.
    #[new(default)]
    slow_grant: Option<Grant>,
    /// The time that these requests have spent in the queue.
    #[new(default)]
    waited: Duration,
    /// The time that the node has waited for the client during this grant.
    #[new(default)]
    sender_time: Duration,
    /// A slow client without a grant asks again when it holds this much.
    #[new(default)]
    exempt_bytes: usize,
}

/// A wait for memory. It is apart from its connection, whose socket goes on meanwhile.
pub(super) struct MemoryWait {
    admission: Arc<Admission>,
    kind: RequestKind,
    grant: MemoryGrant,
    ticket: Ticket,
}

impl MemoryWait {
    /// Waits without a limit, since an unread request cannot be answered.
    pub(super) async fn until_granted(&mut self) {
        loop {
            let ticket = Ticket {
                arrived: self.ticket.arrived,
                ..Ticket::new(self.ticket.class, self.ticket.bytes, None)
            };
            if self
                .kind
                .pools(&self.admission)
                .grow(&mut self.grant, &ticket)
                .await
                .is_ok()
            {
                return;
            }
        }
    }

    /// Returns whether the memory was granted.
    pub(super) async fn unless_refused(&mut self) -> bool {
        self.kind
            .pools(&self.admission)
            .grow(&mut self.grant, &self.ticket)
            .await
            .is_ok()
    }
}

impl RequestKind {
    fn pools(self, admission: &Admission) -> &MemoryPools {
        match self {
            RequestKind::Write => &admission.requests,
            RequestKind::Unlogged => &admission.unlogged_requests,
        }
    }
}

impl RequestMemory {
    /// Whether a connection that holds `held` bytes may read the `needed` ones without a new grant.
    pub(super) fn may_read(&mut self, held: usize, needed: usize) -> bool {
        self.slow_grant
            .as_mut()
            .is_some_and(|grant| grant.try_grow(held))
            || needed == 0
            || self.covers(held + needed)
            || held < ARRIVED_BYTES_MIN.max(self.exempt_bytes)
    }

    /// Returns whether `bytes` are now covered.
    #[inline]
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        if self.covers(bytes) {
            return true;
        }
        let (class, bytes) = self.amount_for(bytes, 0);
        let is_covered = self
            .kind
            .pools(&self.admission)
            .try_grow(&mut self.grant, class, bytes);
        if is_covered {
            self.slow_grant = None;
        }
        is_covered
    }

    /// `None` if `bytes` are covered at once. Otherwise the result must come back to [`Self::end_wait`].
    pub(super) fn reserve(&mut self, kind: RequestKind, bytes: usize) -> Option<MemoryWait> {
        if self.kind != kind {
            self.release();
            self.kind = kind;
        }
        if self.try_reserve(bytes) {
            return None;
        }
        // A request that outgrows its grant has an unknown size, and its next wait is for the overdraft.
        let spare = if self.grant.bytes() > 0 {
            BATCH_BYTES_MAX
        } else {
            0
        };
        let (class, bytes) = self.amount_for(bytes, spare);
        Some(MemoryWait {
            admission: self.admission.clone(),
            kind,
            grant: std::mem::take(&mut self.grant),
            ticket: self.ticket(class, bytes),
        })
    }

    pub(super) fn end_wait(&mut self, wait: MemoryWait) {
        self.grant = wait.grant;
        self.slow_grant = None;
        self.waited = wait.ticket.arrived.elapsed();
        // The client's close is behind its request, so it shows only after that is read.
        self.entry.cancellation.watch();
    }

    pub(super) fn waited(&self) -> Duration {
        self.waited
    }

    #[inline]
    pub(super) fn has_grant(&self) -> bool {
        self.grant.bytes() > 0
    }

    /// Counts a wait for a client that has sent `held` bytes.
    pub(super) fn count_sender_time(&mut self, time: Duration, held: usize) {
        self.sender_time += time;
        if self.sender_time < SENDER_TIME {
            return;
        }
        self.slow_grant = self.admission.slow_senders.try_take(held);
        if self.slow_grant.is_some() {
            self.release();
        } else if self.sender_time >= SENDER_TIME_MAX {
            self.release();
            self.exempt_bytes = 2 * held.max(OWN_REQUEST_BYTES);
        }
    }

    /// Reports the client's close to the queue that its requests have waited in.
    pub(super) fn report_closed(&self) {
        if !self.waited.is_zero() {
            self.grant.report_closed(&self.ticket(WorkClass::Long, 0));
        }
    }

    /// Gives the grant back before a wait for the client.
    pub(super) fn release(&mut self) {
        self.grant = MemoryGrant::default();
        self.sender_time = Duration::ZERO;
    }

    /// Prepares for the next requests.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.release();
        self.kind = RequestKind::Write;
        self.slow_grant = None;
        self.waited = Duration::ZERO;
        self.exempt_bytes = 0;
    }

    #[inline]
    fn covers(&self, bytes: usize) -> bool {
        bytes <= OWN_REQUEST_BYTES.max(self.grant.bytes())
    }

    fn ticket(&self, class: WorkClass, bytes: usize) -> Ticket {
        Ticket {
            arrived: Instant::now() - self.waited,
            ..self.entry.ticket(class, bytes)
        }
    }

    fn amount_for(&self, bytes: usize, spare: usize) -> (WorkClass, usize) {
        let bytes = self.kind.pools(&self.admission).with_spare(
            WorkClass::Long,
            bytes,
            spare + SPARE_BYTES,
        );
        (WorkClass::of_bytes(bytes), bytes)
    }
}
