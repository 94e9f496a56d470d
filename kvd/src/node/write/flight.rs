//! Limits the entries and forwarded requests in flight.
//!
//! Fewer, larger entries are cheaper: each costs several thread wake-ups on every member, whatever its
//! size. So each usually takes a large share of its limit. On a long link (see `distance`) it takes
//! only a unit for each MiB, and more of them overlap.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{ENTRY_BYTES_MAX, Job};
use crate::raft::apply::entries::batch::resets_time;

/// The limit on entries in flight, including committed ones that are not applied yet.
pub(in crate::node) const ENTRIES_IN_FLIGHT_MAX: u32 = 12;

/// What an entry or a request takes of a [`FlightLimit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FlightShare {
    Units(u32),
    Usual,
}

impl FlightShare {
    /// On a long link, the share of a request that has any of these batches. Only a lone batch can
    /// exceed one unit.
    pub(super) fn of_request<'j>(jobs: impl Iterator<Item = &'j Job>) -> Self {
        let largest = jobs.map(|job| job.group.bytes()).max().unwrap_or(1);
        FlightShare::Units(largest.div_ceil(ENTRY_BYTES_MAX) as u32)
    }

    /// On a long link, the share of an entry that has any of these batches. An entry with scripts
    /// follows committed entries only, because its guard is just an index. An entry that changes the
    /// time or the level decides the stamp of the next.
    pub(super) fn of_entry<'j>(jobs: impl Iterator<Item = &'j Job> + Clone) -> Self {
        let changes_stamps = |job: &Job| job.raises.is_some() || resets_time(&job.group);
        if jobs.clone().any(changes_stamps) || jobs.clone().any(|job| job.has_scripts) {
            return FlightShare::Usual;
        }
        FlightShare::of_request(jobs)
    }
}

pub(super) struct FlightLimit {
    free: Arc<Semaphore>,
    units: u32,
    usual_units: u32,
}

impl FlightLimit {
    pub(super) fn of_uncommitted_entries() -> Self {
        FlightLimit::new(1, 8)
    }

    pub(super) fn of_unapplied_entries() -> Self {
        FlightLimit::new(4, ENTRIES_IN_FLIGHT_MAX)
    }

    /// A forwarded request is in flight for two round trips.
    pub(super) fn of_forwards() -> Self {
        FlightLimit::new(4, 16)
    }

    fn new(usual_max: u32, long_link_max: u32) -> Self {
        FlightLimit {
            free: Arc::new(Semaphore::new(long_link_max as usize)),
            units: long_link_max,
            usual_units: long_link_max / usual_max,
        }
    }

    pub(super) async fn acquire(&self, share: FlightShare) -> OwnedSemaphorePermit {
        let units = match share {
            FlightShare::Units(units) => units.min(self.usual_units),
            FlightShare::Usual => self.usual_units,
        };
        let acquired = self.free.clone().acquire_many_owned(units).await;
        acquired.expect("the semaphore is never closed")
    }

    pub(super) fn try_acquire_usual(&self) -> Option<OwnedSemaphorePermit> {
        self.free
            .clone()
            .try_acquire_many_owned(self.usual_units)
            .ok()
    }

    /// Whether a usual share would have to wait.
    pub(super) fn is_reached(&self) -> bool {
        self.free.available_permits() < self.usual_units as usize
    }

    pub(super) fn units_in_flight(&self) -> usize {
        self.units as usize - self.free.available_permits()
    }
}
