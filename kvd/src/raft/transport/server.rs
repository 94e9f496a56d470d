//! The accepting side: dispatches peer connections by kind.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kvd_core::lock::Locked as _;
use openraft::Raft;
use openraft::base::BoxStream;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::storage::RaftStateMachine;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::answers::Answers;
use super::client::AbortOnDrop;
use super::frame::{Frame, WireError};
use super::handshake::{Conn, HandshakeError, accept};
use super::message::{
    APPEND, Append, Appended, CALL, PRE_VOTE, TRANSFER, Transfer, Transferred, VOTE, put_appended,
    put_transferred, put_vote_response, read_append, read_transfer, read_vote_request,
};
use super::room::ConnectionRoom;
use super::transfer::Snapshot;
use super::{ConnKind, Context, Throttle, transfer};
use crate::env::{self, BoxFuture, Listener, Stream};
use crate::raft::snapshot::spool::{SnapshotData, SnapshotSink};
use crate::raft::{NodeId, TypeConfig, Vote};

/// The rate limit of log lines about refused or invalid connections.
const COMPLAINTS_PER_SECOND: u32 = 10;

/// Raft cannot accept a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PortError(pub String);

impl PortError {
    fn new(error: impl std::fmt::Display) -> Self {
        PortError(error.to_string())
    }
}

pub(super) type Handled<T> = BoxFuture<'static, Result<T, PortError>>;
pub(super) type Responses = BoxStream<'static, Result<Appended, PortError>>;

/// The transport's interface to this node's Raft.
pub trait RaftPort: Send + Sync {
    /// Handles a stream of appends and responds to each, in order, once it is durable. The
    /// responses end after the first failure.
    fn stream_append(&self, requests: BoxStream<'static, Append>) -> Responses;

    /// Handles a single append, which is a heartbeat.
    fn append(&self, request: Append) -> Handled<Appended>;

    /// Handles a vote request.
    fn vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>>;

    /// Handles a pre-vote, which changes no state.
    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>>;

    /// Handles a leadership transfer, to this node or another.
    fn transfer_leader(&self, request: Transfer) -> Handled<Transferred>;

    /// Installs a fully received snapshot and returns this node's vote.
    fn install(&self, vote: Vote, snapshot: Snapshot) -> Handled<Vote>;
}

impl<SM> RaftPort for Raft<TypeConfig, SM>
where
    SM: RaftStateMachine<TypeConfig, SnapshotData = SnapshotData>,
{
    fn stream_append(&self, requests: BoxStream<'static, Append>) -> Responses {
        Raft::stream_append(self, requests)
            .map(|answer| Ok(answer.map_err(PortError::new)?.map_err(Into::into)))
            .boxed()
    }

    fn append(&self, request: Append) -> Handled<Appended> {
        let raft = self.clone();
        Box::pin(async move {
            let appended = raft.append_entries(request).await.map_err(PortError::new)?;
            Ok(appended.map_err(Into::into))
        })
    }

    fn vote(&self, mut request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        let raft = self.clone();
        Box::pin(async move {
            // A transfer overrides only the lease of the leader that asked for it. The request has
            // that leader's term, and a term has one leader.
            if let Some(leader) = &mut request.leadership_transfer_from {
                let own_vote = raft.with_raft_state(|state| *state.vote_ref());
                let own_vote = own_vote.await.map_err(PortError::new)?;
                leader.leader_id.voted_for = own_vote.leader_id.voted_for;
            }
            raft.vote(request).await.map_err(PortError::new)
        })
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        let raft = self.clone();
        Box::pin(async move { raft.pre_vote(request).await.map_err(PortError::new) })
    }

    fn transfer_leader(&self, request: Transfer) -> Handled<Transferred> {
        let raft = self.clone();
        Box::pin(async move {
            raft.handle_transfer_leader(request)
                .await
                .map_err(PortError::new)
        })
    }

    fn install(&self, vote: Vote, snapshot: Snapshot) -> Handled<Vote> {
        let raft = self.clone();
        Box::pin(async move {
            let installed = raft.install_full_snapshot(vote, snapshot).await;
            installed
                .map(|response| response.vote)
                .map_err(PortError::new)
        })
    }
}

/// The transport's reference to this node's Raft, which may be absent or replaced at run time.
#[derive(Clone, Default)]
pub struct RaftSlot(Arc<Slot>);

#[derive(Default)]
struct Slot {
    port: RwLock<Option<Arc<dyn RaftPort>>>,
    /// The term of the leader that was last heard, and when.
    heard: Mutex<Option<(u64, Instant)>>,
}

impl RaftSlot {
    /// Uses this Raft from now on; with `None` peers are told that the node is not ready.
    /// Connections that were made before should be dropped with [`Service::disconnect`].
    pub fn set(&self, port: Option<Arc<dyn RaftPort>>) {
        *self.0.port.write().expect("no panic while held") = port;
        *self.0.heard.locked() = None;
    }

    fn get(&self) -> Option<Arc<dyn RaftPort>> {
        self.0.port.read().expect("no panic while held").clone()
    }

    fn hear(&self, append: &Append) {
        let heard = (append.vote.leader_id.term, Instant::now());
        *self.0.heard.locked() = Some(heard);
    }

    /// When the last heartbeat or entry arrived from the leader of `term`.
    pub fn heard(&self, term: u64) -> Option<Instant> {
        let heard = *self.0.heard.locked();
        heard.filter(|(of, _)| *of == term).map(|(_, at)| at)
    }
}

/// The sender of a request, from its handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The node.
    pub node: NodeId,
    /// Its cluster; 0 when it belongs to none.
    pub cluster: u128,
    /// Its name.
    pub name: String,
    /// Where peers reach it.
    pub addr: String,
    /// The feature level that it offers.
    pub feature_level: u32,
}

/// Handles requests other than Raft's messages.
pub trait RequestHandler: Send + Sync {
    /// Handles one request. A connection's requests run concurrently, and are cancelled when it
    /// closes. Must not block the thread.
    fn handle(&self, from: PeerIdentity, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// As [`Self::handle`], with the number of the request's connection. A later connection has a
    /// higher number. `None` closes the connection.
    #[doc(hidden)]
    fn handle_on(
        &self,
        _connection: u64,
        from: PeerIdentity,
        request: Bytes,
    ) -> BoxFuture<'static, Option<Bytes>> {
        self.handle(from, request).map(Some).boxed()
    }
}

/// The handlers for peer connections.
pub struct Service {
    ctx: Arc<Context>,
    raft: RaftSlot,
    requests: Arc<dyn RequestHandler>,
    sink: Arc<dyn SnapshotSink>,
    snapshots: Arc<Semaphore>,
    /// Changing this closes all connections.
    generation: watch::Sender<u64>,
    next_connection: AtomicU64,
    complaints: Throttle,
}

impl Service {
    /// Peers' messages go to `raft`, their requests to `requests`, their snapshots to `sink`.
    pub fn new(
        ctx: Arc<Context>,
        raft: RaftSlot,
        requests: Arc<dyn RequestHandler>,
        sink: Arc<dyn SnapshotSink>,
    ) -> Arc<Self> {
        Arc::new(Service {
            snapshots: Arc::new(Semaphore::new(ctx.limits.snapshots_in_max)),
            ctx,
            raft,
            requests,
            sink,
            generation: watch::Sender::new(0),
            next_connection: AtomicU64::new(0),
            complaints: Throttle::new(COMPLAINTS_PER_SECOND),
        })
    }

    /// Closes all incoming connections. Peers that reconnect must pass the gate again.
    pub fn disconnect(&self) {
        self.generation.send_modify(|generation| *generation += 1);
    }

    /// The number of incoming connections.
    pub fn connections(&self) -> usize {
        self.generation.receiver_count()
    }
}

/// Accepts peers until `stop` is ready, then ends their connections and waits until the last is
/// closed. Connections are served on the runtime of the context.
pub async fn serve(
    service: Arc<Service>,
    mut listener: Box<dyn Listener>,
    stop: impl Future<Output = ()>,
) {
    let room = Arc::new(ConnectionRoom::new(service.ctx.limits.connections_max));
    // Unfinished handshakes, oldest first. Dropping a sender ends its connection.
    let mut handshakes = VecDeque::<oneshot::Sender<()>>::new();
    let mut stop = std::pin::pin!(stop);
    loop {
        let accepted = async {
            let permit = room.reserve().await;
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            biased;
            () = &mut stop => break,
            accepted = accepted => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                // Keep a slot free, so that idle strangers cannot lock peers out.
                handshakes.retain(|handshake| !handshake.is_closed());
                if room.is_full() {
                    handshakes.pop_front();
                }
                let (keep, evicted) = oneshot::channel();
                handshakes.push_back(keep);
                let service = service.clone();
                let room = room.clone();
                let generation = service.generation.subscribe();
                let io = service.ctx.io.clone();
                let _entered = io.enter();
                env::spawn(connection(
                    service, stream, peer, generation, room, permit, evicted,
                ));
            }
            Err(error) => {
                // The listener has already backed off; the next attempt may succeed.
                if let Some(held_back) = service.complaints.pass(error.to_string()) {
                    tracing::warn!(%error, held_back, "accepting a peer failed");
                }
            }
        }
    }
    drop(listener);
    service.disconnect();
    let _ = timeout(service.ctx.limits.silence, room.emptied()).await;
}

async fn connection(
    service: Arc<Service>,
    stream: Stream,
    peer: String,
    mut generation: watch::Receiver<u64>,
    room: Arc<ConnectionRoom>,
    permit: OwnedSemaphorePermit,
    evicted: oneshot::Receiver<()>,
) {
    let (peer, permit) = (&*peer, Arc::new(permit));
    // Before the handshake, so that the peer cannot have replaced the connection after using it.
    let number = service.next_connection.fetch_add(1, Relaxed);
    let serve = async {
        let limits = &service.ctx.limits;
        let accepted = tokio::select! {
            biased;
            accepted = timeout(limits.handshake, accept(&service.ctx, stream)) => accepted,
            _ = evicted => return Err(WireError::Ended("evicted during the handshake").into()),
        };
        let conn = match accepted {
            Ok(conn) => conn?,
            Err(_) => return Err(WireError::Silent(limits.handshake).into()),
        };
        if conn.hello.sender.cluster == service.ctx.gate.identity().cluster {
            room.count_member(conn.hello.sender.node, &permit);
        }
        let secret = conn.secret.clone();
        match conn.hello.kind {
            ConnKind::Append | ConnKind::Control | ConnKind::Request => {
                let (own, permit) = (service.clone(), permit.clone());
                let served = async move {
                    let _permit = permit;
                    match conn.hello.kind {
                        ConnKind::Append => serve_appends(&own, conn).await,
                        _ => serve_requests(&own, conn, number).await,
                    }
                };
                secret
                    .while_accepted(on_raft(&service.ctx.raft, served))
                    .await?;
            }
            ConnKind::Snapshot => {
                let (raft, sink) = (service.raft.get(), service.sink.clone());
                let received =
                    transfer::receive(&service.ctx, conn, raft, sink, service.snapshots.clone());
                secret.while_accepted(received).await?;
            }
        }
        Ok::<(), HandshakeError>(())
    };
    let ended = tokio::select! {
        biased;
        _ = generation.changed() => Ok(()),
        ended = serve => ended,
    };
    let Err(error) = ended else { return };
    match &error {
        HandshakeError::Wire(WireError::Closed) => {
            tracing::debug!(peer, "peer closed its connection");
        }
        HandshakeError::Wire(wire) if !wire.is_violation() => {
            tracing::debug!(peer, %error, "peer's connection ended");
        }
        _ => {
            // Ignore the port, which differs for each connection.
            let host = kvd_core::address::split_port(peer).map_or(peer, |(host, _)| host);
            if let Some(held_back) = service.complaints.pass(format!("{host} {error}")) {
                tracing::warn!(peer, held_back, %error, "peer's connection closed");
            }
        }
    }
}

/// Serves a connection on Raft's runtime until this future is dropped.
async fn on_raft(
    raft: &Handle,
    serve: impl Future<Output = Result<(), WireError>> + Send + 'static,
) -> Result<(), WireError> {
    let (ended, end) = oneshot::channel();
    let task = {
        let _raft = raft.enter();
        // The receiver may have been dropped.
        env::spawn(async move { drop(ended.send(serve.await)) })
    };
    let _abort = AbortOnDrop(task.abort_handle());
    end.await
        .unwrap_or(Err(WireError::Ended("its task has ended")))
}

async fn serve_appends(service: &Service, conn: Conn) -> Result<(), WireError> {
    let limits = &service.ctx.limits;
    let (hello, mut reader) = (conn.hello, conn.reader);
    let mut out = Answers::new(conn.writer, &hello, limits);
    // One append stream at a time. It ends at the first failure, and the peer then starts another.
    let mut stream: Option<AppendStream> = None;
    // The id and size of each request that awaits a response.
    let mut owed: VecDeque<(u32, usize)> = VecDeque::new();
    let mut owed_bytes = 0;
    loop {
        let room = owed.len() < limits.appends_in_flight_max
            && (owed.is_empty() || owed_bytes < limits.append_bytes_in_flight_max);
        tokio::select! {
            biased;
            answer = async { stream.as_mut().expect("checked").answers.next().await },
                if stream.is_some() && !owed.is_empty() =>
            {
                let mut answer = answer;
                // Send all ready responses in one write.
                while let Some((id, bytes)) = owed.pop_front() {
                    owed_bytes -= bytes;
                    let goes_on = match &answer {
                        Some(Ok(appended)) => {
                            out.put(APPEND, id, |out| put_appended(out.own(), appended))?;
                            appended.is_ok()
                        }
                        Some(Err(error)) => {
                            out.fail(APPEND, id, &error.0)?;
                            false
                        }
                        None => {
                            out.fail(APPEND, id, "raft stopped")?;
                            false
                        }
                    };
                    if !goes_on {
                        // The peer abandons the appends after a failed one.
                        stream = None;
                        let failed = std::mem::take(&mut owed);
                        owed_bytes = 0;
                        for (id, _) in failed {
                            out.fail(APPEND, id, "an append before it failed")?;
                        }
                        break;
                    }
                    let next = stream.as_mut().expect("it goes on").answers.next();
                    match (owed.is_empty() || out.is_full(), next.now_or_never()) {
                        (false, Some(ready)) => answer = ready,
                        _ => break,
                    }
                }
                out.flush().await?;
            }
            frame = reader.next(), if room => {
                let frame = frame?;
                if !out.is_request(&frame)? {
                    continue;
                }
                if frame.kind != APPEND || frame.flags != 0 {
                    return Err(WireError::Unexpected(frame.kind));
                }
                let bytes = frame.body.len();
                let request = read_append(frame.body, hello.sender.node)?;
                service.raft.hear(&request);
                if stream.is_none() {
                    stream = service.raft.get().map(|port| AppendStream::new(&*port, limits.appends_in_flight_max));
                }
                match &stream {
                    Some(stream) => {
                        if !request.entries.is_empty() && !service.ctx.gate.has_room(bytes) {
                            return Err(WireError::Ended("the disk is full"));
                        }
                        owed.push_back((frame.request, bytes));
                        owed_bytes += bytes;
                        // The channel has room for all appends in flight. A closed stream shows in
                        // its next response.
                        let _ = stream.requests.try_send(request);
                    }
                    None => {
                        out.fail(APPEND, frame.request, "not ready")?;
                        out.flush().await?;
                    }
                }
            }
            _ = out.ticks.tick() => out.keep_alive(reader.advances(), !owed.is_empty()).await?,
        }
    }
}

struct AppendStream {
    requests: mpsc::Sender<Append>,
    answers: Responses,
}

impl AppendStream {
    fn new(port: &dyn RaftPort, room: usize) -> Self {
        let (requests, receiver) = mpsc::channel(room);
        let requests_stream = stream::unfold(receiver, async |mut receiver| {
            let request = receiver.recv().await?;
            Some((request, receiver))
        });
        AppendStream {
            requests,
            answers: port.stream_append(Box::pin(requests_stream)),
        }
    }
}

/// The body of the response on a control or request connection, or the text of its failure. `None`
/// closes the connection.
type Answer = Result<Option<Bytes>, String>;

async fn serve_requests(service: &Service, conn: Conn, number: u64) -> Result<(), WireError> {
    let limits = &service.ctx.limits;
    let (hello, mut reader) = (conn.hello, conn.reader);
    let control = hello.kind == ConnKind::Control;
    let mut out = Answers::new(conn.writer, &hello, limits);
    let sender = hello.sender;
    let from = PeerIdentity {
        node: sender.node,
        cluster: sender.cluster,
        name: sender.name,
        addr: sender.addr,
        feature_level: sender.feature_level,
    };
    let mut working = FuturesUnordered::new();
    let mut working_bytes = 0;
    loop {
        let room = working.len() < limits.requests_in_flight_max
            && (working.is_empty() || working_bytes < limits.request_bytes_in_flight_max);
        tokio::select! {
            biased;
            Some(done) = working.next(), if !working.is_empty() => {
                let mut next = Some(done);
                while let Some((kind, id, bytes, answer)) = next {
                    working_bytes -= bytes;
                    put_answer(&mut out, kind, id, answer)?;
                    next = match out.is_full() {
                        true => None,
                        false => working.next().now_or_never().flatten(),
                    };
                }
                out.flush().await?;
            }
            frame = reader.next(), if room => {
                let frame = frame?;
                if !out.is_request(&frame)? {
                    continue;
                }
                let (kind, id, bytes) = (frame.kind, frame.request, frame.body.len());
                let answer = match control {
                    true => control_answer(service, frame, from.node)?,
                    false if kind == CALL && frame.flags == 0 => {
                        let answer = service.requests.handle_on(number, from.clone(), frame.body);
                        answer.map(Ok).boxed()
                    }
                    false => return Err(WireError::Unexpected(kind)),
                };
                working_bytes += bytes;
                working.push(answer.map(move |answer| (kind, id, bytes, answer)));
            }
            _ = out.ticks.tick() => out.keep_alive(reader.advances(), !working.is_empty()).await?,
        }
    }
}

fn put_answer(out: &mut Answers<'_>, kind: u8, id: u32, answer: Answer) -> Result<(), WireError> {
    let put = match &answer {
        Ok(Some(body)) => out.put(kind, id, |out| out.put(body)),
        Ok(None) => return Err(WireError::Ended("a later connection has replaced it")),
        Err(text) => return out.fail(kind, id, text),
    };
    match put {
        // Fail the request if its response is too large, so that the caller does not wait forever.
        Err(error @ WireError::TooLong { .. }) => out.fail(kind, id, &error.to_string()),
        put => put,
    }
}

/// Dispatches a frame of a control connection.
fn control_answer(
    service: &Service,
    frame: Frame,
    sender: NodeId,
) -> Result<BoxFuture<'static, Answer>, WireError> {
    if frame.flags != 0 {
        return Err(WireError::Unexpected(frame.kind));
    }
    let port = service.raft.get().ok_or("not ready");
    fn answer<T: Send + 'static>(
        port: Result<Arc<dyn RaftPort>, &'static str>,
        ask: impl FnOnce(&dyn RaftPort) -> Handled<T>,
        encode: impl FnOnce(&mut Vec<u8>, &T) + Send + 'static,
    ) -> BoxFuture<'static, Answer> {
        let asked = port.map(|port| ask(&*port));
        Box::pin(async move {
            let response = asked?.await.map_err(|error| error.0)?;
            let mut body = Vec::new();
            encode(&mut body, &response);
            Ok(Some(body.into()))
        })
    }
    Ok(match frame.kind {
        APPEND => {
            let request = read_append(frame.body, sender)?;
            service.raft.hear(&request);
            answer(port, |port| port.append(request), put_appended)
        }
        VOTE => {
            let request = read_vote_request(frame.body, sender)?;
            answer(port, |port| port.vote(request), put_vote_response)
        }
        PRE_VOTE => {
            let request = read_vote_request(frame.body, sender)?;
            answer(port, |port| port.pre_vote(request), put_vote_response)
        }
        TRANSFER => {
            let request = read_transfer(frame.body, sender)?;
            answer(port, |port| port.transfer_leader(request), put_transferred)
        }
        kind => return Err(WireError::Unexpected(kind)),
    })
}
