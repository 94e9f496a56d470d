//! What callers and implementers of [`Read::scan`](super::Read::scan) have in common.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound;

use super::{Flow, Range};

/// The keys of `from..to`, ascending.
pub(crate) const fn between<'k>(from: &'k [u8], to: &'k [u8]) -> Range<'k> {
    Range {
        to: Some(to),
        ..starting_at(from)
    }
}

/// The keys of `from..`, ascending.
pub(crate) const fn starting_at(from: &[u8]) -> Range<'_> {
    Range {
        from,
        to: None,
        reverse: false,
    }
}

pub(crate) const fn continue_if(more: bool) -> Flow {
    if more { Flow::Continue } else { Flow::Stop }
}

pub(crate) fn scan_map<B: Borrow<[u8]> + Ord>(
    map: &BTreeMap<B, B>,
    range: Range<'_>,
    out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
) {
    if range.to.is_some_and(|to| range.from >= to) {
        return;
    }
    let to = range.to.map_or(Bound::Unbounded, Bound::Excluded);
    let mut entries = map.range::<[u8], _>((Bound::Included(range.from), to));
    let stops = |&(key, value): &(&B, &B)| out(key.borrow(), value.borrow()) == Flow::Stop;
    if range.reverse {
        entries.rfind(stops);
    } else {
        entries.find(stops);
    }
}
