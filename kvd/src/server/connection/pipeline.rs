//! Parses pipelined requests and routes each to the batch, the open transaction or a handler.

use std::pin::pin;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use kvd_core::command::{Action, Effect, Role};
use kvd_core::resp::{Parsed, Reply};
use tokio::time::Instant;

use super::Connection;
use super::batch::Batch;
use super::cut_off::CutOffGuard;
use super::dispatch::parse_action;
use super::redirect::{redirect_target, redirected};
use super::slots::Hold;
use super::socket::Disconnected;
use crate::node::ReadLevel;
use crate::server::handlers::publish;
use crate::server::replies::OWN_BYTES;
use crate::server::request::{Args, Ranges, Request};
use crate::server::session::Transaction;

/// The item at the front of the input.
enum Next {
    Args(Args),
    /// No request to process here. Holds the number of missing bytes, or 0 if none are expected.
    Incomplete(usize),
    Http,
}

impl Connection {
    /// Executes all complete requests in the input. Returns how many bytes the next one lacks.
    pub(super) async fn process_input(&mut self) -> Result<usize, Disconnected> {
        loop {
            let args = match self.parse_next() {
                Next::Args(args) => args,
                Next::Incomplete(needed) => return self.execute_batch().await.map(|()| needed),
                Next::Http => {
                    tracing::warn!(client = %self.session.entry.addr, "HTTP request on the client port");
                    self.execute_batch().await?;
                    return Err(Disconnected);
                }
            };
            if let Some(request) = self.admit(args) {
                self.route(request).await?;
            }
            if self.batch.is_full() {
                self.execute_batch().await?;
            }
        }
    }

    fn parse_next(&mut self) -> Next {
        loop {
            let input = &mut self.socket.input;
            if self.session.closing || input.is_empty() {
                return Next::Incomplete(0);
            }
            let (consumed, ranges, inline) = match self.parser.parse(input) {
                Parsed::Incomplete { needed } => {
                    if input.len() + needed > self.socket.query_bytes_max {
                        self.socket.overflow();
                        return Next::Incomplete(0);
                    }
                    let stays = self.affinity.admits(None, input.len(), 0);
                    return Next::Incomplete(if stays { needed } else { 0 });
                }
                Parsed::Nothing { consumed } => {
                    input.advance(consumed);
                    continue;
                }
                Parsed::Error(error) => {
                    self.batch.push_reply(error.to_reply());
                    self.session.closing = true;
                    return Next::Incomplete(0);
                }
                Parsed::Command { args, consumed } => {
                    let inline = args.elsewhere().map(Bytes::copy_from_slice);
                    (consumed, args.ranges().collect::<Ranges>(), inline)
                }
            };
            let name = ranges[0].start as usize..ranges[0].end as usize;
            let name = &inline.as_deref().unwrap_or(input)[name];
            // Cross-protocol scripting: the body of a browser's request must not run as commands.
            if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
                return Next::Http;
            }
            if !self
                .affinity
                .admits(Some(name), consumed, self.batch.order.len())
            {
                return Next::Incomplete(0);
            }
            let taken = self.socket.take_request(consumed);
            return Next::Args(Args::new(inline.unwrap_or(taken), ranges));
        }
    }

    /// The rare waits are boxed, because this future is created for every request.
    async fn route(&mut self, mut request: Request) -> Result<(), Disconnected> {
        let spec = request.spec;
        if self.shared.clients.pause.any() && !Box::pin(self.wait_for_pause(&request)).await? {
            return Ok(());
        }
        if request.level > self.session.level && !Box::pin(self.check_level(&request)).await {
            return Ok(());
        }
        let is_data = spec.is_write() || spec.is_read();
        let in_doubt = self.session.login.in_doubt || self.session.login_is_outdated();
        if (in_doubt || !is_data && self.session.needs_fresh_users(spec))
            && !Box::pin(self.readmit_unless_cut_off(&mut request)).await?
        {
            return Ok(());
        }
        let changes_index = request.changes_index();
        if changes_index && !Box::pin(self.admit_index_change(&request)).await? {
            return Ok(());
        }
        let bytes = request.bytes();
        let bytes_max = self.shared.host.limits().group_bytes_max;
        if bytes > bytes_max {
            let text = format!("ERR request is longer than {bytes_max} bytes (max-entry-bytes)");
            self.reject(Reply::error(text));
        } else if self.session.transaction.is_some()
            && let Err(reply) = self.placer().place_queued(&request)
        {
            self.reject(reply);
        } else if let Some(transaction) = &mut self.session.transaction
            && Transaction::queues(spec)
        {
            self.batch.push_reply(transaction.push(request, bytes_max));
            self.session.report_state(spec.name);
        } else if is_data {
            self.shared.stats.feed_monitors(&self.session, &request);
            if let Some(command) = request.blocking() {
                Box::pin(self.execute_batch()).await?;
                let guard = CutOffGuard::new(&self.session, self.session.needs_quorum(spec));
                let executed = Box::pin(self.execute_blocking(request, command));
                return guard.run(executed).await?;
            }
            if !self.batch.accepts(&request, bytes, bytes_max) {
                Box::pin(self.execute_batch()).await?;
            }
            self.session.tracker.track_batched(&request);
            self.session.reset_caching_flag(Some(spec));
            self.batch.push(request, bytes);
            // The next request must find the documents of a dropped index gone.
            if changes_index {
                Box::pin(self.execute_batch()).await?;
            }
        } else {
            Box::pin(self.execute_session(request)).await?;
        }
        Ok(())
    }

    async fn readmit_unless_cut_off(
        &mut self,
        request: &mut Request,
    ) -> Result<bool, Disconnected> {
        match self.session.uses_leader(request.spec) {
            true => {
                CutOffGuard::new(&self.session, true)
                    .run(pin!(self.readmit(request)))
                    .await?
            }
            false => self.readmit(request).await,
        }
    }

    /// Executes a command about the connection, the node or the cluster.
    async fn execute_session(&mut self, request: Request) -> Result<(), Disconnected> {
        // Monitors see EXEC after the commands that it ran.
        let is_exec = request.spec.is(Role::Exec);
        if !is_exec {
            self.shared.stats.feed_monitors(&self.session, &request);
        }
        let mut action = match parse_action(&self.session, &request) {
            // A plain reply, such as that of PING, does not end the batch.
            Action::Effect(Effect::Reply(reply)) => {
                self.finish_session(&request, reply.is_error(), Duration::ZERO);
                self.batch.push_reply(reply);
                return Ok(());
            }
            action => action,
        };
        if !self.batch.order.is_empty() {
            Box::pin(self.execute_batch()).await?;
        }
        let started = self.report_running(&request);
        if self.shared.routing.any() {
            let (requests, hold) = (std::slice::from_ref(&request), &mut Hold::default());
            if let Err(reply) = Box::pin(self.placer().place_together(requests, hold)).await {
                action = Action::Effect(Effect::Reply(reply));
            }
        }
        let has_data = is_exec || matches!(action, Action::Cursor(_));
        let guard = self
            .session
            .uses_leader(request.spec)
            .then(|| CutOffGuard::new(&self.session, true));
        let reply = match (guard, action) {
            (Some(guard), action) => Box::pin(guard.run(Box::pin(self.perform(action)))).await?,
            // The future of all handlers costs more than a message without subscribers.
            (None, Action::Effect(Effect::Publish(message))) => {
                Some(publish(&*self.shared.host, message))
            }
            (None, action) => Box::pin(self.perform(action)).await,
        };
        if is_exec {
            self.shared.stats.feed_monitors(&self.session, &request);
        }
        self.session.settings = self.shared.settings.get();
        self.update_input_limits();
        let failed = reply.as_ref().is_some_and(Reply::is_error);
        self.finish_session(&request, failed, started.elapsed());
        match reply {
            Some(reply) if has_data && reply.bytes() > OWN_BYTES => {
                Box::pin(self.send_large(vec![reply], &[None])).await?;
            }
            Some(reply) => self.put(&reply),
            None => {}
        }
        self.claim = None;
        self.socket.flush_if_large().await
    }

    /// Executes the pending batch and encodes its replies.
    pub(super) async fn execute_batch(&mut self) -> Result<(), Disconnected> {
        if self.batch.order.is_empty() {
            return Ok(());
        }
        let mut batch = std::mem::take(&mut self.batch);
        if self.shared.routing.any() {
            let (requests, order) = (&mut batch.requests, &mut batch.order);
            Box::pin(
                self.placer()
                    .place_all(requests, order, &mut Hold::default()),
            )
            .await;
            batch.count_reads();
        }
        let needs_leader = batch.has_writes() || self.session.read_level() != ReadLevel::Local;
        if needs_leader && let Some(leader) = redirect_target(&self.session, &*self.shared.host) {
            batch.resolve(|request| redirected(&self.session, request, &leader));
        }
        if let (Some(last), Some(None)) = (batch.requests.last(), batch.order.last()) {
            self.session.entry.info().command = last.spec.name;
        }
        let Some(first) = batch.requests.first() else {
            return Box::pin(self.execute_requests(batch)).await;
        };
        let guard = CutOffGuard::new(
            &self.session,
            batch.has_writes() || self.session.needs_quorum(first.spec),
        );
        if self.session.tracker.has_tracked_scripts() {
            let executed = Box::pin(self.execute_tracked_scripts(batch));
            return guard.run(executed).await?;
        }
        guard.run(pin!(self.execute_requests(batch))).await?
    }

    /// What scripts read is known only afterwards, so a probe covers all keys meanwhile.
    async fn execute_tracked_scripts(&mut self, batch: Batch) -> Result<(), Disconnected> {
        let shared = self.shared.clone();
        let probe = self
            .session
            .tracker
            .probe_scripts(&shared.host.audience().tracking);
        let result = self.execute_requests(batch).await;
        self.session.tracker.settle_scripts(probe);
        result
    }

    async fn execute_requests(&mut self, batch: Batch) -> Result<(), Disconnected> {
        match batch.has_writes() {
            true => self.execute_writes(batch).await,
            false => self.execute_reads(batch).await,
        }
    }

    /// Updates CLIENT LIST for a command that may take long. Returns when it began.
    pub(super) fn report_running(&self, request: &Request) -> Instant {
        self.socket.report_buffers();
        let mut info = self.session.entry.info();
        (info.command, info.command_bytes) = (request.spec.name, request.bytes());
        info.last = Instant::now();
        info.last
    }

    fn finish_session(&mut self, request: &Request, failed: bool, took: Duration) {
        self.session.report_state(request.spec.name);
        let metrics = &self.shared.stats.metrics;
        metrics.ran(request.spec, 1, usize::from(failed), took);
        self.shared
            .stats
            .record_slow(&self.session, std::slice::from_ref(request), took);
        self.session.reset_caching_flag(Some(request.spec));
    }
}
