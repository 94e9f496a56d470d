//! What a client's commands have set up: its login, database, transaction and subscriptions.

mod arrival;
mod needs;
mod pushes;
mod subscriptions;
mod sync;
mod tracking;
mod transaction;

use std::sync::Arc;

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::Spec;
use kvd_core::keyspace::Db;
use kvd_core::resp::{Protocol, Reply};

pub(super) use self::arrival::Arrival;
pub(super) use self::pushes::Delivery;
pub(super) use self::subscriptions::Subscriptions;
use self::sync::SyncSettings;
pub(super) use self::tracking::Tracker;
pub(super) use self::transaction::{Transaction, Watched, watched_bytes};
use super::clients::ClientEntry;
use super::download::OpenBackup;
use super::settings::LiveSettings;
use super::stats::Monitor;
use crate::access::Login;
use crate::config::{Consistency, Values};

/// A client's state without its socket. The open fields are parts that guard their own state.
#[derive(new)]
pub(crate) struct Session {
    /// A copy of the settings, refreshed whenever input arrives.
    settings: Arc<Values>,
    #[new(default)]
    settings_version: Option<u64>,
    pub(crate) entry: Arc<ClientEntry>,
    #[new(value = "Protocol::Resp2")]
    protocol: Protocol,
    /// A copy of the entry's login.
    login: Login,
    /// The client has used a Redis Cluster command, so it understands MOVED.
    #[new(default)]
    cluster_aware: bool,
    #[new(default)]
    readonly: bool,
    /// The client understands REDIRECT.
    #[new(default)]
    redirectable: bool,
    #[new(default)]
    monitor: Option<Monitor>,
    #[new(default)]
    pub(crate) backup: Option<OpenBackup>,
    #[new(default)]
    pub(crate) sync: SyncSettings,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) tracker: Tracker,
    #[new(default)]
    pub(crate) arrival: Arrival,
    /// The log index of this connection's last write.
    #[new(default)]
    last_write: u64,
    /// The level and time of the read barrier that the current batch has passed since its last write.
    #[new(default)]
    barrier: Option<(Consistency, u64)>,
    #[new(default)]
    transaction: Option<Transaction>,
    #[new(default)]
    watched: Watched,
    /// The selected database.
    #[new(value = "Db::FIRST")]
    db: Db,
    /// No further request is executed, and the connection closes after the pending replies.
    #[new(default)]
    closing: bool,
}

impl Session {
    pub(crate) fn settings(&self) -> &Arc<Values> {
        &self.settings
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub(crate) fn login(&self) -> &Login {
        &self.login
    }

    pub(crate) fn is_cluster_aware(&self) -> bool {
        self.cluster_aware
    }

    pub(crate) fn is_readonly(&self) -> bool {
        self.readonly
    }

    pub(crate) fn is_redirectable(&self) -> bool {
        self.redirectable
    }

    pub(crate) fn last_write(&self) -> u64 {
        self.last_write
    }

    pub(crate) fn transaction(&self) -> Option<&Transaction> {
        self.transaction.as_ref()
    }

    pub(crate) fn watched(&self) -> &Watched {
        &self.watched
    }

    pub(crate) fn db(&self) -> Db {
        self.db
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.closing
    }

    pub(crate) fn is_monitor(&self) -> bool {
        self.monitor.is_some()
    }

    /// What an idle connection waits on besides its socket.
    pub(crate) fn event_sources(&mut self) -> (&ClientEntry, Option<&mut Monitor>) {
        (&self.entry, self.monitor.as_mut())
    }

    pub(crate) fn start_monitor(&mut self, subscribe: impl FnOnce() -> Monitor) {
        self.monitor.get_or_insert_with(subscribe);
    }

    pub(crate) fn close(&mut self) {
        self.closing = true;
    }

    pub(crate) fn refresh_settings(&mut self, live: &LiveSettings) {
        let version = Some(live.version());
        if self.settings_version != version {
            self.settings = live.get();
            self.settings_version = version;
        }
    }

    pub(crate) fn log_in(&mut self, login: Login) {
        self.login = login;
    }

    pub(crate) fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.entry.info().protocol = protocol.version();
    }

    pub(crate) fn note_cluster_command(&mut self) {
        self.cluster_aware = true;
    }

    pub(crate) fn allow_redirects(&mut self) {
        self.redirectable = true;
    }

    /// READONLY and READWRITE.
    pub(crate) fn set_readonly(&mut self, on: bool) {
        self.cluster_aware = true;
        self.readonly = on;
        self.entry.info().readonly = on;
        if on {
            self.entry.reliance.record(false);
        }
    }

    /// RESET, after [`Self::stop_listening`].
    pub(crate) fn reset(&mut self, login: Login) {
        self.backup = None;
        self.end_transaction();
        self.set_readonly(false);
        self.cluster_aware = false;
        self.redirectable = false;
        self.tracker.untrack();
        self.select(Db::FIRST);
        self.set_protocol(Protocol::Resp2);
        self.login = login;
        let mut info = self.entry.info();
        info.name = String::new();
        info.no_evict = false;
        info.no_touch = false;
    }

    /// The password of the node's own `default` user on this client's port.
    pub(crate) fn port_password<'a>(&self, settings: &'a Values) -> Option<&'a str> {
        match self.entry.is_sentinel {
            true => settings.sentinel_password.as_deref(),
            false => settings.requirepass.as_deref(),
        }
    }

    /// The mode that INFO and HELLO report.
    pub(crate) fn mode(&self) -> &'static str {
        match self.entry.is_sentinel {
            true => "sentinel",
            false => self.settings.mode(),
        }
    }

    /// Makes later local reads and WAIT cover this entry, if there is one.
    pub(crate) fn record_write(&mut self, index: Option<u64>) {
        self.last_write = self.last_write.max(index.unwrap_or(0));
        self.forget_barrier();
    }

    /// All requests of a batch arrive before it executes, so one barrier serves all its reads of
    /// that level.
    pub(crate) fn barrier_ms(&self, level: Consistency) -> Option<u64> {
        let (passed, now_ms) = self.barrier?;
        (passed == level).then_some(now_ms)
    }

    pub(crate) fn record_barrier(&mut self, level: Consistency, now_ms: u64) {
        self.barrier = Some((level, now_ms));
    }

    pub(crate) fn forget_barrier(&mut self) {
        self.barrier = None;
    }

    pub(crate) fn select(&mut self, db: Db) {
        self.db = db;
        self.entry.info().db = db;
    }

    pub(crate) fn watch(&mut self, tokens: impl Iterator<Item = ((Db, Bytes), u64)>) {
        self.watched.extend(tokens);
    }

    pub(crate) fn unwatch(&mut self) {
        self.watched.clear();
    }

    pub(crate) fn begin_transaction(&mut self) {
        self.transaction = Some(Transaction::new(&self.watched, self.db));
    }

    pub(crate) fn transaction_mut(&mut self) -> Option<&mut Transaction> {
        self.transaction.as_mut()
    }

    /// Ends the open transaction, and returns it with the watched keys.
    pub(crate) fn take_transaction(&mut self) -> Option<(Transaction, Watched)> {
        let transaction = self.transaction.take()?;
        Some((transaction, std::mem::take(&mut self.watched)))
    }

    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
        self.watched.clear();
        self.entry.info().queued = None;
    }

    /// A rejected EXEC still ends the transaction.
    pub(crate) fn abort_exec(&mut self, cause: &Reply) -> Reply {
        self.end_transaction();
        let cause = match cause {
            Reply::Error(text) => text.trim_start_matches("ERR "),
            _ => "",
        };
        Reply::error(format!(
            "EXECABORT Transaction discarded because of: {cause}"
        ))
    }

    /// Updates CLIENT LIST after a command that may have changed the connection's state.
    pub(crate) fn report_state(&self, command: &'static str) {
        let mut info = self.entry.info();
        info.command = command;
        info.queued = self.transaction.as_ref().map(Transaction::size);
        info.watched = self.watched.len();
        info.monitor = self.monitor.is_some();
    }

    /// CLIENT CACHING lasts for one command or one transaction.
    pub(crate) fn reset_caching_flag(&mut self, spec: Option<&Spec>) {
        if self.transaction.is_none() {
            self.tracker.reset_caching_flag(spec);
        }
    }

    /// No new message or MONITOR line comes after this.
    pub(crate) fn stop_listening(&mut self) {
        self.monitor = None;
        self.subscriptions.unsubscribe_all();
    }
}
