//! The state of a client that other connections can see, for CLIENT LIST, KILL and UNBLOCK.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::task::AtomicWaker;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::command::effect::{ClientKind, Unblocked};
use crate::keyspace::Db;
use crate::push::Inbox;
use crate::resp::Reply;

/// A client's entry in the server's registry.
pub(super) struct ClientEntry {
    pub(super) id: u64,
    pub(super) addr: String,
    pub(super) local_addr: String,
    since: Instant,
    info: Mutex<ClientInfo>,
    /// Requests that were read ahead.
    pub(super) query_bytes: AtomicUsize,
    /// Replies that the socket has not accepted yet.
    pub(super) output_bytes: AtomicUsize,
    /// Unblocks the client. It counts as blocked while the receiver exists.
    blocked: Mutex<Option<oneshot::Sender<Unblocked>>>,
    /// CLIENT KILL.
    killed: AtomicBool,
    /// Pending push messages.
    pub(super) inbox: Arc<Inbox>,
    /// Wakes the connection for a kill, a push message or a server stop.
    pub(super) waker: Arc<AtomicWaker>,
}

/// The mutable fields of a CLIENT LIST line.
#[derive(Clone)]
pub(super) struct ClientInfo {
    pub(super) name: String,
    pub(super) library: String,
    pub(super) library_version: String,
    pub(super) last: Instant,
    pub(super) command: &'static str,
    pub(super) protocol: i64,
    pub(super) db: Db,
    pub(super) queued: Option<usize>,
    pub(super) readonly: bool,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(super) subscriptions: [usize; 3],
    pub(super) tracking: Option<TrackingInfo>,
}

/// The tracking options that CLIENT LIST shows.
#[derive(Clone, Copy)]
pub(super) struct TrackingInfo {
    pub(super) redirection: i64,
    pub(super) broadcast: bool,
}

impl ClientEntry {
    pub(super) fn new(id: u64, addr: String, local_addr: &str) -> Self {
        let now = Instant::now();
        let waker = Arc::new(AtomicWaker::new());
        ClientEntry {
            id,
            addr,
            local_addr: local_addr.to_owned(),
            since: now,
            info: Mutex::new(ClientInfo {
                name: String::new(),
                library: String::new(),
                library_version: String::new(),
                last: now,
                command: "NULL",
                protocol: 2,
                db: Db::FIRST,
                queued: None,
                readonly: false,
                subscriptions: [0; 3],
                tracking: None,
            }),
            query_bytes: AtomicUsize::new(0),
            output_bytes: AtomicUsize::new(0),
            blocked: Mutex::default(),
            killed: AtomicBool::new(false),
            inbox: Arc::new(Inbox::new(waker.clone())),
            waker,
        }
    }

    pub(super) fn info(&self) -> MutexGuard<'_, ClientInfo> {
        self.info.lock().expect("no panic while held")
    }

    /// Ends the connection as soon as it waits for something.
    pub(super) fn kill(&self) {
        self.killed.store(true, SeqCst);
        self.waker.wake();
    }

    pub(super) fn is_killed(&self) -> bool {
        self.killed.load(SeqCst)
    }

    /// Marks the client as blocked until the receiver, which CLIENT UNBLOCK signals, is dropped.
    pub(super) fn block(&self) -> oneshot::Receiver<Unblocked> {
        let (unblock, told) = oneshot::channel();
        *self.blocked.lock().expect("no panic while held") = Some(unblock);
        told
    }

    pub(super) fn is_blocked(&self) -> bool {
        let blocked = self.blocked.lock().expect("no panic while held");
        blocked.as_ref().is_some_and(|told| !told.is_closed())
    }

    /// Unblocks the client. Returns whether it was blocked.
    pub(super) fn unblock(&self, with: Unblocked) -> bool {
        let blocked = self.blocked.lock().expect("no panic while held").take();
        blocked.is_some_and(|told| told.send(with).is_ok())
    }

    pub(super) fn kind(&self) -> ClientKind {
        match self.info().subscriptions {
            [0, 0, 0] => ClientKind::Normal,
            _ => ClientKind::PubSub,
        }
    }

    pub(super) fn line(&self) -> String {
        let info = self.info().clone();
        let now = Instant::now();
        let [channels, patterns, shards] = info.subscriptions;
        let tracking = info.tracking;
        let flags = [
            (info.subscriptions != [0; 3], 'P'),
            (info.queued.is_some(), 'x'),
            (self.is_blocked(), 'b'),
            (tracking.is_some(), 't'),
            (tracking.is_some_and(|tracking| tracking.broadcast), 'B'),
            (info.readonly, 'r'),
        ];
        let mut flags: String = { flags.iter().filter(|(is, _)| *is) }
            .map(|(_, flag)| flag)
            .collect();
        if flags.is_empty() {
            flags.push('N');
        }
        format!(
            "id={} addr={} laddr={} fd=0 name={} age={} idle={} flags={flags} db={} sub={channels} \
             psub={patterns} ssub={shards} multi={} qbuf={} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 \
             rbp=0 obl=0 oll=0 omem={} tot-mem=0 events=r cmd={} user=default redir={} resp={} \
             lib-name={} lib-ver={}",
            self.id,
            self.addr,
            self.local_addr,
            info.name,
            now.saturating_duration_since(self.since).as_secs(),
            now.saturating_duration_since(info.last).as_secs(),
            info.db,
            info.queued.map_or(-1, |queued| queued as i64),
            self.query_bytes.load(Relaxed),
            self.output_bytes.load(Relaxed),
            info.command,
            tracking.map_or(-1, |tracking| tracking.redirection),
            info.protocol,
            info.library,
            info.library_version,
        )
    }
}

pub(super) fn unblocked_error() -> Reply {
    Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
}
