//! Holds clients while the node starts, and tells their probes that it is loading.
//!
//! A short start goes unnoticed: clients wait in the accept queue. After a second they are accepted,
//! and PING gets LOADING, since a probe that hangs would have the node killed. Any other request waits,
//! and the server takes the connection over with it. An import takes too long for that, so from its
//! beginning on no request waits; see [`ImportSession`].

mod import;
mod logins;
mod setup;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use kvd_core::command::replicated::acl::DEFAULT_USER;
use kvd_core::resp::{self, OutputBuffer, Parsed, Protocol, Reply, RequestParser};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce};
use tokio::time::{Instant, timeout, timeout_at};

use self::import::ImportSession;
use self::logins::ConfiguredLogins;
use self::setup::EarlySetup;
use super::RespServer;
use super::listener::{Acceptor, Port, Rejected, is_loopback};
use crate::config::{NodeConfig, Values};
use crate::env::{DescriptorBudget, Listener, Stream};
use crate::tls::Tls;
use crate::{env, outcome};

/// How long a start may take before probes are told of it.
pub(crate) const QUIET_START: Duration = Duration::from_secs(1);

/// A longer request is no probe's, so it waits.
const INPUT_BYTES_MAX: usize = 4 << 10;

/// Each listener keeps a seat for its next client, so there must be several.
const SEATS_MIN: usize = 8;

/// The time that a client gets to read a reply.
const REPLY_TIME: Duration = Duration::from_secs(5);

/// The client ports of a node, from its start on.
pub(crate) struct Lobby {
    settings: Values,
    logins: ConfiguredLogins,
    quiet_until: Instant,
    /// Set when an import begins.
    import: SetOnce<()>,
    seats: Arc<Semaphore>,
    server: SetOnce<Arc<Acceptor>>,
}

/// What a client has sent before the server took it over.
#[derive(Default)]
pub(crate) struct EarlyInput {
    /// An AUTH that has had its reply, but has not been executed. Empty if there is none.
    pub(super) login: BytesMut,
    /// The requests after it that have had no reply.
    pub(super) unanswered: BytesMut,
    /// What its requests during an import have set up.
    pub(super) setup: Option<EarlySetup>,
}

impl Lobby {
    pub(crate) fn new(config: &NodeConfig) -> Arc<Self> {
        let capacity = DescriptorBudget::current().clients(usize::MAX);
        let seats = config.values.maxclients.min(capacity).max(SEATS_MIN);
        Arc::new(Lobby {
            settings: config.values.clone(),
            logins: ConfiguredLogins::new(config),
            quiet_until: Instant::now() + QUIET_START,
            import: SetOnce::new(),
            seats: Arc::new(Semaphore::new(seats)),
            server: SetOnce::new(),
        })
    }

    /// From now until the server opens, data commands get LOADING.
    pub(crate) fn begin_import(&self) {
        // It may have begun already.
        let _ = self.import.set(());
    }

    /// Hands all listeners and waiting clients to the server.
    pub(crate) fn open(&self, server: RespServer) {
        assert!(
            self.server.set(server.acceptor).is_ok(),
            "a node starts once"
        );
    }

    /// Serves one listener until the server stops.
    pub(crate) async fn serve(
        self: Arc<Self>,
        mut listener: Box<dyn Listener>,
        tls: Option<Arc<Tls>>,
        is_sentinel: bool,
    ) {
        let port = Port {
            addr: listener.local_addr(),
            is_sentinel,
        };
        let server = loop {
            let next = async {
                let _ = timeout_at(self.quiet_until, self.import.wait()).await;
                let seat = self.seats.clone().acquire_owned().await;
                (
                    seat.expect("the semaphore is never closed"),
                    listener.accept().await,
                )
            };
            tokio::select! {
                biased;
                server = self.server.wait() => break server.clone(),
                (seat, accepted) = next => match accepted {
                    Ok((stream, addr)) => {
                        env::spawn(self.clone().hold(stream, addr, port.clone(), tls.clone(), seat));
                    }
                    Err(error) => tracing::warn!(%error, "failed to accept a client"),
                },
            }
        };
        server.accept_clients(listener, tls, is_sentinel).await;
    }

    async fn hold(
        self: Arc<Self>,
        mut stream: Stream,
        addr: String,
        port: Port,
        tls: Option<Arc<Tls>>,
        _seat: OwnedSemaphorePermit,
    ) {
        if let Some(tls) = tls {
            let limit = self.settings.tls_handshake_timeout;
            let handshake = timeout(limit, tls.accept_client(stream)).await;
            match handshake.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(accepted) => stream = accepted,
                Err(error) => {
                    return tracing::debug!(client = %addr, %error, "TLS handshake failed");
                }
            }
        }
        let (mut early, mut reads) = (EarlyInput::default(), true);
        let server = loop {
            tokio::select! {
                biased;
                _ = self.import.wait(), if !port.is_sentinel => {
                    if self.is_protected_from(&addr) {
                        return Rejected::by_protected_mode(stream).close().await;
                    }
                    let mut session = ImportSession::new(&self.settings, &self.logins);
                    session.repeat(early.login.split());
                    let served = session.serve(&mut stream, &mut early.unanswered, self.server.wait());
                    let Some(setup) = served.await else { return };
                    early.setup = Some(setup);
                    break self.server.wait().await;
                }
                server = self.server.wait() => break server,
                read = stream.read_buf(&mut early.unanswered), if reads => {
                    let Ok(1..) = read else { return };
                }
            }
            let mut out = OutputBuffer::new();
            reads = self.answer(&mut early, &port, &mut out);
            let send = async {
                stream.write_all_buf(&mut out).await?;
                stream.flush().await
            };
            let Ok(Ok(())) = timeout(REPLY_TIME, send).await else {
                return;
            };
        };
        if let Some(rejected) = server.resume(stream, addr, &port, early) {
            rejected.close().await;
        }
    }

    fn is_protected_from(&self, client: &str) -> bool {
        self.settings.protected_mode && !is_loopback(client) && self.logins.open_default().is_some()
    }

    /// Replies to the requests of a probe. Returns false at a request that must wait for the server.
    fn answer(&self, early: &mut EarlyInput, port: &Port, out: &mut OutputBuffer) -> bool {
        loop {
            let mut parser = RequestParser::new(resp::Limits::default());
            let (args, consumed) = match parser.parse(&early.unanswered) {
                Parsed::Command { args, consumed } => (Vec::from_iter(args.iter()), consumed),
                Parsed::Nothing { consumed } => {
                    early.unanswered.advance(consumed);
                    continue;
                }
                Parsed::Incomplete { .. } => return early.unanswered.len() < INPUT_BYTES_MAX,
                Parsed::Error(_) => return false,
            };
            let may_log_in = early.login.is_empty() && !port.is_sentinel;
            match self.settings.renames.find(args[0]).map(|spec| spec.name) {
                Some("ping") => {
                    resp::write(&outcome::loading(), Protocol::Resp2, out);
                    early.unanswered.advance(consumed);
                }
                Some("auth") if may_log_in && self.is_configured_login(&args[1..]) => {
                    resp::write(&Reply::Ok, Protocol::Resp2, out);
                    early.login = early.unanswered.split_to(consumed);
                }
                _ => return false,
            }
        }
    }

    /// A probe logs in before its PING, but the cluster's users are not known yet. So a login from the
    /// node's own configuration gets OK. That grants nothing: the server executes it again.
    fn is_configured_login(&self, args: &[&[u8]]) -> bool {
        let (name, password) = match *args {
            [password] => (DEFAULT_USER, password),
            [name, password] => (name, password),
            _ => return false,
        };
        let user = self.logins.log_in(name, password);
        user.is_some_and(|user| !user.nopass)
    }
}
