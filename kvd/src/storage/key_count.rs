//! How many keys there are, without a look at each key that is written.
//!
//! Whether a write adds a key is told by what was there before, which many writes have no other use
//! for. So it is found out when the engine gets the changes: many at once, each key once, and in the
//! engine's order. The number lies in the engine and changes in the same batch. Of what waits, only
//! who asks for the number looks at each key, and each memtable remembers what it was told.

use bytes::Bytes;

use super::present::Present;
use super::{Memtable, Op, Read, Result, Stack};

/// So many loads from memory a processor has under way, about.
const LOADED_AT_ONCE: usize = 16;

/// Keys that are counted, and where their number is.
///
/// Removed ranges do not count: they are for what nobody sees any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCount {
    /// What the counted keys begin with.
    pub prefix: Bytes,
    /// The key of their number, an `i64`, little-endian; none is 0.
    pub number: Bytes,
}

impl KeyCount {
    /// The number behind these memtables, which `engine` is about to get as `batch`. `present` is of the
    /// same engine and has heard of all that it was given.
    pub(super) fn after<L: AsRef<Memtable>>(
        &self,
        engine: &dyn Read,
        layers: &[L],
        batch: &[Op<'_>],
        present: &mut Present,
    ) -> Result<i64> {
        if layers.iter().any(|layer| layer.as_ref().removes_ranges()) {
            // Then a batch is not in order, and may have a key more than once.
            *present = Present::default();
            return Stack::new(engine, layers).count(self);
        }
        let begin = batch.partition_point(|op| point(op).0 < &*self.prefix);
        let batch = &batch[begin..];
        let end = batch.partition_point(|op| point(op).0.starts_with(&self.prefix));
        let mut number = engine.count(self)?;
        present.fit(number + end as i64);
        let mut hashes = [0; LOADED_AT_ONCE];
        for some in batch[..end].chunks(LOADED_AT_ONCE) {
            for (hash, op) in hashes.iter_mut().zip(some) {
                *hash = present.hash(point(op).0);
            }
            present.load(&hashes[..some.len()]);
            for ((key, is_there), hash) in some.iter().map(point).zip(hashes) {
                let was_there = match is_there {
                    true => present.put(hash),
                    false => present.remove(hash),
                };
                let was_there = was_there || engine.get(key, &mut |_| {})?;
                number += i64::from(is_there) - i64::from(was_there);
            }
        }
        Ok(number)
    }
}

/// The key of a change, and whether it is there after it.
fn point<'a>(op: &Op<'a>) -> (&'a [u8], bool) {
    match *op {
        Op::Put(key, _) => (key, true),
        Op::Delete(key) | Op::DeleteRange(key, _) => (key, false),
    }
}
