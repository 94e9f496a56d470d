//! A lock-free sketch of the newest memtable that changed each key.
//!
//! Under load there are dozens of memtables, and probing each one's Bloom filter costs a cache miss.
//! Here a key has two slots in one cache line, and each change stores its memtable's number in both.
//! Other keys can only raise a slot, so no memtable after the lower of the two holds the key.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::unflushed::Frozen;
use super::{Memtable, bloom};

/// With 300,000 unflushed keys, four of five other keys skip every memtable.
const LINES: usize = 1 << 16;
const SLOTS_PER_LINE: usize = 16;

/// The sketch is allocated once this many changes are unflushed.
const CHANGES_MIN: usize = 4096;

#[derive(Default)]
#[repr(align(64))]
struct Line([AtomicU32; SLOTS_PER_LINE]);

/// Relaxed accesses suffice: readers get a memtable through a lock, after it was recorded here.
#[derive(Default)]
pub(super) struct Recency {
    lines: OnceLock<Box<[Line]>>,
    /// The newest memtable whose changes are not all in `lines`.
    unrecorded: AtomicU64,
}

impl Recency {
    /// Records a memtable before it becomes visible. `unflushed` counts the earlier changes.
    pub(super) fn record(&self, memtable: &Memtable, number: u64, unflushed: usize) {
        if memtable.removes_ranges() || unflushed < CHANGES_MIN {
            return self.unrecorded.store(number, Relaxed);
        }
        let lines = self
            .lines
            .get_or_init(|| (0..LINES).map(|_| Line::default()).collect());
        for (key, _) in memtable.points() {
            for slot in slots(lines, key) {
                slot.store(number as u32, Relaxed);
            }
        }
    }

    /// The prefix of `memtables` that may hold `key`.
    pub(super) fn candidates<'m>(
        &self,
        memtables: &'m [Arc<Frozen>],
        key: &[u8],
    ) -> &'m [Arc<Frozen>] {
        let (Some(lines), Some(oldest)) = (self.lines.get(), memtables.first()) else {
            return memtables;
        };
        // Numbers wrap around. A very old one may look new, which only costs a search.
        let [a, b] = slots(lines, key)
            .map(|slot| slot.load(Relaxed).wrapping_sub(oldest.first as u32) as i32);
        let newest = oldest
            .first
            .saturating_add_signed(a.min(b).into())
            .max(self.unrecorded.load(Relaxed));
        &memtables[..memtables.partition_point(|frozen| frozen.first <= newest)]
    }
}

fn slots<'l>(lines: &'l [Line], key: &[u8]) -> [&'l AtomicU32; 2] {
    let hash = bloom::hash(key);
    let line = &lines[(hash >> 40) as usize % LINES];
    [20, 24].map(|shift| &line.0[(hash >> shift) as usize % SLOTS_PER_LINE])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Mark, Op};

    fn recorded(recency: &Recency, number: u64, op: Op<'_>, unflushed: usize) -> Arc<Frozen> {
        let mut memtable = Memtable::new();
        memtable.apply(op);
        recency.record(&memtable, number, unflushed);
        Arc::new(Frozen {
            first: number,
            number,
            ..Frozen::new(memtable, Mark::default())
        })
    }

    #[test]
    fn the_search_starts_at_the_newest_change_also_across_a_wraparound() {
        for first in [1, (1 << 31) - 50, (1 << 32) - 50] {
            let recency = Recency::default();
            let change = |n: u8| {
                recorded(
                    &recency,
                    first + u64::from(n),
                    Op::Delete(&[n % 70]),
                    CHANGES_MIN,
                )
            };
            let memtables: Vec<_> = (0..100).map(change).collect();
            assert_eq!(recency.candidates(&memtables, &[5]).len(), 76);
            assert_eq!(recency.candidates(&memtables, &[40]).len(), 41);
            assert_eq!(
                recency.candidates(&memtables[..20], &[5]).len(),
                20,
                "an older reader"
            );
            assert!(
                recency.candidates(&memtables[41..], &[40]).is_empty(),
                "flushed"
            );
        }
    }

    #[test]
    fn unrecorded_memtables_are_always_searched() {
        for (op, unflushed) in [
            (Op::DeleteRange(b"a", b"z"), CHANGES_MIN),
            (Op::Delete(b"k"), 0),
        ] {
            let recency = Recency::default();
            let memtables = [
                recorded(&recency, 1, op, unflushed),
                recorded(&recency, 2, Op::Delete(b"other"), CHANGES_MIN),
            ];
            assert_eq!(recency.candidates(&memtables, b"k").len(), 1);
        }
    }
}
