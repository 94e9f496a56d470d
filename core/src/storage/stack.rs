//! Reads through a stack of memtables over a base: point lookups and a merging scan.

use bytes::Bytes;

use super::runs::Keys;
use super::{
    AheadStep, Fetched, Flow, KeyCount, Memtable, NextKey, Range, Read, Result, SharedValue,
    ShortKey,
};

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

    fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>, next_key: NextKey) {
        self.base.prefetch(keys, next_key);
    }

    fn can_read_ahead(&self) -> bool {
        self.base.can_read_ahead()
    }

    fn read_ahead(&self, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
        self.base.read_ahead(count, step)
    }

    fn share(&self, key: &[u8]) -> Option<SharedValue> {
        let is_unchanged = self
            .layers
            .iter()
            .all(|layer| layer.as_ref().get(key).is_none());
        is_unchanged.then(|| self.base.share(key))?
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        if range.to.is_some_and(|to| range.from >= to) {
            return Ok(());
        }
        let (mut runs, mut layers) = (Vec::new(), self.layers.iter().map(AsRef::as_ref));
        for layer in layers.clone() {
            layer.add_runs(range, &mut runs);
        }
        let mut merge = Merge {
            layers: self.layers,
            changed: Keys::new(&runs, range),
            reverse: range.reverse,
        };
        if merge.changed.peek().is_none() && !layers.any(Memtable::removes_ranges) {
            return self.base.scan(range, out);
        }
        let mut rest = range;
        loop {
            let mut stopped = false;
            let mut hidden = 0;
            let mut seek = None;
            self.base.scan(rest, &mut |key, value| {
                let flow = match merge.emit_before(Some(key), out) {
                    Flow::Stop => Flow::Stop,
                    Flow::Continue => match merge.take(key) {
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

/// The memtables of one scan, oldest first, and the keys of theirs that it has not reached yet.
struct Merge<'a, L> {
    layers: &'a [L],
    changed: Keys<'a>,
    reverse: bool,
}

impl<'a, L: AsRef<Memtable>> Merge<'a, L> {
    /// Emits the memtables' puts before `bound`, or all remaining ones.
    fn emit_before(
        &mut self,
        bound: Option<&[u8]>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Flow {
        while let Some(key) = self.changed.peek() {
            let is_due = |bound| match self.reverse {
                true => key > bound,
                false => key < bound,
            };
            if !bound.is_none_or(is_due) {
                break;
            }
            if let Lookup::Put(value) = self.take(key)
                && out(key, value) == Flow::Stop
            {
                return Flow::Stop;
            }
        }
        Flow::Continue
    }

    /// Returns the entry for `key` and advances past it.
    fn take(&mut self, key: &[u8]) -> Lookup<'a> {
        let is_changed = self.changed.peek() == Some(key) && self.changed.next().is_some();
        for layer in self.layers.iter().rev().map(AsRef::as_ref) {
            if is_changed && let Some(value) = layer.point(key) {
                return value.map_or(Lookup::Removed, Lookup::Put);
            }
            if let Some((from, to)) = layer.covering(key) {
                return Lookup::Covered(from, to);
            }
        }
        Lookup::Nothing
    }
}
