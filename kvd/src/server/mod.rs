//! The Redis-protocol server: accepts clients and serves each in its own task.
//!
//! A connection parses pipelined requests, batches them into one proposal or one read barrier, and
//! replies in request order. `shared` shows the parts that it uses.
//! They see the node only as a `Host`.

mod backups;
mod blocked;
mod clients;
mod cluster;
mod config;
mod connection;
mod constant_replies;
mod cursors;
mod cut_off;
mod departed;
mod download;
mod first_users;
mod handlers;
pub(crate) mod host;
mod info;
mod listener;
pub(crate) mod lobby;
mod logins;
pub(crate) mod proposed;
mod reads;
mod replies;
mod request;
mod sentinel;
mod session;
mod settings;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod topology;
mod writes;

use std::sync::Arc;
use std::time::Duration;

use self::host::Host;
use self::info::Info;
use self::listener::Acceptor;
use self::shared::Shared;
pub use crate::compat::server::{Server, serve};
pub use crate::compat::service::Service;
pub use crate::compat::settings::ServerSettings;
use crate::config::{LogLevel, NodeConfig, Values, is_loopback};
use crate::env::{self, Env, Listener};
use crate::metrics::Metrics;
use crate::tls::Tls;

/// The client-facing server of one node. Cheap to clone.
#[doc(hidden)]
#[derive(Clone)]
pub struct RespServer {
    shared: Arc<Shared>,
    acceptor: Arc<Acceptor>,
}

impl RespServer {
    /// A server without connections. `maxclients` is reduced to [`Host::client_capacity`].
    /// `set_log_level` is called when CONFIG SET changes `log-level`.
    pub fn new(host: impl Host, settings: Values, env: Env, set_log_level: fn(LogLevel)) -> Self {
        let shared = Arc::new(Shared::new(Arc::new(host), settings, env, set_log_level));
        let acceptor = Arc::new(Acceptor::new(shared.clone()));
        RespServer { shared, acceptor }
    }

    /// Serves clients of one listener until the server stops; returns when no more are accepted.
    pub async fn serve(self, listener: Box<dyn Listener>, tls: Option<Arc<Tls>>) {
        self.acceptor.accept_clients(listener, tls, false).await;
    }

    /// Starts scheduled backups, Sentinel events and the check for a lost quorum, which run until
    /// [`stop`](Self::stop).
    #[doc(hidden)]
    pub async fn start_background_tasks(&self) {
        let (clients, parts) = (&self.shared.clients, &self.shared.operations);
        parts.backups.start(clients).await;
        clients.spawn_until_stopped(parts.sentinel.clone().watch_leader());
        clients.spawn_until_stopped(parts.sentinel.clone().watch_members());
        clients.spawn_until_stopped(info::sample_gauges(self.shared.clone()));
        clients.spawn_until_stopped(self.shared.reader.cursors().clone().expire());
        env::spawn(parts.cut_off.clone().watch_quorum());
    }

    /// See [`first_users::create_first_users`].
    pub(crate) async fn create_first_users(&self, config: &NodeConfig) -> Result<(), String> {
        let (host, access) = (&*self.shared.host, &self.shared.logins.access);
        first_users::create_first_users(host, access, config).await
    }

    /// Warns if clients on other hosts need no password. `addrs` are those of the client ports.
    pub(crate) fn warn_if_open(&self, addrs: &[String]) {
        let shared = &self.shared;
        let exposed = addrs.iter().find(|addr| !is_loopback(addr));
        if let Some(addr) = exposed
            && !shared.settings.get().protected_mode
            && shared.logins.is_open()
        {
            tracing::warn!(
                "{addr} needs no password, so anyone who reaches it can read and change all data; \
                 set requirepass, or keep the port private"
            );
        }
    }

    /// See [`logins::Logins::may_observe`].
    pub(crate) async fn may_observe(&self, name: &[u8], password: &[u8], client: &str) -> bool {
        self.shared.logins.may_observe(name, password, client).await
    }

    /// All sections of INFO.
    pub(crate) async fn info(&self) -> String {
        let shared = &self.shared;
        let (_, port) = cluster::host_port(&shared.settings.get().addr);
        Info::new(shared, shared.host.status(), port)
            .render(|_| true)
            .await
    }

    /// Lets CONFIG SET reload the node's certificates, and INFO report their expiry.
    #[doc(hidden)]
    pub fn attach_tls(&self, tls: Arc<Tls>) {
        self.shared.operations.config.tls.get_or_init(|| tls);
    }

    /// Stops accepting, and closes each connection after its pending replies.
    pub fn stop(&self) {
        self.shared.clients.stop();
    }

    /// Removes the append-only file of the last stop, which the first write would outdate. Call it
    /// only once a signal leads to a stop, so that a start which ends earlier leaves the file for Redis.
    pub(crate) async fn remove_aof_for_redis(&self) {
        self.shared.operations.backups.dumps.remove_own_aof().await;
    }

    /// After [`stop`](Self::stop) and the drain, writes the files that Redis would load, if this
    /// stop is to.
    pub(crate) async fn save_for_redis(&self) {
        /// A killed connection ends sooner, unless a command of it is being executed.
        const KILL_TIME: Duration = Duration::from_millis(100);
        let dumps = &self.shared.operations.backups.dumps;
        if !dumps.is_due_at_stop() {
            return;
        }
        if self.connected() > 0 {
            self.shared.clients.kill_all();
            tokio::time::sleep(KILL_TIME).await;
        }
        loop {
            let connected = self.connected();
            dumps.save_at_stop().await;
            // A connection that has ended meanwhile may have acknowledged one more write.
            if self.connected() >= connected {
                return;
            }
        }
    }

    /// The current number of connections.
    pub fn connected(&self) -> usize {
        self.shared.clients.all().len()
    }

    /// The counters.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.stats.metrics
    }
}
