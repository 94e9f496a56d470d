//! Replays, at start-up, the committed entries that the engine does not have on disk.
//!
//! openraft would do so a few entries at a time, and no faster than the engine stores them. Here they
//! go into the table, which is flushed while the node already serves. The slow part is reading from a
//! cold engine, so workers first fetch the keys of many entries in the engine's order, which visits
//! each of its pages once.

use std::io;

use crate::env::Workers;
use crate::raft::apply::entries::executor::{Executor, Stop};
use crate::raft::apply::fetch::Fetcher;
use crate::raft::log::LogStore;
use crate::raft::types::{Entry, proposal_bytes};

/// The bytes of entries per batch.
const LAYER_BYTES: usize = 1 << 20;

/// The entries whose keys are read together take the limit of the unflushed changes divided by this,
/// and at most this many bytes. They use the part of the budget that is kept for new writes, which
/// come only after the replay.
const WINDOW_PART: usize = 16;
const WINDOW_BYTES_MAX: usize = 96 << 20;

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
    let (mut next, fetcher) = (begin, Fetcher::new(store.clone()));
    let mut replayed_bytes = 0;
    while next < end {
        let (mut window, first) = (Vec::new(), next);
        // The first window is short too, since it shows whether the engine is slow.
        let is_slow = fetcher.is_needed() || first == begin;
        let bytes_max = if is_slow {
            fetcher.window_bytes()
        } else {
            LAYER_BYTES
        };
        while next < end && window.len() < window_bytes / LAYER_BYTES {
            let entries = log.read(next, end, bytes_max)?;
            next = check(&entries, next)?;
            let is_large = entries
                .iter()
                .any(|entry| proposal_bytes(entry) > LAYER_BYTES);
            window.push(entries);
            if is_large || is_slow {
                break;
            }
        }
        // This may build the key filter, which does not pay for a short replay.
        if replayed_bytes >= window_bytes {
            store.tend().map_err(Stop::Engine)?;
        }
        let entries = window.iter().flatten().map(|entry| (entry, true)).collect();
        let expiry_floor = is_slow.then(|| executor.expiry_floor());
        let _fetched = fetcher.for_entries(workers, entries, expiry_floor).await;
        replayed_bytes += window.len() * bytes_max;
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
