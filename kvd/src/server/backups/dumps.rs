//! The files that a node with `redis-files` writes for Redis: a dump for each save, and at a stop what
//! Redis would load.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::rdb::export;
use tokio::time::sleep;

use super::refused;
use crate::env::{Env, Lane};
use crate::raft::snapshot::spool::Spool;
use crate::redis_dir::RedisDir;
use crate::server::host::Host;
use crate::server::settings::LiveSettings;

/// How often a stop looks whether the node has applied its log.
const LOADING_POLL: Duration = Duration::from_millis(10);

/// Whether the stop writes Redis's files.
#[derive(Clone, Copy)]
pub(crate) enum SaveAtStop {
    AsConfigured,
    /// After SHUTDOWN SAVE.
    Always,
    /// After SHUTDOWN NOSAVE.
    Never,
}

pub(crate) struct Dumps {
    host: Arc<dyn Host>,
    settings: Arc<LiveSettings>,
    /// The calls on Redis's files, one at a time.
    calls: Lane,
    at_stop: Mutex<SaveAtStop>,
    /// The stop has written its files. A save that is still running has older data.
    is_final: Arc<AtomicBool>,
}

impl Dumps {
    pub(super) fn new(host: Arc<dyn Host>, settings: Arc<LiveSettings>, env: &Env) -> Self {
        Dumps {
            host,
            settings,
            calls: Lane::new(env.workers.clone(), 1),
            at_stop: Mutex::new(SaveAtStop::AsConfigured),
            is_final: Arc::default(),
        }
    }

    /// Removes the append-only file of the last stop, unless it has changed.
    pub(crate) async fn remove_own_aof(&self) {
        if self.settings.get().redis_files
            && let Err(error) = self.call(RedisDir::remove_own_aof).await
        {
            tracing::warn!(%error, "cannot remove the append-only file of the last stop");
        }
    }

    pub(super) fn stalled_for(&self) -> Duration {
        self.calls.stalled_for()
    }

    /// Replaces the dump by one with every acknowledged write.
    pub(super) async fn save(&self) -> io::Result<()> {
        let (summary, spool) = self.export().await?;
        let is_final = self.is_final.clone();
        let saved = self.call(move |dir| {
            if is_final.load(Ordering::Relaxed) {
                return Ok(());
            }
            dir.save(spool)
        });
        saved
            .await
            .map_err(|error| io::Error::other(format!("cannot write the RDB file: {error}")))?;
        tracing::info!("RDB file saved; {summary}");
        Ok(())
    }

    pub(crate) fn choose(&self, at_stop: SaveAtStop) {
        *self.at_stop.locked() = at_stop;
    }

    /// A member of a larger cluster cannot know the last write, since the others go on.
    pub(crate) fn is_due_at_stop(&self) -> bool {
        let settings = self.settings.get();
        let layout = &settings.redis_layout;
        let writes_aof = settings.redis_files && layout.append_only == Some(true);
        let is_wanted = match *self.at_stop.locked() {
            SaveAtStop::AsConfigured => writes_aof || settings.writes_dump() && layout.saves,
            SaveAtStop::Always => writes_aof || settings.writes_dump(),
            SaveAtStop::Never => false,
        };
        is_wanted && {
            let status = self.host.status();
            matches!(&status.members[..], [member] if member.id == status.id)
        }
    }

    /// Writes what Redis would load, with every acknowledged write. A failure only warns.
    pub(crate) async fn save_at_stop(&self) {
        tracing::info!("writing the data for Redis; a kill loses none of kvd's");
        if let Err(error) = self.try_save_at_stop().await {
            tracing::warn!(
                %error,
                "Redis would not find the current data; kvd's own is complete"
            );
        }
    }

    async fn try_save_at_stop(&self) -> io::Result<()> {
        // An export waits only briefly for the replay of the log.
        while self.is_replaying() {
            sleep(LOADING_POLL).await;
        }
        let (summary, spool) = self.export().await?;
        let is_final = self.is_final.clone();
        let saved = self.call(move |dir| {
            is_final.store(true, Ordering::Relaxed);
            dir.save_at_stop(spool)
        });
        let path = saved.await?;
        if self.settings.get().redis_layout.is_directory_stray {
            let path = path.display();
            let reason = format!("Redis loads {path} only if --dir names its folder");
            return Err(io::Error::other(reason));
        }
        tracing::info!(file = %path.display(), "saved for Redis; {summary}");
        Ok(())
    }

    fn is_replaying(&self) -> bool {
        let status = self.host.status();
        status.loading && status.leader.is_some()
    }

    /// An RDB file for the server whose files were imported, and its description.
    async fn export(&self) -> io::Result<(String, Spool)> {
        let options = export::Options::for_server(self.call(RedisDir::server).await?);
        self.host.export(options).await.map_err(refused)
    }

    async fn call<T: Send + 'static>(
        &self,
        job: impl FnOnce(&RedisDir) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let dir = RedisDir::new(&self.settings.get())?;
        let outcome = self.calls.run(move || job(&dir)).await;
        outcome.ok_or(io::ErrorKind::Interrupted)?
    }
}
