//! Replays an archive: into a new node, or into a scratch directory for its keys or its commands.

mod find;
mod shards;

use std::io;
use std::path::Path;

use kvd_core::keyspace::View;
use kvd_core::shards::Label;
use kvd_core::storage::Budget;

pub use self::find::{CommandName, Filter, Found};
pub use self::shards::{ShardMoment, Share, divide};
use super::new_cluster::{bootstrap, placeholder};
use super::{Error, Reborn, StoppedNode, engine_failed, replay_budget};
use crate::archive::{Archive, Plan, Point};
use crate::data_dir::{Birth, DataDir};
use crate::env::Random;
use crate::node::OpenEngine;
use crate::progress::Bars;
use crate::raft::apply::entries::inspect::first_batches;
use crate::raft::{Entry, snapshot};

/// A state that is being rebuilt in a new data directory.
pub struct Rebuilt {
    dir: DataDir,
    state: StoppedNode,
    bars: Bars,
}

impl Rebuilt {
    /// Creates the directory. No node starts on it before [`Self::into_cluster`].
    pub fn create(
        path: &Path,
        birth: &Birth,
        open_engine: &OpenEngine,
        bars: Bars,
    ) -> Result<Self, Error> {
        let dir = DataDir::create(path, birth, &Random::from_os())?;
        let state = StoppedNode::open(&dir, open_engine)?;
        state.store.set_budget(replay_budget());
        Ok(Rebuilt { dir, state, bars })
    }

    pub fn load_backup(&mut self, file: &Path) -> Result<(), Error> {
        let bytes = file.metadata().ok().map(|metadata| metadata.len());
        let verify = |file| (self.bars)("verifying", bytes).wrap_read(file);
        let mark = snapshot::verify_through(file, verify)?.mark;
        let file = (self.bars)("reading", bytes).wrap_read(std::fs::File::open(file)?);
        snapshot::replace(file, &mark, &self.state.store)?;
        Ok(self.state.executor.reload().map_err(io::Error::other)?)
    }

    pub fn replay(&mut self, archive: &Archive, plan: &Plan) -> Result<(), Error> {
        self.replay_with(archive, plan, |rebuilt, entries| {
            rebuilt.state.apply_unflushed(entries)
        })
    }

    /// Loads the base, and passes the later entries to `apply`.
    fn replay_with<E: From<Error>>(
        &mut self,
        archive: &Archive,
        plan: &Plan,
        mut apply: impl FnMut(&mut Self, &[Entry]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.load_base(archive, plan)?;
        let bytes = plan.logs.iter().map(|piece| piece.bytes).sum();
        let bar = (self.bars)("replaying the log", Some(bytes));
        let (mut next, target) = (plan.first(), plan.target);
        for (piece, entries) in archive.read_logs(&plan.logs) {
            let mut entries = entries.map_err(Error::Io)?;
            entries.retain(|entry| (next..=target.index).contains(&entry.log_id.index));
            if let (Some(count), Some(last)) = (target.batches, entries.last_mut())
                && last.log_id.index == target.index
            {
                let changed = || Error::Io(io::Error::other("a piece changed"));
                *last = first_batches(last, count).ok_or_else(changed)?;
            }
            apply(self, &entries)?;
            if piece.last >= target.index {
                break;
            }
            next = piece.last + 1;
            bar.inc(piece.bytes);
        }
        Ok(())
    }

    fn load_base(&mut self, archive: &Archive, plan: &Plan) -> Result<(), Error> {
        if let Some((base, mark)) = &plan.base {
            let bar = (self.bars)("restoring the base", None);
            let input = bar.wrap_read(base.open(&archive.store)?);
            snapshot::replace(input, mark, &self.state.store)?;
            self.state.executor.reload().map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Flushes the state and frees most of its memory, so that several can be kept.
    pub fn shrink(&self) -> Result<(), Error> {
        let (store, total) = (&self.state.store, replay_budget().total / 32);
        store.sync()?;
        store.tidy();
        store.set_budget(Budget {
            total,
            cache: total,
            unflushed: total / 2,
        });
        Ok(())
    }

    pub fn point(&self) -> Point {
        let position = self.state.position();
        Point {
            index: position.index(),
            time_ms: position.time_ms,
        }
    }

    /// Reads the keys that have not expired by `time_ms`, nor by [`Self::point`].
    pub fn read<T>(&self, time_ms: u64, read: impl FnOnce(&View<'_>) -> T) -> Result<T, Error> {
        let (source, time_ms) = (self.state.store.read()?, time_ms.max(self.point().time_ms));
        let view = View::new(&source, time_ms, time_ms).map_err(engine_failed)?;
        Ok(read(&view))
    }

    /// The shard that the state is of.
    pub fn label(&self) -> Result<Option<Label>, Error> {
        self.state.label()
    }

    /// Makes the directory that of the only member of a new cluster.
    pub fn into_cluster(self) -> Result<(Reborn, Option<Label>), Error> {
        let member = placeholder(&self.dir.identity().name);
        bootstrap(self.dir, self.state, member, 0, &Random::from_os())
    }
}
