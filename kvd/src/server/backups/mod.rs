//! Backups that the node writes itself, on a schedule or for BGSAVE. With `redis-files`, each
//! also replaces the dump.

mod directory;
mod dumps;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::command::session::unsupported::save_refusal;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use self::directory::{BackupDir, BackupFile};
use self::dumps::Dumps;
pub(super) use self::dumps::SaveAtStop;
use super::clients::Clients;
use super::host::Host;
use super::reads::local::count_keys;
use super::settings::LiveSettings;
use crate::env::{self, Env, Lane, next_poll};
use crate::metrics::Metrics;
use crate::raft::NodeId;

/// How often the schedule is checked. Both the interval and the clock may change at any time.
const POLL: Duration = Duration::from_millis(250);

/// The longest pause before a failed backup is retried.
const RETRY: Duration = Duration::from_secs(300);

/// A backup may take this long, or its interval, before the status calls it overdue.
const DURATION_MAX: Duration = Duration::from_secs(300);

/// The same for BGSAVE without a schedule.
const UNSCHEDULED_DURATION_MAX: Duration = Duration::from_secs(3600);

/// The directory counts as hung when a call has lasted this long.
const STALL_TIME: Duration = Duration::from_secs(10);

/// How long a start waits for the directory.
const START_WAIT: Duration = Duration::from_secs(2);

/// The state of this node's backups.
#[derive(Default)]
struct BackupHistory {
    /// The node's start, on the wall clock.
    started_ms: u64,
    /// The id under which `last` was written. An empty node can get a new one when it joins.
    node: NodeId,
    last: Option<BackupFile>,
    /// `last` has no keys, so the next backup is due as soon as there are some.
    last_is_empty: bool,
    running_since: Option<Instant>,
    last_duration: Option<Duration>,
    /// When and why the last attempt failed, if it did.
    failure: Option<(Instant, String)>,
    successes: u64,
    failures: u64,
}

impl BackupHistory {
    /// LASTSAVE, in seconds. As in Redis, it is the start time until there is a backup.
    fn last_save(&self) -> u64 {
        self.last
            .as_ref()
            .map_or(self.started_ms, |last| last.time_ms)
            / 1000
    }

    /// The number of backups that have ended.
    fn attempts(&self) -> u64 {
        self.successes + self.failures
    }

    fn is_due(&self, interval: Duration, now_ms: u64, has_keys: bool) -> bool {
        match (&self.failure, &self.last) {
            (Some((at, _)), _) => at.elapsed() >= interval.min(RETRY),
            _ if self.last_is_empty && has_keys => true,
            // A backup dated far in the future must not suspend the schedule.
            (None, Some(last)) => Duration::from_millis(now_ms.abs_diff(last.time_ms)) >= interval,
            (None, None) => true,
        }
    }

    /// Why the last backup failed, or that the running one takes too long.
    fn problem(&self, interval: Option<Duration>) -> Option<String> {
        if let Some((_, error)) = &self.failure {
            return Some(error.replace(char::is_control, " "));
        }
        let running = self.running_since?.elapsed();
        (running
            > interval
                .unwrap_or(UNSCHEDULED_DURATION_MAX)
                .max(DURATION_MAX))
        .then(|| format!("a backup has been running for {} s", running.as_secs()))
    }

    fn finish(&mut self, outcome: io::Result<(BackupFile, bool)>) {
        self.last_duration = self.running_since.take().map(|since| since.elapsed());
        match outcome {
            Ok((file, is_empty)) => {
                self.last_is_empty = is_empty;
                let path = file.path.display().to_string();
                tracing::info!(file = path.as_str(), bytes = file.bytes, "backup saved");
                (self.last, self.failure) = (Some(file), None);
                self.successes += 1;
            }
            Err(error) => {
                tracing::error!(%error, "backup failed");
                self.failure = Some((Instant::now(), error.to_string()));
                self.failures += 1;
            }
        }
    }
}

/// Writes the backups, and reports on them.
pub(crate) struct Backups {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    metrics: Arc<Metrics>,
    env: Env,
    history: Mutex<BackupHistory>,
    /// Notified when a backup ends.
    ended: Notify,
    /// The calls on the backup directory.
    calls: Lane,
    pub(super) dumps: Dumps,
}

impl Backups {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        settings: Arc<LiveSettings>,
        metrics: Arc<Metrics>,
        env: Env,
    ) -> Self {
        Backups {
            history: Mutex::new(BackupHistory {
                started_ms: env.clock.wall_ms(),
                ..BackupHistory::default()
            }),
            ended: Notify::new(),
            calls: Lane::new(env.workers.clone(), 1),
            dumps: Dumps::new(host.clone(), settings.clone(), &env),
            host,
            settings,
            metrics,
            env,
        }
    }

    /// Starts the schedule. Returns when the newest backup is known, unless the directory hangs.
    pub(super) async fn start(self: &Arc<Self>, clients: &Arc<Clients>) {
        let (backups, (looked, found)) = (self.clone(), oneshot::channel::<()>());
        clients.spawn_until_stopped(async move {
            backups.find_last_backup().await;
            drop(looked);
            backups.schedule_backups().await;
        });
        clients.spawn_until_stopped(self.clone().watch_backups());
        drop(timeout(START_WAIT, found).await);
    }

    pub(super) fn last_save(&self) -> u64 {
        self.history.locked().last_save()
    }

    /// When the last backup was taken, if there is one.
    pub(super) fn last_time_ms(&self) -> Option<u64> {
        self.history.locked().last.as_ref().map(|last| last.time_ms)
    }

    /// Looks up the newest backup on disk, so that its age and the schedule survive a restart.
    async fn find_last_backup(&self) {
        let dir = self.backup_dir();
        let (path, node) = (dir.path.clone(), dir.node);
        let find =
            move || Ok::<_, io::Error>(dir.list()?.pop().map(|last| (last.is_empty(), last)));
        let last = match self.calls.run(find).await {
            Some(Ok(last)) => last,
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                let directory = path.display().to_string();
                tracing::warn!(directory, %error, "cannot read the backup directory");
                None
            }
            _ => None,
        };
        let mut backups = self.history.locked();
        let (is_empty, last) = last.unzip();
        (backups.node, backups.last, backups.last_is_empty) = (node, last, is_empty == Some(true));
    }

    /// Starts each backup that is due, until the server stops.
    async fn schedule_backups(self: Arc<Self>) {
        loop {
            if let Some(interval) = self.settings.get().backup_interval {
                let status = self.host.status();
                if self.history.locked().node != status.id {
                    self.find_last_backup().await;
                }
                let was_empty = self.history.locked().last_is_empty;
                let has_keys = was_empty && count_keys(&*self.host, &self.env).await > Some(0);
                let is_due =
                    self.history
                        .locked()
                        .is_due(interval, self.env.clock.wall_ms(), has_keys);
                // Waiting for the cluster to form is not a failure.
                if is_due && status.leader.is_some() && !status.loading {
                    self.start_backup();
                }
            }
            next_poll(POLL).await;
        }
    }

    /// Keeps the status current, also while the schedule waits for the directory.
    async fn watch_backups(self: Arc<Self>) {
        let mut was_stalled = false;
        loop {
            let stall = self.stall();
            if !was_stalled && let Some(stall) = &stall {
                tracing::error!(directory = %self.backup_dir().path.display(), "{stall}");
            }
            was_stalled = stall.is_some();
            self.report(&self.history.locked());
            next_poll(POLL).await;
        }
    }

    fn stall(&self) -> Option<String> {
        let time = self.calls.stalled_for().max(self.dumps.stalled_for());
        let seconds = time.as_secs();
        (time >= STALL_TIME)
            .then(|| format!("the backup directory has not answered for {seconds} s"))
    }

    fn problem(&self, backups: &BackupHistory) -> Option<String> {
        self.stall()
            .or_else(|| backups.problem(self.settings.get().backup_interval))
    }

    fn report(&self, backups: &BackupHistory) {
        let problem = self.problem(backups);
        *self.metrics.backup_error.locked() = problem;
    }

    /// Starts a backup unless one is running, and returns the reply of BGSAVE.
    pub(super) fn start_backup(self: &Arc<Self>) -> Reply {
        match &mut self.history.locked().running_since {
            Some(_) => return Reply::error("ERR Background save already in progress"),
            idle => *idle = Some(Instant::now()),
        }
        let this = self.clone();
        env::spawn(async move {
            let outcome = this.write_backup().await;
            let mut backups = this.history.locked();
            backups.finish(outcome);
            this.report(&backups);
            this.ended.notify_waiters();
        });
        Reply::simple("Background saving started")
    }

    /// SAVE. It waits for a backup that starts after the call, which concurrent callers share.
    pub(super) async fn save(self: &Arc<Self>) -> Reply {
        if !self.settings.get().writes_dump() {
            return save_refusal();
        }
        let wanted = {
            let history = self.history.locked();
            history.attempts() + 1 + u64::from(history.running_since.is_some())
        };
        loop {
            let ended = self.ended.notified();
            {
                let history = self.history.locked();
                if history.attempts() >= wanted {
                    return history.failure.as_ref().map_or(Reply::Ok, |(_, error)| {
                        let reason = error.trim_start_matches("ERR ");
                        Reply::error(format!("ERR {}", reason.replace(char::is_control, " ")))
                    });
                }
            }
            if let Some(stall) = self.stall() {
                return Reply::error(format!("ERR {stall}"));
            }
            self.start_backup();
            drop(timeout(POLL, ended).await);
        }
    }

    /// Also returns whether it has no keys.
    async fn write_backup(&self) -> io::Result<(BackupFile, bool)> {
        // First, because LASTSAVE after a restart is the time of the newest backup.
        if self.settings.get().writes_dump() {
            self.dumps.save().await?;
        }
        let (index, spool) = self.host.backup(true).await.map_err(refused)?;
        let (dir, keep) = (self.backup_dir(), self.settings.get().backup_keep);
        let now_ms = self.env.clock.wall_ms();
        let store = move || {
            let file = dir
                .add(spool, index, now_ms)
                .map_err(|error| io::Error::other(format!("{}: {error}", dir.path.display())))?;
            if let Some(Err(error)) = keep.map(|keep| dir.prune(&file, keep)) {
                let directory = dir.path.display().to_string();
                tracing::warn!(directory, %error, "cannot delete an old backup");
            }
            let is_empty = file.is_empty();
            Ok((file, is_empty))
        };
        let stored = self.calls.run(store).await;
        stored.ok_or(io::ErrorKind::Interrupted)?
    }

    fn backup_dir(&self) -> BackupDir {
        let values = self.settings.get();
        BackupDir {
            path: values
                .backup_dir
                .clone()
                .unwrap_or_else(|| values.directory.join("backups")),
            node: self.host.status().id,
        }
    }

    /// The backup fields of INFO's `# Persistence`, for a node that has applied this index.
    pub(super) fn info(&self, applied: u64) -> Vec<(&'static str, String)> {
        let interval = self.settings.get().backup_interval.unwrap_or_default();
        let backups = self.history.locked();
        let last = backups.last.as_ref();
        let (index, time_ms, bytes) =
            last.map_or((0, 0, 0), |last| (last.index, last.time_ms, last.bytes));
        let file = last.map(|last| last.path.display().to_string());
        let error = self.problem(&backups);
        let status = if error.is_some() { "err" } else { "ok" };
        let running = backups.running_since.map(|since| since.elapsed());
        let seconds = |time: Option<Duration>| {
            time.map_or("-1".to_owned(), |time| time.as_secs().to_string())
        };
        let one_line =
            |text: Option<String>| text.unwrap_or_default().replace(char::is_control, " ");
        vec![
            (
                "rdb_changes_since_last_save",
                applied.saturating_sub(index).to_string(),
            ),
            (
                "rdb_bgsave_in_progress",
                u8::from(running.is_some()).to_string(),
            ),
            ("rdb_last_save_time", backups.last_save().to_string()),
            ("rdb_last_bgsave_status", status.to_owned()),
            ("rdb_last_bgsave_time_sec", seconds(backups.last_duration)),
            ("rdb_current_bgsave_time_sec", seconds(running)),
            ("rdb_saves", backups.successes.to_string()),
            ("backup_interval_seconds", interval.as_secs().to_string()),
            ("backup_last_success_time", (time_ms / 1000).to_string()),
            ("backup_last_file", one_line(file)),
            ("backup_last_bytes", bytes.to_string()),
            ("backup_failures", backups.failures.to_string()),
            ("backup_last_error", one_line(error)),
        ]
    }
}

fn refused(reply: Reply) -> io::Error {
    match reply {
        Reply::Error(text) => io::Error::other(text),
        other => io::Error::other(format!("{other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_backup_that_outlasts_its_interval_is_a_problem() {
        let (mut backups, hour) = (BackupHistory::default(), Duration::from_secs(3600));
        backups.running_since = Some(Instant::now());
        tokio::time::sleep(hour).await;
        assert_eq!(backups.problem(Some(2 * hour)), None);
        let problem = backups.problem(Some(hour / 2));
        assert_eq!(problem.unwrap(), "a backup has been running for 3600 s");
    }
}
