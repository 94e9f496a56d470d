//! The connected clients, and what applies to all of them: a pause, and the server's stop.

mod entry;
mod pause;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::SetOnce;
use tokio::time::Instant;

pub(super) use self::entry::{ClientEntry, TrackingInfo, unblocked_error};
use self::pause::Pause;
pub(super) use self::pause::RunningPause;
use super::connection::LastClient;
use crate::env::{self, Stream};

/// When the server stops, pipelines go on for this long. The rest of the drain is for their replies.
const STOP_WORK_TIME: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Clients {
    entries: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    last_id: AtomicU64,
    stop: SetOnce<Instant>,
    pub(super) pause: Pause,
    pub(super) last_active: LastClient,
    /// The sockets of clients that sent SHUTDOWN.
    kept_open: Mutex<Vec<Stream>>,
}

impl Clients {
    /// By id.
    pub(super) fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientEntry>>> {
        self.entries.locked()
    }

    pub(super) fn new_id(&self) -> u64 {
        self.last_id.fetch_add(1, SeqCst) + 1
    }

    /// Later clients get higher ids.
    pub(super) fn last_id(&self) -> u64 {
        self.last_id.load(SeqCst)
    }

    /// Closes each connection after its pending replies.
    pub(super) fn stop(&self) {
        if self.stop.set(Instant::now()).is_ok() {
            self.wake_all();
        }
    }

    /// Closes each connection without waiting for its client.
    pub(super) fn kill_all(&self) {
        self.all().values().for_each(|entry| entry.kill());
    }

    /// Makes every connection notice a stop or a pause.
    pub(super) fn wake_all(&self) {
        self.all().values().for_each(|entry| entry.waker.wake());
    }

    /// Cheap enough to check for every request.
    pub(super) fn is_stopping(&self) -> bool {
        self.stop.initialized()
    }

    /// Whether the node may stop before a new proposal is applied.
    pub(super) fn is_too_late_to_write(&self) -> bool {
        self.stop
            .get()
            .is_some_and(|since| since.elapsed() >= STOP_WORK_TIME)
    }

    pub(super) async fn stopped(&self) {
        self.stop.wait().await;
    }

    /// Runs a background task until the server stops.
    pub(super) fn spawn_until_stopped(self: &Arc<Self>, task: impl Future + Send + 'static) {
        let clients = self.clone();
        env::spawn(async move {
            tokio::select! {
                biased;
                () = clients.stopped() => {}
                _ = task => {}
            }
        });
    }

    /// Keeps a socket open until the process exits.
    pub(super) fn keep_open(&self, stream: Stream) {
        self.kept_open.locked().push(stream);
    }
}
