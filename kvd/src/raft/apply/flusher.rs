//! The worker that gives the engine what is applied, so that no client waits for the engine.
//!
//! It is lazy: the more waits, the less a change costs the engine, and what a key was in between
//! never gets there. What waits is bounded; beyond the bound nothing more is applied. So while the
//! engine gets a batch, entries are applied no faster than the room for them lasts, and nobody stands
//! still.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

use super::position::Position;
use super::state_machine::{Observer, Shared};
use super::throttle::{Full, Pace};
use crate::env::{Env, Worker};
use crate::exit_code;
use crate::keyspace::{Failure, State, sweep};
use crate::raft::log::LogStore;
use crate::raft::snapshot;
use crate::raft::snapshot::spool::Spool;
use crate::raft::types::LogId;
use crate::storage::{self, Amount, Caps, ErrorKind, Store};

/// From here on the engine gets something without being asked: the more changes a page of its tree
/// gets at once, the less each of them costs.
const STORED_FROM: Amount = Amount {
    bytes: 40 << 20,
    changes: SYNCED_CHANGES as usize,
    layers: 640,
};

/// What may wait for the engine. A batch of entries that begins below it may end above it.
pub(super) const WAITING_MAX: Amount = Amount {
    bytes: 160 << 20,
    changes: 1 << 20,
    layers: 2560,
};

/// After so many changes a durable engine is synced without being asked.
const SYNCED_CHANGES: u64 = 1 << 17;

/// So many changes may be applied that a durable engine could lose: a start carries them out again,
/// before it answers anybody, and takes some microseconds for each. They are two thirds of this where
/// the engine takes as long as it usually does.
const LOSABLE_MAX: u64 = 3 * SYNCED_CHANGES;

/// What a start has left counts from here on.
const LEFT_FROM: u64 = 2 * SYNCED_CHANGES;

/// How many leftovers of earlier epochs are removed at once.
const SWEPT_AT_ONCE_MAX: usize = 1024;

enum Job {
    Some,
    All {
        done: oneshot::Sender<bool>,
    },
    Sync {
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

/// The handle of the worker; cheap to clone.
#[derive(Clone)]
pub(super) struct Storing {
    worker: Worker<Job>,
    asked: Arc<AtomicBool>,
    store: Arc<Store>,
    pace: Arc<Pace>,
    room: Room,
    losable: Losable,
    /// What a start has left waiting, and still does: it has room of its own.
    left: Arc<Mutex<Amount>>,
}

/// Changes that were applied and that the engine could lose.
#[derive(Clone)]
struct Losable {
    store: Arc<Store>,
    /// So many of all changes it could not.
    durable: Arc<AtomicU64>,
    /// The first so many a start has carried out again.
    left: u64,
    /// A volatile engine loses all of them whatever is done.
    counts: bool,
}

impl Losable {
    fn new(store: &Arc<Store>) -> Self {
        Losable {
            store: store.clone(),
            durable: Arc::default(),
            left: store.changes(),
            counts: store.engine().caps().contains(Caps::DURABLE),
        }
    }

    /// What the engine has got until now is on disk.
    fn settle(&self) {
        let stored = self.store.stored_changes();
        self.durable.fetch_max(stored, Ordering::Relaxed);
    }

    fn changes(&self) -> u64 {
        self.since_durable(self.store.changes())
    }

    /// Whether the engine should get something without being asked.
    fn is_due(&self) -> bool {
        reached(self.store.waiting(), STORED_FROM) || self.changes() >= SYNCED_CHANGES
    }

    /// Those of them that came since the start.
    fn new_changes(&self) -> u64 {
        let came = self.store.changes().saturating_sub(self.left);
        came.min(self.changes())
    }

    /// Those of them that the engine has got.
    fn stored(&self) -> u64 {
        self.since_durable(self.store.stored_changes())
    }

    fn since_durable(&self, changes: u64) -> u64 {
        match self.counts {
            true => changes.saturating_sub(self.durable.load(Ordering::Relaxed)),
            false => 0,
        }
    }
}

/// How full it is where so many changes could be lost, `new` of them since the start.
///
/// What a start has left counts from [`LEFT_FROM`] on: a node that is killed again before its engine
/// was synced would have more to carry out each time. That slows changes down and does not stop them:
/// whoever reads waits for them.
pub(super) fn full_of(losable: u64, new: u64) -> Full {
    let left = losable.saturating_sub(new);
    Full {
        new: share_of_room(new, SYNCED_CHANGES, LOSABLE_MAX),
        left: share_of_room(losable.min(LEFT_FROM + left), LEFT_FROM, LOSABLE_MAX),
    }
}

/// How much of the room between these bounds is taken. Below the first the engine has nothing to do,
/// and nobody waits for it.
fn share_of_room(taken: u64, from: u64, max: u64) -> f64 {
    taken.saturating_sub(from) as f64 / (max - from) as f64
}

/// Changes whenever something was stored; true once nothing more will be.
type Room = watch::Sender<bool>;

fn reached(amount: Amount, bound: Amount) -> bool {
    amount.bytes >= bound.bytes || amount.changes >= bound.changes || amount.layers >= bound.layers
}

/// What the worker does its jobs with.
struct Hands {
    store: Arc<Store>,
    shared: Arc<Shared>,
    log: LogStore,
    observer: Arc<dyn Observer>,
    pace: Arc<Pace>,
    room: Room,
    losable: Losable,
    /// Nothing is left of epochs before this one.
    swept: u32,
    /// Of those before this one nothing is left up to this key.
    sweeping: (u32, Vec<u8>),
}

impl Storing {
    pub(super) fn start(
        env: &Env,
        store: Arc<Store>,
        shared: Arc<Shared>,
        log: LogStore,
        observer: Arc<dyn Observer>,
    ) -> Self {
        let room = Room::new(false);
        let left = Arc::new(Mutex::new(store.waiting()));
        let asked = Arc::new(AtomicBool::new(false));
        let pace = Arc::<Pace>::default();
        let losable = Losable::new(&store);
        let mut hands = Hands {
            store: store.clone(),
            shared,
            log,
            observer,
            pace: pace.clone(),
            room: room.clone(),
            losable: losable.clone(),
            swept: 0,
            sweeping: (0, Vec::new()),
        };
        let again = asked.clone();
        let worker = Worker::start(&*env.workers, "kvd-store", move |jobs| {
            for job in jobs {
                if matches!(job, Job::Some) {
                    again.store(false, Ordering::Release);
                }
                hands.pace.begins(Instant::now());
                let goes_on = hands.run(job);
                hands.pace.rests(Instant::now());
                if !goes_on {
                    return false;
                }
            }
            true
        });
        let storing = Storing {
            worker,
            asked,
            store,
            pace,
            room,
            losable,
            left,
        };
        // What the start has left.
        storing.wake();
        storing
    }

    /// So many bytes more wait. Never blocks.
    pub(super) fn applied(&self, bytes: usize) {
        self.pace.applied(bytes);
        self.wake();
    }

    /// Has the engine get something, if much waits.
    fn wake(&self) {
        if self.losable.is_due() && !self.asked.swap(true, Ordering::AcqRel) {
            self.worker.submit(Job::Some);
        }
    }

    /// How much waits beside what a start has left.
    fn waiting(&self) -> Amount {
        let now = self.store.waiting();
        let mut left = self.left.lock().expect("no panic while held");
        *left = Amount {
            bytes: left.bytes.min(now.bytes),
            changes: left.changes.min(now.changes),
            layers: left.layers.min(now.layers),
        };
        Amount {
            bytes: now.bytes - left.bytes,
            changes: now.changes - left.changes,
            layers: now.layers - left.layers,
        }
    }

    /// Waits while too much waits, and a little where much does.
    pub(super) async fn room(&self) -> io::Result<()> {
        let mut changes = self.room.subscribe();
        loop {
            if *changes.borrow_and_update() {
                return Err(ended());
            }
            let (waiting, new) = (self.waiting(), self.losable.new_changes());
            if !reached(waiting, WAITING_MAX) && new < LOSABLE_MAX {
                let mut full = full_of(self.losable.changes(), new);
                let [taken, from, max] =
                    [waiting, STORED_FROM, WAITING_MAX].map(|of| of.bytes as u64);
                full.new = full.new.max(share_of_room(taken, from, max));
                let storing = self.store.being_stored();
                if let Some(pause) = self.pace.pause(full, storing, Instant::now()) {
                    sleep(pause).await;
                }
                return Ok(());
            }
            self.wake();
            // The sender lives as long as this does.
            drop(changes.changed().await);
        }
    }

    /// Gives the engine all that is applied, and removes a little of what FLUSHALL left behind;
    /// returns whether more is left.
    pub(super) async fn store_all(&self) -> bool {
        let (done, wait) = oneshot::channel();
        self.worker.submit(Job::All { done });
        wait.await.unwrap_or(false)
    }

    /// Makes all that is applied durable.
    pub(super) async fn sync(&self) -> io::Result<Position> {
        let (done, wait) = oneshot::channel();
        self.worker.submit(Job::Sync { done });
        wait.await.map_err(|_| ended())?
    }

    /// Replaces the contents, and forgets what waits, unless the state, which ends at `own`, goes as
    /// far already; returns whether it did. Nothing may be applied meanwhile.
    pub(super) async fn install(&self, spool: Spool, own: Option<LogId>) -> io::Result<bool> {
        let (done, wait) = oneshot::channel();
        self.worker.submit(Job::Install { spool, own, done });
        wait.await.map_err(|_| ended())?
    }

    /// Gives the engine all that is applied, makes it durable, and lets go of the engine's files.
    pub(super) async fn close(&self) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.worker.submit(Job::Close { done });
        wait.await.map_err(|_| ended())?
    }

    /// Drops the jobs that wait.
    pub(super) fn clear(&self) {
        self.worker.clear();
    }
}

fn ended() -> io::Error {
    io::Error::other("nothing more is stored")
}

/// What a batch that its engine does not take is written again by each start.
fn of_engine(error: &storage::Error) -> i32 {
    match error.kind() {
        ErrorKind::TooLarge => exit_code::CONFIG,
        _ => exit_code::IO,
    }
}

impl Hands {
    /// Does one job; `false` ends the worker.
    fn run(&mut self, job: Job) -> bool {
        match job {
            // It was due while the job before this one was under way, which has settled it: what has
            // come since waits for more.
            Job::Some if !self.losable.is_due() => true,
            Job::Some => match self.store_some(u64::MAX) {
                // A batch may have a little less.
                Ok(_) if self.losable.stored() >= SYNCED_CHANGES / 2 => self.sync(None),
                Ok(_) => true,
                Err(error) => self.fail(of_engine(&error), &format!("engine: {error}")),
            },
            Job::All { done } => {
                let all = self.store_all().map_err(Failure::Engine);
                match all.and_then(|()| self.sweep()) {
                    Ok(more) => {
                        let _ = done.send(more);
                        true
                    }
                    Err(error) => {
                        let code = match &error {
                            Failure::Engine(error) => of_engine(error),
                            _ => exit_code::IO,
                        };
                        self.fail(code, &format!("engine: {error}"))
                    }
                }
            }
            Job::Sync { done } => match self.store_all() {
                Ok(()) => self.sync(Some(done)),
                Err(error) => {
                    self.fail(of_engine(&error), &format!("engine: {error}"));
                    drop(done.send(Err(io::Error::other(error.to_string()))));
                    false
                }
            },
            Job::Install { spool, own, done } => {
                crash_point!("install_before");
                match snapshot::install_beyond(own, &spool.path, &self.store) {
                    Ok(installed) => {
                        if let Some(position) = &installed {
                            tracing::info!(index = position.index(), "a snapshot was installed");
                            self.durable(position);
                            self.losable.settle();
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
            Job::Close { done } => {
                let stored = self.store_all();
                crash_point!("engine_close_before");
                let closed = stored.and_then(|()| self.store.engine().close());
                crash_point!("engine_close_after");
                self.room.send_replace(true);
                drop(done.send(closed.map_err(|error| io::Error::other(error.to_string()))));
                false
            }
        }
    }

    /// Makes durable what the engine has got, and tells who asked for it.
    fn sync(&self, done: Option<oneshot::Sender<io::Result<Position>>>) -> bool {
        let (position, goes_on) = match self.sync_stored() {
            Ok(position) => (position, true),
            Err(error) => {
                self.fail(of_engine(&error), &format!("engine sync: {error}"));
                (Err(io::Error::other(error.to_string())), false)
            }
        };
        // Who asked may have gone.
        drop(done.map(|done| done.send(position)));
        goes_on
    }

    /// Stops the node.
    fn fail(&self, code: i32, reason: &str) -> bool {
        self.observer.stopped(code, reason);
        self.room.send_replace(true);
        false
    }

    fn store_some(&self, wanted: u64) -> storage::Result<bool> {
        let began = Instant::now();
        let bytes = self.store.store_some(wanted)?;
        if bytes > 0 {
            self.log.phases().engine.note(began.elapsed());
            self.pace.stored(bytes);
            self.room.send_replace(false);
        }
        Ok(bytes > 0)
    }

    fn store_all(&self) -> storage::Result<()> {
        let wanted = self.store.newest();
        while self.store_some(wanted)? {}
        Ok(())
    }

    fn sync_stored(&self) -> storage::Result<io::Result<Position>> {
        let mark = self.store.sync_stored()?;
        self.losable.settle();
        self.room.send_replace(false);
        let position = Position::from_mark(&mark).map_err(io::Error::other);
        if let Ok(position) = &position {
            self.durable(position);
        }
        Ok(position)
    }

    fn durable(&self, position: &Position) {
        self.log.set_purge_floor(position.index());
        self.shared.set_durable(position.clone());
    }

    /// Removes a little of what earlier epochs left behind; returns whether more is left.
    ///
    /// No reader, digest or snapshot sees it, so every node does it in its own time, and the
    /// engine alone tells what is left: what waits is of its epoch or later.
    fn sweep(&mut self) -> Result<bool, Failure> {
        let engine = self.store.engine();
        let epoch = State::read(&**engine)?.epoch;
        if epoch == self.swept {
            return Ok(false);
        }
        if self.sweeping.0 != epoch {
            self.sweeping = (epoch, Vec::new());
        }
        let leftovers = sweep(&**engine, epoch, &self.sweeping.1, SWEPT_AT_ONCE_MAX)?;
        if leftovers.entries > 0 {
            crash_point!("sweep_before");
            if !self.store.store_unseen(&leftovers.ops())? {
                // Not now: the next round tries again.
                return Ok(false);
            }
            crash_point!("sweep_after");
            self.sweeping.1 = leftovers.end().unwrap_or_default().to_vec();
        }
        if leftovers.entries < SWEPT_AT_ONCE_MAX {
            self.swept = epoch;
            return Ok(false);
        }
        Ok(true)
    }
}
