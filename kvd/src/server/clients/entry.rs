//! The state of a client that other connections can see, for CLIENT LIST, KILL and UNBLOCK.

use std::borrow::Cow;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use futures_util::task::AtomicWaker;
use kvd_core::command::session::effect::{ClientKind, Unblocked};
use kvd_core::keyspace::Db;
use kvd_core::level::Redis;
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::RunningPause;
use crate::admission::{Cancellation, Ticket, WorkClass};
use crate::env::Stream;
use crate::push::{Inbox, PushBacklog};
use crate::server::cut_off::Reliance;
use crate::server::departed::PendingWrites;
use crate::server::listener::Port;
use crate::server::logins::SharedLogin;

/// A client's entry in the server's registry.
pub(crate) struct ClientEntry {
    pub(crate) id: u64,
    pub(crate) addr: String,
    pub(crate) local_addr: String,
    /// It came through the Sentinel port.
    pub(crate) is_sentinel: bool,
    pub(crate) is_unix: bool,
    pub(crate) is_tls: bool,
    pub(crate) since: Instant,
    info: Mutex<ClientInfo>,
    pub(crate) buffers: Buffers,
    pub(crate) login: SharedLogin,
    pub(crate) reliance: Reliance,
    /// Unblocks the client. It counts as blocked while the receiver exists.
    blocked: Mutex<Option<oneshot::Sender<Unblocked>>>,
    /// CLIENT KILL.
    killed: AtomicBool,
    pub(crate) cancellation: Arc<Cancellation>,
    pub(crate) writes: Mutex<PendingWrites>,
    /// The pause during which the client has closed.
    pub(crate) closed_in: OnceLock<RunningPause>,
    /// Pending push messages.
    pub(crate) inbox: Arc<Inbox>,
    /// Wakes the connection for a kill, a push message or a server stop.
    pub(crate) waker: Arc<AtomicWaker>,
}

/// The sizes of a socket's buffers, in bytes.
#[derive(Default)]
pub(crate) struct Buffers {
    /// Input that has not been executed.
    pub(crate) query: AtomicUsize,
    pub(crate) query_free: AtomicUsize,
    /// Replies that the socket has not accepted yet.
    pub(crate) output: AtomicUsize,
    pub(crate) output_free: AtomicUsize,
}

/// The mutable fields of a CLIENT LIST line.
#[derive(Clone)]
pub(crate) struct ClientInfo {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) last: Instant,
    pub(crate) command: &'static str,
    /// The size of a command that is running on its own or is blocked.
    pub(crate) command_bytes: usize,
    pub(crate) protocol: i64,
    pub(crate) db: Db,
    /// The number and the total size of the commands in an open transaction.
    pub(crate) queued: Option<(usize, usize)>,
    /// CLIENT PAUSE holds its command.
    pub(crate) paused: bool,
    pub(crate) monitor: bool,
    pub(crate) descriptor: Option<RawFd>,
    pub(crate) readonly: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// The number of watched keys.
    pub(crate) watched: usize,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    pub(crate) tracking: Option<TrackingInfo>,
}

/// The tracking options that CLIENT LIST shows.
#[derive(Clone, Copy)]
pub(crate) struct TrackingInfo {
    pub(crate) redirection: i64,
    pub(crate) broadcast: bool,
}

impl ClientEntry {
    pub(crate) fn new(
        id: u64,
        addr: String,
        port: &Port,
        stream: &Stream,
        pushes: &Arc<PushBacklog>,
    ) -> Self {
        let now = Instant::now();
        let waker = Arc::new(AtomicWaker::new());
        ClientEntry {
            id,
            addr,
            local_addr: port.addr.clone(),
            is_sentinel: port.is_sentinel,
            is_unix: stream.is_unix(),
            is_tls: stream.is_tls(),
            since: now,
            info: Mutex::new(ClientInfo {
                name: String::new(),
                library: String::new(),
                library_version: String::new(),
                last: now,
                command: "NULL",
                command_bytes: 0,
                protocol: 2,
                db: Db::FIRST,
                queued: None,
                paused: false,
                monitor: false,
                descriptor: stream.descriptor(),
                readonly: false,
                no_evict: false,
                no_touch: false,
                watched: 0,
                subscriptions: [0; 3],
                tracking: None,
            }),
            buffers: Buffers::default(),
            blocked: Mutex::default(),
            killed: AtomicBool::new(false),
            cancellation: Arc::new(Cancellation::waking(waker.clone())),
            writes: Mutex::new(PendingWrites::new()),
            closed_in: OnceLock::new(),
            login: SharedLogin::default(),
            reliance: Reliance::default(),
            inbox: Inbox::among(pushes, waker.clone()),
            waker,
        }
    }

    /// The client as MONITOR names it.
    pub(crate) fn origin(&self) -> Cow<'_, str> {
        match self.addr.strip_suffix(":0").filter(|_| self.is_unix) {
            Some(path) => format!("unix:{path}").into(),
            None => Cow::Borrowed(&self.addr),
        }
    }

    pub(crate) fn info(&self) -> MutexGuard<'_, ClientInfo> {
        self.info.locked()
    }

    /// Records that all replies so far are written.
    pub(crate) fn record_flush(&self) {
        let mut info = self.info();
        (info.last, info.command_bytes) = (Instant::now(), 0);
    }

    /// A ticket for a batch that has just arrived.
    pub(crate) fn ticket(&self, class: WorkClass, bytes: usize) -> Ticket {
        Ticket::new(class, bytes, Some(self.cancellation.clone()))
    }

    /// Closes the connection at its next wait, and cancels its work that is not in the log.
    pub(crate) fn kill(&self) {
        self.killed.store(true, SeqCst);
        self.cancellation.cancel();
        self.waker.wake();
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.load(SeqCst)
    }

    /// Marks the client as blocked until the receiver, which CLIENT UNBLOCK signals, is dropped.
    pub(crate) fn block(&self) -> oneshot::Receiver<Unblocked> {
        let (unblock, told) = oneshot::channel();
        *self.blocked.locked() = Some(unblock);
        told
    }

    /// Whether it waits in a blocking command or for the end of a pause.
    pub(crate) fn is_blocked(&self) -> bool {
        let paused = self.info().paused;
        let blocked = self.blocked.locked();
        paused || blocked.as_ref().is_some_and(|told| !told.is_closed())
    }

    /// Unblocks the client. Returns whether it was blocked.
    pub(crate) fn unblock(&self, with: Unblocked) -> bool {
        let blocked = self.blocked.locked().take();
        blocked.is_some_and(|told| told.send(with).is_ok())
    }

    pub(crate) fn kind(&self) -> ClientKind {
        match self.info().subscriptions {
            [0, 0, 0] => ClientKind::Normal,
            _ => ClientKind::PubSub,
        }
    }

    /// The size of its buffers and queues.
    pub(crate) fn memory_bytes(&self) -> usize {
        let (buffers, (_, pushes)) = (&self.buffers, self.inbox.backlog());
        let sizes = [
            &buffers.query,
            &buffers.query_free,
            &buffers.output,
            &buffers.output_free,
        ];
        let buffered: usize = sizes.iter().map(|bytes| bytes.load(Relaxed)).sum();
        let info = self.info();
        buffered + pushes + info.command_bytes + info.queued.unwrap_or_default().1
    }

    /// The fields from `qbuf` to `events`. `rbp` and `obl` describe Redis's fixed reply buffer,
    /// which kvd does not have.
    fn buffer_fields(&self, info: &ClientInfo) -> String {
        let Buffers {
            query,
            query_free,
            output,
            output_free,
        } = &self.buffers;
        let [query, query_free, output, output_free] =
            [query, query_free, output, output_free].map(|bytes| bytes.load(Relaxed));
        let (pushes, push_bytes) = self.inbox.backlog();
        let (command, (_, queued)) = (info.command_bytes, info.queued.unwrap_or_default());
        let (allocated, pending) = (output + output_free, output + push_bytes);
        let total = self.memory_bytes();
        let events = if output > 0 { "rw" } else { "r" };
        format!(
            "qbuf={query} qbuf-free={query_free} argv-mem={command} multi-mem={queued} \
             rbs={allocated} rbp=0 obl=0 oll={pushes} omem={pending} tot-mem={total} events={events}"
        )
    }

    /// Its line in CLIENT LIST. Redis 7.4's field comes last, so that the others keep their places.
    pub(crate) fn listed(&self, redis: Redis) -> String {
        let line = self.line();
        let watched = self.info().watched;
        match redis {
            Redis::V7_0 => line + "\n",
            Redis::V7_4 => format!("{line} watch={watched}\n"),
        }
    }

    pub(crate) fn line(&self) -> String {
        let info = self.info().clone();
        let user = String::from_utf8_lossy(&self.login.lock().name).into_owned();
        let now = Instant::now();
        let [channels, patterns, shards] = info.subscriptions;
        let tracking = info.tracking;
        let flags = [
            (info.monitor, 'O'),
            (info.subscriptions != [0; 3], 'P'),
            (info.queued.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (tracking.is_some(), 't'),
            (tracking.is_some_and(|tracking| tracking.broadcast), 'B'),
            (self.is_unix, 'U'),
            (info.readonly, 'r'),
            (info.no_evict, 'e'),
            (info.no_touch, 'T'),
        ];
        let mut flags: String = { flags.iter().filter(|(is, _)| *is) }
            .map(|(_, flag)| flag)
            .collect();
        if flags.is_empty() {
            flags.push('N');
        }
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={channels} \
             psub={patterns} ssub={shards} multi={} {} cmd={} user={user} redir={} resp={} \
             lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.local_addr,
            info.descriptor.unwrap_or(-1),
            info.name,
            now.saturating_duration_since(self.since).as_secs(),
            now.saturating_duration_since(info.last).as_secs(),
            info.db,
            info.queued.map_or(-1, |(count, _)| count as i64),
            self.buffer_fields(&info),
            info.command,
            tracking.map_or(-1, |tracking| tracking.redirection),
            info.protocol,
            info.library,
            info.library_version,
        )
    }
}

pub(crate) fn unblocked_error() -> Reply {
    Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
}
