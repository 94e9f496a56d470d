//! Memory for work whose size shows only as it goes: a pool for each class, and its overdraft.
//!
//! The overdraft counts holders instead of bytes. A holder has only its command's own limits, and never
//! waits for memory again. Work that holds memory waits only for a later pool or for the overdraft, so
//! there is no deadlock.

use std::sync::Arc;
use std::time::Duration;

use super::limits::largest_grant;
use super::pool::{Grant, Pool, Refused};
use super::ticket::{Ticket, WorkClass};
use super::{ClassPools, QueueStatus};

pub(crate) struct MemoryPools {
    pub(super) bytes: ClassPools,
    overdrafts: ClassPools,
}

/// The memory of one batch. It begins empty, and dropping it gives all back.
#[derive(Default)]
pub(crate) struct MemoryGrant {
    grant: Option<Grant>,
    /// `usize::MAX` on the overdraft.
    bytes: usize,
}

impl MemoryGrant {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// See [`Pool::report_closed`].
    pub(crate) fn report_closed(&self, ticket: &Ticket) {
        if let Some(grant) = &self.grant {
            grant.pool().report_closed(ticket);
        }
    }

    fn is_from(&self, pool: &Arc<Pool>) -> bool {
        self.grant
            .as_ref()
            .is_some_and(|grant| Arc::ptr_eq(grant.pool(), pool))
    }

    fn replace(&mut self, grant: Grant, bytes: usize) {
        self.grant = Some(grant);
        self.bytes = bytes;
    }
}

impl MemoryPools {
    pub(super) fn new(overdrafts: usize) -> Self {
        MemoryPools {
            bytes: ClassPools::new([0, 0]),
            overdrafts: ClassPools::new([overdrafts, overdrafts]),
        }
    }

    pub(super) fn note_stall(&self, time: Duration) {
        for pool in self.bytes.0.iter().chain(&self.overdrafts.0) {
            pool.note_stall(time);
        }
    }

    pub(super) fn set_capacity(&self, bytes: usize) {
        for pool in &self.bytes.0 {
            pool.set_capacity(bytes);
        }
    }

    /// Without the overdraft.
    pub(crate) fn used_bytes(&self) -> usize {
        self.bytes.used()
    }

    pub(crate) fn overdrafts(&self) -> usize {
        self.overdrafts.used()
    }

    /// `bytes` and up to `spare` more, as far as that needs no overdraft.
    pub(crate) fn with_spare(&self, class: WorkClass, bytes: usize, spare: usize) -> usize {
        bytes
            .saturating_add(spare)
            .min(self.largest(class))
            .max(bytes)
    }

    /// Returns whether `held` now covers `bytes`. It takes no overdraft.
    pub(crate) fn try_grow(&self, held: &mut MemoryGrant, class: WorkClass, bytes: usize) -> bool {
        let pool = self.bytes.of(class);
        if held.bytes < bytes && bytes <= self.largest(class) {
            if held.is_from(pool) {
                if held
                    .grant
                    .as_mut()
                    .is_some_and(|grant| grant.try_grow(bytes))
                {
                    held.bytes = bytes;
                }
            } else if let Some(grant) = pool.try_take(bytes) {
                held.replace(grant, bytes);
            }
        }
        held.bytes >= bytes
    }

    /// Returns whether `held` is now on the overdraft.
    pub(crate) fn try_overdraw(&self, held: &mut MemoryGrant, class: WorkClass) -> bool {
        if let Some(grant) = self.overdrafts.of(class).try_take(1) {
            held.replace(grant, usize::MAX);
        }
        held.bytes == usize::MAX
    }

    /// Waits until `held` covers the ticket's bytes. Its class may have changed from short to long.
    pub(crate) async fn grow(
        &self,
        held: &mut MemoryGrant,
        ticket: &Ticket,
    ) -> Result<(), Refused> {
        if self.try_grow(held, ticket.class, ticket.bytes) {
            return Ok(());
        }
        let pool = self.bytes.of(ticket.class);
        if held.is_from(pool) || ticket.bytes > self.largest(ticket.class) {
            held.replace(
                self.overdrafts.of(ticket.class).take(ticket, 1).await?,
                usize::MAX,
            );
        } else {
            held.replace(pool.take(ticket, ticket.bytes).await?, ticket.bytes);
        }
        Ok(())
    }

    pub(super) fn status(&self) -> QueueStatus {
        self.bytes.status().merge(self.overdrafts.status())
    }

    fn largest(&self, class: WorkClass) -> usize {
        largest_grant(self.bytes.of(class).capacity())
    }
}
