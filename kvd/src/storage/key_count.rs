//! How many keys there are, without a look at each key that is written.
//!
//! Whether a write adds a key is told by what was there before, which many writes have no other use
//! for. So it is found out when the engine gets the changes: many at once, each key once, and in the
//! engine's order. The number lies in the engine and changes in the same batch. Of what waits, only
//! who asks for the number looks at each key, and each memtable remembers what it was told.

use bytes::Bytes;

use super::{Memtable, Op, Read, Result, Stack};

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
    ) -> Result<i64> {
        if layers.iter().any(|layer| layer.as_ref().removes_ranges()) {
            // Then a batch is not in order, and may have a key more than once.
            return Stack::new(engine, layers).count(self);
        }
        let begin = batch.partition_point(|op| point(op).0 < &*self.prefix);
        let batch = &batch[begin..];
        let end = batch.partition_point(|op| point(op).0.starts_with(&self.prefix));
        let mut number = engine.count(self)?;
        for (key, exists) in batch[..end].iter().map(point) {
            number += i64::from(exists) - i64::from(engine.get(key, &mut |_| {})?);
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
