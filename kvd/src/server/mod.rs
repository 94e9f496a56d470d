//! Sockets: accepts clients, and serves each by a task of its own.
//!
//! A connection cuts requests off its input, joins what it can into one proposal or one read
//! barrier, and answers in the order of the requests. It knows the node only as a [`Service`].

mod backup;
mod caching;
mod cluster;
mod connection;
mod early;
mod info;
mod listener;
mod listening;
mod monitor;
mod pause;
mod place;
mod reads;
mod request;
mod service;
mod session;
mod settings;
mod slow_log;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use self::connection::Queue;
pub use self::listener::serve;
use self::monitor::Monitors;
use self::pause::Pause;
use self::place::Turns;
pub use self::settings::ServerSettings;
use self::slow_log::{SlowLog, Spikes};
use crate::command::effect::{ClientKind, Unblocked};
use crate::env::{Env, Stream};
use crate::metrics::Metrics;
use crate::node::{ConfigLimits, Early, JoinRequest, ReadLevel, Reading, Status, Written};
use crate::push::{Audience, Inbox, Message};
use crate::raft::entry::Group;
use crate::raft::spool::Spool;
use crate::raft::{Member, NodeId};
use crate::resp::Reply;
use crate::storage;

/// What connections ask of a node. An error is one reply for every command of the request.
pub trait Service: Clone + Send + Sync + 'static {
    /// Proposes a group: held while there is no leader, forwarded on a follower. `early` may be shown the replies before.
    fn propose(
        &self,
        group: Group,
        early: Option<Early>,
    ) -> impl Future<Output = Result<Written, Reply>> + Send;
    /// A consistent view as fresh as `level` says; a local one holds entry `after`.
    fn read(
        &self,
        level: ReadLevel,
        after: u64,
    ) -> impl Future<Output = Result<Reading, Reply>> + Send;
    /// What was read could not be: the node cannot go on.
    fn engine_failed(&self, error: &storage::Error);
    /// Brings replicated time to now.
    fn tick(&self) -> impl Future<Output = Result<(), Reply>> + Send;
    /// The clients of this node who are told things.
    fn audience(&self) -> &Audience;
    /// Gives a message to the clients of all nodes, and says how many of this node hear it.
    fn publish(&self, message: Message) -> usize;
    /// Whether point reads may run on a thread that serves sockets.
    fn reads_are_fast(&self) -> bool;
    /// Where Raft runs, while this node leads: there a lone client's writes wait for the fewest
    /// threads.
    fn leading_runtime(&self) -> Option<tokio::runtime::Handle>;
    /// The node's state.
    fn status(&self) -> Status;
    /// The leader, when that is known to be another node.
    fn redirect(&self) -> Option<Member>;
    /// Waits until `wanted` members besides the leader hold the entry at `index`, for `patience` at
    /// the longest, and tells how many do.
    fn replicas(
        &self,
        index: u64,
        wanted: u64,
        patience: Option<Duration>,
    ) -> impl Future<Output = u64> + Send;
    /// Takes a node in.
    fn join(&self, request: JoinRequest) -> impl Future<Output = Reply> + Send;
    /// Founds a cluster, if this node waits for one.
    fn found(&self) -> impl Future<Output = Reply> + Send;
    /// Has the members at these Raft addresses take this node in, if it waits for a cluster.
    fn enter(&self, members: Vec<String>) -> impl Future<Output = Reply> + Send;
    /// Takes a member out.
    fn leave(&self, name: String) -> impl Future<Output = Reply> + Send;
    /// Hands leadership to a member, or to whichever is best placed.
    fn transfer(&self, to: Option<NodeId>) -> impl Future<Output = Reply> + Send;
    /// Compares all members' contents behind one entry of the log.
    fn compare(&self) -> impl Future<Output = Reply> + Send;
    /// Writes a snapshot that holds everything acknowledged so far; also the index where it ends.
    fn backup(&self) -> impl Future<Output = Result<(u64, Spool), Reply>> + Send;
    /// The node's state once a leader is heard, with what that one knows of the members; an error says
    /// why there is none for `hold`.
    fn topology(&self, hold: Duration) -> impl Future<Output = Result<Status, Reply>> + Send;
    /// The lines of INFO's `# Backend`.
    fn backend_info(&self) -> Vec<(String, String)>;
    /// Gives an option of the engine, as `name=value`, another value, or says why not.
    fn set_backend_option(&self, option: &str) -> Result<(), String>;
    /// The lines of INFO's `# Raft`.
    fn raft_info(&self) -> Vec<(String, String)>;
    /// Begins a graceful stop.
    fn shutdown(&self);
    /// Sizes that are checked before a command enters the log.
    fn limits(&self) -> ConfigLimits;
    /// Compacts this node's engine, and replies when it is done.
    fn compact(&self) -> impl Future<Output = Reply> + Send {
        async { Reply::error("ERR this service does not support COMPACT") }
    }
    /// Sets replicated time back to the leader's wall clock.
    fn reset_time(&self) -> impl Future<Output = Reply> + Send {
        async { Reply::error("ERR this service does not support RAFT.RESETTIME") }
    }
}

/// The server of one node: what its connections share. Cheap to clone.
pub struct Server<S> {
    shared: Arc<Shared<S>>,
}

impl<S> Clone for Server<S> {
    fn clone(&self) -> Self {
        Server {
            shared: self.shared.clone(),
        }
    }
}

struct Shared<S> {
    service: S,
    settings: Mutex<Arc<ServerSettings>>,
    /// Held from a look at the settings until they are others.
    changing: Mutex<()>,
    /// How often they were changed: connections keep them until this changes.
    settings_changes: AtomicU64,
    metrics: Metrics,
    env: Env,
    next_id: AtomicU64,
    clients: Mutex<BTreeMap<u64, Arc<ClientEntry>>>,
    stopping: watch::Sender<bool>,
    /// The same for connections, which look at it for each request.
    stops: AtomicBool,
    pause: Pause,
    turns: Turns,
    /// Connections of those who asked for the stop: they close when the process has ended.
    farewells: Mutex<Vec<Stream>>,
    /// A connection holds a copy of all data.
    copying: Arc<AtomicBool>,
    monitors: Monitors,
    slow_log: SlowLog,
    spikes: Spikes,
    run_id: String,
}

/// What other connections may know of one.
struct ClientEntry {
    id: u64,
    addr: String,
    local_addr: String,
    since: Instant,
    about: Mutex<About>,
    queued_bytes: AtomicUsize,
    /// Ends the client's wait, for as long as somebody hears it.
    blocked: Mutex<Option<oneshot::Sender<Unblocked>>>,
    /// CLIENT KILL.
    killed: AtomicBool,
    /// What it is to be told without asking.
    inbox: Arc<Inbox>,
    /// Wakes the connection for all of these, and for a stop of the server.
    called: Arc<AtomicWaker>,
}

/// The changing part of a client's line.
#[derive(Clone)]
struct About {
    name: String,
    library: String,
    library_version: String,
    last: Instant,
    command: &'static str,
    protocol: i64,
    queued: Option<usize>,
    readonly: bool,
    /// How many channels, patterns and channels of shards it listens to.
    listens: [usize; 3],
    caching: Option<CachingAbout>,
}

/// How a client is told of changes, as others see it.
#[derive(Clone, Copy)]
struct CachingAbout {
    redirection: i64,
    broadcast: bool,
}

impl<S: Service> Server<S> {
    /// A server without connections.
    pub fn new(service: S, settings: ServerSettings, env: Env) -> Self {
        let mut run_id = String::new();
        for _ in 0..3 {
            run_id += &format!("{:016x}", env.random.next());
        }
        run_id.truncate(40);
        service.audience().topics.tell_events(settings.events);
        Server {
            shared: Arc::new(Shared {
                service,
                settings: Mutex::new(Arc::new(settings)),
                changing: Mutex::default(),
                settings_changes: AtomicU64::new(0),
                metrics: Metrics::default(),
                env,
                next_id: AtomicU64::new(1),
                clients: Mutex::default(),
                stopping: watch::Sender::new(false),
                stops: AtomicBool::new(false),
                pause: Pause::default(),
                turns: Turns::default(),
                farewells: Mutex::default(),
                copying: Arc::default(),
                monitors: Monitors::default(),
                slow_log: SlowLog::default(),
                spikes: Spikes::default(),
                run_id,
            }),
        }
    }

    /// Ends every connection once it has answered what it has taken on, and accepts no more.
    pub fn stop(&self) {
        self.shared.stops.store(true, SeqCst);
        self.shared.stopping.send_replace(true);
        let clients = self.shared.clients.lock().expect("no panic while held");
        for entry in clients.values() {
            entry.called.wake();
        }
    }

    /// Connections at this moment.
    pub fn connected(&self) -> usize {
        self.shared
            .clients
            .lock()
            .expect("no panic while held")
            .len()
    }

    /// The counters.
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

impl<S: Service> Shared<S> {
    fn change_settings(&self, changed: ServerSettings) {
        let topics = &self.service.audience().topics;
        topics.tell_events(changed.events);
        *self.settings.lock().expect("no panic while held") = changed.into();
        self.settings_changes.fetch_add(1, SeqCst);
    }
}

impl<S> Shared<S> {
    fn is_stopping(&self) -> bool {
        self.stops.load(SeqCst)
    }

    fn settings(&self) -> Arc<ServerSettings> {
        self.settings.lock().expect("no panic while held").clone()
    }
}

impl ClientEntry {
    /// Ends the connection as soon as it waits for something.
    fn kill(&self) {
        self.killed.store(true, SeqCst);
        self.called.wake();
    }

    fn is_killed(&self) -> bool {
        self.killed.load(SeqCst)
    }

    /// Notes that the client waits; it does for as long as what comes out is kept, which tells when it
    /// shall not any more.
    fn block(&self) -> oneshot::Receiver<Unblocked> {
        let (unblock, told) = oneshot::channel();
        *self.blocked.lock().expect("no panic while held") = Some(unblock);
        told
    }

    fn is_blocked(&self) -> bool {
        let blocked = self.blocked.lock().expect("no panic while held");
        blocked.as_ref().is_some_and(|told| !told.is_closed())
    }

    /// Ends the client's wait; says whether it waited.
    fn unblock(&self, with: Unblocked) -> bool {
        let blocked = self.blocked.lock().expect("no panic while held").take();
        blocked.is_some_and(|told| told.send(with).is_ok())
    }

    /// Notes how many commands of a transaction wait.
    fn queued(&self, queue: Option<&Queue>) {
        self.about.lock().expect("no panic while held").queued =
            queue.map(|queue| queue.requests.len());
    }

    fn kind(&self) -> ClientKind {
        match self.about.lock().expect("no panic while held").listens {
            [0, 0, 0] => ClientKind::Normal,
            _ => ClientKind::PubSub,
        }
    }

    fn line(&self) -> String {
        let about = self.about.lock().expect("no panic while held").clone();
        let now = Instant::now();
        let [channels, patterns, shards] = about.listens;
        let caching = about.caching;
        let flags = [
            (about.listens != [0; 3], 'P'),
            (about.queued.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (caching.is_some(), 't'),
            (caching.is_some_and(|caching| caching.broadcast), 'B'),
            (about.readonly, 'r'),
        ];
        let mut flags: String = { flags.iter().filter(|(is, _)| *is) }
            .map(|(_, flag)| flag)
            .collect();
        if flags.is_empty() {
            flags.push('N');
        }
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={flags} db=0 sub={channels} \
             psub={patterns} ssub={shards} multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 \
             rbp=0 obl=0 oll=0 omem={} tot-mem=0 events=r cmd={} user=default redir={} resp={} \
             lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.local_addr,
            about.name,
            now.saturating_duration_since(self.since).as_secs(),
            now.saturating_duration_since(about.last).as_secs(),
            about.queued.map_or(-1, |queued| queued as i64),
            self.queued_bytes.load(Relaxed),
            about.command,
            caching.map_or(-1, |caching| caching.redirection),
            about.protocol,
            about.library,
            about.library_version,
        )
    }
}
