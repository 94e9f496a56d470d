//! The Raft log over a journal. `raft_storage` has the calls that openraft makes.

mod activity;
mod format_upgrade;
mod group_commit;
mod large_reads;
mod raft_storage;
mod stream;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use openraft::storage::IOFlushed;
use tokio::sync::{oneshot, watch};

use self::activity::{LogActivity, SharedActivity};
use super::files::FileJournal;
use super::format::{self, Identity, OpenError};
use super::hold::{Hold, Holds};
use super::journal::{Journal, JournalState};
use super::record::Body;
use super::restart::{RestartError, RestartState, check_restart, kept_after_snapshot};
use crate::env::Watched as _;
use crate::fs::sync_dir;
use crate::raft::phases::Phases;
use crate::raft::types::{Entry, LogId, NodeId, TypeConfig};
use crate::raft::vote_state::Standing;

/// One read for replication or apply returns entries of about this many bytes, and at least one.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;

/// If the last sync took longer than this, the next one is left to the log's thread.
const SYNCED_IN_PLACE_WITHIN: Duration = Duration::from_millis(4);

/// The folder with the chunks, beside the `FORMAT` file.
pub(crate) const CHUNKS: &str = "chunks";

/// Called once when the log fails, with a one-line description.
pub type OnFatal = Arc<dyn Fn(&str) + Send + Sync>;

/// The log's handle; cheap to clone.
#[derive(Clone)]
pub struct LogStore {
    inner: Arc<Inner>,
    /// See [`Self::for_raft`].
    omits_proposals: bool,
}

struct Inner {
    journal: RwLock<Box<dyn Journal>>,
    /// A copy of the journal's state and size. A read from a hung disk holds the journal's lock.
    summary: Mutex<(JournalState, u64)>,
    activity: SharedActivity,
    /// Waiters in record order. Locked only while the journal's lock is held.
    waiting: Mutex<Waiting>,
    /// Everything below this index is flushed.
    flushed: watch::Sender<u64>,
    floor: AtomicU64,
    holds: Holds,
    /// The appending thread may wait for the sync of this many bytes itself.
    in_place_max: AtomicUsize,
    /// Workers hand results back to the appending thread, so a sync there would hold them up.
    appender_has_other_work: AtomicBool,
    /// The last sync was slow.
    slow: AtomicBool,
    failed: OnceLock<String>,
    on_fatal: OnFatal,
    metrics: Metrics,
    phases: Phases,
    standing: Arc<Standing>,
}

#[derive(Default)]
struct Waiting {
    waiters: VecDeque<Waiter>,
    /// A commit index to write with the next flush.
    committed: Option<LogId>,
    flushing: bool,
    /// The running flush has no waiter, so it is no phase of a write.
    is_probe: bool,
}

enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Done(oneshot::Sender<io::Result<()>>),
    /// There is no waiter, but it must reach the disk.
    Nobody,
}

impl Waiter {
    fn complete(self, result: &Result<(), String>) {
        let result = result
            .as_ref()
            .copied()
            .map_err(|reason| io::Error::other(reason.clone()));
        match self {
            Waiter::Append(flushed) => {
                crash_point!("log_append_after");
                flushed.io_completed(result);
            }
            // The receiver may be gone.
            Waiter::Done(done) => drop(done.send(result)),
            Waiter::Nobody => {
                crash_point!("log_purge_after");
            }
        }
    }
}

#[derive(Default)]
struct Metrics {
    entries: AtomicU64,
    bytes: AtomicU64,
}

/// The log's current state.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogStats {
    /// The last entry, or the last one purged.
    pub last_index: u64,
    /// The last entry purged.
    pub purged_index: u64,
    /// The last entry known to be committed.
    pub committed_index: u64,
    /// Bytes on disk.
    pub bytes: u64,
    /// Bytes of entries appended since startup.
    pub appended_bytes: u64,
}

impl LogStore {
    /// Opens the log of a node in files.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub fn open(dir: &Path, identity: Identity, on_fatal: OnFatal) -> Result<Self, OpenError> {
        format::check(dir, identity)?;
        let chunks = dir.join(CHUNKS);
        let io_error = OpenError::io(dir);
        std::fs::create_dir_all(&chunks).map_err(io_error)?;
        // A synced record is worth nothing in a folder whose own name a power loss takes away.
        sync_dir(dir).map_err(io_error)?;
        let journal = FileJournal::open(&chunks).map_err(|error| OpenError::of(dir, error))?;
        let journal = journal.owned_by(dir, identity);
        Ok(Self::over(Box::new(journal), on_fatal))
    }

    /// A log over any journal.
    pub fn over(journal: Box<dyn Journal>, on_fatal: OnFatal) -> Self {
        let state = journal.state();
        LogStore {
            omits_proposals: false,
            inner: Arc::new(Inner {
                summary: Mutex::new((state, journal.bytes())),
                activity: SharedActivity::default(),
                journal: RwLock::new(journal),
                waiting: Mutex::default(),
                flushed: watch::Sender::new(next_index(state.last.max(state.purged))),
                floor: AtomicU64::new(0),
                holds: Holds::default(),
                in_place_max: AtomicUsize::new(0),
                appender_has_other_work: AtomicBool::new(false),
                slow: AtomicBool::new(false),
                failed: OnceLock::new(),
                on_fatal,
                metrics: Metrics::default(),
                phases: Phases::default(),
                standing: Arc::new(Standing::new(
                    state.vote.map_or(0, |vote| vote.leader_id.term),
                )),
            }),
        }
    }

    /// Checks that the log and the state are consistent; see [`check_restart`].
    ///
    /// # Errors
    ///
    /// They are inconsistent.
    pub fn check_restart(
        &self,
        applied: Option<LogId>,
        newest_spool: Option<u64>,
        member: bool,
    ) -> Result<(), RestartError> {
        let JournalState {
            vote,
            last,
            committed,
            purged,
        } = self.state();
        check_restart(&RestartState {
            applied,
            purged,
            last,
            committed,
            vote,
            newest_spool,
            member,
        })
    }

    /// Truncates a tail that conflicts with an installed snapshot ending at `applied`; such entries
    /// were never committed. A crash after the snapshot file is complete but before Raft truncates
    /// its log leaves both, and Raft cannot start from that.
    ///
    /// # Errors
    ///
    /// The log could not be read or written.
    pub async fn drop_contradicted(&self, applied: LogId) -> io::Result<()> {
        let mut own = None;
        self.inner
            .journal
            .read()
            .expect("no panic while held")
            .read(applied.index, applied.index + 1, &mut |id, _| {
                own = Some(id);
                ControlFlow::Break(())
            })?;
        let Some(keep) = kept_after_snapshot(&self.state(), own, applied) else {
            return Ok(());
        };
        tracing::warn!(
            behind = keep.map_or(0, |id| id.index),
            snapshot = applied.index,
            "entries that a snapshot replaced were dropped from the log"
        );
        self.change(|journal| journal.truncate_after(keep)).await
    }

    /// Records that a restart can begin from the entry at `index`: the log may be purged up to it.
    pub fn set_purge_floor(&self, index: u64) {
        self.inner.floor.fetch_max(index, Ordering::AcqRel);
    }

    /// Keeps the entries after `from` while a snapshot that ends there is sent to `member`; see
    /// [`Hold`].
    pub fn hold(&self, member: NodeId, from: u64) -> Hold {
        self.inner.holds.begin(member, from)
    }

    /// The last entry that a leader may purge because of snapshots on their way, where there are any.
    /// `matched` gives each other member's match index; a member that lags by more than `far`
    /// entries has not caught up.
    pub fn held_from(&self, matched: &BTreeMap<NodeId, u64>, far: u64) -> Option<u64> {
        let last = self.stats().last_index;
        self.inner.holds.limit(matched, last, far)
    }

    /// Releases all holds for snapshot transfers.
    pub fn give_up_holds(&self) {
        self.inner.holds.give_up();
    }

    /// Sets the size up to which the appending thread, having no other work, syncs inline. This
    /// saves two thread wake-ups, and applies only while the disk is fast.
    pub fn sync_in_place(&self, bytes_max: usize) {
        self.inner.in_place_max.store(bytes_max, Ordering::Relaxed);
    }

    /// Suspends [`Self::sync_in_place`] while the appending thread has other work.
    pub(crate) fn set_appender_has_other_work(&self, has_other_work: bool) {
        self.inner
            .appender_has_other_work
            .store(has_other_work, Ordering::Relaxed);
    }

    /// The entries below this index are on this node's disk.
    pub fn flushed(&self) -> u64 {
        self.inner.flushed.current()
    }

    /// Waits until the entry at `index` is on this node's disk.
    ///
    /// # Errors
    ///
    /// The log has failed.
    pub async fn wait_flushed(&self, index: u64) -> io::Result<()> {
        if self.flushed() > index {
            return self.inner.check();
        }
        let mut flushed = self.inner.flushed.subscribe();
        let inner = &self.inner;
        let reached = flushed.wait_for(|next| *next > index || inner.failed.get().is_some());
        // The log owns the sender, so this cannot fail.
        drop(reached.await);
        inner.check()
    }

    /// The log's current state.
    pub fn stats(&self) -> LogStats {
        let (state, bytes) = *self.inner.summary.locked();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        LogStats {
            last_index: index(state.last.max(state.purged)),
            purged_index: index(state.purged),
            committed_index: index(state.committed),
            bytes,
            appended_bytes: self.inner.metrics.bytes.load(Ordering::Relaxed),
        }
    }

    /// This node's vote and commit state.
    pub fn standing(&self) -> &Arc<Standing> {
        &self.inner.standing
    }

    /// The last entry known to be committed, if there is any.
    pub fn committed(&self) -> Option<LogId> {
        self.state().committed
    }

    /// The timings of the write phases on this node.
    pub fn phases(&self) -> &Phases {
        &self.inner.phases
    }

    /// The INFO fields about the log and writes.
    pub fn info(&self) -> Vec<(String, String)> {
        let metrics = &self.inner.metrics;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let fsync = &self.inner.phases.fsync;
        let (entries, flushes) = (get(&metrics.entries), fsync.count());
        let per = |of: u64, to: u64| {
            if to == 0 {
                "0.00".to_owned()
            } else {
                format!("{:.2}", of as f64 / to as f64)
            }
        };
        [
            ("raft_log_bytes", self.stats().bytes.to_string()),
            ("raft_log_entries", entries.to_string()),
            ("raft_log_entry_bytes", get(&metrics.bytes).to_string()),
            ("raft_log_syncs", flushes.to_string()),
            ("raft_entries_per_sync", per(entries, flushes)),
            ("raft_log_sync_us_avg", per(fsync.us(), flushes)),
            ("raft_log_sync_us_max", fsync.us_max().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .chain(self.inner.phases.lines())
        .collect()
    }

    /// Waits until everything up to now is durable.
    ///
    /// # Errors
    ///
    /// The log has failed.
    pub async fn sync(&self) -> io::Result<()> {
        self.change(|_| Ok(())).await
    }

    pub(crate) fn state(&self) -> JournalState {
        self.inner.summary.locked().0
    }

    pub(crate) fn activity(&self) -> LogActivity {
        self.inner.activity.current()
    }

    /// Begins a flush on the log's thread unless one is running, to learn how the disk responds.
    pub(crate) fn probe(&self) {
        self.inner.probe();
    }

    /// Makes a change and waits until it is durable.
    async fn change(
        &self,
        change: impl FnOnce(&mut dyn Journal) -> io::Result<()>,
    ) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.inner.submit(Waiter::Done(done), change)?;
        wait.await
            .map_err(|_| io::Error::other("the log has stopped"))?
    }

    /// The entries with `from <= index < to`, as many as fit in `bytes_max`, but at least one.
    pub(crate) fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (mut entries, mut bytes, mut damage) = (Vec::new(), 0, None);
        let journal = self.inner.journal.read().expect("no panic while held");
        let mut visit = |id, body: &Body| {
            if !entries.is_empty() && bytes + body.0.len() > bytes_max {
                return ControlFlow::Break(());
            }
            bytes += body.0.len();
            match body.payload() {
                Ok(payload) => {
                    entries.push(Entry {
                        log_id: id,
                        payload,
                    });
                    ControlFlow::Continue(())
                }
                Err(error) => {
                    damage = Some(error);
                    ControlFlow::Break(())
                }
            }
        };
        self.inner
            .activity
            .reading(|| journal.read(from, to, &mut visit))?;
        match damage {
            None => Ok(entries),
            Some(error) => Err(error),
        }
    }
}

fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index + 1)
}

#[cfg(test)]
pub(super) mod tests;
