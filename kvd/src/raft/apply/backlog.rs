//! Limits on the changes that are applied but not yet flushed, or flushed but not yet synced.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::throttle::Pressure;
use crate::storage::{Amount, Caps, Store};

/// From here on the engine gets something without being asked: the more changes a page of its tree
/// gets at once, the less each of them costs.
pub(super) const FLUSH_THRESHOLD: Amount = Amount {
    bytes: 40 << 20,
    changes: SYNC_THRESHOLD as usize,
    layers: 640,
};

/// What may wait for the engine. A batch of entries that begins below it may end above it.
pub(super) const UNFLUSHED_MAX: Amount = Amount {
    bytes: 160 << 20,
    changes: 1 << 20,
    layers: 2560,
};

/// After so many changes a durable engine is synced without being asked.
const SYNC_THRESHOLD: u64 = 1 << 17;

/// So many changes may be applied that a durable engine could lose: a start carries them out again,
/// before it answers anybody, and takes some microseconds for each. They are two thirds of this where
/// the engine takes as long as it usually does.
const UNSYNCED_MAX: u64 = 3 * SYNC_THRESHOLD;

/// The lowest limit that a full disk may impose, so that deletes still make progress.
const UNSYNCED_MIN: u64 = 256;

/// What a start has left counts from here on.
const REPLAYED_THRESHOLD: u64 = 2 * SYNC_THRESHOLD;

/// Changes that were applied and that the engine could lose.
#[derive(Clone)]
pub(super) struct Unsynced {
    store: Arc<Store>,
    /// So many of all changes it could not.
    durable: Arc<AtomicU64>,
    /// The first so many a start has carried out again.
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

    /// What the engine has got until now is on disk.
    pub(super) fn mark_synced(&self) {
        let stored = self.store.stored_changes();
        self.durable.fetch_max(stored, Ordering::Relaxed);
    }

    pub(super) fn changes(&self) -> u64 {
        self.since_durable(self.store.changes())
    }

    /// Whether the engine should get something without being asked.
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

    /// Those of them that came since the start.
    pub(super) fn new_changes(&self) -> u64 {
        let came = self.store.changes().saturating_sub(self.left);
        came.min(self.changes())
    }

    /// Those of them that the engine has got.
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

/// How full it is where so many changes could be lost, `new` of them since the start.
///
/// What a start has left counts from [`REPLAYED_THRESHOLD`] on: a node that is killed again before its engine
/// was synced would have more to carry out each time. That slows changes down and does not stop them:
/// whoever reads waits for them.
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

/// How much of the room between these bounds is taken. Below the first the engine has nothing to do,
/// and nobody waits for it.
pub(super) fn fraction(taken: u64, from: u64, max: u64) -> f64 {
    taken.saturating_sub(from) as f64 / (max - from) as f64
}

pub(super) fn reached(amount: Amount, bound: Amount) -> bool {
    amount.bytes >= bound.bytes || amount.changes >= bound.changes || amount.layers >= bound.layers
}
