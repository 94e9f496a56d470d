//! One client connection and its event loop. It owns the socket, and passes its [`Session`] and
//! its requests to the server's parts.
//!
//! The loop reads input (`socket`), parses and checks requests (`pipeline`, `authorization`), collects
//! them (`batch`), has them executed (`inline_reads`, `reads`, `writes`, `blocking`, `transaction` or
//! `dispatch`) and writes the replies in request order. Push messages follow the pending replies, so
//! a stale value never follows its invalidation.

mod affinity;
mod authorization;
mod batch;
mod blocking;
mod cut_off;
mod dispatch;
mod held_replies;
mod indexes;
mod inline_reads;
mod pause;
mod permissions;
mod pipeline;
mod reads;
mod redirect;
mod slots;
mod socket;
mod sync;
mod transaction;
mod writes;

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::command::session::effect::ReplyMode;
use kvd_core::resp::{self, Reply, RequestParser};
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::time::Instant;

use self::affinity::Affinity;
pub(super) use self::affinity::LastClient;
use self::batch::Batch;
use self::slots::Placer;
use self::socket::{Disconnected, Socket};
use super::clients::ClientEntry;
use super::lobby::EarlyInput;
use super::reads::Claim;
use super::request::Request;
use super::session::{Delivery, Session};
use super::shared::Shared;
use crate::env::{self, BoxFuture, Stream};

/// When the server stops, requests that are already on their way get this long to arrive.
const STOP_GRACE: Duration = Duration::from_millis(100);

/// A blocking command gets this long to finish after the client has closed its writing side. The
/// server cannot tell a client that still waits for replies from one that is gone.
const HALF_CLOSE_GRACE: Duration = Duration::from_secs(1);

/// A client's socket, with the requests and replies in transit.
pub(super) struct Connection {
    shared: Arc<Shared>,
    session: Session,
    settings_version: u64,
    socket: Socket,
    parser: RequestParser,
    /// The failure to confirm the users, which the rest of a pipeline shares instead of waiting again.
    confirmation: Result<(), Reply>,
    batch: Batch,
    /// The most requests of one proposal: a few more than apply last executed of a longer one.
    window: usize,
    /// The memory of a transaction's reads, until its reply has a place.
    claim: Option<Claim>,
    affinity: Affinity,
}

/// The reason that an idle connection wakes up.
enum Event {
    Input,
    MonitorLine(Result<String, broadcast::error::RecvError>),
    Push,
    Stop,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>, stream: Stream, entry: Arc<ClientEntry>) -> Self {
        let settings_version = shared.settings.version();
        Connection {
            socket: Socket::new(stream, entry.clone(), shared.stats.metrics.clone()),
            session: shared.new_session(entry),
            shared,
            settings_version,
            parser: RequestParser::new(resp::Limits::default()),
            confirmation: Ok(()),
            batch: Batch::default(),
            window: usize::MAX,
            claim: None,
            affinity: Affinity::home(),
        }
    }

    /// Starts with the requests that came during the node's start.
    pub(super) fn after(mut self, early: EarlyInput) -> Self {
        if !early.login.is_empty() {
            self.session.reply_mode = ReplyMode::Skip;
        }
        self.socket.input = early.login;
        self.socket.input.unsplit(early.unanswered);
        self
    }

    pub(super) async fn run(mut self) {
        match self.serve().await {
            Ok(Some(runtime)) => self.move_to(&runtime),
            Err(Disconnected) if self.session.entry.reliance.must_close() => {
                // The replies before the abandoned command, if the socket takes them at once.
                self.socket.flush().now_or_never();
                self.end();
            }
            Ok(None) | Err(Disconnected) => self.end(),
        }
    }

    /// Returns the runtime to continue on, or `None` when the connection is closed.
    async fn serve(&mut self) -> Result<Option<Handle>, Disconnected> {
        loop {
            let changes = self.shared.settings.version();
            if changes != self.settings_version {
                (self.session.settings, self.settings_version) =
                    (self.shared.settings.get(), changes);
            }
            self.confirmation = Ok(());
            self.shared.logins.access.notice_pause();
            self.session.refresh_login();
            self.update_input_limits();
            let needed = self.process_input().await?;
            if self.session.tracker.is_on() {
                self.session.entry.inbox.reads_answered();
            }
            if !self.session.closing {
                self.deliver().await?;
                self.socket.flush().await?;
            }
            // On a stop, close right after a reply, before the client sends its next request.
            let is_idle = needed == 0 && !self.affinity.must_leave();
            self.session.closing |= is_idle && self.shared.clients.is_stopping();
            if self.session.closing || self.socket.has_overflowed() {
                return Box::pin(self.close()).await.map(|()| None);
            }
            // Push messages can be large and come at any time, so they stay off the Raft thread.
            let gets_pushes = self.session.subscriptions.any() || self.session.tracker.is_on();
            let raft = || self.shared.host.leading_runtime();
            let next = self.affinity.next(|| raft().filter(|_| !gets_pushes));
            if next.is_some() {
                return Ok(next);
            }
            self.wait_for_input(needed).await?;
            self.affinity
                .record_input(&self.shared.clients.last_active, self.session.entry.id);
        }
    }

    /// Waits for more input, and writes push messages and MONITOR lines meanwhile.
    async fn wait_for_input(&mut self, needed: usize) -> Result<(), Disconnected> {
        while !self.socket.has_overflowed() {
            if !self.session.entry.is_killed() && self.socket.fill_from_read_ahead() {
                // A long queue must not starve the other connections of this thread.
                tokio::task::yield_now().await;
                break;
            }
            let idle = self.session.settings.timeout;
            let may_idle = self.session.monitor.is_some() || self.session.subscriptions.any();
            let event = if idle.is_zero() || may_idle {
                self.next_event(needed).await
            } else {
                let event = tokio::time::timeout(idle, self.next_event(needed));
                event.await.map_err(|_| Disconnected)?
            };
            match event? {
                Event::Input => break,
                Event::Stop => {
                    let fill = poll_fn(|cx| self.socket.poll_fill(cx, needed));
                    let filled = tokio::time::timeout(STOP_GRACE, fill).await;
                    return filled.map_err(|_| Disconnected)?;
                }
                Event::Push => {
                    self.refresh_doubtful_login().await;
                    if self.deliver().await.is_err() || self.session.closing {
                        return Err(Disconnected);
                    }
                }
                Event::MonitorLine(Ok(line)) => {
                    resp::write(
                        &Reply::simple(line),
                        self.session.protocol,
                        &mut self.socket.out,
                    );
                }
                Event::MonitorLine(Err(_)) => {
                    tracing::warn!(client = %self.session.entry.addr, "closing a slow MONITOR client");
                    return Err(Disconnected);
                }
            }
            self.socket.flush().await?;
        }
        Ok(())
    }

    async fn next_event(&mut self, needed: usize) -> Result<Event, Disconnected> {
        let (shared, entry, socket) = (&self.shared, &self.session.entry, &mut self.socket);
        let monitor = self.session.monitor.as_mut();
        let mut line = std::pin::pin!(monitor.map(|monitor| monitor.lines.recv()));
        poll_fn(|cx| {
            // Checked first, so that a client whose input never pauses can be killed too.
            if entry.is_killed() {
                return Poll::Ready(Err(Disconnected));
            }
            if socket.poll_fill(cx, needed)?.is_ready() {
                return Poll::Ready(Ok(Event::Input));
            }
            if let Some(line) = line.as_mut().as_pin_mut()
                && let Poll::Ready(line) = line.poll(cx)
            {
                return Poll::Ready(Ok(Event::MonitorLine(line)));
            }
            entry.waker.register(cx.waker());
            if entry.is_killed() {
                Poll::Ready(Err(Disconnected))
            } else if shared.clients.is_stopping() {
                Poll::Ready(Ok(Event::Stop))
            } else if entry.inbox.any() {
                Poll::Ready(Ok(Event::Push))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Writes the pending push messages. Fails if the inbox has overflowed.
    async fn deliver(&mut self) -> Result<(), Disconnected> {
        if !self.session.entry.inbox.any() {
            return Ok(());
        }
        let delivery = self.session.begin_delivery();
        self.send_pushes(delivery).await
    }

    async fn send_pushes(&mut self, mut delivery: Delivery) -> Result<(), Disconnected> {
        // HELLO delivers within a transaction. Other reads must not wait for this socket.
        self.claim = None;
        while let Some(pushes) = self
            .session
            .next_pushes(&mut delivery)
            .map_err(|_| Disconnected)?
        {
            for push in pushes {
                resp::write(&push, self.session.protocol, &mut self.socket.out);
            }
            self.socket.flush().await?;
        }
        Ok(())
    }

    /// Waits for `work`. If the client goes or the server stops first, marks the connection as
    /// closing and returns `None`.
    async fn wait_with_grace<T>(
        &mut self,
        work: impl Future<Output = T>,
        grace: Duration,
    ) -> Option<T> {
        let clients = &self.shared.clients;
        let done = self.socket.while_served(clients, work, grace).await;
        self.session.closing |= done.is_none();
        done
    }

    /// Records requests that executed together.
    fn count(&self, requests: &[Request], failed: impl Fn(usize) -> bool, started: Instant) {
        let stats = &self.shared.stats;
        stats.count(&self.session, requests, failed, started);
    }

    fn placer(&self) -> Placer<'_> {
        Placer {
            session: &self.session,
            routing: &self.shared.routing,
        }
    }

    /// Encodes the known replies before the next request, and returns their number.
    fn put_known(&mut self, order: &[Option<Reply>]) -> usize {
        let known = order.iter().map_while(Option::as_ref);
        known.inspect(|reply| self.put(reply)).count()
    }

    /// Encodes a reply, unless CLIENT REPLY suppresses it.
    fn put(&mut self, reply: &Reply) {
        match self.session.reply_mode {
            ReplyMode::On => {}
            ReplyMode::Off => return,
            ReplyMode::Skip => {
                self.session.reply_mode = ReplyMode::On;
                return;
            }
        }
        if let Some(prefix) = reply.error_prefix() {
            self.shared.stats.metrics.error(prefix);
        }
        resp::write(reply, self.session.protocol, &mut self.socket.out);
    }

    fn move_to(mut self, runtime: &Handle) {
        match self.socket.take_stream().detach() {
            Ok(attach) => env::spawn_on(runtime, async move {
                match attach() {
                    Ok(stream) => {
                        self.affinity.moved();
                        self.resume(stream).await;
                    }
                    Err(_) => self.end(),
                }
            }),
            Err(stream) => {
                self.affinity.stay();
                env::spawn_on(&Handle::current(), self.resume(stream));
            }
        }
    }

    fn resume(mut self, stream: Stream) -> BoxFuture<'static, ()> {
        self.socket.set_stream(stream);
        Box::pin(self.run())
    }

    async fn close(&mut self) -> Result<(), Disconnected> {
        if self.socket.has_overflowed() {
            let limit = self.socket.query_bytes_max;
            self.session.reply_mode = ReplyMode::On;
            self.put(&Reply::error(format!(
                "ERR client query buffer limit of {limit} bytes exceeded; send less before reading \
                 replies, or raise client-query-buffer-limit"
            )));
        }
        self.socket.close().await
    }

    fn end(&mut self) {
        self.session.stop_listening();
        self.session.tracker.untrack();
        // Free the descriptor before the client's slot.
        drop(self.socket.take_stream());
        self.shared.clients.all().remove(&self.session.entry.id);
    }
}
