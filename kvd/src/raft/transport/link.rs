//! An outgoing connection to a peer, opened on demand and reopened after a failure.
//!
//! Callers share it, and responses are matched by request number. One task owns the socket. It
//! records whether it began to write each request, so a failure distinguishes "not sent" from
//! "lost".
//!
//! A connection that has ended delivers nothing more. Otherwise TCP would go on sending its requests
//! for minutes, and a pop could take a job for a worker that has left long before.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};

use kvd_core::lock::Locked as _;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::frame::{Burst, FLAG_FAILED, FLAG_RESPONSE, Frame, WireError};
use super::handshake::{Conn, HandshakeError, Refusal, Welcome, dial, frame_limit};
use super::message::{KEEPALIVE, Message};
use super::{ConnKind, Context, Throttle};
use crate::env;
use crate::raft::NodeId;
use crate::raft::codec::{Malformed, Reader};

/// Frames are coalesced into one write up to this many bytes.
pub(super) const BURST_BYTES: usize = 256 * 1024;

/// The rate limit of log lines about an unreachable peer.
const FAILURE_LINES_PER_SECOND: u32 = 1;

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of it was written: the peer cannot have seen it.
    #[error("not sent: {0}")]
    NotSent(String),
    /// It was at least partly sent, so the peer may have executed it.
    #[error("lost: {0}")]
    Lost(String),
    /// The peer, or this node, refused the connection; nothing was sent.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// A connection of one kind to one peer, open while it is referenced.
pub(super) struct Link {
    ctx: Arc<Context>,
    kind: ConnKind,
    target: NodeId,
    addr: String,
    slot: Mutex<Slot>,
    failures: Throttle,
}

enum Slot {
    Idle,
    Connecting(Vec<oneshot::Sender<Result<Arc<Live>, CallError>>>),
    Live(Arc<Live>),
}

/// An established connection. Dropping it closes the connection.
pub(super) struct Live {
    queue: mpsc::UnboundedSender<(u32, Message)>,
    state: Arc<Mutex<State>>,
    requests_max: usize,
    bytes_max: usize,
    since: Instant,
}

/// The requests in flight on a connection.
struct State {
    dead: Option<String>,
    /// New requests take a new connection. This one closes after its last request.
    is_retired: bool,
    next: u32,
    waiting: BTreeMap<u32, Waiting>,
    /// Their total size.
    bytes: usize,
    /// When something was last sent or received.
    used: Instant,
    /// Since when a frame from the peer is expected. Abandoned requests count, so that short
    /// timeouts do not hide a dead peer.
    due_since: Option<Instant>,
}

struct Waiting {
    answer: oneshot::Sender<Result<Frame, CallError>>,
    sent: Option<Instant>,
    bytes: usize,
}

impl State {
    fn take(&mut self, id: u32) -> Option<Waiting> {
        let waiting = self.waiting.remove(&id)?;
        self.bytes -= waiting.bytes;
        Some(waiting)
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.locked()
}

/// A request in flight. Dropping it forgets the request; an answer that still comes is ignored.
pub(super) struct Exchange {
    state: Arc<Mutex<State>>,
    id: u32,
    answer: oneshot::Receiver<Result<Frame, CallError>>,
}

impl Exchange {
    /// Waits for the response. Cancel-safe.
    pub(super) async fn answer(&mut self) -> Result<Frame, CallError> {
        match (&mut self.answer).await {
            Ok(answer) => answer,
            // The task was aborted with its node or runtime.
            Err(_) => Err(CallError::Lost("connection task ended".to_owned())),
        }
    }

    /// Abandons the request and returns its outcome so far.
    pub(super) fn abandon(mut self, why: &str) -> Result<Frame, CallError> {
        if let Ok(answer) = self.answer.try_recv() {
            return answer;
        }
        match lock(&self.state).take(self.id) {
            Some(Waiting { sent: None, .. }) => Err(CallError::NotSent(why.to_owned())),
            _ => Err(CallError::Lost(why.to_owned())),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        lock(&self.state).take(self.id);
    }
}

impl Live {
    /// Queues a request. Never waits.
    pub(super) fn send(&self, message: Message) -> Result<Exchange, CallError> {
        let bytes = message.bytes();
        let (answer, receiver) = oneshot::channel();
        let mut state = lock(&self.state);
        if let Some(why) = &state.dead {
            return Err(CallError::NotSent(why.clone()));
        }
        let full = state.waiting.len() >= self.requests_max
            || (!state.waiting.is_empty() && state.bytes + bytes > self.bytes_max);
        if full {
            return Err(CallError::NotSent(
                "too many requests in flight to the peer".to_owned(),
            ));
        }
        let mut id = state.next;
        // Ids wrap around, and an old request may still be waiting.
        while state.waiting.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        state.next = id.wrapping_add(1);
        state.bytes += bytes;
        state.waiting.insert(
            id,
            Waiting {
                answer,
                sent: None,
                bytes,
            },
        );
        // Send under the lock, so that requests are written in id order. If the task is gone, it
        // has marked the state as dead or is about to.
        if self.queue.send((id, message)).is_err() {
            state.take(id);
            return Err(CallError::NotSent("connection closed".to_owned()));
        }
        drop(state);
        Ok(Exchange {
            state: self.state.clone(),
            id,
            answer: receiver,
        })
    }

    pub(super) fn is_dead(&self) -> bool {
        lock(&self.state).dead.is_some()
    }

    fn takes_requests(&self) -> bool {
        let state = lock(&self.state);
        state.dead.is_none() && !state.is_retired
    }

    /// Closes the connection and fails all in-flight requests.
    pub(super) fn kill(&self, why: &str) {
        lock(&self.state).dead.get_or_insert_with(|| why.to_owned());
        // The task notices when it is woken: number 0 with no waiter is skipped.
        let _ = self.queue.send((0, Message::Call(bytes::Bytes::new())));
    }
}

impl Link {
    pub(super) fn new(
        ctx: Arc<Context>,
        kind: ConnKind,
        target: NodeId,
        addr: String,
    ) -> Arc<Self> {
        Arc::new(Link {
            ctx,
            kind,
            target,
            addr,
            slot: Mutex::new(Slot::Idle),
            failures: Throttle::new(FAILURE_LINES_PER_SECOND),
        })
    }

    /// For how long there has been a connection; `None` when there is none.
    pub(super) fn age(&self) -> Option<std::time::Duration> {
        match &*self.slot.locked() {
            Slot::Live(live) if !live.is_dead() => Some(live.since.elapsed()),
            _ => None,
        }
    }

    /// Where the peer is dialed.
    pub(super) fn addr(&self) -> String {
        let moved = self.ctx.gate.moved_to(self.target);
        moved.unwrap_or_else(|| self.addr.clone())
    }

    /// Returns the connection, opening it if needed. Dropping the future does not cancel the
    /// attempt, or a caller with a short timeout could never connect.
    pub(super) async fn live(self: &Arc<Self>) -> Result<Arc<Live>, CallError> {
        let receiver = {
            let mut slot = self.slot.locked();
            match &mut *slot {
                Slot::Live(live) if live.takes_requests() => return Ok(live.clone()),
                Slot::Connecting(callers) => {
                    // Drop the callers that have given up.
                    callers.retain(|caller| !caller.is_closed());
                    let (caller, receiver) = oneshot::channel();
                    callers.push(caller);
                    receiver
                }
                _ => {
                    let (caller, receiver) = oneshot::channel();
                    *slot = Slot::Connecting(vec![caller]);
                    let _io = self.ctx.io.enter();
                    env::spawn(self.clone().connect());
                    receiver
                }
            }
        };
        receiver.await.unwrap_or_else(|_| {
            Err(CallError::NotSent(
                "the connection attempt was cancelled".to_owned(),
            ))
        })
    }

    /// Sends one request and waits for its answer, without a deadline of its own.
    pub(super) async fn exchange(self: &Arc<Self>, message: Message) -> Result<Frame, CallError> {
        self.live().await?.send(message)?.answer().await
    }

    async fn connect(self: Arc<Self>) {
        let connected = self.establish().await;
        let (outcome, run) = match connected {
            Ok(conn) => {
                let (queue, requests) = mpsc::unbounded_channel();
                let state = Arc::new(Mutex::new(State {
                    dead: None,
                    is_retired: false,
                    next: 1,
                    waiting: BTreeMap::new(),
                    bytes: 0,
                    used: Instant::now(),
                    due_since: None,
                }));
                let limits = &self.ctx.limits;
                let live = Arc::new(Live {
                    queue,
                    state: state.clone(),
                    requests_max: limits.requests_in_flight_max,
                    bytes_max: limits.request_bytes_in_flight_max,
                    since: Instant::now(),
                });
                (Ok(live), Some((conn, state, requests)))
            }
            Err(error) => {
                if let Some(held_back) = self.failures.pass(error.to_string()) {
                    tracing::warn!(
                        peer = self.addr(),
                        node = format_args!("{:016x}", self.target),
                        kind = ?self.kind,
                        held_back,
                        %error,
                        "peer not connected"
                    );
                }
                (Err(error), None)
            }
        };
        let slot = match &outcome {
            Ok(live) => Slot::Live(live.clone()),
            Err(_) => Slot::Idle,
        };
        let before = std::mem::replace(&mut *self.slot.locked(), slot);
        if let Slot::Connecting(callers) = before {
            for caller in callers {
                let _ = caller.send(outcome.clone());
            }
        }
        drop(outcome);
        if let Some((conn, state, requests)) = run {
            let (ctx, addr, kind) = (self.ctx.clone(), self.addr(), self.kind);
            // From here on the connection lives only as long as the link has an owner.
            drop(self);
            let home = home(&ctx, kind).clone();
            let _home = home.enter();
            env::spawn(async move {
                let error = run_connection(&ctx, conn, &state, requests).await;
                match error {
                    WireError::Closed | WireError::Ended(_) => {
                        tracing::debug!(peer = addr, ?kind, %error, "connection ended");
                    }
                    _ => tracing::warn!(peer = addr, ?kind, %error, "connection lost"),
                }
                fail_all(&state, &error.to_string());
            });
        }
    }

    async fn establish(&self) -> Result<Conn, CallError> {
        connect(&self.ctx, self.kind, self.target, &self.addr()).await
    }
}

/// The runtime that serves an outgoing connection of this kind.
fn home(ctx: &Context, kind: ConnKind) -> &Handle {
    match kind {
        ConnKind::Append | ConnKind::Control => &ctx.raft,
        ConnKind::Request | ConnKind::Snapshot => &ctx.io,
    }
}

/// Connects and performs the handshake.
pub(super) async fn connect(
    ctx: &Context,
    kind: ConnKind,
    target: NodeId,
    addr: &str,
) -> Result<Conn, CallError> {
    Ok(handshake(ctx, kind, target, addr).await?.0)
}

/// As [`connect`], with the identity that the peer gave.
pub(super) async fn handshake(
    ctx: &Context,
    kind: ConnKind,
    target: NodeId,
    addr: &str,
) -> Result<(Conn, Welcome), CallError> {
    let mut connecting = ctx.net.connect(addr);
    // A socket wakes the runtime that created it.
    let connecting = poll_fn(|cx| {
        let _home = home(ctx, kind).enter();
        connecting.as_mut().poll(cx)
    });
    let stream = match timeout(ctx.limits.connect, connecting).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(CallError::NotSent(format!("connecting: {error}"))),
        Err(_) => return Err(CallError::NotSent("connecting took too long".to_owned())),
    };
    if let Err(error) = env::discard_unsent_at_close(&*stream) {
        return Err(CallError::NotSent(format!("connecting: {error}")));
    }
    match timeout(ctx.limits.handshake, dial(ctx, stream, kind, target)).await {
        Ok(Ok(connected)) => Ok(connected),
        Ok(Err(HandshakeError::Refused(refusal))) => Err(CallError::Refused(refusal)),
        Ok(Err(HandshakeError::Wire(error))) => {
            Err(CallError::NotSent(format!("handshake: {error}")))
        }
        Err(_) => Err(CallError::NotSent("handshake took too long".to_owned())),
    }
}

/// Fails all pending and future requests.
fn fail_all(state: &Mutex<State>, why: &str) {
    let waiting = {
        let mut state = lock(state);
        state.dead.get_or_insert_with(|| why.to_owned());
        state.bytes = 0;
        std::mem::take(&mut state.waiting)
    };
    for (_, waiting) in waiting {
        let error = match waiting.sent {
            Some(_) => CallError::Lost(why.to_owned()),
            None => CallError::NotSent(why.to_owned()),
        };
        let _ = waiting.answer.send(Err(error));
    }
}

async fn run_connection(
    ctx: &Context,
    conn: Conn,
    state: &Mutex<State>,
    mut requests: mpsc::UnboundedReceiver<(u32, Message)>,
) -> WireError {
    let Conn {
        mut reader,
        mut writer,
        hello,
        secret,
    } = conn;
    let limits = &ctx.limits;
    let frame_max = frame_limit(limits, hello.kind);

    let read = async {
        loop {
            match timeout(limits.silence / 4, reader.next()).await {
                Ok(Ok(frame)) => receive(state, frame)?,
                Ok(Err(error)) => return Err::<(), _>(error),
                Err(_) if reader.advances() => reset_silence(state),
                Err(_) => check_silence(ctx, state)?,
            }
        }
    };
    let write = async {
        let mut burst = Burst::default();
        loop {
            let Some(first) = requests.recv().await else {
                return Err::<(), _>(WireError::Ended("no longer needed"));
            };
            let mut next = Some(first);
            while let Some((id, message)) = next {
                encode(state, &mut burst, id, &message, hello.group, frame_max)?;
                next = match burst.bytes() < BURST_BYTES {
                    true => requests.try_recv().ok(),
                    false => None,
                };
            }
            if burst.bytes() > 0 {
                burst.write(&mut writer, limits.silence).await?;
            }
        }
    };
    let rotation = async {
        // Raft repeats a lost message, but the outcome of a lost request is unknown.
        if hello.kind == ConnKind::Request {
            secret.outdated().await;
            lock(state).is_retired = true;
        }
        secret.dropped().await
    };
    tokio::select! {
        biased;
        error = rotation => error,
        Err(error) = read => error,
        Err(error) = write => error,
    }
}

fn encode(
    state: &Mutex<State>,
    burst: &mut Burst,
    id: u32,
    message: &Message,
    group: u32,
    frame_max: usize,
) -> Result<(), WireError> {
    {
        let mut state = lock(state);
        if state.dead.is_some() {
            return Err(WireError::Ended("given up"));
        }
        let now = Instant::now();
        match state.waiting.get_mut(&id) {
            // The caller gave up before anything was written.
            None => return Ok(()),
            Some(waiting) => waiting.sent = Some(now),
        }
        state.used = now;
        state.due_since.get_or_insert(now);
    }
    let fits = burst.frame(message.kind(), 0, group, id, frame_max, |out| {
        message.encode(out)
    });
    if let Err(error) = fits
        && let Some(waiting) = lock(state).take(id)
    {
        let _ = waiting
            .answer
            .send(Err(CallError::NotSent(error.to_string())));
    }
    Ok(())
}

fn receive(state: &Mutex<State>, frame: Frame) -> Result<(), WireError> {
    let mut state = lock(state);
    let now = Instant::now();
    state.used = now;
    let answered = match frame.kind {
        KEEPALIVE => None,
        kind if frame.flags & FLAG_RESPONSE == 0 => return Err(WireError::Unexpected(kind)),
        // There is `None` when the caller gave up meanwhile.
        _ => state.take(frame.request),
    };
    let owes = state.waiting.values().any(|waiting| waiting.sent.is_some());
    state.due_since = owes.then_some(now);
    drop(state);
    match answered {
        Some(Waiting { sent: None, .. }) => {
            Err(Malformed("response to a request that was not sent yet").into())
        }
        Some(waiting) => {
            let _ = waiting.answer.send(Ok(frame));
            Ok(())
        }
        None => Ok(()),
    }
}

/// The body of a response.
///
/// # Errors
///
/// The peer responded with a failure, whose text is returned.
pub(super) fn body_of(frame: Frame) -> Result<bytes::Bytes, String> {
    if frame.flags & FLAG_FAILED == 0 {
        return Ok(frame.body);
    }
    Err(read_failure(frame.body).unwrap_or_else(|malformed| malformed.to_string()))
}

/// Encodes the text of a failure response, truncated to 512 bytes.
pub(super) fn put_failure(out: &mut Vec<u8>, text: &str) {
    crate::raft::codec::put_text(out, &text[..text.floor_char_boundary(512)]);
}

pub(super) fn read_failure(body: bytes::Bytes) -> Result<String, Malformed> {
    let mut r = Reader::new(body);
    let text = r.text("failure")?;
    r.finish("failure")?;
    Ok(text)
}

/// Restarts the silence timer, if it runs.
fn reset_silence(state: &Mutex<State>) {
    let mut state = lock(state);
    let now = Instant::now();
    state.used = now;
    if let Some(since) = &mut state.due_since {
        *since = now;
    }
}

fn check_silence(ctx: &Context, state: &Mutex<State>) -> Result<(), WireError> {
    let mut state = lock(state);
    let now = Instant::now();
    if let Some(since) = state.due_since {
        let silence = ctx.limits.silence;
        return match now.duration_since(since) >= silence {
            true => Err(WireError::Silent(silence)),
            false => Ok(()),
        };
    }
    if state.waiting.is_empty() && now.duration_since(state.used) >= ctx.limits.idle {
        // Under the lock, so that a concurrent request is not lost.
        state.dead = Some("closed as idle".to_owned());
        return Err(WireError::Ended("idle"));
    }
    Ok(())
}
