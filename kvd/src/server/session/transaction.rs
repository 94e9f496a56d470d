//! The commands that a client has queued, and the keys that it watches.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvd_core::command::{self, Flags, Spec};
use kvd_core::keyspace::Db;
use kvd_core::resp::Reply;

use crate::config::SizeLimit;
use crate::server::request::Request;

/// Watched keys with the tokens that WATCH took.
pub(crate) type Watched = BTreeMap<(Db, Bytes), u64>;

/// The commands queued since MULTI.
pub(crate) struct Transaction {
    requests: Vec<Request>,
    /// The size in a log entry, including the watched keys.
    bytes: usize,
    failed: bool,
    has_write: bool,
    has_query: bool,
    /// The database after the queued commands.
    db: Db,
}

impl Transaction {
    pub(crate) fn new(watched: &Watched, db: Db) -> Self {
        Transaction {
            requests: Vec::new(),
            bytes: watched_bytes(watched.keys().map(|(_, key)| key)),
            failed: false,
            has_write: false,
            has_query: false,
            db,
        }
    }

    /// `None` if a request was refused.
    pub(crate) fn into_requests(self) -> Option<Vec<Request>> {
        (!self.failed).then_some(self.requests)
    }

    /// Whether this command is queued after MULTI rather than executed at once.
    pub(crate) fn queues(spec: &Spec) -> bool {
        !spec.has(Flags::IMMEDIATE)
    }

    /// Queues a request and returns the reply for it.
    pub(crate) fn push(&mut self, request: Request, limit: SizeLimit) -> Reply {
        self.bytes += request.bytes();
        if self.bytes > limit.bytes {
            self.fail();
            self.requests.clear();
            return limit.transaction_error();
        }
        self.has_write |= request.spec.is_write();
        self.has_query |= request.spec.is_query();
        // A transaction with a write is logged, and a query never is.
        if self.has_write && self.has_query && !self.failed {
            self.fail();
            return Reply::error("ERR a transaction cannot have both a search query and a write");
        }
        let args = request.args.detached();
        self.db = command::selected(request.spec, &args.slices()).unwrap_or(self.db);
        self.requests.push(Request {
            args,
            db: self.db,
            ..request
        });
        Reply::queued()
    }

    pub(crate) fn fail(&mut self) {
        self.failed = true;
    }

    /// The number of commands, and their bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.requests.len(), self.bytes)
    }

    pub(crate) fn requests(&self) -> &[Request] {
        &self.requests
    }
}

/// The size of these keys as preconditions in a log entry.
pub(crate) fn watched_bytes<'k>(keys: impl Iterator<Item = &'k Bytes>) -> usize {
    keys.map(|key| key.len() + 12).sum()
}
