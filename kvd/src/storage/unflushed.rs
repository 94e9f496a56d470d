//! The list of frozen memtables: changes that are applied and visible, but not yet flushed.
//!
//! ```text
//! oldest                                                        newest
//! [ being flushed ............ ][ merged ][ merged ][ one ][ one ][ one ]
//!   stay as they are, until      eight of about one size become one,
//!   the engine has them          so that a read looks through few
//! ```

use std::sync::Arc;

use super::{Mark, Memtable};

/// The approximate memory per change, besides its key and value.
const CHANGE_OVERHEAD: usize = 96;

/// The approximate memory of an empty memtable.
const MEMTABLE_OVERHEAD: usize = 512;

/// This many memtables of similar size are merged.
const FAN_IN: usize = 8;

/// The largest result of a merge, which runs on the write path.
const MERGED_CHANGES_MAX: usize = 8192;

/// Without readers, memtables of this size are not merged further.
const UNREAD_CHANGES_MAX: usize = 512;

/// Most changes of several memtables that the engine gets at once; one memtable may be larger.
const FLUSH_CHANGES_MAX: usize = 3 << 16;

/// Most bytes of several memtables that the engine gets at once; one memtable may be larger.
const FLUSH_BYTES_MAX: usize = 64 << 20;

/// An immutable memtable: the changes from one mark to the next.
pub(super) struct Frozen {
    pub(super) layer: Memtable,
    /// The mark after these changes.
    pub(super) mark: Mark,
    /// Grows from memtable to memtable.
    pub(super) number: u64,
    /// The number of the oldest memtable merged into this one.
    pub(super) first: u64,
    /// The total number of changes applied up to this memtable.
    pub(super) changes: u64,
    /// Memory, about; never 0.
    pub(super) bytes: usize,
}

impl Frozen {
    /// Freezes a memtable; it is numbered when it joins the list.
    pub(super) fn new(mut layer: Memtable, mark: Mark) -> Self {
        layer.seal();
        Frozen {
            first: 0,
            number: 0,
            changes: 0,
            bytes: MEMTABLE_OVERHEAD + layer.bytes() + layer.len() * CHANGE_OVERHEAD,
            layer,
            mark,
        }
    }

    /// Whether an engine that stands at `mark` has these changes.
    pub(super) fn is_in(&self, mark: &Mark) -> bool {
        // The first mark there is has the index of no mark at all.
        mark.index > self.mark.index || *mark == self.mark
    }
}

impl AsRef<Memtable> for Arc<Frozen> {
    fn as_ref(&self) -> &Memtable {
        &self.layer
    }
}

/// Memtables from the oldest to the newest, shared with readers.
pub(super) type FrozenList = Arc<Vec<Arc<Frozen>>>;

/// The size of the unflushed changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    /// Memory, about.
    pub bytes: usize,
    /// Changes of single keys and ranges.
    pub changes: usize,
    /// The number of memtables.
    pub layers: usize,
}

/// All unflushed memtables.
#[derive(Default)]
pub(super) struct Unflushed {
    memtables: FrozenList,
    /// The number of oldest memtables that are being flushed and must not be merged.
    taken: usize,
    taken_bytes: usize,
    bytes: usize,
    changes: usize,
    /// Of the newest memtable there ever was.
    number: u64,
}

/// Some memtables that become one.
pub(super) struct MergeInput(Vec<Arc<Frozen>>);

impl Unflushed {
    pub(super) fn memtables(&self) -> &FrozenList {
        &self.memtables
    }

    /// The number of the newest memtable, whether or not it still waits.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn amount(&self) -> Amount {
        Amount {
            bytes: self.bytes,
            changes: self.changes,
            layers: self.memtables.len(),
        }
    }

    /// The memory of the memtables that are being flushed, about.
    pub(super) fn taken_bytes(&self) -> usize {
        self.taken_bytes
    }

    fn count(&mut self) {
        self.bytes = self.memtables.iter().map(|frozen| frozen.bytes).sum();
        self.changes = self.memtables.iter().map(|frozen| frozen.layer.len()).sum();
    }

    /// Adds the newest changes; returns how many bytes more wait.
    pub(super) fn push(&mut self, mut frozen: Frozen) -> usize {
        self.number += 1;
        (frozen.first, frozen.number) = (self.number, self.number);
        let bytes = frozen.bytes;
        self.bytes += bytes;
        self.changes += frozen.layer.len();
        Arc::make_mut(&mut self.memtables).push(Arc::new(frozen));
        bytes
    }

    /// The newest memtables that should be merged, if any; fewer when there are no reads.
    pub(super) fn to_merge(&self, read: bool) -> Option<MergeInput> {
        let free = &self.memtables[self.taken..];
        let size = |frozen: &Arc<Frozen>| frozen.layer.len().max(1).ilog(FAN_IN);
        let newest = free.last()?;
        if !read && newest.layer.len() >= UNREAD_CHANGES_MAX {
            return None;
        }
        let newest = size(newest);
        let mut changes = 0;
        let joined = free.iter().rev().take_while(|frozen| {
            changes += frozen.layer.len();
            size(frozen) <= newest && changes <= MERGED_CHANGES_MAX
        });
        let joined = joined.count();
        (joined >= FAN_IN).then(|| MergeInput(free[free.len() - joined..].to_vec()))
    }

    /// Replaces the source memtables with the merged one, unless they were taken meanwhile.
    pub(super) fn joined(&mut self, joined: Frozen, of: &MergeInput) {
        let first = of.0[0].number;
        let place = self
            .memtables
            .partition_point(|frozen| frozen.number < first);
        if place < self.taken
            || self
                .memtables
                .get(place)
                .is_none_or(|frozen| frozen.number != first)
        {
            return;
        }
        let memtables = Arc::make_mut(&mut self.memtables);
        drop(memtables.splice(place..place + of.0.len(), [Arc::new(joined)]));
        self.count();
    }

    /// Selects the next flush: the oldest memtables that begin at or before `wanted` and end at or
    /// before `known`. They stay readable until [`stored`](Self::stored).
    pub(super) fn take(&mut self, wanted: u64, known: u64) -> Vec<Arc<Frozen>> {
        let (mut changes, mut bytes) = (0, 0);
        let taken = self.memtables.iter().enumerate().take_while(|(n, frozen)| {
            changes += frozen.layer.len();
            bytes += frozen.bytes;
            frozen.first <= wanted
                && frozen.number <= known
                && (*n == 0 || changes <= FLUSH_CHANGES_MAX && bytes <= FLUSH_BYTES_MAX)
        });
        let taken: Vec<Arc<Frozen>> = taken.map(|(_, frozen)| frozen.clone()).collect();
        self.taken = taken.len();
        self.taken_bytes = taken.iter().map(|frozen| frozen.bytes).sum();
        taken
    }

    /// Drops the memtables of the completed flush.
    pub(super) fn stored(&mut self) -> FrozenList {
        let left = self.memtables[self.taken..].to_vec();
        (self.taken, self.taken_bytes) = (0, 0);
        let before = std::mem::replace(&mut self.memtables, Arc::new(left));
        self.count();
        before
    }

    /// Forgets all memtables.
    pub(super) fn clear(&mut self) -> FrozenList {
        (self.taken, self.taken_bytes) = (0, 0);
        let before = std::mem::take(&mut self.memtables);
        self.count();
        before
    }
}

impl MergeInput {
    /// Makes one memtable of them.
    pub(super) fn join(&self) -> Frozen {
        let newest = self.0.last().expect("there are some");
        let layer = Memtable::joined(&self.0);
        Frozen {
            first: self.0[0].first,
            number: newest.number,
            changes: newest.changes,
            ..Frozen::new(layer, newest.mark.clone())
        }
    }
}
