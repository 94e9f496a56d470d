//! The grant for the requests that a connection holds.
//!
//! A large request waits in the kernel until it has memory. A pipeline never waits: without memory its
//! batch just ends early.
//!
//! The grant ends with the proposal, or when the client keeps the node waiting, as a slow sender or an
//! open MULTI does. That client then has only its own limits, until its requests have doubled.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use tokio::time::Instant;

use crate::admission::limits::{
    ARRIVED_BYTES_MIN, BATCH_BYTES_MAX, OWN_REQUEST_BYTES, SENDER_TIME,
};
use crate::admission::{Admission, MemoryGrant, Ticket, WorkClass};
use crate::server::clients::ClientEntry;

/// For the arguments that follow a large one.
const SPARE_BYTES: usize = 16 << 10;

#[derive(new)]
pub(super) struct RequestMemory {
    admission: Arc<Admission>,
    entry: Arc<ClientEntry>,
    #[new(default)]
    grant: MemoryGrant,
    /// The time that these requests have spent in the queue.
    #[new(default)]
    waited: Duration,
    /// The time that the node has waited for the client during this grant.
    #[new(default)]
    sender_time: Duration,
    /// A slow client asks again when it holds this much.
    #[new(default)]
    exempt_bytes: usize,
}

impl RequestMemory {
    #[inline]
    pub(super) fn covers(&self, bytes: usize) -> bool {
        bytes <= OWN_REQUEST_BYTES.max(self.grant.bytes())
    }

    /// Whether a connection that holds `held` bytes must reserve before it reads the `needed` ones.
    #[inline]
    pub(super) fn must_reserve(&self, held: usize, needed: usize) -> bool {
        needed > 0
            && !self.covers(held + needed)
            && held >= ARRIVED_BYTES_MIN.max(self.exempt_bytes)
    }

    /// Returns whether `bytes` are now covered.
    #[inline]
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        self.covers(bytes) || {
            let (class, bytes) = self.amount_for(bytes, 0);
            self.admission
                .requests
                .try_grow(&mut self.grant, class, bytes)
        }
    }

    /// Waits until `bytes` are covered. An unread request cannot be answered, so none is refused.
    pub(super) async fn reserve(&mut self, bytes: usize) {
        if self.try_reserve(bytes) {
            return;
        }
        // A request that outgrows its grant has an unknown size, and its next wait is for the overdraft.
        let spare = if self.grant.bytes() > 0 {
            BATCH_BYTES_MAX
        } else {
            0
        };
        let (class, bytes) = self.amount_for(bytes, spare);
        let arrived = Instant::now() - self.waited;
        loop {
            let ticket = Ticket {
                arrived,
                ..Ticket::new(class, bytes, None)
            };
            if self
                .admission
                .requests
                .grow(&mut self.grant, &ticket)
                .await
                .is_ok()
            {
                break;
            }
        }
        self.waited = arrived.elapsed();
        // The client's close is behind its request, so it shows only after that is read.
        self.entry.cancellation.watch();
    }

    pub(super) fn waited(&self) -> Duration {
        self.waited
    }

    /// How much longer the node waits for the client; `None` without a grant.
    #[inline]
    pub(super) fn sender_time_left(&self) -> Option<Duration> {
        (self.grant.bytes() > 0).then(|| SENDER_TIME.saturating_sub(self.sender_time))
    }

    /// Counts a wait for a client that has sent `held` bytes.
    pub(super) fn count_sender_time(&mut self, time: Duration, held: usize) {
        self.sender_time += time;
        if self.sender_time >= SENDER_TIME {
            self.release();
            self.exempt_bytes = 2 * held.max(OWN_REQUEST_BYTES);
        }
    }

    /// Reports the client's close to the queue that its requests have waited in.
    pub(super) fn report_closed(&self) {
        if !self.waited.is_zero() {
            let mut ticket = self.entry.ticket(WorkClass::Long, 0);
            ticket.arrived -= self.waited;
            self.grant.report_closed(&ticket);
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
        self.waited = Duration::ZERO;
        self.exempt_bytes = 0;
    }

    fn amount_for(&self, bytes: usize, spare: usize) -> (WorkClass, usize) {
        let bytes = self
            .admission
            .requests
            .with_spare(WorkClass::Long, bytes, spare + SPARE_BYTES);
        (WorkClass::of_bytes(bytes), bytes)
    }
}
