//! Replays, at start-up, the committed entries that the engine does not have on disk.
//!
//! openraft would do so a few entries at a time, and no faster than the engine stores them. Here they
//! go into the table, which is flushed while the node already serves. The slow part is reading from a
//! cold engine, so workers first read the keys of many entries in the engine's order, which visits
//! each of its pages once.

use std::io;
use std::sync::Arc;

use kvd_core::command;
use kvd_core::keyspace::{Databases, encoding};
use kvd_core::storage::{Read as _, Store};
use openraft::EntryPayload;
use tokio::sync::oneshot;

use crate::env::Workers;
use crate::raft::apply::entries::executor::{Executor, Stop};
use crate::raft::entry;
use crate::raft::log::LogStore;
use crate::raft::types::{Entry, proposal_bytes};

/// The bytes of entries per batch.
const LAYER_BYTES: usize = 1 << 20;

/// The entries whose keys are read together take the limit of the unflushed changes divided by this,
/// and at most this many bytes. They use the part of the budget that is kept for new writes, which
/// come only after the replay.
const WINDOW_PART: usize = 16;
const WINDOW_BYTES_MAX: usize = 96 << 20;

/// This many workers share the keys, so that a disk gets several requests at once.
const READERS: usize = 8;
const READER_KEYS_MIN: usize = 256;

/// Why the replay failed.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The log could not be read.
    #[error("log: {0}")]
    Log(#[from] io::Error),
    /// An entry could not be applied.
    #[error(transparent)]
    Stop(#[from] Stop),
}

/// Applies the log up to its commit index. Returns the number of entries applied.
///
/// # Errors
///
/// See [`ReplayError`].
pub async fn replay(
    log: &LogStore,
    executor: &mut Executor,
    workers: &dyn Workers,
) -> Result<u64, ReplayError> {
    let begin = executor.position().next_index();
    let end = log.committed().map_or(0, |id| id.index + 1);
    let store = executor.store().clone();
    let window_bytes = store.counters().unflushed_bytes_max / WINDOW_PART;
    let window_bytes = window_bytes.clamp(LAYER_BYTES, WINDOW_BYTES_MAX);
    let mut next = begin;
    while next < end {
        let (mut window, first) = (Vec::new(), next);
        while next < end && window.len() < window_bytes / LAYER_BYTES {
            let entries = log.read(next, end, LAYER_BYTES)?;
            next = check(&entries, next)?;
            let is_large = entries
                .iter()
                .any(|entry| proposal_bytes(entry) > LAYER_BYTES);
            window.push(entries);
            if is_large {
                break;
            }
        }
        // This may build the key filter, which does not pay for a short replay.
        if first > begin {
            store.tend().map_err(Stop::Engine)?;
        }
        // Without views a reader delays the writer.
        if !store.views_block_stores() {
            prefetch(workers, &store, &window).await;
        }
        for entries in window {
            let mut entries = entries.iter();
            while entries.len() > 0 {
                executor.apply_some(&mut entries)?;
                store.tidy();
                // The rest of the budget is for the writes that come during the first checkpoint.
                let counters = store.counters();
                if counters.unflushed.bytes > counters.unflushed_bytes_max / 8 * 7 {
                    store.sync().map_err(Stop::Engine)?;
                }
            }
        }
    }
    Ok(next - begin.min(next))
}

/// Checks that `entries` start at index `first`, and returns the index after them.
fn check(entries: &[Entry], first: u64) -> io::Result<u64> {
    match (entries.first(), entries.last()) {
        (Some(begin), Some(last)) if begin.log_id.index == first => Ok(last.log_id.index + 1),
        _ => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("committed entry {first} is missing"),
        )),
    }
}

/// Reads the keys that the entries name, so that they are cached when these are applied. Errors are
/// ignored: they recur then.
async fn prefetch(workers: &dyn Workers, store: &Arc<Store>, window: &[Vec<Entry>]) {
    let Ok(databases) = Databases::read(&store.latest()) else {
        return;
    };
    let keys = Arc::new(keys_of(&databases, window));
    let share = keys.len().div_ceil(READERS).max(READER_KEYS_MIN);
    let mut readers = Vec::new();
    for first in (0..keys.len()).step_by(share) {
        let (store, keys, (done, wait)) = (store.clone(), keys.clone(), oneshot::channel());
        readers.push(wait);
        workers.run(Box::new(move || {
            if let Ok(view) = store.read() {
                let mut own = keys[first..].iter().take(share);
                own.all(|key| view.get(key, &mut |_| {}).is_ok());
            }
            // The replay may have been cancelled meanwhile.
            let _ = done.send(());
        }));
    }
    for reader in readers {
        // Without the worker this is only slower.
        let _ = reader.await;
    }
}

/// The engine keys of the records that the entries name, in ascending order.
fn keys_of(databases: &Databases, window: &[Vec<Entry>]) -> Vec<Vec<u8>> {
    let mut named = Vec::new();
    for entry in window.iter().flatten() {
        let EntryPayload::Normal(proposal) = &entry.payload else {
            continue;
        };
        let Ok((_, groups)) = entry::decode(proposal.bytes.clone()) else {
            break;
        };
        for group in groups.iter().filter(|group| !group.is_internal()) {
            let (mut commands, mut args) = (group.commands(), Vec::new());
            let mut state = databases.state(group.db);
            while let Ok(true) = commands.next_into(&mut args) {
                if let Ok(spec) = command::lookup(&args) {
                    if let Some(db) = command::selected(spec, &args) {
                        state = databases.state(db);
                    }
                    let keys = spec.keys_of(&args);
                    named.extend(keys.map(|key| encoding::record_key(state.epoch, key).into_vec()));
                }
            }
        }
    }
    named.sort_unstable();
    named.dedup();
    named
}

#[cfg(test)]
mod tests {
    use kvd_core::keyspace::Db;
    use kvd_core::level::FEATURE_LEVEL;
    use kvd_core::storage::MemoryEngine;

    use super::*;
    use crate::raft::entry::{GroupBuilder, Rule};
    use crate::raft::fixtures::{stamp, stamped};

    fn entry_of(index: u64, commands: &[&[&str]]) -> Entry {
        let mut group = GroupBuilder::new(Rule::Each);
        commands.iter().for_each(|args| group.command(args));
        stamped(index, stamp(FEATURE_LEVEL, 1000), &[group.finish()])
    }

    #[test]
    fn the_keys_of_a_window_are_read_once_and_in_the_engines_order() {
        let store = Arc::new(Store::new(Arc::new(MemoryEngine::new())));
        let first = entry_of(1, &[&["MSET", "c", "1", "a", "2"], &["INCR", "b"]]);
        let second = entry_of(2, &[&["INCR", "c"], &["DEL", "b", "d"]]);
        let window = [vec![first], vec![second]];
        let mut executor = Executor::new(store.clone()).unwrap();
        executor.apply(window.iter().flatten()).unwrap();
        let databases = Databases::read(&store.latest()).unwrap();
        let epoch = databases.state(Db::FIRST).epoch;
        let record = |key: &str| encoding::record_key(epoch, key.as_bytes()).into_vec();
        assert!(store.latest().get(&record("a"), &mut |_| {}).unwrap());
        let mut expected = ["a", "b", "c", "d"].map(record);
        expected.sort();
        assert_eq!(keys_of(&databases, &window), expected);
    }
}
