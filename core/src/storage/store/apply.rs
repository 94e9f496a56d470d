//! The apply path: moves a memtable into the table, and keeps the key counts.

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;

use super::writer::{FLUSH_OVERHEAD, Writer};
use super::{State, Store};
use crate::storage::memtable_points::Points;
use crate::storage::runs::head_of;
use crate::storage::snapshot::Snapshot;
use crate::storage::table::Change;
use crate::storage::{Flow, KeyCount, Mark, Memtable, Op, Read, Result, between};

/// The minimum trimming effort per batch, in versions.
const TRIM_EFFORT_MIN: usize = 1024;

/// The size of the smallest version, by which a batch's bytes are turned into trimming effort.
const VERSION_BYTES_MIN: usize = 64;

/// The largest batch that new readers may wait for. It takes a few milliseconds at most.
const EXCLUSIVE_CHANGES_MAX: usize = 4096;
const EXCLUSIVE_BYTES_MAX: usize = 4 << 20;

/// Sees each counted key's old value with the sign -1, and then its new value with the sign 1.
type ChangeObserver<'o> = &'o mut dyn FnMut(&[u8], &[u8], i64);

impl Store {
    /// Makes a memtable and its mark visible, and returns its size in bytes. Only the apply thread
    /// may call this.
    ///
    /// # Errors
    ///
    /// The engine's own failure; nothing was applied then.
    pub fn apply(&self, layer: Memtable, mark: Mark) -> Result<usize> {
        self.apply_observed(layer, mark, None)
    }

    /// As [`Self::apply`]. The key counts need the old values anyway, so `observer` costs no read.
    pub(crate) fn apply_observed(
        &self,
        layer: Memtable,
        mark: Mark,
        observer: Option<ChangeObserver<'_>>,
    ) -> Result<usize> {
        let applied = layer.len();
        let (mut points, counts) = self.without_ranges(layer)?.into_parts();
        let point_bytes = points.bytes();
        let writes_counts = counts
            .iter()
            .any(|count| points.get(&count.number).is_some());
        let before = self.current();
        let (mut changes, added) = self.changes_of(&mut points, &counts, &before, observer)?;
        let mut numbers = self.counts_after(&counts, &added)?;
        for (key, number) in &mut numbers {
            let change = Change {
                hash: before.table.hash(key),
                key,
                value: Some(number),
                is_new: false,
            };
            if writes_counts {
                changes.retain(|other| other.key != *key);
            }
            changes.push(change);
        }
        drop(before);
        let bytes = point_bytes + changes.len() * FLUSH_OVERHEAD;
        let mut writer = self.shared.writer();
        writer.make_room(bytes, changes.len());
        let is_short = changes.len() <= EXCLUSIVE_CHANGES_MAX && bytes <= EXCLUSIVE_BYTES_MAX;
        let exclusive = is_short
            .then(|| self.exclude_readers(&mut writer))
            .flatten();
        writer.write(&mut changes, mark);
        writer.count_changes(applied);
        let state = exclusive.unwrap_or_else(|| self.shared.lock());
        self.shared.publish_in(state, &writer);
        writer.trim(TRIM_EFFORT_MIN + bytes / VERSION_BYTES_MIN);
        Ok(bytes)
    }

    /// Ends the current snapshot early if nobody reads it, so that a short batch can overwrite its
    /// versions in place. New readers wait for the returned lock, and then get the next snapshot.
    fn exclude_readers(&self, writer: &mut Writer) -> Option<MutexGuard<'_, State>> {
        let state = self.shared.lock();
        // Only the holders of these two locks can add a first reader.
        let is_unread = Arc::ptr_eq(&state.current, &writer.current)
            && Arc::strong_count(&state.current) == 2
            && Arc::strong_count(&state.current.lease) == 1;
        is_unread.then(|| {
            writer.retention.end_newest();
            state
        })
    }

    /// Merges small runs, so that scans search few. The apply thread calls this after replying.
    pub fn tidy(&self) {
        self.shared.writer().merge_runs();
    }

    /// The memtable's changes, and how many keys they add to each of its counts.
    fn changes_of<'m>(
        &self,
        points: &'m mut Points,
        counts: &[KeyCount],
        before: &Snapshot,
        mut observer: Option<ChangeObserver<'_>>,
    ) -> Result<(Vec<Change<'m>>, Vec<i64>)> {
        let mut observe_old = |key: &[u8], value: Option<&[u8]>| {
            if let Some((observer, value)) = observer.as_mut().zip(value) {
                observer(key, value, -1);
            }
        };
        let table = &before.table;
        let mut added = vec![0; counts.len()];
        let mut changes = Vec::with_capacity(points.len() + counts.len());
        // The counted keys that only the engine knows, each with its count and its change.
        let mut unknown = Vec::new();
        for (key, value) in points.iter_mut() {
            let hash = table.hash(key);
            let count = counts.iter().position(|of| key.starts_with(&of.prefix));
            let known = table.peek(hash, key, before.sequence(), |old| {
                observe_old(key, count.and(old.value()));
                old.value().is_some()
            });
            let is_new = known.is_none() && before.excludes(hash);
            if let Some(count) = count {
                added[count] += i64::from(value.is_some()) - i64::from(known == Some(true));
                if known.is_none() && !is_new {
                    unknown.push((head_of(key), count, changes.len()));
                }
            }
            changes.push(Change {
                hash,
                key,
                value,
                is_new,
            });
        }
        // In key order, neighbours share the engine's pages.
        unknown.sort_unstable();
        for (_, count, at) in unknown {
            let change = &mut changes[at];
            let mut see_old = |old: &[u8]| observe_old(change.key, Some(old));
            change.is_new = !self.shared.get(&*self.engine, change.key, &mut see_old)?;
            added[count] -= i64::from(!change.is_new);
        }
        if let Some(observer) = observer {
            for change in &changes {
                let is_counted = counts.iter().any(|of| change.key.starts_with(&of.prefix));
                if let Some(value) = change.value.as_deref().filter(|_| is_counted) {
                    observer(change.key, value, 1);
                }
            }
        }
        Ok((changes, added))
    }

    /// The keys and new values of the counts that change.
    fn counts_after<'c>(
        &self,
        counts: &'c [KeyCount],
        added: &[i64],
    ) -> Result<Vec<(&'c [u8], Bytes)>> {
        let changed = counts.iter().zip(added).filter(|(_, added)| **added != 0);
        let after = |(count, added): (&'c KeyCount, &i64)| {
            let number = self.latest().count(count)? + added;
            Ok((
                &count.number[..],
                Bytes::copy_from_slice(&number.to_le_bytes()),
            ))
        };
        changed.map(after).collect()
    }

    /// Turns range deletions into deletions of single keys. Commands make none.
    fn without_ranges(&self, layer: Memtable) -> Result<Memtable> {
        if !layer.removes_ranges() {
            return Ok(layer);
        }
        let mut points = Memtable::new();
        for (from, to) in layer.ranges() {
            self.latest().scan(between(from, to), &mut |key, _| {
                points.apply(Op::Delete(key));
                Flow::Continue
            })?;
        }
        for (key, value) in layer.unsorted_points() {
            points.set(key, value.cloned());
        }
        points.count_all(layer.counts().to_vec());
        Ok(points)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::storage::MemoryEngine;

    #[test]
    fn the_counters_are_read_while_a_batch_excludes_readers() {
        let store = Store::new(Arc::new(MemoryEngine::new()));
        let mut layer = Memtable::new();
        layer.apply(Op::Put(b"key", b"value"));
        store.apply(layer, store.mark().unwrap()).unwrap();

        let (sender, receiver) = mpsc::channel();
        std::thread::scope(|scope| {
            let mut writer = store.shared.writer();
            let _exclusive = store.exclude_readers(&mut writer).unwrap();
            scope.spawn(|| sender.send(store.counters().changes));
            assert_eq!(receiver.recv_timeout(Duration::from_secs(60)), Ok(1));
        });
    }
}
