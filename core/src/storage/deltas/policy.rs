//! Decides how large the deltas may grow before they are merged.

/// The deltas hold at most this many flushes' worth of changes. A delta is half merged on average, so
/// a page of the tree takes the changes of twice as many flushes at once.
const FLUSHES_HELD: usize = 16;

/// They hold no more changes than the tree has keys, but always this many flushes' worth.
const FLUSHES_HELD_MIN: usize = 2;

/// A scan reads a chunk of each delta. A merge is due at the first number, and a flush waits for it at
/// the second. A delta disappears only after a whole round of merges, so they are far apart.
pub const DELTAS_DUE: usize = 24;
pub const DELTAS_MAX: usize = 48;

/// From this many deltas on, another one is unwelcome.
const DELTAS_CROWDED: usize = 36;

/// Scans must skip the deletions in the table and in deltas. This many are flushed or merged, if they
/// are most of the changes.
pub const DELETIONS_MAX: usize = 3 << 16;

/// Cutting a key rewrites a chunk in each delta that has it. A flush that would rewrite more becomes a
/// delta. The second limit holds while a delta is unwelcome, and bounds the memory of the chunks.
const CUT_BYTES_FEW: usize = 2_048_000;
const CUT_BYTES_MAX: usize = 8 * CUT_BYTES_FEW;

/// A merge step ends at this many times the changes of the smallest first delta.
const STEP_FACTOR: usize = 2;

/// A step rewrites the chunk at its edge in each delta, so it takes as many bytes as memory allows.
const STEP_BYTES_MIN: usize = 4 << 20;
const STEP_BYTES_MAX: usize = 16 << 20;

/// What the node has room for. A merge is due at either size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeltaLimits {
    /// The disk space of the deltas. With 0, none is begun.
    pub bytes: u64,
    /// The memory of their indexes and filters. A flush waits for a merge at twice this.
    pub memory: usize,
    /// The disk space that merges may take for good.
    pub free_bytes: u64,
    /// The most changes that a merge may write between two syncs.
    pub step_changes: usize,
}

/// The size of the deltas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeltaCounts {
    pub deltas: usize,
    /// A key counts once in each delta that has it.
    pub changes: usize,
    /// The deletions among the changes.
    pub deletions: usize,
    /// The size of the chunks.
    pub bytes: u64,
    /// The memory of the indexes and filters.
    pub memory: usize,
    /// The changes of the largest flush that has become one of them.
    pub largest_flush: usize,
}

impl DeltaLimits {
    /// For a tool, and for a node until it has measured its disk: existing deltas are continued.
    pub(super) const CONTINUED: Self = DeltaLimits {
        bytes: u64::MAX,
        memory: usize::MAX,
        free_bytes: u64::MAX,
        step_changes: usize::MAX,
    };

    /// Whether a merge should run, given the number of the engine's own keys.
    pub fn is_merge_due(&self, counts: &DeltaCounts, engine_keys: usize) -> bool {
        let flush = counts.largest_flush;
        counts.changes > engine_keys.clamp(FLUSHES_HELD_MIN * flush, FLUSHES_HELD * flush)
            || counts.deltas >= DELTAS_DUE
            || counts.bytes > self.bytes
            || counts.memory > self.memory
            || is_mostly_deletions(counts.deletions, counts.changes)
    }

    /// Whether the disk has room for a merge. A B-tree's pages are a third empty, so new keys take
    /// half as much space again as in a delta.
    pub fn can_merge(&self, counts: &DeltaCounts) -> bool {
        counts.bytes / 2 <= self.free_bytes
    }

    /// Whether a flush must merge before it adds a delta.
    pub(super) fn is_exceeded(&self, counts: &DeltaCounts) -> bool {
        counts.deltas >= DELTAS_MAX || counts.memory / 2 > self.memory
    }

    /// The most bytes of chunks that a flush rewrites rather than add a delta.
    pub(super) fn cut_bytes_max(&self, counts: &DeltaCounts) -> usize {
        if counts.bytes < self.bytes && counts.deltas < DELTAS_CROWDED {
            CUT_BYTES_FEW
        } else {
            CUT_BYTES_MAX
        }
    }

    /// The changes of one merge step, for an engine that asks for deltas from `changes_min` on.
    pub(super) fn step(&self, changes_min: usize) -> usize {
        let step = changes_min.saturating_mul(STEP_FACTOR);
        step.min(self.step_changes).max(1)
    }

    /// The bytes of keys and values in one merge step.
    pub(super) fn step_bytes(&self) -> usize {
        let room = usize::try_from(self.bytes).unwrap_or(usize::MAX);
        room.min(self.memory).clamp(STEP_BYTES_MIN, STEP_BYTES_MAX)
    }
}

pub(super) fn is_mostly_deletions(deletions: usize, changes: usize) -> bool {
    deletions > DELETIONS_MAX.max(changes / 2)
}
