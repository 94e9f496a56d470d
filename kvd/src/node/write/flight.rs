//! Counts the entries and forwarded requests in flight.
//!
//! Fewer, larger entries are cheaper: each costs several thread wake-ups on every member, whatever its
//! size. So an entry usually takes a large share of its windows. On a long link (see `distance`) it
//! takes only a unit for each MiB, and more of them overlap. A request always takes a unit for each MiB.

use std::sync::{Arc, Mutex};

use kvd_core::lock::Locked as _;
use tokio::sync::Notify;

use super::ENTRY_BYTES_MAX;
use super::job::Job;
use crate::raft::apply::entries::batch::resets_time;

/// The limit on entries in flight, including committed ones that are not applied yet. A sole member's
/// reads rely on it.
pub(in crate::node) const ENTRIES_IN_FLIGHT_MAX: u32 = 12;

/// A little more than the entries that leave in one round trip of a long link.
const UNCOMMITTED_UNITS: u32 = 8;

/// A forwarded request is in flight for two round trips.
const FORWARDED_UNITS: u32 = 2 * UNCOMMITTED_UNITS;

/// What an entry or a request takes of a [`Window`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FlightShare {
    Units(u32),
    Usual,
}

impl FlightShare {
    pub(super) const SMALLEST: Self = FlightShare::Units(1);

    /// The share of a request that has this batch. Only a lone batch can exceed one unit.
    pub(super) fn in_request(job: &Job) -> Self {
        FlightShare::Units(job.group.bytes().div_ceil(ENTRY_BYTES_MAX) as u32)
    }

    /// On a long link, the share of an entry that has this batch. An entry with scripts follows
    /// committed entries only, because its guard is just an index. An entry that changes the time or
    /// the level decides the stamp of the next.
    pub(super) fn in_entry(job: &Job) -> Self {
        if job.has_scripts || job.raises.is_some() || resets_time(&job.group) {
            return FlightShare::Usual;
        }
        FlightShare::in_request(job)
    }
}

/// What a window counts.
#[derive(Debug, Clone, Copy)]
pub(super) enum FlightStage {
    UncommittedEntries,
    UnappliedEntries,
    ForwardedRequests,
}

/// A limit on what is in flight, and its use.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    used_units: u32,
    units: u32,
    /// The largest share.
    usual_units: u32,
}

impl Window {
    /// A window of `units`, which has room for this many usual shares.
    fn new(usual_shares: u32, units: u32) -> Self {
        Window {
            used_units: 0,
            units,
            usual_units: units / usual_shares,
        }
    }

    pub(super) fn has_room(&self, share: FlightShare) -> bool {
        self.used_units + self.units_of(share) <= self.units
    }

    pub(super) fn is_empty(&self) -> bool {
        self.used_units == 0
    }

    /// Returns the units that it has taken.
    pub(super) fn take(&mut self, share: FlightShare) -> u32 {
        assert!(self.has_room(share), "only the dispatcher fills a window");
        let units = self.units_of(share);
        self.used_units += units;
        units
    }

    fn units_of(&self, share: FlightShare) -> u32 {
        match share {
            FlightShare::Units(units) => units.min(self.usual_units),
            FlightShare::Usual => self.usual_units,
        }
    }
}

/// The windows of all stages.
#[derive(Debug, Clone, Copy)]
pub(super) struct Windows {
    pub(super) uncommitted: Window,
    pub(super) unapplied: Window,
    pub(super) forwarded: Window,
}

impl Default for Windows {
    fn default() -> Self {
        Windows {
            uncommitted: Window::new(1, UNCOMMITTED_UNITS),
            unapplied: Window::new(4, ENTRIES_IN_FLIGHT_MAX),
            forwarded: Window::new(4, FORWARDED_UNITS),
        }
    }
}

impl Windows {
    fn of(&mut self, stage: FlightStage) -> &mut Window {
        match stage {
            FlightStage::UncommittedEntries => &mut self.uncommitted,
            FlightStage::UnappliedEntries => &mut self.unapplied,
            FlightStage::ForwardedRequests => &mut self.forwarded,
        }
    }
}

/// The windows of one node. Only the dispatcher's task takes slots and waits for them, so the room
/// that it has seen stays free.
#[derive(Default)]
pub(super) struct Flight {
    windows: Mutex<Windows>,
    freed: Notify,
}

impl Flight {
    pub(super) fn windows(&self) -> Windows {
        *self.windows.locked()
    }

    /// The window must have room.
    pub(super) fn take(self: &Arc<Self>, stage: FlightStage, share: FlightShare) -> FlightSlot {
        let mut windows = self.windows.locked();
        let window = windows.of(stage);
        let overlaps = !window.is_empty();
        FlightSlot {
            flight: self.clone(),
            stage,
            units: window.take(share),
            overlaps,
        }
    }

    /// Waits until a slot has been freed since the last such wait.
    pub(super) async fn freed(&self) {
        self.freed.notified().await;
    }

    /// Waits until all entries are committed, and takes the whole window for the next.
    pub(super) async fn take_after_commits(self: &Arc<Self>) -> FlightSlot {
        while !self.windows().uncommitted.has_room(FlightShare::Usual) {
            self.freed().await;
        }
        self.take(FlightStage::UncommittedEntries, FlightShare::Usual)
    }
}

/// A share of a window, until it is dropped.
pub(super) struct FlightSlot {
    flight: Arc<Flight>,
    stage: FlightStage,
    units: u32,
    /// The window had other slots when this one was taken.
    pub(super) overlaps: bool,
}

impl FlightSlot {
    /// Whether its window has no other slot now.
    pub(super) fn is_alone(&self) -> bool {
        self.flight.windows.locked().of(self.stage).used_units == self.units
    }
}

impl Drop for FlightSlot {
    fn drop(&mut self) {
        self.flight.windows.locked().of(self.stage).used_units -= self.units;
        self.flight.freed.notify_one();
    }
}
