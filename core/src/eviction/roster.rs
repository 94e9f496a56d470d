//! The keys that may be evicted, in memory.
//!
//! Records are ordered by a hash, so a walk over the store passes all protected keys of a database on
//! its way. A small cache beside a large queue would then cost hundreds of reads for each victim.

use std::collections::BTreeMap;

use crate::keyspace::RecordMeta;
use crate::keyspace::encoding::Place;

/// A row's share of its tree's nodes, and the allocator's rounding of its key.
const ROW_OVERHEAD_BYTES: usize = 128;

/// A key that may be evicted.
pub(super) struct Row {
    pub(super) key: Box<[u8]>,
    pub(super) meta: RecordMeta,
    /// What it adds to the count.
    pub(super) bytes: u64,
}

/// The memory that a roster needs for `key`.
pub(super) fn memory_for(key: &[u8]) -> usize {
    ROW_OVERHEAD_BYTES + key.len()
}

#[derive(Default)]
struct SpaceRows {
    rows: BTreeMap<Place, Row>,
    memory_bytes: usize,
}

#[derive(Default)]
pub(super) struct Roster {
    spaces: BTreeMap<u32, SpaceRows>,
}

impl Roster {
    pub(super) fn memory_bytes(&self) -> usize {
        self.spaces.values().map(|space| space.memory_bytes).sum()
    }

    /// Returns `false` if another key has this place. The roster is then incomplete.
    #[must_use]
    pub(super) fn insert(&mut self, space: u32, place: Place, row: Row) -> bool {
        let space = self.spaces.entry(space).or_default();
        space.memory_bytes += memory_for(&row.key);
        space.rows.insert(place, row).is_none()
    }

    pub(super) fn remove(&mut self, space: u32, place: Place) {
        if let Some(space) = self.spaces.get_mut(&space)
            && let Some(row) = space.rows.remove(&place)
        {
            space.memory_bytes -= memory_for(&row.key);
        }
    }

    pub(super) fn keep_spaces(&mut self, live: &[u32]) {
        self.spaces.retain(|space, _| live.contains(space));
    }

    /// The rows from this position on, in the order of their records.
    pub(super) fn rows_from(
        &self,
        first_space: u32,
        first_place: Place,
    ) -> impl Iterator<Item = (u32, Place, &Row)> {
        let spaces = self.spaces.range(first_space..);
        spaces.flat_map(move |(&space, rows)| {
            let first = if space == first_space {
                first_place
            } else {
                Place::first_of(0)
            };
            let rows = rows.rows.range(first..);
            rows.map(move |(&place, row)| (space, place, row))
        })
    }
}
