//! Runs clients' TLS handshakes, each in its own task and with a time limit.
//!
//! Handshakes share the `maxclients` descriptors with established clients. When those run out the
//! oldest handshake is dropped, so stalled ones cannot lock clients out.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::RespServer;
use super::listener::{Port, begin};
use crate::config::address;
use crate::env::{self, Stream};
use crate::log_throttle::Throttle;
use crate::tls::Tls;

/// Handshakes beyond `maxclients`, so that a full server can still tell clients that it is full.
const SPARE: usize = 8;

/// The most warnings about failed handshakes in a second.
const WARNINGS_PER_SECOND: u32 = 2;

/// The unfinished handshakes.
pub(super) struct Handshakes {
    next: AtomicU64,
    tasks: Mutex<BTreeMap<u64, JoinHandle<()>>>,
    warnings: Throttle,
}

impl Default for Handshakes {
    fn default() -> Self {
        Handshakes {
            next: AtomicU64::new(0),
            tasks: Mutex::default(),
            warnings: Throttle::new(WARNINGS_PER_SECOND),
        }
    }
}

impl Handshakes {
    fn tasks(&self) -> MutexGuard<'_, BTreeMap<u64, JoinHandle<()>>> {
        self.tasks.lock().expect("no panic while held")
    }

    fn warn(&self, client: &str, error: &str) {
        let host = address::split(client).0;
        if let Some(held_back) = self.warnings.pass(format!("{host} {error}")) {
            tracing::warn!(%client, held_back, %error, "a client's TLS handshake failed");
        }
    }
}

impl RespServer {
    /// Starts a handshake, after which the client is served like any other.
    pub(super) fn start_handshake(&self, tls: Arc<Tls>, stream: Stream, addr: String, port: Port) {
        let (server, handshakes) = (self.clone(), &self.shared.handshakes);
        let id = handshakes.next.fetch_add(1, Relaxed);
        // Locked first, so that the task cannot remove its entry before it exists.
        let mut tasks = handshakes.tasks();
        let task = env::spawn(async move {
            if let Some(stream) = server.handshake(&tls, stream, &addr).await
                && let Some(rejected) = begin(&server, stream, addr, &port)
            {
                rejected.close().await;
            }
            server.shared.handshakes.tasks().remove(&id);
        });
        tasks.insert(id, task);
    }

    async fn handshake(&self, tls: &Tls, stream: Stream, client: &str) -> Option<Stream> {
        let limit = self.shared.settings().tls_handshake_timeout;
        let handshakes = &self.shared.handshakes;
        match timeout(limit, tls.accept_client(stream)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                handshakes.warn(client, &error.to_string());
            }
            // Health checks connect and hang up.
            Ok(Err(error)) => {
                tracing::debug!(%client, %error, "a client disconnected during its TLS handshake")
            }
            Err(_) => handshakes.warn(client, &format!("timed out after {limit:?}")),
        }
        None
    }

    /// Drops the oldest handshake if there are too many, and waits until its socket is closed.
    pub(super) async fn limit_handshakes(&self) {
        let free = self
            .shared
            .settings()
            .maxclients
            .saturating_sub(self.connected());
        let oldest = {
            let mut tasks = self.shared.handshakes.tasks();
            (tasks.len().saturating_sub(SPARE) > free).then(|| tasks.pop_first())
        };
        if let Some((_, task)) = oldest.flatten() {
            task.abort();
            if task.await.is_err() {
                self.shared.metrics.rejected.fetch_add(1, Relaxed);
            }
        }
    }
}
