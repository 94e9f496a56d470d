//! Iteration over the keys with a cursor.

use super::View;
use crate::keyspace::encoding::Place;
use crate::keyspace::page_sizes::INLINE_VALUE_BYTES_MAX;
use crate::keyspace::{Failure, Kind, RecordMeta};
use crate::storage::{Flow, continue_if};

impl View<'_> {
    /// One SCAN step: visits keys from `cursor` on, initially 0, and returns the next cursor, 0 at
    /// the end.
    ///
    /// `count` limits the records examined, including expired ones, but keys that share a cursor
    /// are always visited in one step. A key that exists throughout the iteration is visited.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        mut out: impl FnMut(&[u8], &RecordMeta),
    ) -> Result<u64, Failure> {
        self.scan_with_strings(
            cursor,
            |records| records >= count.max(1),
            |key, meta, _| out(key, meta),
        )
    }

    /// As [`Self::scan`], with the value of each short string. `is_enough` gets
    /// the number of records so far.
    pub(crate) fn scan_with_strings(
        &self,
        cursor: u64,
        is_enough: impl Fn(usize) -> bool,
        mut out: impl FnMut(&[u8], &RecordMeta, Option<&[u8]>),
    ) -> Result<u64, Failure> {
        let Some(from) = Place::of_cursor(cursor) else {
            return Ok(0);
        };
        let mut next = 0;
        let mut looked_at = 0;
        let mut last = None;
        self.records(from, None, &mut |place, key, header, payload, live| {
            let at = place.cursor();
            if is_enough(looked_at) && last != Some(at) {
                next = at;
                return Flow::Stop;
            }
            looked_at += 1;
            last = Some(at);
            if live {
                // A large string comes without its value in either form, so exports have one order.
                let is_short_string = header.meta.kind == Kind::String
                    && header.layout.is_inline()
                    && payload.len() <= INLINE_VALUE_BYTES_MAX;
                out(key, &header.meta, is_short_string.then_some(payload));
            }
            Flow::Continue
        })?;
        Ok(next)
    }

    /// Whether a hash has a field with a deadline. May read all records.
    pub(crate) fn has_expiring_fields(&self) -> Result<bool, Failure> {
        let mut found = false;
        if self.state.expiring > 0 {
            self.records(Place::first_of(0), None, &mut |_, _, header, _, live| {
                found = live && header.layout.fields.is_some();
                continue_if(!found)
            })?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::keyspace::{Expire, Limits, Txn};
    use crate::storage::{MemoryEngine, Store};
    use crate::work;

    #[test]
    fn a_scan_stops_at_the_limit_of_its_work() {
        const KEYS: usize = 5000;
        let store = Store::new(Arc::new(MemoryEngine::new()));
        let base = store.latest();
        let mut txn = Txn::new(&base, 1, 1000, 0, Limits::default()).unwrap();
        for key in 0..KEYS {
            txn.set_string(&key.to_be_bytes(), b"v", Expire::Clear)
                .unwrap();
        }
        let mut visited = 0;
        let scanned = work::stopping_above(1000, || txn.view().scan(0, KEYS, |_, _| visited += 1));
        assert!(scanned.is_err());
        assert!((1..KEYS / 10).contains(&visited), "{visited}");
    }
}
