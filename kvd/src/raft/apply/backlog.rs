//! Limits on the changes that are applied but not yet flushed, or flushed but not yet synced.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::throttle::Pressure;
use crate::storage::{Amount, Caps, Store};

/// The backlog that triggers a flush. The more changes a page gets at once, the less each costs.
pub(super) const FLUSH_THRESHOLD: Amount = Amount {
    bytes: 56 << 20,
    changes: SYNC_THRESHOLD as usize,
    layers: 640,
};

/// The limit on unflushed changes. One batch of entries may overshoot it.
pub(super) const UNFLUSHED_MAX: Amount = Amount {
    bytes: 160 << 20,
    changes: 1 << 20,
    layers: 2560,
};

/// The number of changes that triggers a sync.
const SYNC_THRESHOLD: u64 = 3 << 16;

/// The limit on unsynced changes, which bounds the log replay after a crash.
const UNSYNCED_MAX: u64 = 3 * SYNC_THRESHOLD;

/// The lowest limit that a full disk may impose, so that deletes still make progress.
const UNSYNCED_MIN: u64 = 256;

/// Replayed changes cause throttling above this many unsynced changes.
const REPLAYED_THRESHOLD: u64 = 2 * SYNC_THRESHOLD;

/// Counts the changes that a crash would lose from the engine.
#[derive(Clone)]
pub(super) struct Unsynced {
    store: Arc<Store>,
    /// The total number of synced changes.
    durable: Arc<AtomicU64>,
    /// The number of changes replayed at startup.
    left: u64,
    /// A volatile engine loses all of them whatever is done.
    counts: bool,
    /// [`UNSYNCED_MAX`], or less while disk space is short.
    limit: Arc<AtomicU64>,
}

impl Unsynced {
    pub(super) fn new(store: &Arc<Store>) -> Self {
        Unsynced {
            store: store.clone(),
            durable: Arc::default(),
            limit: Arc::new(UNSYNCED_MAX.into()),
            left: store.changes(),
            counts: store.engine().caps().contains(Caps::DURABLE),
        }
    }

    /// Records that everything flushed is now durable.
    pub(super) fn mark_synced(&self) {
        let stored = self.store.stored_changes();
        self.durable.fetch_max(stored, Ordering::Relaxed);
    }

    pub(super) fn changes(&self) -> u64 {
        self.since_durable(self.store.changes())
    }

    /// Whether a flush is due.
    pub(super) fn is_due(&self) -> bool {
        reached(self.store.waiting(), FLUSH_THRESHOLD) || self.changes() >= self.threshold()
    }

    /// Whether a sync should follow a flush, which may fall somewhat short of the threshold.
    pub(super) fn is_sync_due(&self) -> bool {
        self.stored() >= self.threshold() / 2
    }

    fn threshold(&self) -> u64 {
        SYNC_THRESHOLD.min(self.limit())
    }

    pub(super) fn limit(&self) -> u64 {
        self.limit.load(Ordering::Relaxed)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.counts && self.limit() < SYNC_THRESHOLD
    }

    /// Returns whether the limit changed.
    pub(super) fn set_limit(&self, changes: u64) -> bool {
        let limit = changes.clamp(UNSYNCED_MIN, UNSYNCED_MAX);
        self.limit.swap(limit, Ordering::Relaxed) != limit
    }

    /// Unsynced changes that were not replayed.
    pub(super) fn new_changes(&self) -> u64 {
        let came = self.store.changes().saturating_sub(self.left);
        came.min(self.changes())
    }

    /// Unsynced changes that are flushed.
    fn stored(&self) -> u64 {
        self.since_durable(self.store.stored_changes())
    }

    fn since_durable(&self, changes: u64) -> u64 {
        match self.counts {
            true => changes.saturating_sub(self.durable.load(Ordering::Relaxed)),
            false => 0,
        }
    }
}

/// The pressure for `unsynced` changes, of which `new` were not replayed.
///
/// Replayed changes count too, or repeated crashes would lengthen the replay each time. They slow
/// writes but never stop them, because reads wait for writes.
pub(super) fn pressure_of(unsynced: u64, new: u64) -> Pressure {
    let left = unsynced.saturating_sub(new);
    Pressure {
        new: fraction(new, SYNC_THRESHOLD, UNSYNCED_MAX),
        replayed: fraction(
            unsynced.min(REPLAYED_THRESHOLD + left),
            REPLAYED_THRESHOLD,
            UNSYNCED_MAX,
        ),
    }
}

/// The position of `taken` between the two bounds; 0 at or below `from`.
pub(super) fn fraction(taken: u64, from: u64, max: u64) -> f64 {
    taken.saturating_sub(from) as f64 / (max - from) as f64
}

pub(super) fn reached(amount: Amount, bound: Amount) -> bool {
    amount.bytes >= bound.bytes || amount.changes >= bound.changes || amount.layers >= bound.layers
}
