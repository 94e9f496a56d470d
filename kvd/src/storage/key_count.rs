//! The key count, maintained without a lookup on the apply path.
//!
//! Whether a write adds a key is determined at flush time, once per key and in key order. The count
//! is stored in the same batch. Unflushed keys are looked up only when the count is read, and each
//! memtable caches its delta.

use bytes::Bytes;

use super::cache::Cache;
use super::{Memtable, Op, Read, Result, Stack};

/// A counted key range and the key that stores its count.
///
/// Range deletes are not counted: they remove only invisible entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCount {
    /// The prefix of the counted keys.
    pub prefix: Bytes,
    /// The key of their number, an `i64`, little-endian; none is 0.
    pub number: Bytes,
}

impl KeyCount {
    /// The count after these memtables, which are about to be written to `engine` as `batch`.
    pub(super) fn after<L: AsRef<Memtable>>(
        &self,
        engine: &dyn Read,
        cache: Option<&Cache>,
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
            let existed = match cache {
                Some(cache) => cache.exists(engine, key)?,
                None => engine.get(key, &mut |_| {})?,
            };
            number += i64::from(exists) - i64::from(existed);
        }
        Ok(number)
    }
}

/// The key of a change, and whether it exists afterwards.
fn point<'a>(op: &Op<'a>) -> (&'a [u8], bool) {
    match *op {
        Op::Put(key, _) => (key, true),
        Op::Delete(key) | Op::DeleteRange(key, _) => (key, false),
    }
}
