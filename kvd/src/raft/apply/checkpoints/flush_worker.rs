//! The flusher's worker, which runs one job at a time on the engine.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use kvd_core::crash_point;
use kvd_core::keyspace::{Failure, Sweeper};
use kvd_core::lock::Locked as _;
use kvd_core::storage::{self, Caps, ErrorKind, Store};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::backlog::Backlog;
use super::engine_speed::EngineSpeed;
use super::properties::LastProperties;
use crate::exit_code;
use crate::raft::apply::position::Position;
use crate::raft::apply::progress::{Observer, WorkerState};
use crate::raft::log::LogStore;
use crate::raft::snapshot;
use crate::raft::snapshot::spool::Spool;
use crate::raft::types::LogId;

/// Sweep steps per job; flushes run between jobs.
const SWEEP_STEPS: usize = 16;

pub(super) enum FlushJob {
    /// A checkpoint, if the backlog is still at one of its limits.
    MakeRoom,
    ShortWrites {
        done: oneshot::Sender<()>,
    },
    /// Flushes everything, and runs one sweep step.
    Flush {
        done: oneshot::Sender<bool>,
    },
    Sweep {
        done: oneshot::Sender<bool>,
    },
    Merge {
        done: oneshot::Sender<bool>,
    },
    Compact {
        done: oneshot::Sender<io::Result<()>>,
    },
    Sync {
        done: oneshot::Sender<io::Result<Position>>,
    },
    Install {
        spool: Spool,
        own: Option<LogId>,
        done: oneshot::Sender<bool>,
    },
    Close {
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// Notified when the backlog shrinks; true once the flusher has stopped.
pub(super) type Room = watch::Sender<bool>;

/// The worker has ended. If that is for a failure, the node has been told.
pub(super) struct Stopped;

pub(super) struct FlushWorker {
    pub(super) store: Arc<Store>,
    pub(super) shared: Arc<WorkerState>,
    pub(super) log: LogStore,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) speed: Arc<Mutex<EngineSpeed>>,
    pub(super) properties: Arc<LastProperties>,
    pub(super) room: Room,
    pub(super) backlog: Arc<Backlog>,
    pub(super) checkpointing: Arc<AtomicBool>,
    pub(super) sweeper: Sweeper,
}

/// A rejected batch would be rejected again after a restart, so it is a configuration error.
fn exit_code_of(error: &storage::Error) -> i32 {
    match error.kind() {
        ErrorKind::TooLarge => exit_code::CONFIG,
        _ => exit_code::IO,
    }
}

impl FlushWorker {
    /// Runs one job. A job that fails is dropped, so its caller learns that the flusher has stopped.
    pub(super) fn run(&mut self, job: FlushJob) -> Result<(), Stopped> {
        self.speed.locked().job_began(Instant::now());
        match job {
            FlushJob::MakeRoom => {
                self.make_room()?;
                self.end_job();
            }
            FlushJob::ShortWrites { done } => {
                self.write_queued()?;
                self.reply(done, ());
            }
            FlushJob::Flush { done } => {
                let has_more = self.flush_and_sweep()?;
                self.reply(done, has_more);
            }
            FlushJob::Sweep { done } => {
                let has_more = self.sweep(SWEEP_STEPS)?;
                self.reply(done, has_more);
            }
            FlushJob::Merge { done } => self.reply(done, self.merge()?),
            FlushJob::Compact { done } => self.reply(done, self.compact()?),
            FlushJob::Sync { done } => {
                let position = self.checkpoint()?;
                self.reply(done, position);
            }
            FlushJob::Install { spool, own, done } => {
                let is_installed = self.install(&spool, own)?;
                self.reply(done, is_installed);
            }
            FlushJob::Close { done } => {
                drop(done.send(self.close()));
                return Err(Stopped);
            }
        }
        Ok(())
    }

    fn end_job(&self) {
        self.backlog.count_deltas();
        self.speed.locked().job_ended(Instant::now());
    }

    /// Ends the job first, so that its caller sees the state after it.
    fn reply<T>(&self, done: oneshot::Sender<T>, result: T) {
        self.end_job();
        // The receiver may be gone.
        drop(done.send(result));
    }

    fn install(&mut self, spool: &Spool, own: Option<LogId>) -> Result<bool, Stopped> {
        crash_point!("install_before");
        let installed =
            snapshot::install_beyond(own, &spool.path, &self.store).map_err(|error| {
                self.fail(exit_code::IO, &format!("snapshot installation: {error}"))
            })?;
        if let Some(position) = &installed {
            tracing::info!(index = position.index(), "a snapshot was installed");
            self.sweeper = Sweeper::default();
            self.durable(position);
            self.backlog.set_flushed(self.backlog.flush_begins(), 0);
            self.backlog.set_synced();
            self.room.send_replace(false);
        }
        Ok(installed.is_some())
    }

    fn close(&self) -> io::Result<()> {
        let stored = self.flush();
        crash_point!("engine_close_before");
        let closed = stored.and_then(|()| self.store.engine().close());
        crash_point!("engine_close_after");
        self.room.send_replace(true);
        closed.map_err(|error| io::Error::other(error.to_string()))
    }

    /// Flushes the backlog, and runs one sweep step. Returns whether more is left to sweep.
    fn flush_and_sweep(&mut self) -> Result<bool, Stopped> {
        self.flush().map_err(|error| self.engine_failed(&error))?;
        self.sweep(1)
    }

    /// Flushes the backlog, and syncs the engine.
    fn checkpoint(&mut self) -> Result<io::Result<Position>, Stopped> {
        let keys = self.store.waiting().changes;
        self.checkpointing.store(true, Ordering::Release);
        tracing::debug!(keys, "checkpoint started");
        let result = self.flush_and_sweep().and_then(|_| self.sync());
        tracing::debug!(keys, "checkpoint finished");
        self.checkpointing.store(false, Ordering::Release);
        result
    }

    fn make_room(&mut self) -> Result<(), Stopped> {
        if self.backlog.gauges().reached_limit().is_none() {
            return Ok(());
        }
        if self.store.engine().caps().contains(Caps::DURABLE) {
            self.checkpoint().map(drop)
        } else {
            self.flush_and_sweep().map(drop)
        }
    }

    fn sync(&self) -> Result<io::Result<Position>, Stopped> {
        self.sync_stored()
            .map_err(|error| self.fail(exit_code_of(&error), &format!("engine sync: {error}")))
    }

    /// Stops the node.
    fn fail(&self, code: i32, reason: &str) -> Stopped {
        self.observer.stopped(code, reason);
        self.room.send_replace(true);
        Stopped
    }

    fn store_some(&self, wanted: u64) -> storage::Result<usize> {
        let began = Instant::now();
        let bytes = self.store.store_some(wanted)?;
        if bytes > 0 {
            self.log.phases().engine.note(began.elapsed());
            self.speed.locked().written(bytes, began.elapsed());
            self.room.send_replace(false);
        }
        Ok(bytes)
    }

    /// Flushes as many generations as are queued now. Other jobs come before the later ones.
    fn write_queued(&self) -> Result<(), Stopped> {
        let is_durable = self.store.engine().caps().contains(Caps::DURABLE);
        for _ in 0..self.store.counters().queued_writes {
            let before = self.store.counters();
            if before.queued_writes == 0 {
                break;
            }
            let stored = self.store_some(u64::MAX);
            let bytes = stored.map_err(|error| self.engine_failed(&error))?;
            let changes = self.store.counters().flushed_keys - before.flushed_keys;
            self.backlog.add_short_write(bytes, changes as usize);
            if is_durable && self.store.needs_early_sync() {
                drop(self.sync()?);
            }
        }
        Ok(())
    }

    fn flush(&self) -> storage::Result<()> {
        // The work is read first, so that the flush covers all of it.
        let work = self.backlog.flush_begins();
        let last_memtable = self.store.newest();
        let keys = self.store.waiting().changes;
        while self.store_some(last_memtable)? > 0 {}
        self.backlog.set_flushed(work, keys);
        Ok(())
    }

    fn merge(&self) -> Result<bool, Stopped> {
        let began = Instant::now();
        let changes = self.store.delta_counts().changes;
        let merged = self.store.merge_deltas();
        let has_merged = merged.map_err(|error| self.engine_failed(&error))?;
        let changes = changes.saturating_sub(self.store.delta_counts().changes);
        self.speed.locked().merged(changes, began.elapsed());
        Ok(has_merged)
    }

    fn sync_stored(&self) -> storage::Result<io::Result<Position>> {
        let mark = self.store.sync_stored()?;
        self.remember_properties();
        self.backlog.set_synced();
        self.room.send_replace(false);
        let position = Position::from_mark(&mark).map_err(io::Error::other);
        if let Ok(position) = &position {
            self.durable(position);
        }
        Ok(position)
    }

    pub(super) fn remember_properties(&self) {
        if self.store.counters().write_weight_max.is_some() {
            self.properties.refresh(&**self.store.engine());
        }
    }

    fn durable(&self, position: &Position) {
        self.log.set_purge_floor(position.index());
        self.shared.set_durable(position.clone());
    }

    /// Deletes some garbage, and returns whether more is left.
    fn sweep(&mut self, steps: usize) -> Result<bool, Stopped> {
        self.store
            .tend()
            .map_err(|error| self.engine_failed(&error))?;
        let mut more = false;
        for _ in 0..steps {
            let continued = more;
            more = match self.sweeper.step(&self.store) {
                Ok(more) => more,
                Err(Failure::Engine(error)) => return Err(self.engine_failed(&error)),
                Err(error) => return Err(self.fail(exit_code::IO, &format!("engine: {error}"))),
            };
            // Freed pages become reusable only after a sync.
            if (more || continued) && self.backlog.is_limited() {
                drop(self.sync()?);
            }
            if !more {
                break;
            }
        }
        self.shared
            .garbage
            .store(self.sweeper.backlog(), Ordering::Relaxed);
        Ok(more)
    }

    fn compact(&self) -> Result<io::Result<()>, Stopped> {
        let merged = self.store.merge_all_deltas();
        merged.map_err(|error| self.engine_failed(&error))?;
        drop(self.sync()?);
        match self.store.compact() {
            // A copy that did not fit has left the old files as they were.
            Err(error) if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::Unsupported) => {
                Ok(Err(io::Error::other(error)))
            }
            Err(error) => Err(self.engine_failed(&error)),
            Ok(()) => Ok(Ok(())),
        }
    }

    fn engine_failed(&self, error: &storage::Error) -> Stopped {
        self.fail(exit_code_of(error), &format!("engine: {error}"))
    }
}
