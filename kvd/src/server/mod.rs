//! The Redis-protocol server: accepts clients and serves each in its own task.
//!
//! A connection parses pipelined requests, batches them into one proposal or one read barrier, and
//! replies in request order. It sees the node only as a `Host`.

mod backups;
mod blocked;
mod clients;
mod cluster;
mod connection;
mod cut_off;
mod download;
mod first_users;
mod handlers;
pub(crate) mod host;
mod info;
mod listener;
pub(crate) mod lobby;
mod logins;
mod pause;
pub(crate) mod proposed;
mod replies;
mod request;
mod sentinel;
mod slow_log;
#[cfg(test)]
mod tests;
mod tls_changes;
mod tls_handshakes;
mod topology;
mod worker_reads;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use kvd_core::level::Redis;
use tokio::sync::watch;

use self::backups::Backups;
use self::blocked::BlockedClients;
use self::clients::ClientEntry;
use self::connection::LastClient;
use self::host::Host;
use self::pause::Pause;
use self::replies::ReplyStore;
use self::sentinel::Sentinel;
use self::slow_log::{SlowLog, Spikes};
use self::tls_changes::TlsChanges;
use self::tls_handshakes::Handshakes;
use self::worker_reads::WorkerReads;
use crate::access::Access;
pub use crate::compat::server::{Server, serve};
pub use crate::compat::service::Service;
pub use crate::compat::settings::ServerSettings;
use crate::config::{LogLevel, Values};
use crate::env::{DescriptorBudget, Env, Lane, Stream};
use crate::log_throttle::Throttle;
use crate::metrics::Metrics;
use crate::push::Audience;
use crate::routing::Routing;
use crate::scripting::{ScriptContext, Scripts};
use crate::tls::Tls;

/// The client-facing server of one node. Cheap to clone.
#[doc(hidden)]
#[derive(Clone)]
pub struct RespServer {
    shared: Arc<Shared>,
}

struct Shared {
    host: Arc<dyn Host>,
    scripts: Arc<Scripts>,
    access: Arc<Access>,
    routing: Arc<Routing>,
    settings: Mutex<Arc<Values>>,
    /// Serializes CONFIG SET.
    changing: Mutex<()>,
    /// A version counter; connections cache the settings until it changes.
    settings_changes: AtomicU64,
    set_log_level: fn(LogLevel),
    metrics: Arc<Metrics>,
    env: Env,
    next_id: AtomicU64,
    clients: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    stopping: watch::Sender<bool>,
    /// A copy of `stopping` that is cheap enough to check for every request.
    stops: AtomicBool,
    /// The node has been without a quorum for longer than an election takes.
    is_cut_off: AtomicBool,
    tls: OnceLock<Arc<Tls>>,
    tls_changes: TlsChanges,
    handshakes: Handshakes,
    /// Limits the warnings about `maxclients`.
    full_warnings: Throttle,
    pause: Pause,
    sentinel: Sentinel,
    blocked: Mutex<BlockedClients>,
    worker_reads: WorkerReads,
    replies: Arc<ReplyStore>,
    last_client: LastClient,
    /// The sockets of clients that sent SHUTDOWN, kept open until the process exits.
    shutdown_waiters: Mutex<Vec<Stream>>,
    /// Whether a connection has a backup open.
    backup_open: Arc<AtomicBool>,
    backups: Mutex<Backups>,
    /// The calls on the backup directory.
    backup_calls: Lane,
    downloads: Arc<Lane>,
    slow_log: SlowLog,
    spikes: Spikes,
    run_id: String,
}

impl RespServer {
    /// A server without connections. `maxclients` is reduced to [`Host::client_capacity`].
    /// `set_log_level` is called when CONFIG SET changes `log-level`.
    pub fn new(
        host: impl Host,
        mut settings: Values,
        env: Env,
        set_log_level: fn(LogLevel),
    ) -> Self {
        let host: Arc<dyn Host> = Arc::new(host);
        let parts = host.parts();
        (parts.routing.is_standalone).store(!settings.cluster_enabled, SeqCst);
        let capacity = client_capacity(&*host, &settings);
        if settings.maxclients > capacity {
            tracing::warn!(
                requested = settings.maxclients,
                maxclients = capacity,
                "maxclients reduced to fit the limit on open files; raise it with `ulimit -n`"
            );
            settings.maxclients = capacity;
        }
        let mut run_id = String::new();
        for _ in 0..3 {
            run_id += &format!("{:016x}", env.random.next());
        }
        run_id.truncate(40);
        configure(&settings, host.audience(), &parts.scripts);
        let replies = ReplyStore::new(parts.reply_spool, parts.memory_budget_bytes);
        let server = RespServer {
            shared: Arc::new(Shared {
                set_log_level,
                scripts: parts.scripts,
                access: parts.access,
                routing: parts.routing,
                metrics: parts.metrics,
                host,
                settings: Mutex::new(Arc::new(settings)),
                changing: Mutex::default(),
                settings_changes: AtomicU64::new(0),
                backups: Mutex::new(Backups::new(env.clock.wall_ms())),
                backup_calls: Lane::new(env.workers.clone(), 1),
                downloads: Arc::new(Lane::new(env.workers.clone(), download::THREADS_MAX)),
                tls_changes: TlsChanges::new(env.workers.clone()),
                env,
                next_id: AtomicU64::new(1),
                clients: Mutex::default(),
                stopping: watch::Sender::new(false),
                stops: AtomicBool::new(false),
                is_cut_off: AtomicBool::new(false),
                tls: OnceLock::new(),
                handshakes: Handshakes::default(),
                full_warnings: Throttle::new(1),
                pause: Pause::default(),
                sentinel: Sentinel::default(),
                blocked: Mutex::default(),
                worker_reads: WorkerReads::default(),
                replies: Arc::new(replies),
                last_client: LastClient::default(),
                shutdown_waiters: Mutex::default(),
                backup_open: Arc::default(),
                slow_log: SlowLog::default(),
                spikes: Spikes::default(),
                run_id,
            }),
        };
        server.shared.follow_users();
        server
    }

    /// Starts scheduled backups, Sentinel events and the check for a lost quorum, which run until
    /// [`stop`](Self::stop).
    #[doc(hidden)]
    pub async fn start_background_tasks(&self) {
        self.shared.start_backups().await;
        crate::env::spawn(self.shared.clone().watch_leader());
        crate::env::spawn(self.shared.clone().watch_members());
        crate::env::spawn(self.shared.clone().watch_quorum());
        crate::env::spawn(self.shared.clone().sample_gauges());
    }

    /// Lets CONFIG SET reload the node's certificates, and INFO report their expiry.
    #[doc(hidden)]
    pub fn attach_tls(&self, tls: Arc<Tls>) {
        self.shared.tls.get_or_init(|| tls);
    }

    /// Stops accepting, and closes each connection after its pending replies.
    pub fn stop(&self) {
        self.shared.stops.store(true, SeqCst);
        self.shared.stopping.send_replace(true);
        let clients = self.shared.clients();
        for entry in clients.values() {
            entry.waker.wake();
        }
    }

    /// The current number of connections.
    pub fn connected(&self) -> usize {
        self.shared.clients().len()
    }

    /// The counters.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

/// Passes on the settings that subscribers and scripts follow.
fn configure(settings: &Values, audience: &Audience, scripts: &Scripts) {
    scripts.running.set_threshold(settings.busy_reply_threshold);
    scripts.report_at_most(settings.redis_version);
    audience.topics.tell_events(settings.notify_keyspace_events);
    audience.topics.set_output_limit(settings.subscriber_limit);
    let tracking = &audience.tracking;
    tracking.limit_keys(settings.tracking_table_max_keys);
}

/// The most clients that leave descriptors for the node and its HTTP listener.
fn client_capacity(host: &dyn Host, values: &Values) -> usize {
    let http = match values.http_addr {
        Some(_) => DescriptorBudget::current().http_connections(),
        None => 0,
    };
    host.client_capacity().saturating_sub(http).max(1)
}

impl Shared {
    /// Checks a new `maxclients` against the limit on open files. The error is Redis's text.
    fn check_clients_max(&self, wanted: usize) -> Result<(), String> {
        let capacity = client_capacity(&*self.host, &self.settings());
        if wanted > capacity {
            return Err(format!(
                "The operating system is not able to handle the specified number of clients, try \
                 with {capacity}"
            ));
        }
        Ok(())
    }

    /// The release of Redis that the cluster follows.
    fn redis(&self) -> Redis {
        Redis::at(self.host.feature_level())
    }

    /// The release that clients are told.
    fn reported_redis(&self) -> Redis {
        self.redis().min(self.settings().redis_version)
    }

    /// What a script may use of the node, before its caller is known.
    fn script_context(&self) -> ScriptContext<'_> {
        ScriptContext {
            audience: self.host.audience(),
            access: &self.access,
            caller: None,
            lists_reads: false,
        }
    }

    fn change_settings(&self, changed: Values) {
        if changed.log_level != self.settings().log_level {
            (self.set_log_level)(changed.log_level);
        }
        configure(&changed, self.host.audience(), &self.scripts);
        self.replies.set_budget(self.host.reconfigure(&changed));
        self.configure_access(&changed);
        *self.settings.lock().expect("no panic while held") = changed.into();
        self.settings_changes.fetch_add(1, SeqCst);
    }
}

impl Shared {
    fn clients(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ClientEntry>>> {
        self.clients.lock().expect("no panic while held")
    }

    fn is_stopping(&self) -> bool {
        self.stops.load(SeqCst)
    }

    fn settings(&self) -> Arc<Values> {
        self.settings.lock().expect("no panic while held").clone()
    }
}
