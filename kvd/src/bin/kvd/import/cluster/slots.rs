//! A set of a Redis Cluster's slots.

use kvd_core::keyspace::slot;
use kvd_core::resp::number;

const SLOTS: u16 = 16384;

#[derive(Clone, PartialEq, Eq)]
pub(in crate::import) struct Slots(Vec<u8>);

impl Slots {
    pub(super) fn none() -> Self {
        Slots(vec![0; usize::from(SLOTS) / 8])
    }

    pub(in crate::import) fn all() -> Self {
        Slots(vec![u8::MAX; usize::from(SLOTS) / 8])
    }

    /// The slots that a command empties, if it is one of those that follow an atomic migration.
    pub(in crate::import) fn cleared_by(args: &[&[u8]]) -> Option<Self> {
        let ranges = match (&*args[0].to_ascii_uppercase(), &args[1..]) {
            (b"TRIMSLOTS", [_, _, ranges @ ..]) | (b"SFLUSH", ranges) => ranges,
            (b"CLUSTER", [verb, slot, ..]) if verb.eq_ignore_ascii_case(b"FLUSHSLOT") => {
                &[*slot, *slot]
            }
            _ => return None,
        };
        let mut slots = Slots::none();
        for range in ranges.chunks_exact(2) {
            slots.add(range[0], range[1])?;
        }
        Some(slots)
    }

    /// Adds a range with both of its ends; `None` if they are not slots.
    pub(super) fn add(&mut self, first: &[u8], last: &[u8]) -> Option<()> {
        let parse = |word| usize::try_from(number::parse_int(word)?).ok();
        for slot in parse(first)?..=parse(last)? {
            *self.0.get_mut(slot / 8)? |= 1 << (slot % 8);
        }
        Some(())
    }

    pub(in crate::import) fn has_key(&self, name: &[u8]) -> bool {
        self.has(slot(name))
    }

    pub(in crate::import) fn overlaps(&self, other: &Slots) -> bool {
        self.0.iter().zip(&other.0).any(|(a, b)| a & b != 0)
    }

    pub(in crate::import) fn iter(&self) -> impl Iterator<Item = u16> {
        (0..SLOTS).filter(|slot| self.has(*slot))
    }

    pub(super) fn len(&self) -> u32 {
        self.0.iter().map(|byte| byte.count_ones()).sum()
    }

    pub(super) fn bitmap(&self) -> &[u8] {
        &self.0
    }

    fn has(&self, slot: u16) -> bool {
        self.0[usize::from(slot / 8)] >> (slot % 8) & 1 == 1
    }
}
