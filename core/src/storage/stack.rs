//! Reads through a stack of memtables over a base: point lookups and a merging scan.

use std::cmp::Ordering;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, btree_map};

use bytes::Bytes;

use super::memtable_key::{MemtableKey, SearchKey};
use super::{Flow, KeyCount, Memtable, Range, Read, Result, ShortKey};

/// How many entries of the base a range tombstone may hide in a row before the scan seeks past it.
const HIDDEN_RUN_MAX: u32 = 16;

/// A base overlaid with memtables, oldest first. Reads see all of them applied.
pub struct Stack<'a, L = Memtable> {
    base: &'a dyn Read,
    layers: &'a [L],
}

// Deriving would require `L: Copy`.
impl<L> Copy for Stack<'_, L> {}

impl<L> Clone for Stack<'_, L> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<'a, L: AsRef<Memtable>> Stack<'a, L> {
    /// Reads `base` through `memtables`, of which the last is the newest.
    pub fn new(base: &'a dyn Read, layers: &'a [L]) -> Self {
        Stack { base, layers }
    }
}

impl<L: AsRef<Memtable>> Read for Stack<'_, L> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        for layer in self.layers.iter().rev() {
            match layer.as_ref().get(key) {
                Some(Some(value)) => {
                    out(value);
                    return Ok(true);
                }
                Some(None) => return Ok(false),
                None => {}
            }
        }
        self.base.get(key, out)
    }

    fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>) {
        self.base.prefetch(keys);
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if range.to.is_some_and(|to| range.from >= to) {
            return Ok(());
        }
        let mut merge = Merge::new(self.layers, range);
        if merge.layers.is_empty() {
            return self.base.scan(range, out);
        }
        let mut rest = range;
        loop {
            let mut stopped = false;
            let mut hidden = 0;
            let mut seek = None;
            self.base.scan(rest, &mut |key, value| {
                let sought = SearchKey::new(key);
                let flow = match merge.emit_before(Some(&sought), out) {
                    Flow::Stop => Flow::Stop,
                    Flow::Continue => match merge.take(&sought) {
                        Lookup::Nothing => out(key, value),
                        Lookup::Put(value) => out(key, value),
                        Lookup::Removed => Flow::Continue,
                        Lookup::Covered(from, to) => {
                            hidden += 1;
                            if hidden == HIDDEN_RUN_MAX {
                                seek = Some((from, to));
                                return Flow::Stop;
                            }
                            return Flow::Continue;
                        }
                    },
                };
                hidden = 0;
                stopped = flow == Flow::Stop;
                flow
            })?;
            if stopped {
                return Ok(());
            }
            let Some((from, to)) = seek else { break };
            // The tombstone can reach beyond the range, so a seek must only narrow the range.
            if range.reverse {
                rest.to = Some(from);
            } else {
                rest.from = to;
            }
            if rest.to.is_some_and(|to| rest.from >= to) {
                break;
            }
        }
        merge.emit_before(None, out);
        Ok(())
    }

    fn count_while(&self, tally: &KeyCount, keep_going: &mut dyn FnMut() -> bool) -> Result<i64> {
        let mut number = self.base.count_while(tally, keep_going)?;
        for (n, layer) in self.layers.iter().enumerate() {
            if !keep_going() {
                break;
            }
            let before = Stack::new(self.base, &self.layers[..n]);
            number += layer.as_ref().added(tally, &before)?;
        }
        Ok(number)
    }
}

/// The combined entry of all memtables for one key.
enum Lookup<'a> {
    Nothing,
    Removed,
    Covered(&'a [u8], &'a [u8]),
    Put(&'a Bytes),
}

/// The next entry of one memtable. The greatest is visited first; for equal keys, that is the
/// newest.
struct Next<'a> {
    key: &'a MemtableKey,
    value: Option<&'a Bytes>,
    layer: usize,
    reverse: bool,
}

impl Ord for Next<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_key = match self.reverse {
            true => self.key.cmp(other.key),
            false => other.key.cmp(self.key),
        };
        by_key.then(self.layer.cmp(&other.layer))
    }
}

impl PartialOrd for Next<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Next<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Next<'_> {}

/// The changes of one memtable that a scan has not reached yet.
struct Rest<'a> {
    points: btree_map::Range<'a, MemtableKey, Option<Bytes>>,
    layer: usize,
    reverse: bool,
}

impl<'a> Iterator for Rest<'a> {
    type Item = Next<'a>;

    fn next(&mut self) -> Option<Next<'a>> {
        let next = match self.reverse {
            true => self.points.next_back(),
            false => self.points.next(),
        };
        let (key, value) = next?;
        Some(Next {
            key,
            value: value.as_ref(),
            layer: self.layer,
            reverse: self.reverse,
        })
    }
}

/// The memtables of one scan, oldest first.
struct Merge<'a> {
    layers: Vec<&'a Memtable>,
    rest: Vec<Rest<'a>>,
    next: BinaryHeap<Next<'a>>,
    /// Whether any memtable has range tombstones.
    covers: bool,
    reverse: bool,
}

impl<'a> Merge<'a> {
    fn new<L: AsRef<Memtable>>(layers: &'a [L], range: Range<'_>) -> Self {
        let layers = layers.iter().map(AsRef::as_ref);
        let layers: Vec<_> = layers.filter(|layer| !layer.is_empty()).collect();
        let rest = layers.iter().enumerate().map(|(n, layer)| Rest {
            points: layer.in_range(range),
            layer: n,
            reverse: range.reverse,
        });
        let mut rest: Vec<_> = rest.collect();
        Merge {
            next: rest.iter_mut().filter_map(Iterator::next).collect(),
            covers: layers.iter().any(|layer| layer.removes_ranges()),
            layers,
            rest,
            reverse: range.reverse,
        }
    }

    /// Emits the memtables' puts before `bound`, or all remaining ones.
    fn emit_before(
        &mut self,
        bound: Option<&SearchKey<'_>>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Flow {
        let until = match self.reverse {
            true => Ordering::Greater,
            false => Ordering::Less,
        };
        while let Some(Next { key, .. }) = self.next.peek() {
            if bound.is_some_and(|bound| key.cmp_to(bound) != until) {
                break;
            }
            let key = SearchKey::from(*key);
            if let Lookup::Put(value) = self.take(&key)
                && out(key.bytes(), value) == Flow::Stop
            {
                return Flow::Stop;
            }
        }
        Flow::Continue
    }

    /// Returns the entry for `key` and advances past it.
    fn take(&mut self, key: &SearchKey<'_>) -> Lookup<'a> {
        let mut newest = None;
        while let Some(mut next) = self.next.peek_mut()
            && next.key.cmp_to(key) == Ordering::Equal
        {
            newest = newest.or(Some((next.layer, next.value)));
            match self.rest[next.layer].next() {
                Some(behind) => *next = behind,
                None => drop(PeekMut::pop(next)),
            }
        }
        if self.covers {
            let later = newest.map_or(0, |(layer, _)| layer + 1);
            let layers = self.layers[later..].iter().rev();
            if let Some((from, to)) = layers
                .filter_map(|layer| layer.covering(key.bytes()))
                .next()
            {
                return Lookup::Covered(from, to);
            }
        }
        match newest {
            Some((_, Some(value))) => Lookup::Put(value),
            Some((_, None)) => Lookup::Removed,
            None => Lookup::Nothing,
        }
    }
}
