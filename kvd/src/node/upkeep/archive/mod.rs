//! Writes the continuous archive. The leader copies the log and takes the bases; the other members
//! ask it how far it has come, and keep the later entries so that any of them can continue.
//!
//! Only applied entries are copied. They are the same on every member, so a deposed leader can add
//! nothing but duplicates. A rolled-back or copied cluster has other entries, and a folder of its own.

mod bases;
mod claim;
mod log;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvd_core::keyspace::{Databases, Db};
use kvd_core::lock::Locked as _;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::export::Exporter;
use crate::archive::{Folder, InnerHashes, Location, Store};
use crate::config::ArchiveSettings;
use crate::env::{self, Lane, Watched as _};
use crate::metrics::status::{ArchiveStatus, Details};
use crate::node::core::{Core, Leadership};
use crate::node::peer::status::{ask_status, deadline};
use crate::node::read::Barrier;
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::{Member, NodeId};
use crate::routing::Routing;

/// How often a follower asks the leader.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The longest that a stopping leader waits for the archive.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The log and the bases need one thread each. The others are for calls that were abandoned at a
/// change of leader.
const THREADS_MAX: usize = 4;

/// A directory counts as hung when a call has lasted this long beyond the lag that is healthy.
const STALL_TIME: Duration = Duration::from_secs(5);
const HEALTHY_LAGS: u32 = 3;

/// A place in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    /// The first entry that is not archived.
    next: u64,
    /// Replicated time before it.
    time_ms: u64,
    /// The history hash before it, if this member has worked that out. No other's is trusted.
    #[serde(skip)]
    history: Option<HistoryHash>,
}

/// The folder that a member writes to.
#[derive(Clone)]
struct Destination {
    store: Arc<Store>,
    folder: Folder,
}

/// Another history has written to the folder, or has left it.
struct Forked;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct TimelineId(#[serde(with = "crate::hex::u128")] u128);

/// The progress of the archive, which the leader shares with the other members.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::node) struct Progress {
    /// The id of the folder, once a leader has claimed one. The other fields are about that.
    timeline: Option<TimelineId>,
    next: u64,
    /// The first entry of the newest log piece. A new leader lists the pieces from there.
    newest_piece: u64,
    /// The leader's latest gap: its start and its last entry. A follower may have those entries.
    gap: Option<(Cursor, u64)>,
    gaps: u64,
    /// How often all bases had vanished. The archive itself cannot show that.
    losses: u64,
    base_ms: Option<u64>,
    log_error: Option<String>,
    base_error: Option<String>,
}

impl Progress {
    fn folder(&self, cluster: u128) -> Option<Folder> {
        self.timeline.map(|TimelineId(id)| Folder { cluster, id })
    }
}

/// The part of a member's status that concerns the archive.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LeaderReport {
    details: Details,
    archive_progress: Option<Progress>,
}

#[derive(Default)]
struct State {
    progress: Progress,
    /// Since when an applied entry has been waiting for the archive.
    behind_since: Option<Instant>,
    /// This node has begun to copy the log as the leader.
    is_copying: bool,
    failures: u64,
}

/// A member's part in the archive.
pub(in crate::node) struct Archiver {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    exporter: Arc<Exporter>,
    routing: Arc<Routing>,
    settings: ArchiveSettings,
    log_dir: PathBuf,
    state: Mutex<State>,
    store_calls: Lane,
    /// The node is stopping, so entries are copied without delay.
    is_flushing: AtomicBool,
    base_wanted: Notify,
    inner_hashes: Arc<InnerHashes>,
}

impl Archiver {
    pub(in crate::node) fn new(
        core: Arc<Core>,
        barrier: Arc<Barrier>,
        exporter: Arc<Exporter>,
        routing: Arc<Routing>,
        settings: ArchiveSettings,
        log_dir: PathBuf,
    ) -> Self {
        Archiver {
            store_calls: Lane::new(core.env.workers.clone(), THREADS_MAX),
            core,
            barrier,
            exporter,
            routing,
            settings,
            log_dir,
            state: Mutex::default(),
            is_flushing: AtomicBool::new(false),
            base_wanted: Notify::new(),
            inner_hashes: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.locked()
    }

    pub(in crate::node) fn progress(&self) -> Progress {
        self.state().progress.clone()
    }

    /// The first entry that must not be purged.
    pub(super) fn next(&self) -> u64 {
        self.state().progress.next
    }

    pub(super) fn backlog_bytes_max(&self) -> u64 {
        self.settings.backlog_bytes_max
    }

    /// Records the outcome of an attempt, and logs the start and the end of a series of failures.
    fn note<T>(&self, outcome: &io::Result<T>, field: fn(&mut Progress) -> &mut Option<String>) {
        let error = outcome.as_ref().err();
        let text = error.map(|error| error.to_string().replace(char::is_control, " "));
        let mut state = self.state();
        state.failures += u64::from(error.is_some());
        match (std::mem::replace(field(&mut state.progress), text), error) {
            (None, Some(error)) => tracing::error!(%error, "cannot write the archive; retrying"),
            (Some(_), None) => tracing::info!("the archive works again"),
            _ => {}
        }
    }

    pub(in crate::node) fn status(&self) -> ArchiveStatus {
        let state = self.state();
        let progress = &state.progress;
        ArchiveStatus {
            timeline: progress.timeline.map(|TimelineId(id)| format!("{id:032x}")),
            index: progress.next.saturating_sub(1),
            lag_ms: state
                .behind_since
                .map_or(0, |since| since.elapsed().as_millis() as u64),
            gaps: progress.gaps + progress.losses,
            last_base_ms: progress.base_ms,
            failures: state.failures,
            error: self
                .stall()
                .or(progress.log_error.clone())
                .or(progress.base_error.clone()),
        }
    }

    /// A bucket's requests time out by themselves, but a call on a directory can last for ever.
    fn stall(&self) -> Option<String> {
        let time = self.store_calls.stalled_for();
        let is_hung = matches!(self.settings.location, Location::Directory(_))
            && time >= self.settings.lag_max * HEALTHY_LAGS + STALL_TIME;
        is_hung.then(|| {
            format!(
                "the archive's directory has not answered for {} s",
                time.as_secs()
            )
        })
    }

    /// Keeps the lag true while the copy waits for the store, and logs a hang. Never ends.
    async fn watch(&self) {
        let mut was_stalled = false;
        loop {
            sleep(FOLLOW_INTERVAL).await;
            let stall = self.stall();
            if !was_stalled && let Some(stall) = &stall {
                tracing::error!(archive = %self.settings.location, "{stall}");
                self.state().failures += 1;
            }
            was_stalled = stall.is_some();
            let applied = self.core.machine.progress().current().index;
            let is_unnoticed =
                |state: &State| state.behind_since.is_none() && state.progress.next <= applied;
            let leads = matches!(self.core.leadership(), Leadership::Mine { .. });
            if leads && is_unnoticed(&self.state()) && self.has_data().await {
                let mut state = self.state();
                if is_unnoticed(&state) {
                    state.behind_since = Some(Instant::now());
                }
            }
        }
    }

    /// Runs a job that calls the archive's store.
    async fn on_worker<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let done = self.store_calls.run(job).await;
        done.ok_or(io::ErrorKind::Interrupted)?
    }

    /// Runs a job that reads only this node's state, so it need not wait for the store.
    async fn read_state<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let done = env::blocking(&*self.core.env.workers, job).await;
        done.ok_or(io::ErrorKind::Interrupted)?
    }

    /// Whether a client has ever written. A node that may yet join another cluster gets no timeline.
    async fn has_data(&self) -> bool {
        let store = self.core.machine.store().clone();
        let read = move || {
            let view = store.read().map_err(io::Error::other)?;
            let databases = Databases::read(&view).map_err(io::Error::other)?;
            Ok(databases.state(Db::FIRST).used)
        };
        self.read_state(read).await.unwrap_or(false)
    }

    /// The progress and the lag of the leader's archive, if it has one. `None` without an answer.
    async fn progress_of(
        &self,
        id: NodeId,
        leader: &Member,
    ) -> Option<Option<(Progress, Duration)>> {
        let report: LeaderReport = ask_status(&self.core, id, leader, deadline(&self.core)).await?;
        let lag = report
            .details
            .archive
            .map(|status| Duration::from_millis(status.lag_ms));
        Some(report.archive_progress.zip(lag))
    }

    /// Follows the leader's progress. Never ends.
    async fn follow(&self, store: &Arc<Store>) {
        let mut filled = None;
        loop {
            let asked = match self.core.leadership() {
                Leadership::Other { id, member, .. } => self.progress_of(id, &member).await,
                _ => None,
            };
            if let Some(Some((progress, _))) = &asked
                && let Some((from, last)) = progress.gap.filter(|gap| Some(*gap) != filled)
            {
                // A leader of release 0.3.0 names no folder.
                let folder = progress.folder(self.core.cluster);
                let to = Destination {
                    store: store.clone(),
                    folder: folder.unwrap_or(Folder::first_of(self.core.cluster)),
                };
                let is_done = self.fill_gap(&to, from, last).await;
                filled = is_done.then_some((from, last));
            }
            let applied = self.core.machine.progress().current().index;
            let is_behind = self.next() <= applied && self.has_data().await;
            {
                let (mut state, now) = (self.state(), Instant::now());
                if is_behind && matches!(asked, Some(None)) {
                    state.progress.log_error = Some("the leader runs without --archive".to_owned());
                }
                match asked {
                    Some(Some((mut progress, lag))) => {
                        // A new leader may not know yet how far the archive reaches.
                        progress.timeline = progress.timeline.or(state.progress.timeline);
                        if state
                            .progress
                            .timeline
                            .is_none_or(|it| Some(it) == progress.timeline)
                        {
                            progress.next = progress.next.max(state.progress.next);
                        }
                        if let Some((from, _)) = progress.gap.filter(|gap| Some(*gap) != filled) {
                            progress.next = from.next;
                        }
                        state.behind_since = now.checked_sub(lag).filter(|_| !lag.is_zero());
                        state.progress = progress;
                    }
                    _ if is_behind => _ = state.behind_since.get_or_insert(now),
                    _ => {}
                }
            }
            sleep(FOLLOW_INTERVAL).await;
        }
    }

    /// Runs for as long as the node is a member.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        tokio::select! {
            biased;
            () = self.lead_or_follow() => {}
            () = self.watch() => {}
        }
    }

    async fn lead_or_follow(&self) {
        let store = loop {
            let (location, reserve) = (self.settings.location.clone(), 4 * self.core.disk.floor());
            let data = self.log_dir.clone();
            let open = move || {
                let shares_disk = matches!(&location, Location::Directory(path)
                    if device_of(path) == device_of(&data));
                Store::open(&location, if shares_disk { reserve } else { 0 })
            };
            let opened = self.on_worker(open).await;
            self.note(&opened, |progress| &mut progress.log_error);
            match opened {
                Ok(store) => break Arc::new(store),
                Err(_) => sleep(self.settings.lag_max).await,
            }
        };
        let mut changes = self.core.leadership_changes();
        loop {
            let is_leader = |now: &Leadership| matches!(now, Leadership::Mine { .. });
            let leads = is_leader(&changes.current());
            let work = async {
                match leads {
                    true => self.lead(&store).await,
                    false => self.follow(&store).await,
                }
            };
            let changed = async {
                changes
                    .wait_for(|now| is_leader(now) != leads)
                    .await
                    .is_ok()
            };
            tokio::select! {
                () = work => {}
                goes_on = changed => if !goes_on {
                    return;
                }
            }
        }
    }

    /// Never ends.
    async fn lead(&self, store: &Arc<Store>) {
        let mut trusts_progress = true;
        loop {
            self.state().is_copying = false;
            let (to, end) = self.claim_folder(store, trusts_progress).await;
            let Forked = tokio::select! {
                forked = self.copy_log(&to, end) => forked,
                forked = self.keep_bases(&to) => forked,
            };
            trusts_progress = false;
        }
    }

    /// Gives the archive of a stopping leader a moment to catch up.
    pub(in crate::node) async fn flush(&self) {
        self.is_flushing.store(true, Relaxed);
        let applied = self.core.machine.progress().current().index;
        let is_due = || {
            let leads = matches!(self.core.leadership(), Leadership::Mine { .. });
            let status = self.status();
            leads && status.index < applied && status.error.is_none()
        };
        let wait = async {
            while is_due() && self.has_data().await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        if timeout(FLUSH_TIMEOUT, wait).await.is_err() {
            tracing::warn!("stopping before the archive has caught up");
        }
    }
}

/// The file system that holds a path, or would hold it.
fn device_of(path: &std::path::Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    let found = path.ancestors().find_map(|path| path.metadata().ok());
    found.map(|metadata| metadata.dev())
}
