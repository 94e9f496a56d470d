//! The flusher's worker, which runs one job at a time on the engine.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd_core::crash_point;
use kvd_core::keyspace::{Failure, Sweeper};
use kvd_core::storage::{self, Caps, ErrorKind, Store};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::properties::LastProperties;
use super::schedule::CheckpointSchedule;
use super::throttle::Throttle;
use super::write_queue::WriteQueue;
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
    /// A checkpoint if one is due, or else the queued short writes.
    WriteDue,
    Flush {
        keys_max: usize,
        done: oneshot::Sender<bool>,
    },
    Sweep {
        done: oneshot::Sender<bool>,
    },
    Merge {
        all: bool,
        done: oneshot::Sender<bool>,
    },
    Compact {
        done: oneshot::Sender<io::Result<()>>,
    },
    Sync {
        done: oneshot::Sender<io::Result<Position>>,
    },
    SyncSmall {
        keys_max: usize,
        done: oneshot::Sender<io::Result<Position>>,
    },
    Install {
        spool: Spool,
        own: Option<LogId>,
        done: oneshot::Sender<io::Result<bool>>,
    },
    Close {
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// Notified when the backlog shrinks; true once the flusher has stopped.
pub(super) type Room = watch::Sender<bool>;

/// The unflushed changes when a flush begins.
#[derive(Clone, Copy)]
struct Backlog {
    last_memtable: u64,
    keys: usize,
    /// The total replay work up to its end.
    work: Duration,
}

pub(super) struct FlushWorker {
    pub(super) store: Arc<Store>,
    pub(super) shared: Arc<WorkerState>,
    pub(super) log: LogStore,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) throttle: Arc<Throttle>,
    pub(super) write_queue: Arc<WriteQueue>,
    pub(super) properties: Arc<LastProperties>,
    pub(super) room: Room,
    pub(super) checkpoints: Arc<CheckpointSchedule>,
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
    /// Runs one job. Returns `false` to stop the worker.
    pub(super) fn run(&mut self, job: FlushJob) -> bool {
        match job {
            FlushJob::WriteDue if self.checkpoints.is_due() => {
                self.checkpoint(self.backlog(), None)
            }
            FlushJob::WriteDue => self.write_queued(),
            FlushJob::Flush { keys_max, done } => {
                let backlog = self.small_backlog(keys_max);
                match backlog.map_or(Ok(()), |backlog| self.flush(backlog)) {
                    Ok(()) => self.sweep(1, done),
                    Err(error) => self.engine_failed(&error),
                }
            }
            FlushJob::Sweep { done } => self.sweep(SWEEP_STEPS, done),
            FlushJob::Merge { all, done } => match self.store.merge_deltas(all) {
                Ok(merged) => {
                    let _ = done.send(merged);
                    true
                }
                Err(error) => self.engine_failed(&error),
            },
            FlushJob::Compact { done } => self.compact(done),
            FlushJob::Sync { done } => self.checkpoint(self.backlog(), Some(done)),
            FlushJob::SyncSmall { keys_max, done } => match self.small_backlog(keys_max) {
                Some(backlog) => self.checkpoint(backlog, Some(done)),
                None => self.sync(Some(done)),
            },
            FlushJob::Install { spool, own, done } => self.install(&spool, own, done),
            FlushJob::Close { done } => self.close(done),
        }
    }

    fn install(
        &mut self,
        spool: &Spool,
        own: Option<LogId>,
        done: oneshot::Sender<io::Result<bool>>,
    ) -> bool {
        crash_point!("install_before");
        match snapshot::install_beyond(own, &spool.path, &self.store) {
            Ok(installed) => {
                if let Some(position) = &installed {
                    tracing::info!(index = position.index(), "a snapshot was installed");
                    self.sweeper = Sweeper::default();
                    self.durable(position);
                    self.checkpoints.set_flushed(self.checkpoints.applied(), 0);
                    self.checkpoints.set_synced();
                    self.room.send_replace(false);
                }
                drop(done.send(Ok(installed.is_some())));
                true
            }
            Err(error) => {
                let reason = format!("snapshot installation: {error}");
                self.fail(exit_code::IO, &reason);
                drop(done.send(Err(io::Error::other(reason))));
                false
            }
        }
    }

    fn close(&self, done: oneshot::Sender<io::Result<()>>) -> bool {
        let stored = self.flush(self.backlog());
        crash_point!("engine_close_before");
        let closed = stored.and_then(|()| self.store.engine().close());
        crash_point!("engine_close_after");
        self.room.send_replace(true);
        drop(done.send(closed.map_err(|error| io::Error::other(error.to_string()))));
        false
    }

    /// Flushes the backlog, and syncs a durable engine. `done` gets the result of the sync.
    fn checkpoint(
        &self,
        backlog: Backlog,
        done: Option<oneshot::Sender<io::Result<Position>>>,
    ) -> bool {
        let keys = backlog.keys;
        self.checkpointing.store(true, Ordering::Release);
        tracing::debug!(keys, "checkpoint started");
        let is_durable = self.store.engine().caps().contains(Caps::DURABLE);
        let alive = match self.flush(backlog) {
            Ok(()) if is_durable || done.is_some() => self.sync(done),
            Ok(()) => true,
            Err(error) => {
                self.engine_failed(&error);
                drop(done.map(|done| done.send(Err(io::Error::other(error.to_string())))));
                false
            }
        };
        tracing::debug!(keys, "checkpoint finished");
        self.checkpointing.store(false, Ordering::Release);
        alive
    }

    /// Syncs the engine and reports the result to `done`.
    fn sync(&self, done: Option<oneshot::Sender<io::Result<Position>>>) -> bool {
        let (position, alive) = match self.sync_stored() {
            Ok(position) => (position, true),
            Err(error) => {
                self.fail(exit_code_of(&error), &format!("engine sync: {error}"));
                (Err(io::Error::other(error.to_string())), false)
            }
        };
        // The receiver may be gone.
        drop(done.map(|done| done.send(position)));
        alive
    }

    /// Stops the node.
    fn fail(&self, code: i32, reason: &str) -> bool {
        self.observer.stopped(code, reason);
        self.room.send_replace(true);
        false
    }

    fn store_some(&self, wanted: u64) -> storage::Result<usize> {
        let began = Instant::now();
        let bytes = self.store.store_some(wanted)?;
        if bytes > 0 {
            self.log.phases().engine.note(began.elapsed());
            self.throttle.stored(bytes);
            self.write_queue.written(began.elapsed());
            self.room.send_replace(false);
        }
        Ok(bytes)
    }

    /// Flushes as many generations as are queued now. Other jobs come before the later ones.
    /// Returns `false` to stop the worker.
    fn write_queued(&self) -> bool {
        let is_durable = self.store.engine().caps().contains(Caps::DURABLE);
        for _ in 0..self.store.counters().queued_writes {
            let before = self.store.counters();
            if before.queued_writes == 0 {
                break;
            }
            let bytes = match self.store_some(u64::MAX) {
                Ok(bytes) => bytes,
                Err(error) => return self.engine_failed(&error),
            };
            let changes = self.store.counters().flushed_keys - before.flushed_keys;
            self.checkpoints.add_short_write(bytes, changes as usize);
            if is_durable && self.store.needs_early_sync() && !self.sync(None) {
                return false;
            }
        }
        true
    }

    fn backlog(&self) -> Backlog {
        // The work is read first, so that the flush covers all of it.
        let work = self.checkpoints.applied();
        Backlog {
            last_memtable: self.store.newest(),
            keys: self.store.waiting().changes,
            work,
        }
    }

    /// `None` if it has more than `keys_max` keys.
    fn small_backlog(&self, keys_max: usize) -> Option<Backlog> {
        let work = self.checkpoints.applied();
        let (last_memtable, keys) = self.store.seal_at_most(keys_max)?;
        Some(Backlog {
            last_memtable,
            keys,
            work,
        })
    }

    fn flush(&self, backlog: Backlog) -> storage::Result<()> {
        self.checkpoints.flush_begins();
        while self.store_some(backlog.last_memtable)? > 0 {}
        self.checkpoints.set_flushed(backlog.work, backlog.keys);
        Ok(())
    }

    fn sync_stored(&self) -> storage::Result<io::Result<Position>> {
        let mark = self.store.sync_stored()?;
        self.remember_properties();
        self.checkpoints.set_synced();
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

    /// Deletes some garbage, and reports whether more is left.
    fn sweep(&mut self, steps: usize, done: oneshot::Sender<bool>) -> bool {
        if let Err(error) = self.store.tend() {
            return self.engine_failed(&error);
        }
        let mut more = false;
        for _ in 0..steps {
            let continued = more;
            more = match self.sweeper.step(&self.store) {
                Ok(more) => more,
                Err(Failure::Engine(error)) => return self.engine_failed(&error),
                Err(error) => return self.fail(exit_code::IO, &format!("engine: {error}")),
            };
            // Freed pages become reusable only after a sync.
            if (more || continued) && self.checkpoints.is_limited() && !self.sync(None) {
                return false;
            }
            if !more {
                break;
            }
        }
        self.shared
            .garbage
            .store(self.sweeper.backlog(), Ordering::Relaxed);
        let _ = done.send(more);
        true
    }

    fn compact(&self, done: oneshot::Sender<io::Result<()>>) -> bool {
        if let Err(error) = self.store.merge_all_deltas() {
            return self.engine_failed(&error);
        }
        if !self.sync(None) {
            return false;
        }
        let result = self.store.compact();
        let alive = match &result {
            // A copy that did not fit has left the old files as they were.
            Err(error) if matches!(error.kind(), ErrorKind::NoSpace | ErrorKind::Unsupported) => {
                true
            }
            Err(error) => self.engine_failed(error),
            Ok(()) => true,
        };
        drop(done.send(result.map_err(io::Error::other)));
        alive
    }

    fn engine_failed(&self, error: &storage::Error) -> bool {
        self.fail(exit_code_of(error), &format!("engine: {error}"))
    }
}
