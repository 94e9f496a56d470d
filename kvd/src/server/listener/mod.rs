//! Accepts clients.

mod handshakes;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use derive_new::new;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use self::handshakes::Handshakes;
use super::clients::ClientEntry;
use super::connection::Connection;
use super::lobby::EarlyInput;
use super::shared::Shared;
use crate::env::{self, Listener, Stream};
use crate::log_throttle::Throttle;
use crate::tls::Tls;

/// How long accepting pauses after an error, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The time limit for sending a rejected client its error.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

const DENIED: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is \
enabled and no password is set for the default user. In this mode connections are only accepted \
from the loopback interface. If you want to connect from external computers to Redis you may adopt \
one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET \
protected-mode no' from the loopback interface by connecting to Redis from the same host the \
server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. \
Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the \
protected mode by editing the Redis configuration file, and setting the protected mode option to \
'no', and then restarting the server. 3) If you started the server manually just for testing, \
restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the \
default user. NOTE: You only need to do one of the above things in order for the server to start \
accepting connections from the outside.\r\n";

/// The listener that accepted a client.
#[derive(Clone)]
pub(crate) struct Port {
    pub(crate) addr: String,
    pub(crate) is_sentinel: bool,
}

#[cfg(test)]
impl Port {
    pub(crate) fn for_clients(addr: &str) -> Self {
        Port {
            addr: addr.to_owned(),
            is_sentinel: false,
        }
    }
}

/// Admits the clients of all listeners.
#[derive(new)]
pub(crate) struct Acceptor {
    shared: Arc<Shared>,
    #[new(default)]
    handshakes: Arc<Handshakes>,
    /// Limits the warnings about `maxclients`.
    #[new(value = "Throttle::new(1)")]
    full_warnings: Throttle,
}

impl Acceptor {
    pub(crate) async fn accept_clients(
        self: Arc<Self>,
        mut listener: Box<dyn Listener>,
        tls: Option<Arc<Tls>>,
        is_sentinel: bool,
    ) {
        let port = Port {
            addr: listener.local_addr(),
            is_sentinel,
        };
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.shared.clients.stopped() => return,
            };
            match accepted {
                Ok((stream, addr)) => {
                    if let Some(tls) = &tls {
                        self.handshakes.start(self.clone().begin_tls(
                            tls.clone(),
                            stream,
                            addr,
                            port.clone(),
                        ));
                    } else if let Some(rejected) = self.begin(stream, addr, &port) {
                        // Awaited here, so that rejected clients hold one descriptor at a time. The
                        // short error fits into the buffer of a new socket.
                        rejected.close().await;
                    }
                    let (shared, limit) = (&self.shared, self.shared.settings.get().maxclients);
                    let free = limit.saturating_sub(shared.clients.all().len());
                    if self.handshakes.drop_excess(free).await {
                        shared.stats.metrics.rejected.fetch_add(1, Relaxed);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a client");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Starts serving a connection, or returns it as rejected.
    pub(crate) fn begin(&self, stream: Stream, addr: String, port: &Port) -> Option<Rejected> {
        self.resume(stream, addr, port, EarlyInput::default())
    }

    /// The same for a connection that has waited for the node's start.
    pub(crate) fn resume(
        &self,
        stream: Stream,
        addr: String,
        port: &Port,
        early: EarlyInput,
    ) -> Option<Rejected> {
        let shared = &self.shared;
        let settings = shared.settings.get();
        let mut clients = shared.clients.all();
        let error = if clients.len() >= settings.maxclients {
            // Clients compare the whole text of this error, so only the log can name the setting.
            if self.full_warnings.pass(String::new()).is_some() {
                tracing::warn!(
                    limit = settings.maxclients,
                    "refusing clients; raise maxclients"
                );
            }
            Some(&b"-ERR max number of clients reached\r\n"[..])
        } else {
            (!port.is_sentinel && shared.logins.is_protected_from(&addr)).then_some(DENIED)
        };
        if let Some(error) = error {
            shared.stats.metrics.rejected.fetch_add(1, Relaxed);
            return Some(Rejected { stream, error });
        }
        shared.stats.metrics.connections.fetch_add(1, Relaxed);
        let id = shared.clients.new_id();
        let pushes = &shared.host.audience().topics.backlog;
        let entry = Arc::new(ClientEntry::new(id, addr, port, &stream, pushes));
        clients.insert(id, entry.clone());
        drop(clients);
        if let Some(idle) = settings.tcp_keepalive
            && let Err(error) = stream.enable_keepalive(idle)
        {
            tracing::debug!(client = %entry.addr, %error, "failed to enable TCP keepalive");
        }
        env::spawn(
            Connection::new(shared.clone(), stream, entry)
                .after(early)
                .run(),
        );
        None
    }

    async fn begin_tls(self: Arc<Self>, tls: Arc<Tls>, stream: Stream, addr: String, port: Port) {
        let limit = self.shared.settings.get().tls_handshake_timeout;
        if let Some(stream) = self.handshakes.accept(&tls, stream, &addr, limit).await
            && let Some(rejected) = self.begin(stream, addr, &port)
        {
            rejected.close().await;
        }
    }
}

/// Whether `host:port` is a loopback address. A non-IP address, such as a unix socket, counts as one.
pub(crate) fn is_loopback(addr: &str) -> bool {
    addr.parse::<std::net::SocketAddr>()
        .map_or(true, |addr| addr.ip().to_canonical().is_loopback())
}

/// A connection that only gets an error.
pub(crate) struct Rejected {
    stream: Stream,
    error: &'static [u8],
}

impl Rejected {
    pub(super) fn by_protected_mode(stream: Stream) -> Self {
        Rejected {
            stream,
            error: DENIED,
        }
    }

    pub(crate) async fn close(mut self) {
        let send = async {
            self.stream.write_all(self.error).await?;
            self.stream.shutdown().await
        };
        // The client may be gone already.
        let _ = timeout(REFUSAL_TIME, send).await;
    }
}
