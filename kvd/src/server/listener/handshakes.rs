//! Runs clients' TLS handshakes, each in its own task and with a time limit.
//!
//! Handshakes share the `maxclients` descriptors with established clients. When those run out the
//! oldest handshake is dropped, so stalled ones cannot lock clients out.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::task::JoinHandle;
use tokio::time::timeout;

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
    fn warn(&self, client: &str, error: &str) {
        let host = address::split(client).0;
        if let Some(held_back) = self.warnings.pass(format!("{host} {error}")) {
            tracing::warn!(%client, held_back, %error, "a client's TLS handshake failed");
        }
    }

    /// Runs `handshake` in a task of its own.
    pub(super) fn start(self: &Arc<Self>, handshake: impl Future + Send + 'static) {
        let (this, id) = (self.clone(), self.next.fetch_add(1, Relaxed));
        // Locked first, so that the task cannot remove its entry before it exists.
        let mut tasks = self.tasks.locked();
        let task = env::spawn(async move {
            handshake.await;
            this.tasks.locked().remove(&id);
        });
        tasks.insert(id, task);
    }

    pub(super) async fn accept(
        &self,
        tls: &Tls,
        stream: Stream,
        client: &str,
        limit: Duration,
    ) -> Option<Stream> {
        match timeout(limit, tls.accept_client(stream)).await {
            Ok(Ok(stream)) => return Some(stream),
            Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                self.warn(client, &error.to_string());
            }
            // Health checks connect and hang up.
            Ok(Err(error)) => {
                tracing::debug!(%client, %error, "a client disconnected during its TLS handshake")
            }
            Err(_) => self.warn(client, &format!("timed out after {limit:?}")),
        }
        None
    }

    /// Drops the oldest handshake if there are too many for `free` clients, and waits until its
    /// socket is closed. Returns whether it did.
    pub(super) async fn drop_excess(&self, free: usize) -> bool {
        let oldest = {
            let mut tasks = self.tasks.locked();
            (tasks.len().saturating_sub(SPARE) > free).then(|| tasks.pop_first())
        };
        let Some((_, task)) = oldest.flatten() else {
            return false;
        };
        task.abort();
        task.await.is_err()
    }
}
