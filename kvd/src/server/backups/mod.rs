//! Backups that the node writes itself, on a schedule or for BGSAVE.

mod directory;

use std::io;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep};

use self::directory::{BackupDir, BackupFile};
use super::{Host, Shared};
use crate::env;
use crate::raft::NodeId;

/// How often the schedule is checked. Both the interval and the clock may change at any time.
const POLL: Duration = Duration::from_millis(250);

/// The longest pause before a failed backup is retried.
const RETRY: Duration = Duration::from_secs(300);

/// The state of this node's backups.
#[derive(Default)]
pub(super) struct Backups {
    /// The node's start, on the wall clock.
    started_ms: u64,
    /// The id under which `last` was written. An empty node can get a new one when it joins.
    node: NodeId,
    last: Option<BackupFile>,
    running_since: Option<Instant>,
    last_duration: Option<Duration>,
    /// When and why the last attempt failed, if it did.
    failure: Option<(Instant, String)>,
    successes: u64,
    failures: u64,
}

impl Backups {
    pub(super) fn new(started_ms: u64) -> Self {
        Backups {
            started_ms,
            ..Backups::default()
        }
    }

    /// LASTSAVE, in seconds. As in Redis, it is the start time until there is a backup.
    pub(super) fn last_save(&self) -> u64 {
        self.last
            .as_ref()
            .map_or(self.started_ms, |last| last.time_ms)
            / 1000
    }

    fn is_due(&self, interval: Duration, now_ms: u64) -> bool {
        match (&self.failure, &self.last) {
            (Some((at, _)), _) => at.elapsed() >= interval.min(RETRY),
            // A backup dated far in the future must not suspend the schedule.
            (None, Some(last)) => Duration::from_millis(now_ms.abs_diff(last.time_ms)) >= interval,
            (None, None) => true,
        }
    }

    fn finish(&mut self, outcome: io::Result<BackupFile>) {
        self.last_duration = self.running_since.take().map(|since| since.elapsed());
        match outcome {
            Ok(file) => {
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

impl<S: Host> Shared<S> {
    pub(super) fn backups(&self) -> MutexGuard<'_, Backups> {
        self.backups.lock().expect("no panic while held")
    }

    /// Looks up the newest backup on disk, so that its age and the schedule survive a restart.
    pub(super) async fn find_last_backup(&self) {
        let dir = self.backup_dir();
        let (path, node) = (dir.path.clone(), dir.node);
        let last = match env::blocking(&*self.env.workers, move || dir.list()).await {
            Some(Ok(mut files)) => files.pop(),
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                let directory = path.display().to_string();
                tracing::warn!(directory, %error, "cannot read the backup directory");
                None
            }
            _ => None,
        };
        let mut backups = self.backups();
        (backups.node, backups.last) = (node, last);
    }

    /// Starts each backup that is due, until the server stops.
    pub(super) async fn schedule_backups(self: Arc<Self>) {
        while !self.is_stopping() {
            if let Some(interval) = self.settings().values.backup_interval {
                let status = self.host.status();
                if self.backups().node != status.id {
                    self.find_last_backup().await;
                }
                let is_due = self.backups().is_due(interval, self.env.clock.wall_ms());
                // Waiting for the cluster to form is not a failure.
                if is_due && status.leader.is_some() && !status.loading {
                    self.start_backup();
                }
            }
            sleep(POLL).await;
        }
    }

    /// Starts a backup unless one is running, and returns the reply of BGSAVE.
    pub(super) fn start_backup(self: &Arc<Self>) -> Reply {
        match &mut self.backups().running_since {
            Some(_) => return Reply::error("ERR Background save already in progress"),
            idle => *idle = Some(Instant::now()),
        }
        let shared = self.clone();
        env::spawn(async move {
            let outcome = shared.write_backup().await;
            shared.backups().finish(outcome);
        });
        Reply::simple("Background saving started")
    }

    async fn write_backup(&self) -> io::Result<BackupFile> {
        let spooled = self.host.guarded_backup().await;
        let (index, spool) = spooled.map_err(|reply| match reply {
            Reply::Error(text) => io::Error::other(text),
            other => io::Error::other(format!("{other:?}")),
        })?;
        let (dir, keep) = (self.backup_dir(), self.settings().values.backup_keep);
        let now_ms = self.env.clock.wall_ms();
        let store = move || {
            let file = dir
                .add(spool, index, now_ms)
                .map_err(|error| io::Error::other(format!("{}: {error}", dir.path.display())))?;
            if let Some(Err(error)) = keep.map(|keep| dir.prune(&file, keep)) {
                let directory = dir.path.display().to_string();
                tracing::warn!(directory, %error, "cannot delete an old backup");
            }
            Ok(file)
        };
        let stored = env::blocking(&*self.env.workers, store).await;
        stored.ok_or(io::ErrorKind::Interrupted)?
    }

    fn backup_dir(&self) -> BackupDir {
        let values = &self.settings().values;
        BackupDir {
            path: values
                .backup_dir
                .clone()
                .unwrap_or_else(|| values.directory.join("backups")),
            node: self.host.status().id,
        }
    }

    /// The backup fields of INFO's `# Persistence`, for a node that has applied this index.
    pub(super) fn backup_info(&self, applied: u64) -> Vec<(&'static str, String)> {
        let interval = self.settings().values.backup_interval.unwrap_or_default();
        let backups = self.backups();
        let last = backups.last.as_ref();
        let (index, time_ms, bytes) =
            last.map_or((0, 0, 0), |last| (last.index, last.time_ms, last.bytes));
        let file = last.map(|last| last.path.display().to_string());
        let error = backups.failure.as_ref().map(|(_, error)| error.clone());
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
