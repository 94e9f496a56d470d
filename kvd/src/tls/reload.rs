//! Holds a node's current credentials, and replaces them when the files change.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use rustls::pki_types::UnixTime;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::certificate::date;
use super::credentials::{Credentials, FileVersions};
use super::stream;
use crate::config::{ConfigError, NodeConfig};
use crate::env::{self, Stream, Workers};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The files count as hung when a check has lasted this long.
const STALL_TIME: Duration = Duration::from_secs(5);

/// A node's TLS state. A reload affects only later handshakes.
pub struct Tls {
    current: Mutex<Arc<Credentials>>,
    reload_requested: Notify,
}

impl Tls {
    /// Reads and checks the node's TLS files. `None` if no port uses TLS.
    pub fn load(config: &NodeConfig) -> Result<Option<Arc<Self>>, ConfigError> {
        Ok(Credentials::load(&config.values)?.map(|credentials| {
            log_loaded("loaded", &credentials);
            Arc::new(Tls {
                current: Mutex::new(Arc::new(credentials)),
                reload_requested: Notify::new(),
            })
        }))
    }

    /// Reloads the files whenever they change or a reload is requested.
    pub async fn watch(self: Arc<Self>, workers: Arc<dyn Workers>) {
        let mut next = Some(Watcher::default());
        let mut has_expired = false;
        while let Some(mut watcher) = next {
            let requested = timeout(POLL_INTERVAL, self.reload_requested.notified())
                .await
                .is_ok();
            let (tls, watched) = (self.clone(), self.current());
            let poll = move || {
                watcher.check_files(&tls, requested);
                watcher
            };
            let mut poll = pin!(env::blocking(&*workers, poll));
            let mut is_reported = false;
            next = loop {
                let polled = timeout(STALL_TIME, &mut poll).await;
                has_expired = check_expiry(&self.current(), has_expired);
                match polled {
                    Ok(watcher) => break watcher,
                    // CONFIG SET has named files that answer.
                    Err(_) if !Arc::ptr_eq(&watched, &self.current()) => {
                        break Some(Watcher::default());
                    }
                    Err(_) if is_reported => {}
                    Err(_) => {
                        is_reported = true;
                        let file = watched.expiry.1.display().to_string();
                        tracing::warn!(
                            file,
                            "the TLS files do not answer; the old certificates stay in use"
                        );
                    }
                }
            };
        }
    }

    /// Makes [`watch`](Self::watch) reload the files now.
    pub fn request_reload(&self) {
        self.reload_requested.notify_one();
    }

    /// The Unix time at which the first of the node's certificates expires.
    pub(crate) fn expiry_time(&self) -> u64 {
        self.current().expiry.0.as_secs()
    }

    /// The server's side of a client's handshake. The caller bounds the time.
    pub(crate) async fn accept_client(&self, stream: Stream) -> io::Result<Stream> {
        let config = self.current().clients.clone();
        let refusal = b"-ERR this port requires TLS; connect with --tls or rediss://\r\n";
        stream::accept_client(stream, config.ok_or(io::ErrorKind::Unsupported)?, refusal).await
    }

    /// The same for the HTTP port. Without `http-tls` the stream stays as it is.
    pub(crate) async fn accept_http(&self, stream: Stream) -> io::Result<Stream> {
        let refusal = b"HTTP/1.0 400 Bad Request\r\n\r\nthis port requires https://\n";
        match self.current().http.clone() {
            Some(config) => stream::accept_client(stream, config, refusal).await,
            None => Ok(stream),
        }
    }

    pub(crate) fn install(&self, credentials: Credentials) {
        self.install_if(credentials, |_| true);
    }

    fn install_if(&self, credentials: Credentials, replaces: impl Fn(&Arc<Credentials>) -> bool) {
        let mut current = self.current.locked();
        if replaces(&current) {
            log_loaded("reloaded", &credentials);
            *current = Arc::new(credentials);
        }
    }

    pub(super) fn current(&self) -> Arc<Credentials> {
        self.current.locked().clone()
    }
}

fn log_loaded(verb: &str, credentials: &Credentials) {
    let (time, file) = &credentials.expiry;
    let file = file.display().to_string();
    tracing::info!(file, expires = %date(*time), "TLS certificate {verb}");
}

/// What the previous poll saw and logged.
#[derive(Default)]
struct Watcher {
    versions: FileVersions,
    failure: Option<ConfigError>,
}

impl Watcher {
    fn check_files(&mut self, tls: &Tls, requested: bool) {
        let old = tls.current();
        let before = std::mem::replace(&mut self.versions, old.versions_on_disk());
        // A certificate and its key are written one after the other, so wait for a quiet interval.
        let settled = before == self.versions;
        if requested || !settled {
            self.failure = None;
        }
        if !requested && (!settled || self.versions == old.versions) {
            return;
        }
        // A failure is retried at each poll, because a certificate may become valid later.
        match Credentials::load(&old.values) {
            // CONFIG SET may have named other files meanwhile.
            Ok(Some(new)) => tls.install_if(new, |current| Arc::ptr_eq(current, &old)),
            Err(error) if self.failure.as_ref() != Some(&error) => {
                tracing::warn!("{error}; the reload failed and the old certificates stay in use");
                self.failure = Some(error);
            }
            _ => {}
        }
    }
}

/// Logs an expiry once, and returns whether the certificate has expired.
fn check_expiry(credentials: &Credentials, had_expired: bool) -> bool {
    let (time, file) = &credentials.expiry;
    let expired = UnixTime::now() > *time;
    if expired && !had_expired {
        tracing::error!(
            file = file.display().to_string(),
            "the TLS certificate expired at {}; new connections fail until it is replaced",
            date(*time)
        );
    }
    expired
}
