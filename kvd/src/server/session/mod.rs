//! What a client's commands have set up: its login, database, transaction and subscriptions.

mod needs;
mod pushes;
mod subscriptions;
mod sync;
mod tracking;
mod transaction;

use std::sync::Arc;

use derive_new::new;
use kvd_core::command::Spec;
use kvd_core::command::session::effect::ReplyMode;
use kvd_core::keyspace::Db;
use kvd_core::level::FIRST_LEVEL;
use kvd_core::resp::{Protocol, Reply};

pub(super) use self::pushes::Delivery;
pub(super) use self::subscriptions::Subscriptions;
use self::sync::SyncSettings;
pub(super) use self::tracking::Tracker;
pub(super) use self::transaction::{Transaction, Watched, watched_bytes};
use super::clients::ClientEntry;
use super::download::OpenBackup;
use super::stats::Monitor;
use crate::access::Login;
use crate::config::Values;

/// A client's state without its socket.
#[derive(new)]
pub(crate) struct Session {
    /// A copy of the settings, refreshed whenever input arrives.
    pub(crate) settings: Arc<Values>,
    pub(crate) entry: Arc<ClientEntry>,
    #[new(value = "Protocol::Resp2")]
    pub(crate) protocol: Protocol,
    /// A copy of the entry's login.
    pub(crate) login: Login,
    /// The client has used a Redis Cluster command, so it understands MOVED.
    #[new(default)]
    pub(crate) cluster_aware: bool,
    #[new(default)]
    pub(crate) readonly: bool,
    /// The client understands REDIRECT.
    #[new(default)]
    pub(crate) redirectable: bool,
    #[new(default)]
    pub(crate) monitor: Option<Monitor>,
    #[new(default)]
    pub(crate) backup: Option<OpenBackup>,
    #[new(default)]
    pub(crate) sync: SyncSettings,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) tracker: Tracker,
    /// The log index of this connection's last write.
    #[new(default)]
    pub(crate) last_write: u64,
    /// Its replies did not fit in memory, so the next write counts as heavy.
    #[new(default)]
    pub(crate) has_spooled_write: bool,
    #[new(default)]
    pub(crate) transaction: Option<Transaction>,
    #[new(value = "ReplyMode::On")]
    pub(crate) reply_mode: ReplyMode,
    #[new(default)]
    pub(crate) watched: Watched,
    /// The selected database.
    #[new(value = "Db::FIRST")]
    pub(crate) db: Db,
    /// A feature level that the cluster is known to have.
    #[new(value = "FIRST_LEVEL")]
    pub(crate) level: u16,
    /// No further request is executed, and the connection closes after the pending replies.
    #[new(default)]
    pub(crate) closing: bool,
}

impl Session {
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
    }

    pub(crate) fn select(&mut self, db: Db) {
        self.db = db;
        self.entry.info().db = db;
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
