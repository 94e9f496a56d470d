//! MULTI, EXEC and WATCH.
//!
//! EXEC first runs the queued reads and writes atomically: as one command batch with the watched keys
//! as preconditions, or on one view if nothing writes. Only if that succeeds does it perform the
//! queued session commands, so an aborted or refused transaction has no effect.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::{Action, Effect, Flags, Spec};
use kvd_core::keyspace::{Db, KEY_BYTES_MAX};
use kvd_core::pubsub::Family;
use kvd_core::resp::{Protocol, Reply};
use kvd_core::{command, keyspace};
use tokio::time::Instant;

use super::read_checks::{ReadAttempts, failed};
use super::slots::Hold;
use super::{Connection, Session, internal};
use crate::env;
use crate::node::{ReadLevel, Reading};
use crate::server::proposed::BatchError;
use crate::server::request::Request;

/// Watched keys with the tokens that WATCH took.
pub(crate) type Watched = BTreeMap<(Db, Bytes), u64>;

/// The commands queued since MULTI.
pub(crate) struct Transaction {
    requests: Vec<Request>,
    /// The size in a log entry, including the watched keys.
    bytes: usize,
    failed: bool,
    /// The database after the queued commands.
    db: Db,
}

impl Transaction {
    /// Whether this command is queued after MULTI rather than executed at once.
    pub(super) fn queues(spec: &Spec) -> bool {
        !spec.has(Flags::IMMEDIATE)
    }

    /// Queues a request and returns the reply for it.
    pub(super) fn push(&mut self, request: Request, bytes_max: usize) -> Reply {
        self.bytes += request.bytes();
        if self.bytes > bytes_max {
            self.fail();
            self.requests.clear();
            return Reply::error("ERR transaction is too large (max-entry-bytes)");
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

    pub(super) fn fail(&mut self) {
        self.failed = true;
    }

    /// The number of commands, and their bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.requests.len(), self.bytes)
    }

    pub(super) fn requests(&self) -> &[Request] {
        &self.requests
    }
}

impl Connection {
    pub(super) async fn exec(&mut self) -> Reply {
        let Some(transaction) = self.session.transaction.take() else {
            return Reply::error("ERR EXEC without MULTI");
        };
        let watched = std::mem::take(&mut self.session.watched);
        if transaction.failed {
            return Reply::error("EXECABORT Transaction discarded because of previous errors.");
        }
        let mut requests = transaction.requests;
        if self.session.shared.routing.any()
            && let Err(reply) = self
                .session
                .place_together(&requests, &mut Hold::default())
                .await
        {
            return reply;
        }
        if let Some(leader) = self.session.redirect_target()
            && let Some(moved) = requests
                .iter()
                .find_map(|r| self.session.redirected(r, &leader))
        {
            return moved;
        }
        let in_keyspace = |request: &Request| request.spec.is_write() || request.spec.is_read();
        // As in Redis, a command that is no longer allowed fails alone.
        let mut order = Vec::with_capacity(requests.len());
        requests.retain_mut(|request| {
            order.push(
                self.session
                    .check_queued(request)
                    .map(|()| in_keyspace(request)),
            );
            order.last().is_some_and(Result::is_ok)
        });
        let shared = self.session.shared.clone();
        let probe = self
            .session
            .track_transaction(&shared.host.audience().tracking, &requests);
        let (data, session): (Vec<_>, Vec<_>) = requests.into_iter().partition(in_keyspace);
        let scripts = (self.session.has_tracked_scripts())
            .then(|| self.session.probe_scripts(&shared.host.audience().tracking));
        let executed = self.session.execute_atomically(data, watched).await;
        if let Some(scripts) = scripts {
            self.session.settle_scripts(scripts);
        }
        let (data, replies) = match executed {
            Ok(executed) => executed,
            Err(reply) => return reply,
        };
        let (mut data, mut session) = (data.iter().zip(replies), session.iter());
        let mut all = Vec::with_capacity(order.len());
        for slot in order {
            let is_data = matches!(slot, Ok(true));
            if let Err(denied) = slot {
                all.push(denied);
            } else if is_data && let Some((request, reply)) = data.next() {
                self.session.feed_monitors(request);
                if probe.is_some() {
                    self.session.track_probed(request);
                }
                all.push(request.shaped(reply, self.session.protocol));
            } else if !is_data && let Some(request) = session.next() {
                self.session.feed_monitors(request);
                self.perform_queued(request, &mut all).await;
            } else {
                all.push(internal());
            }
        }
        if let Some(probe) = probe {
            probe.commit();
        }
        Reply::Array(all)
    }

    /// Performs a queued session command and appends its replies.
    async fn perform_queued(&mut self, request: &Request, replies: &mut Vec<Reply>) {
        let mut action = self.session.action(request);
        // As in Redis, WAIT does not block inside a transaction.
        if let Action::Effect(Effect::Wait { timeout, .. }) | Action::WaitAof { timeout, .. } =
            &mut action
        {
            *timeout = Some(Duration::ZERO);
        }
        match action {
            Action::Effect(Effect::Subscribe {
                family: Family::Shard,
                ..
            }) => replies.push(Reply::error(
                "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
            )),
            // One element per name. Redis counts only one, which desynchronizes its clients.
            Action::Effect(Effect::Subscribe { family, names }) => {
                replies.extend(self.session.subscribe(family, names));
            }
            Action::Effect(Effect::Unsubscribe { family, names }) => {
                replies.extend(self.session.unsubscribe(family, names));
                // Outside subscriber mode, a RESP2 client would take a late message for a reply.
                if self.session.protocol == Protocol::Resp2 && !self.session.subscriptions.any() {
                    self.session.closing |= self.session.entry.inbox.take().is_err();
                }
            }
            action => replies.push(self.perform_single(action).await.unwrap_or(Reply::Ok)),
        }
    }
}

impl Session {
    pub(crate) fn multi(&mut self) -> Reply {
        if self.transaction.is_some() {
            return Reply::error("ERR MULTI calls can not be nested");
        }
        self.transaction = Some(Transaction {
            requests: Vec::new(),
            bytes: watched_bytes(self.watched.keys().map(|(_, key)| key)),
            failed: false,
            db: self.db,
        });
        Reply::Ok
    }

    pub(crate) fn discard(&mut self) -> Reply {
        if self.transaction.take().is_none() {
            return Reply::error("ERR DISCARD without MULTI");
        }
        self.watched.clear();
        Reply::Ok
    }

    pub(super) fn end_transaction(&mut self) {
        self.transaction = None;
        self.watched.clear();
        self.entry.info().queued = None;
    }

    /// A rejected EXEC still ends the transaction.
    pub(super) fn abort_exec(&mut self, cause: &Reply) -> Reply {
        self.end_transaction();
        let cause = match cause {
            Reply::Error(text) => text.trim_start_matches("ERR "),
            _ => "",
        };
        Reply::error(format!(
            "EXECABORT Transaction discarded because of: {cause}"
        ))
    }

    pub(crate) async fn watch(&mut self, mut keys: Vec<Bytes>) -> Reply {
        if self.transaction.is_some() {
            return Reply::error("ERR WATCH inside MULTI is not allowed");
        }
        let (limits, db) = (self.shared.host.limits(), self.db);
        // An over-long key can never exist, and a key that is already watched keeps its first
        // version.
        keys.retain(|key| {
            key.len() <= KEY_BYTES_MAX && !self.watched.contains_key(&(db, key.clone()))
        });
        let bytes = watched_bytes(self.watched.keys().map(|(_, key)| key).chain(&keys));
        if bytes > limits.group_bytes_max {
            let max = limits.group_bytes_max;
            return Reply::error(format!(
                "ERR watched keys are longer than {max} bytes (max-entry-bytes)"
            ));
        }
        let mut attempts = ReadAttempts::new(ReadLevel::Linearizable);
        loop {
            let reading = match self.checked_view(&mut attempts, &[], false).await {
                Ok((reading, _)) => reading,
                Err(error) => return error.into_reply(),
            };
            let seen = env::blocking(&*self.shared.env.workers, move || {
                let seen = modified(&reading, db, &keys);
                (keys, seen)
            });
            match seen.await {
                // Remove expired keys first, or the transaction's own entry would change them.
                Some((back, Ok((_, met_due)))) if attempts.must_repeat(met_due) => keys = back,
                Some((keys, Ok((seen, _)))) => {
                    self.watched
                        .extend(keys.into_iter().map(|key| (db, key)).zip(seen));
                    return Reply::Ok;
                }
                Some((_, Err(failure))) => return self.shared.read_failed(&failed(failure)),
                None => return internal(),
            }
        }
    }

    /// Returns the requests with their replies, or the reply of an EXEC that did not succeed.
    async fn execute_atomically(
        &mut self,
        mut requests: Vec<Request>,
        watched: Watched,
    ) -> Result<(Vec<Request>, Vec<Reply>), Reply> {
        let (watches, started) = (!watched.is_empty(), Instant::now());
        let mut hold = Hold::default();
        let replies = loop {
            let replies;
            (requests, replies) = if requests.iter().any(|request| request.spec.is_write()) {
                let replies = self.propose(requests.iter(), &watched).await;
                (requests, replies)
            } else if watches || !requests.is_empty() {
                self.read_together(requests, watched.clone()).await
            } else {
                (requests, Ok(Vec::new()))
            };
            if !matches!(replies, Err(BatchError::Misplaced)) {
                break replies.map_err(BatchError::into_reply)?;
            }
            hold.back_off().await;
            self.place_together(&requests, &mut hold).await?;
        };
        self.count(&requests, &replies, started);
        for prefix in replies.iter().filter_map(Reply::error_prefix) {
            self.shared.metrics.error(prefix);
        }
        Ok((requests, replies))
    }
}

/// The size of these keys as preconditions in a log entry.
fn watched_bytes<'k>(keys: impl Iterator<Item = &'k Bytes>) -> usize {
    keys.map(|key| key.len() + 12).sum()
}

/// The versions of keys as WATCH records them, and whether any of the keys has expired.
fn modified(
    reading: &Reading,
    db: Db,
    keys: &[Bytes],
) -> Result<(Vec<u64>, bool), keyspace::Failure> {
    let view = reading.database(db)?;
    let seen: Result<_, _> = keys.iter().map(|key| view.watch(key)).collect();
    Ok((seen?, view.met_due()))
}
