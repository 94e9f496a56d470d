//! One client connection and its event loop. It passes the [`Session`] to three parts:
//!
//! | part | job |
//! | --- | --- |
//! | `plan` | turns requests into the steps of a `batch`, without I/O |
//! | `execute` | executes a batch, usually with one proposal or one read barrier |
//! | `output` | writes the replies in request order |
//!
//! A batch takes all that the client has sent, until it is full or a command ends it. Push messages
//! follow the replies of the executed steps, so a stale value never follows its invalidation.

mod affinity;
mod batch;
mod cut_off;
mod execute;
mod gate;
mod indexes;
mod input;
mod output;
mod pause;
mod plan;
mod request_memory;
mod slots;
mod socket;

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::command::Spec;
use kvd_core::command::session::effect::ReplyMode;
use kvd_core::resp::{self, Reply, RequestParser};
use tokio::runtime::Handle;
use tokio::sync::broadcast;
use tokio::time::Instant;

use self::affinity::Affinity;
pub(super) use self::affinity::LastClient;
use self::batch::BatchStep;
use self::execute::BatchExecutor;
use self::gate::RequestGate;
use self::indexes::{check_index_change, needs_index_check};
use self::input::{NextInput, begins_with_data_command, may_be_write, next_input};
use self::output::ReplyWriter;
use self::pause::{PauseEnd, Paused};
use self::plan::Planner;
use self::request_memory::RequestKind;
use self::socket::{Disconnected, Socket};
use super::clients::ClientEntry;
use super::lobby::EarlyInput;
use super::request::Request;
use super::session::Session;
use super::shared::Shared;
use crate::admission::limits::{OWN_REQUEST_BYTES, SENDER_TIME};
use crate::env::{self, BoxFuture, Stream};
use crate::outcome;

/// When the server stops, requests that are already on their way get this long to arrive.
const STOP_GRACE: Duration = Duration::from_millis(100);

/// The query buffer limit before authentication, as in Redis.
const UNAUTHENTICATED_QUERY_BYTES_MAX: usize = 1 << 20;

/// A client's socket, with the requests and replies in transit.
pub(super) struct Connection {
    shared: Arc<Shared>,
    session: Session,
    parser: RequestParser,
    gate: RequestGate,
    planner: Planner,
    executor: BatchExecutor,
    output: ReplyWriter,
    affinity: Affinity,
}

/// How a round of input has ended.
enum RoundEnd {
    /// All complete requests are answered. The next one lacks this many bytes.
    Answered { needed: usize },
    /// The client is still sending. The next round continues the batch.
    MoreInput,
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
        let metrics = &shared.stats.metrics;
        let socket = Socket::new(
            stream,
            entry.clone(),
            metrics.clone(),
            shared.admission.clone(),
            shared.departed.clone(),
            shared.clients.clone(),
        );
        Connection {
            session: shared.new_session(entry),
            parser: RequestParser::new(resp::Limits::default()),
            gate: RequestGate::new(shared.host.clone(), shared.logins.clone()),
            planner: Planner::new(shared.clone()),
            executor: BatchExecutor::new(shared.clone()),
            output: ReplyWriter::new(socket, metrics.clone()),
            shared,
            affinity: Affinity::home(),
        }
    }

    /// Starts with the requests that came during the node's start.
    pub(super) fn after(mut self, early: EarlyInput) -> Self {
        if let Some(setup) = early.setup {
            setup.restore(&mut self.session, &self.shared.logins);
        }
        if !early.login.is_empty() {
            self.output.set_mode(ReplyMode::Skip);
        }
        self.output.socket().input = early.login;
        self.output.socket().input.unsplit(early.unanswered);
        self
    }

    pub(super) async fn run(mut self) {
        match self.serve().await {
            Ok(Some(runtime)) => self.move_to(&runtime),
            Err(Disconnected) if self.session.entry.reliance.must_close() => {
                // The replies before the abandoned command, if the socket takes them at once.
                self.output.socket().flush().now_or_never();
                self.end();
            }
            Ok(None) | Err(Disconnected) => self.end(),
        }
    }

    /// Returns the runtime to continue on, or `None` when the connection is closed.
    async fn serve(&mut self) -> Result<Option<Handle>, Disconnected> {
        loop {
            self.gate.forget_failure();
            self.shared.logins.access.notice_pause();
            self.session.refresh_login();
            self.update_input_limits();
            let end = self.process_input().await?;
            if self.session.tracker.is_on() {
                self.session.entry.inbox.reads_answered();
            }
            if !self.session.is_closing() {
                self.output.deliver(&mut self.session).await?;
                self.output.socket().flush().await?;
            }
            let RoundEnd::Answered { needed } = end else {
                // A long pipeline must not starve the other connections of this thread.
                tokio::task::yield_now().await;
                continue;
            };
            // On a stop, close right after a reply, before the client sends its next request.
            let is_idle = needed == 0 && !self.affinity.must_leave();
            if is_idle
                && self.session.entry.cancellation.is_cancelled()
                && !self.output.socket().has_read_ahead()
            {
                // The pipeline that was refused has ended.
                self.session.entry.cancellation.resume();
            }
            if is_idle && self.shared.clients.is_stopping() {
                self.session.close();
            }
            if self.session.is_closing() || self.output.socket().has_overflowed() {
                return Box::pin(self.output.close(self.session.protocol()))
                    .await
                    .map(|()| None);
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

    /// Plans and executes the requests that have arrived.
    async fn process_input(&mut self) -> Result<RoundEnd, Disconnected> {
        let mut has_executed = false;
        let needed = loop {
            if self.session.is_closing() {
                break 0;
            }
            let pending = self.planner.batch().len();
            match next_input(
                &mut self.parser,
                self.output.socket(),
                &mut self.affinity,
                pending,
            ) {
                NextInput::Args(args) => {
                    // The rare waits are boxed, because they would enlarge the future of every round.
                    if let Some(mut request) = self.planner.admit(&mut self.session, args)
                        && (!self.may_wait(&request)
                            || Box::pin(self.wait_for(&mut request)).await?)
                    {
                        self.planner.add(&mut self.session, request);
                    }
                }
                NextInput::Incomplete(needed) if !self.extend_batch(needed) => break needed,
                // Replies and push messages must leave, however long the client keeps sending.
                NextInput::Incomplete(_) if has_executed => {
                    if self.planner.batch().steps().iter().any(BatchStep::writes) {
                        self.output.socket().begin_writes();
                    }
                    return Ok(RoundEnd::MoreInput);
                }
                NextInput::Incomplete(_) => {}
                NextInput::Invalid(reply) => {
                    self.planner.batch().push(BatchStep::Reply(reply));
                    self.session.close();
                }
                NextInput::TooManyArgs(args_max) => {
                    let text = format!("ERR request has more than {args_max} arguments");
                    let error = self.shared.admission.command_limit().error(text);
                    self.planner.reject(&mut self.session, error);
                }
                NextInput::Http => {
                    tracing::warn!(client = %self.session.entry.addr, "HTTP request on the client port");
                    self.execute_batch().await?;
                    return Err(Disconnected);
                }
            }
            if self.is_batch_complete() {
                self.execute_batch().await?;
                self.update_input_limits();
                has_executed = true;
            }
        };
        self.execute_batch().await?;
        Ok(RoundEnd::Answered { needed })
    }

    /// Whether the batch must be executed before the next request is parsed.
    ///
    /// A blocking pop may wait for ever. A request joins behind it only if it is a read or a write, whose
    /// planning does not change the session. It must need no shared memory, and MONITOR must be off.
    /// It must also be permitted, since a missing permission may be granted during the wait.
    #[inline]
    fn is_batch_complete(&mut self) -> bool {
        let batch = self.planner.batch();
        if batch.is_closed() || !batch.has_attempt() {
            return batch.is_closed();
        }
        let room = OWN_REQUEST_BYTES.saturating_sub(batch.bytes());
        self.session.refresh_login();
        let user = self.session.login().restricted();
        let is_permitted = |spec: &Spec, args: &[&[u8]]| {
            user.is_none_or(|user| {
                user.check(spec, args).is_ok() && user.check_sort(spec, args).is_ok()
            })
        };
        self.shared.host.audience().monitors().any()
            || !begins_with_data_command(&self.output.socket().input, room, is_permitted)
    }

    /// Reads input that has already arrived, for the open batch. Returns whether there was any.
    fn extend_batch(&mut self, needed: usize) -> bool {
        let wanted = self.held_bytes() + needed;
        !self.planner.batch().is_empty()
            && !self.affinity.must_leave()
            && !self.session.entry.is_killed()
            && !self.shared.clients.is_stopping()
            && self.output.socket().memory.try_reserve(wanted)
            && self.output.socket().try_fill(needed)
    }

    /// The size of the requests that are read and not executed.
    fn held_bytes(&mut self) -> usize {
        let (_, queued) = self
            .session
            .transaction()
            .map_or((0, 0), |open| open.size());
        queued + self.planner.batch().bytes() + self.output.socket().input.len()
    }

    fn execute_batch(&mut self) -> impl Future<Output = Result<(), Disconnected>> {
        let batch = self.planner.batch();
        let is_alone = self.affinity.is_alone();
        self.executor
            .execute(&mut self.session, &mut self.output, batch, is_alone)
    }

    /// Executes the batch while a later request has been parsed already.
    async fn execute_before_request(&mut self) -> Result<(), Disconnected> {
        self.output.socket().set_has_unplanned_request(true);
        let executed = self.execute_batch().await;
        self.output.socket().set_has_unplanned_request(false);
        executed
    }

    #[inline]
    fn may_wait(&self, request: &Request) -> bool {
        self.shared.clients.pause.any()
            || self.session.entry.closed_in.get().is_some()
            || self.gate.holds(&self.session, request)
            || needs_index_check(&self.session, request)
    }

    /// Waits for what must precede the planning of a request. Returns whether it may run.
    async fn wait_for(&mut self, request: &mut Request) -> Result<bool, Disconnected> {
        let abandoned_in = self.output.socket().abandoning_pause();
        let paused = Paused::of_request(&self.shared, &self.session, request, abandoned_in).await;
        if let Some(paused) = paused {
            self.execute_before_request().await?;
            if self.session.is_closing() {
                return Ok(false);
            }
            let socket = self.output.socket();
            socket.report_running(request);
            let end = paused.wait(&self.shared, &self.session, socket).await;
            if end == PauseEnd::Withdrawn {
                self.planner
                    .refuse(&mut self.session, request.spec, outcome::withdrawn());
            }
            if end != PauseEnd::Resumed {
                self.session.close();
                return Ok(false);
            }
        }
        if !self
            .gate
            .pass(
                &mut self.session,
                self.output.socket(),
                &mut self.planner,
                request,
            )
            .await?
        {
            return Ok(false);
        }
        if needs_index_check(&self.session, request) {
            self.execute_before_request().await?;
            if self.session.is_closing() {
                return Ok(false);
            }
            let reply = check_index_change(&mut self.session, &self.shared.reader, request).await?;
            if reply.is_error() {
                self.planner.refuse(&mut self.session, request.spec, reply);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies the input limits that match the current settings and the authentication state.
    fn update_input_limits(&mut self) {
        self.session.refresh_settings(&self.shared.settings);
        let is_authenticated = self.session.is_authenticated();
        self.parser.set_authenticated(is_authenticated);
        self.parser
            .discard_above(self.shared.admission.command_limit().elements() as usize);
        let mut limit = self.session.settings().client_query_buffer_limit;
        if !is_authenticated {
            limit = limit.min(UNAUTHENTICATED_QUERY_BYTES_MAX);
        }
        self.output.socket().query_bytes_max = limit;
    }

    /// Waits for more input, and writes push messages and MONITOR lines meanwhile.
    async fn wait_for_input(&mut self, needed: usize) -> Result<(), Disconnected> {
        while !self.output.socket().has_overflowed() {
            if !self.session.entry.is_killed() && self.output.socket().fill_from_read_ahead() {
                // A long queue must not starve the other connections of this thread.
                tokio::task::yield_now().await;
                break;
            }
            let held = self.held_bytes();
            let socket = self.output.socket();
            if held + needed <= OWN_REQUEST_BYTES {
                socket.end_requests();
            } else if !socket.memory.may_read(held, needed) {
                let is_logged = self.session.transaction().is_some() || may_be_write(&socket.input);
                let kind = if is_logged {
                    RequestKind::Write
                } else {
                    RequestKind::Unlogged
                };
                Box::pin(socket.reserve_for_input(kind, held + needed)).await?;
            }
            let idle = self.session.settings().timeout;
            let may_idle = self.session.is_monitor() || self.session.subscriptions.any();
            let event = if socket.memory.has_grant() {
                match Box::pin(self.next_event_with_grant(needed)).await {
                    Some(event) => event,
                    None => continue,
                }
            } else if idle.is_zero() || may_idle {
                self.next_event(needed).await
            } else {
                let event = tokio::time::timeout(idle, self.next_event(needed));
                event.await.map_err(|_| Disconnected)?
            };
            match event? {
                Event::Input => break,
                Event::Stop => {
                    let fill = poll_fn(|cx| self.output.socket().poll_fill(cx, needed));
                    let filled = tokio::time::timeout(STOP_GRACE, fill).await;
                    return filled.map_err(|_| Disconnected)?;
                }
                Event::Push => {
                    self.gate.refresh_doubtful_login(&mut self.session).await;
                    if self.output.deliver(&mut self.session).await.is_err()
                        || self.session.is_closing()
                    {
                        return Err(Disconnected);
                    }
                }
                Event::MonitorLine(Ok(line)) => {
                    resp::write(
                        &Reply::simple(line),
                        self.session.protocol(),
                        &mut self.output.socket().out,
                    );
                }
                Event::MonitorLine(Err(_)) => {
                    tracing::warn!(client = %self.session.entry.addr, "closing a slow MONITOR client");
                    return Err(Disconnected);
                }
            }
            self.output.socket().flush().await?;
        }
        Ok(())
    }

    /// Waits briefly while the connection has a grant of memory, and counts that time against it.
    async fn next_event_with_grant(
        &mut self,
        needed: usize,
    ) -> Option<Result<Event, Disconnected>> {
        if let Some(event) = self.next_event(needed).now_or_never() {
            return Some(event);
        }
        let began = Instant::now();
        let event = tokio::time::timeout(SENDER_TIME, self.next_event(needed)).await;
        let held = self.held_bytes();
        self.output
            .socket()
            .memory
            .count_sender_time(began.elapsed(), held);
        event.ok()
    }

    async fn next_event(&mut self, needed: usize) -> Result<Event, Disconnected> {
        let shared = &self.shared;
        let socket = self.output.socket();
        let (entry, monitor) = self.session.event_sources();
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

    fn move_to(mut self, runtime: &Handle) {
        match self.output.socket().take_stream().detach() {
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
        self.output.socket().set_stream(stream);
        Box::pin(self.run())
    }

    fn end(&mut self) {
        self.session.stop_listening();
        self.session.tracker.untrack();
        // Free the descriptor before the client's slot.
        drop(self.output.socket().take_stream());
        self.shared.clients.all().remove(&self.session.entry.id);
        self.shared.departed.forget(&self.session.entry);
    }
}
