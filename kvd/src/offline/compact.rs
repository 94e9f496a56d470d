//! Compaction of a stopped node.

use std::path::Path;

use kvd_core::keyspace::Sweeper;
use kvd_core::storage::{Caps, DeltaLimits};
use kvd_plugin_api::space::{allocated_bytes, volume};

use super::{Error, StoppedNode, engine_failed, fits, read_log};
use crate::data_dir::DataDir;
use crate::node::OpenEngine;
use crate::raft::log;

/// A merge step of this size copies at most 16 MiB of pages, which suits a nearly full volume.
const MERGE_STEP_CHANGES: usize = 2048;

/// The disk space of a data directory around a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// Allocated bytes before it.
    pub bytes_before: u64,
    /// Allocated bytes after it.
    pub bytes_after: u64,
}

/// Applies a stopped node's committed entries, purges them from its log, and compacts its engine.
/// It is safe to interrupt and to run again.
///
/// # Errors
///
/// The directory is in use or damaged, the engine cannot compact, or the live data does not fit.
pub fn compact_data(path: &Path, open_engine: &OpenEngine) -> Result<Compacted, Error> {
    let dir = DataDir::open_stopped(path)?;
    let mut scan = read_log(&dir)?;
    let bytes_before = allocated_bytes(path);
    let mut state = StoppedNode::open(&dir, open_engine)?;
    fits(&dir, &mut scan, &state)?;
    let engine = state.store.engine().clone();
    let durable = engine.caps().contains(Caps::DURABLE);
    if durable && !engine.caps().contains(Caps::COMPACT) {
        let name = engine.name();
        return Err(Error::Refused(format!(
            "the engine '{name}' does not support compaction"
        )));
    }
    if let Some(committed) = scan.state.committed {
        state.catch_up(&scan, committed.index)?;
        match durable {
            true => drop(state.store.sync()?),
            false => state.make_durable()?,
        }
        log::purge_stopped(&dir.log(), committed)?;
    }
    if durable {
        let mut sweeper = Sweeper::default();
        while sweeper.step(&state.store).map_err(engine_failed)? {
            // Makes the freed pages reusable, which a full volume depends on.
            engine.sync()?;
        }
        state.store.set_delta_limits(DeltaLimits {
            bytes: 0,
            memory: usize::MAX,
            free_bytes: volume(path).map_or(u64::MAX, |volume| volume.free_bytes),
            step_changes: MERGE_STEP_CHANGES,
        });
        state.store.merge_all_deltas()?;
        engine.compact()?;
    }
    state.close()?;
    Ok(Compacted {
        bytes_before,
        bytes_after: allocated_bytes(path),
    })
}
