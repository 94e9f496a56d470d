//! EXEC first runs the queued reads and writes atomically: as one command batch with the watched keys
//! as preconditions, or on one view if nothing writes. Only if that succeeds does it perform the
//! queued session commands, so an aborted or refused transaction has no effect.

use std::time::Duration;

use kvd_core::command::{Action, Effect};
use kvd_core::pubsub::Family;
use kvd_core::resp::{Protocol, Reply};
use tokio::time::Instant;

use super::Connection;
use super::dispatch::parse_action;
use super::redirect::{redirect_target, redirected};
use super::slots::Hold;
use crate::server::host::internal;
use crate::server::proposed::BatchError;
use crate::server::request::Request;
use crate::server::session::Watched;
use crate::server::stats::failures;

impl Connection {
    pub(super) async fn exec(&mut self) -> Reply {
        let Some(transaction) = self.session.transaction.take() else {
            return Reply::error("ERR EXEC without MULTI");
        };
        let watched = std::mem::take(&mut self.session.watched);
        let Some(mut requests) = transaction.into_requests() else {
            return Reply::error("EXECABORT Transaction discarded because of previous errors.");
        };
        if self.shared.routing.any()
            && let Err(reply) = self
                .placer()
                .place_together(&requests, &mut Hold::default())
                .await
        {
            return reply;
        }
        if let Some(leader) = redirect_target(&self.session, &*self.shared.host)
            && let Some(moved) = requests
                .iter()
                .find_map(|r| redirected(&self.session, r, &leader))
        {
            return moved;
        }
        let in_keyspace = |request: &Request| request.spec.is_write() || request.spec.is_read();
        // As in Redis, a command that is no longer allowed fails alone.
        let mut order = Vec::with_capacity(requests.len());
        requests.retain_mut(|request| {
            order.push(
                self.shared
                    .logins
                    .check_queued(&self.session, request)
                    .map(|()| in_keyspace(request)),
            );
            order.last().is_some_and(Result::is_ok)
        });
        let shared = self.shared.clone();
        let probe = self
            .session
            .tracker
            .track_transaction(&shared.host.audience().tracking, &requests);
        let (data, session): (Vec<_>, Vec<_>) = requests.into_iter().partition(in_keyspace);
        let scripts = (self.session.tracker.has_tracked_scripts()).then(|| {
            self.session
                .tracker
                .probe_scripts(&shared.host.audience().tracking)
        });
        let executed = self.execute_atomically(data, watched).await;
        if let Some(scripts) = scripts {
            self.session.tracker.settle_scripts(scripts);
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
                self.shared.stats.feed_monitors(&self.session, request);
                if probe.is_some() {
                    self.session.tracker.track_probed(request);
                }
                all.push(request.shaped(reply, self.session.protocol));
            } else if !is_data && let Some(request) = session.next() {
                self.shared.stats.feed_monitors(&self.session, request);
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
                let replies = self
                    .shared
                    .writer
                    .propose(&mut self.session, requests.iter(), &watched)
                    .await;
                (requests, replies)
            } else if watches || !requests.is_empty() {
                let claim = self.claim.insert(self.shared.reader.pool.claim());
                self.shared
                    .reader
                    .read_together(&mut self.session, requests, watched.clone(), claim)
                    .await
            } else {
                (requests, Ok(Vec::new()))
            };
            if !matches!(replies, Err(BatchError::Misplaced)) {
                break replies.map_err(BatchError::into_reply)?;
            }
            hold.back_off().await;
            self.placer().place_together(&requests, &mut hold).await?;
        };
        self.count(&requests, failures(&replies), started);
        for prefix in replies.iter().filter_map(Reply::error_prefix) {
            self.shared.stats.metrics.error(prefix);
        }
        Ok((requests, replies))
    }

    /// Performs a queued session command and appends its replies.
    async fn perform_queued(&mut self, request: &Request, replies: &mut Vec<Reply>) {
        let mut action = parse_action(&self.session, request);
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
                replies.extend(self.session.subscriptions.subscribe(family, names));
            }
            Action::Effect(Effect::Unsubscribe { family, names }) => {
                replies.extend(self.session.subscriptions.unsubscribe(family, names));
                // Outside subscriber mode, a RESP2 client would take a late message for a reply.
                if self.session.protocol == Protocol::Resp2 && !self.session.subscriptions.any() {
                    self.session.closing |= self.session.entry.inbox.take().is_err();
                }
            }
            action => replies.push(self.perform_single(action).await.unwrap_or(Reply::Ok)),
        }
    }
}
