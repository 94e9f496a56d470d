//! What a client's commands have set up: its login, database, transaction and subscriptions.

use std::sync::Arc;

use kvd_core::command::session::effect::ReplyMode;
use kvd_core::keyspace::Db;
use kvd_core::level::FIRST_LEVEL;
use kvd_core::resp::Protocol;
use tokio::sync::broadcast;

use super::sync::SyncSettings;
use super::transaction::{Transaction, Watched};
use crate::access::Login;
use crate::config::Values;
use crate::server::Shared;
use crate::server::clients::ClientEntry;
use crate::server::handlers::{OpenBackup, Subscriptions, TrackingState};

/// A client's state without its socket. A handler on it returns a reply and cannot reach the socket.
pub(in crate::server) struct Session {
    pub(in crate::server) shared: Arc<Shared>,
    /// A copy of the settings, refreshed whenever input arrives.
    pub(in crate::server) settings: Arc<Values>,
    pub(in crate::server) entry: Arc<ClientEntry>,
    pub(in crate::server) is_tls: bool,
    pub(in crate::server) protocol: Protocol,
    /// A copy of the entry's login.
    pub(in crate::server) login: Login,
    /// The client has used a Redis Cluster command, so it understands MOVED.
    pub(in crate::server) cluster_aware: bool,
    pub(in crate::server) readonly: bool,
    /// The client understands REDIRECT.
    pub(in crate::server) redirectable: bool,
    pub(in crate::server) monitor: Option<broadcast::Receiver<String>>,
    pub(in crate::server) backup: Option<OpenBackup>,
    pub(in crate::server) sync: SyncSettings,
    pub(in crate::server) subscriptions: Subscriptions,
    pub(in crate::server) tracking: Option<Box<TrackingState>>,
    /// The log index of this connection's last write.
    pub(in crate::server) last_write: u64,
    pub(in crate::server) transaction: Option<Transaction>,
    pub(in crate::server) reply_mode: ReplyMode,
    pub(in crate::server) watched: Watched,
    /// The selected database.
    pub(super) db: Db,
    /// A feature level that the cluster is known to have.
    pub(super) level: u16,
    /// No further request is executed, and the connection closes after the pending replies.
    pub(in crate::server) closing: bool,
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, entry: Arc<ClientEntry>, is_tls: bool) -> Self {
        entry.info().is_tls = is_tls;
        shared.access().notice_pause();
        Session {
            settings: shared.settings(),
            login: shared.reset_login(&entry),
            shared,
            entry,
            is_tls,
            protocol: Protocol::Resp2,
            cluster_aware: false,
            readonly: false,
            redirectable: false,
            monitor: None,
            backup: None,
            sync: SyncSettings::default(),
            subscriptions: Subscriptions::default(),
            tracking: None,
            last_write: 0,
            transaction: None,
            reply_mode: ReplyMode::On,
            watched: Watched::new(),
            db: Db::FIRST,
            level: FIRST_LEVEL,
            closing: false,
        }
    }

    /// The password of the node's own `default` user on this client's port.
    pub(in crate::server) fn port_password<'a>(&self, settings: &'a Values) -> Option<&'a str> {
        match self.entry.is_sentinel {
            true => settings.sentinel_password.as_deref(),
            false => settings.requirepass.as_deref(),
        }
    }

    /// The mode that INFO and HELLO report.
    pub(in crate::server) fn mode(&self) -> &'static str {
        match self.entry.is_sentinel {
            true => "sentinel",
            false => self.settings.mode(),
        }
    }

    /// Makes later local reads and WAIT cover this entry, if there is one.
    pub(in crate::server) fn record_write(&mut self, index: Option<u64>) {
        self.last_write = self.last_write.max(index.unwrap_or(0));
    }

    pub(in crate::server) fn select(&mut self, db: Db) {
        self.db = db;
        self.entry.info().db = db;
    }
}
