//! Replays, at start-up, the committed entries that the engine does not have on disk.
//!
//! openraft would do so a few entries at a time, and no faster than the engine stores them. Here they
//! go into the table, which is flushed while the node already serves. The slow part is reading from a
//! cold engine, so workers prefetch the keys of the next entries, in the engine's order.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use kvd_core::command;
use kvd_core::keyspace::{Databases, encoding};
use kvd_core::storage::{Read as _, Store};
use openraft::EntryPayload;
use tokio::sync::oneshot;

use super::executor::{Executor, Stop};
use crate::env::Workers;
use crate::raft::entry;
use crate::raft::log::LogStore;
use crate::raft::types::{Entry, LogId};

/// The bytes of entries per batch.
const LAYER_BYTES: usize = 1 << 20;

/// The number of batches prefetched ahead.
const AHEAD: usize = 2;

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
    // A cluster's first entry, its membership, has index 0.
    let next_of = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let begin = next_of(executor.position().log_id);
    let end = next_of(log.committed());
    let store = executor.store().clone();
    let (mut next, mut ahead) = (begin, VecDeque::new());
    loop {
        while next < end && ahead.len() <= AHEAD {
            let entries = Arc::new(log.read(next, end, LAYER_BYTES)?);
            next = check(&entries, next)?;
            let prefetched = prefetch(workers, store.clone(), entries.clone());
            ahead.push_back((entries, prefetched));
        }
        let Some((entries, prefetched)) = ahead.pop_front() else {
            break;
        };
        // Without the worker this is only slower.
        let _ = prefetched.await;
        executor.apply(entries.iter())?;
        store.tidy();
        // The rest of the budget is for the writes that come during the first checkpoint.
        let counters = store.counters();
        if counters.unflushed.bytes > counters.unflushed_bytes_max / 8 * 7 {
            store.sync().map_err(Stop::Engine)?;
        } else {
            store.tend().map_err(Stop::Engine)?;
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

/// Reads the keys that `entries` name on a worker, so that they are cached when they are applied.
fn prefetch(
    workers: &dyn Workers,
    store: Arc<Store>,
    entries: Arc<Vec<Entry>>,
) -> oneshot::Receiver<()> {
    let (done, wait) = oneshot::channel();
    workers.run(Box::new(move || {
        // Without views a reader delays the writer.
        if !store.views_block_stores() {
            look_up(&store, &entries);
        }
        // The replay may have failed meanwhile.
        let _ = done.send(());
    }));
    wait
}

/// Errors are ignored: they recur when the entries are applied.
fn look_up(store: &Store, entries: &[Entry]) {
    let Ok(view) = store.read() else { return };
    let Ok(databases) = Databases::read(&view) else {
        return;
    };
    let mut named = Vec::new();
    for entry in entries {
        let EntryPayload::Normal(proposal) = &entry.payload else {
            continue;
        };
        let Ok((_, groups)) = entry::decode(proposal.bytes.clone()) else {
            return;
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
                    named.extend(keys.map(|key| encoding::record_key(state.epoch, key)));
                }
            }
        }
    }
    named.sort_unstable_by(|a, b| a.as_slice().cmp(b.as_slice()));
    named.dedup_by(|a, b| a.as_slice() == b.as_slice());
    for key in &named {
        if view.get(key.as_slice(), &mut |_| {}).is_err() {
            return;
        }
    }
}
