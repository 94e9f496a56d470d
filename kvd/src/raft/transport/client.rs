//! The dialing side: openraft's network, and requests between nodes.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use kvd_core::lock::Locked as _;
use kvd_core::planted;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::acknowledged::Acknowledged;
use super::link::{CallError, Exchange, Link, Live, body_of, handshake};
use super::message::{
    self, Message, entry_bytes, read_appended, read_transferred, read_vote_response,
};
use super::{ConnKind, Context, Identity, transfer};
use crate::env;
use crate::raft::codec::Malformed;
use crate::raft::snapshot::spool::SnapshotData;
use crate::raft::{LogId, Member, NodeId, Standing, TypeConfig, Vote};

/// Unused links are dropped beyond this number, which exceeds the members of all shards together.
const SPARE_LINKS_MAX: usize = 1024;

/// How long a commit index update waits to piggyback on the next entries. Sent alone, it costs each
/// member as much as an entry.
const COMMIT_UPDATE_DELAY: Duration = Duration::from_millis(2);

/// How late a vote or the answer to a heartbeat may come, for a slow disk or a distant peer. openraft
/// still counts it. A dead peer is noticed much sooner, by the silence of its connection.
const LATE_ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// Shared links, by peer, address and purpose.
#[derive(Clone)]
struct Links {
    ctx: Arc<Context>,
    shared: Arc<Mutex<BTreeMap<(NodeId, String, ConnKind), Arc<Link>>>>,
}

impl Links {
    fn new(ctx: Arc<Context>) -> Self {
        Links {
            ctx,
            shared: Arc::new(Mutex::new(BTreeMap::new())),
        }
    }

    fn get(&self, kind: ConnKind, target: NodeId, addr: &str) -> Arc<Link> {
        let mut shared = self.shared.locked();
        if shared.len() > SPARE_LINKS_MAX {
            shared.retain(|_, link| Arc::strong_count(link) > 1);
        }
        let key = (target, addr.to_owned(), kind);
        shared
            .entry(key)
            .or_insert_with(|| Link::new(self.ctx.clone(), kind, target, addr.to_owned()))
            .clone()
    }

    fn clear(&self) {
        self.shared.locked().clear();
    }
}

/// Makes openraft's connections to the other members.
#[derive(Clone)]
pub struct Peers {
    links: Links,
    standing: Arc<Standing>,
}

impl Peers {
    /// Connects through `ctx`. A commit index is recorded in `standing` before it is sent to a
    /// peer.
    pub fn new(ctx: Arc<Context>, standing: Arc<Standing>) -> Self {
        Peers {
            links: Links::new(ctx),
            standing,
        }
    }

    fn conn(&self, purpose: Purpose, target: NodeId, member: &Member) -> PeerConn {
        let ctx = self.links.ctx.clone();
        let addr = &member.raft_addr;
        PeerConn {
            own: ctx.gate.identity().node,
            target,
            purpose,
            control: self.links.get(ConnKind::Control, target, addr),
            append: Link::new(ctx.clone(), ConnKind::Append, target, addr.clone()),
            standing: self.standing.clone(),
            acknowledged: Acknowledged::new(member.name.clone()),
            ctx,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerConn;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerConn {
        self.conn(Purpose::Replication, target, node)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> PeerConn {
        self.conn(Purpose::Heartbeat, target, node)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> PeerConn {
        self.conn(Purpose::Snapshot, target, node)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Replication,
    Heartbeat,
    Snapshot,
}

/// openraft's connection to one other member.
///
/// Control messages share the node's one connection to that member. Each `PeerConn` lazily opens
/// its own connection for appends.
pub struct PeerConn {
    ctx: Arc<Context>,
    own: NodeId,
    target: NodeId,
    purpose: Purpose,
    control: Arc<Link>,
    append: Arc<Link>,
    standing: Arc<Standing>,
    acknowledged: Acknowledged,
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        // openraft backs off before it retries these.
        CallError::NotSent(_) | CallError::Refused(_) => Unreachable::from_string(error).into(),
        CallError::Lost(_) => NetworkError::from_string(error).into(),
    }
}

fn malformed(error: Malformed) -> RPCError<TypeConfig> {
    NetworkError::new(&error).into()
}

/// The error for a peer that is starting, stopping or has failed.
fn unable(text: String) -> RPCError<TypeConfig> {
    Unreachable::from_string(format!("peer: {text}")).into()
}

impl PeerConn {
    /// Sends one small request and waits for its response.
    async fn control(
        &self,
        message: Message,
        action: RPCTypes,
        limit: Duration,
    ) -> RpcResult<Bytes> {
        match timeout(limit, self.control.exchange(message)).await {
            Ok(answer) => body_of(answer.map_err(rpc_error)?).map_err(unable),
            Err(_) => {
                let (id, target) = (self.own, self.target);
                Err(Timeout {
                    action,
                    id,
                    target,
                    timeout: limit,
                }
                .into())
            }
        }
    }
}

/// Records the commit index that a peer is about to learn.
fn note_committed(standing: &Standing, request: &AppendEntriesRequest<TypeConfig>) {
    if let Some(id) = request.leader_commit {
        standing.note_committed(id);
    }
}

/// The log id before an append, and its last one.
fn range_of(request: &AppendEntriesRequest<TypeConfig>) -> (Option<LogId>, Option<LogId>) {
    let prev = request.prev_log_id;
    (
        prev,
        request.entries.last().map(|entry| entry.log_id).or(prev),
    )
}

impl RaftNetworkV2<TypeConfig> for PeerConn {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let (prev, last) = range_of(&rpc);
        note_committed(&self.standing, &rpc);
        let limit = option.hard_ttl() + LATE_ANSWER_TIME_MAX;
        let body = self
            .control(Message::Append(rpc), RPCTypes::AppendEntries, limit)
            .await?;
        let result = read_appended(body, prev.as_ref(), last.as_ref()).map_err(malformed)?;
        // A heartbeat names the last entry that the peer has acknowledged.
        self.acknowledged.check(&Ok(prev));
        self.acknowledged.check(&result);
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Heartbeat {
            return stream_append_sequential(self, input, option);
        }
        let pipeline = Pipeline {
            link: self.append.clone(),
            wanted: self.standing.news_wanted(),
            standing: self.standing.clone(),
            live: None,
            input: Some(input),
            sent: None,
            held: None,
            in_flight: VecDeque::new(),
            bytes: 0,
            ended: false,
        };
        let (appends_max, bytes_max) = (
            self.ctx.limits.appends_in_flight_max,
            self.ctx.limits.append_bytes_in_flight_max,
        );
        let answers = stream::unfold(pipeline, move |mut pipeline| async move {
            let answer = pipeline.next(appends_max, bytes_max).await?;
            Some((answer, pipeline))
        });
        let answers = answers.inspect(|answer| {
            if let Ok(result) = answer {
                self.acknowledged.check(result);
            }
        });
        Box::pin(async move { Ok(Box::pin(answers) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let limit = option.hard_ttl() + LATE_ANSWER_TIME_MAX;
        let body = self
            .control(Message::Vote(rpc), RPCTypes::Vote, limit)
            .await?;
        read_vote_response(body).map_err(malformed)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        if !self.standing.may_campaign() {
            return Err(Unreachable::from_string("this node does not campaign now").into());
        }
        if planted!("own_vote") {
            self.standing.promises().forget();
        }
        let body = self
            .control(Message::PreVote(rpc), RPCTypes::PreVote, option.hard_ttl())
            .await?;
        read_vote_response(body).map_err(malformed)
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        // The message releases its receiver from its promise.
        if !planted!("leased_transfer") {
            let term = req.from_leader().leader_id.term;
            self.standing.promises().end_leases(term);
        }
        let body = self
            .control(
                Message::Transfer(req),
                RPCTypes::TransferLeader,
                option.hard_ttl(),
            )
            .await?;
        read_transferred(body).map_err(malformed)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (ctx, target) = (self.ctx.clone(), self.target);
        let addr = self.append.addr();
        // Read files on the I/O runtime, not on the caller's.
        let (outcome, answer) = oneshot::channel();
        let task = {
            let _io = self.ctx.io.enter();
            env::spawn(async move {
                let sent = transfer::send(&ctx, target, &addr, vote, snapshot).await;
                let _ = outcome.send(sent);
            })
        };
        // Abort the transfer when this future ends or is dropped.
        let _abort = AbortOnDrop(task.abort_handle());
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            answer = answer => match answer {
                Ok(Ok(vote)) => Ok(SnapshotResponse::new(vote)),
                Ok(Err(error)) => Err(rpc_error(error).into()),
                Err(_) => Err(NetworkError::from_string("snapshot task ended").into()),
            },
        }
    }
}

/// Aborts a task on drop.
pub(super) struct AbortOnDrop(pub(super) tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Appends in flight to one peer, over one connection, answered in order.
struct Pipeline<S> {
    link: Arc<Link>,
    standing: Arc<Standing>,
    /// Signals that a read on a peer waits for the commit index.
    wanted: watch::Receiver<()>,
    live: Option<Arc<Live>>,
    input: Option<S>,
    /// The last entry that was sent.
    sent: Option<LogId>,
    /// A delayed commit index update and its deadline. An earlier append replaces it.
    held: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    in_flight: VecDeque<InFlight>,
    bytes: usize,
    ended: bool,
}

struct InFlight {
    exchange: Exchange,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
}

impl<S> Pipeline<S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Sends queued appends, within the limits, until the next response arrives.
    async fn next(
        &mut self,
        appends_max: usize,
        bytes_max: usize,
    ) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        while !self.ended {
            let room = self.in_flight.len() < appends_max
                && (self.in_flight.is_empty() || self.bytes < bytes_max);
            let Pipeline {
                input,
                in_flight,
                held,
                wanted,
                ..
            } = &mut *self;
            let until = held.as_ref().map(|(_, until)| *until);
            let event = tokio::select! {
                biased;
                answer = async { in_flight.front_mut().expect("checked").exchange.answer().await },
                    if !in_flight.is_empty() => Event::Answer(answer),
                request = async { input.as_mut().expect("checked").next().await },
                    if room && input.is_some() => Event::Input(request),
                () = async { sleep_until(until.expect("checked")).await },
                    if room && until.is_some() => Event::CommitUpdate,
                Ok(()) = wanted.changed(), if room && until.is_some() => Event::CommitUpdate,
                else => return None,
            };
            let request = match event {
                Event::Input(Some(request)) => {
                    let follows = |last: LogId| request.prev_log_id == Some(last);
                    if request.entries.is_empty() && self.sent.is_some_and(follows) {
                        let until = until.unwrap_or_else(|| Instant::now() + COMMIT_UPDATE_DELAY);
                        if self.held.is_none() {
                            self.wanted.mark_unchanged();
                        }
                        self.held = Some((request, until));
                        continue;
                    }
                    // This append supersedes the delayed update.
                    self.held = None;
                    request
                }
                Event::Input(None) => {
                    self.input = None;
                    match self.held.take() {
                        Some((update, _)) => update,
                        None => continue,
                    }
                }
                Event::CommitUpdate => self.held.take().expect("waited for").0,
                Event::Answer(answer) => {
                    let sent = self.in_flight.pop_front().expect("its answer is here");
                    self.bytes -= sent.bytes;
                    let result = answer.map_err(rpc_error).and_then(|frame| {
                        let body = body_of(frame).map_err(unable)?;
                        read_appended(body, sent.prev.as_ref(), sent.last.as_ref())
                            .map_err(malformed)
                    });
                    // After a failure or a partial append, openraft restarts from the peer's
                    // position.
                    self.ended = !matches!(&result, Ok(Ok(matched)) if *matched == sent.last);
                    return Some(result);
                }
            };
            if let Err(error) = self.send(request).await {
                self.ended = true;
                return Some(Err(rpc_error(error)));
            }
        }
        None
    }

    async fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Result<(), CallError> {
        if self.standing.has_abdicated(request.vote.leader_id.term) {
            return Err(CallError::NotSent("this node has abdicated".to_owned()));
        }
        let (prev, last) = range_of(&request);
        let bytes = request.entries.iter().map(entry_bytes).sum();
        let live = match &self.live {
            // A new connection could overtake the appends in flight.
            Some(live) if !self.in_flight.is_empty() || !live.is_dead() => live.clone(),
            _ => self.link.live().await?,
        };
        let entries = !request.entries.is_empty();
        note_committed(&self.standing, &request);
        let exchange = live.send(Message::Append(request))?;
        self.live = Some(live);
        if entries {
            self.sent = last;
        }
        self.bytes += bytes;
        self.in_flight.push_back(InFlight {
            exchange,
            prev,
            last,
            bytes,
        });
        Ok(())
    }
}

enum Event {
    Answer(Result<super::frame::Frame, CallError>),
    Input(Option<AppendEntriesRequest<TypeConfig>>),
    CommitUpdate,
}

impl<S> Drop for Pipeline<S> {
    fn drop(&mut self) {
        // The next stream must not overlap with this one's in-flight requests at the peer.
        if !self.in_flight.is_empty()
            && let Some(live) = &self.live
        {
            live.kill("append stream ended early");
        }
    }
}

/// A client for kvd's own requests between nodes, as opposed to Raft's.
#[derive(Clone)]
pub struct RequestClient {
    links: Links,
}

impl RequestClient {
    /// Connects through `ctx`.
    pub fn new(ctx: Arc<Context>) -> Self {
        RequestClient {
            links: Links::new(ctx),
        }
    }

    /// Sends a request to the node `target` (0: any node) at `addr`. Requests to one peer share a
    /// connection and are unordered.
    ///
    /// # Errors
    ///
    /// With [`CallError::NotSent`] or [`CallError::Refused`], the peer has not seen the request.
    /// With [`CallError::Lost`], it may have executed it.
    pub async fn call(
        &self,
        target: NodeId,
        addr: &str,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, CallError> {
        let late = tokio::time::Instant::now() + deadline;
        let link = self.links.get(ConnKind::Request, target, addr);
        let live = match tokio::time::timeout_at(late, link.live()).await {
            Ok(live) => live?,
            Err(_) => return Err(CallError::NotSent("no connection in time".to_owned())),
        };
        let mut exchange = live.send(Message::Call(request))?;
        let answer = match tokio::time::timeout_at(late, exchange.answer()).await {
            Ok(answer) => answer,
            Err(_) => exchange.abandon("no answer in time"),
        };
        let frame = answer?;
        if frame.kind != message::CALL {
            return Err(CallError::Lost("unexpected kind of response".to_owned()));
        }
        body_of(frame).map_err(CallError::Lost)
    }

    /// Opens the connection to `target` at `addr`, unless it is open.
    pub(crate) async fn connect(&self, target: NodeId, addr: &str) -> Result<(), CallError> {
        self.links
            .get(ConnKind::Request, target, addr)
            .live()
            .await
            .map(drop)
    }

    /// The present identity of `target` (0: any node) at `addr`, from a new handshake.
    pub(crate) async fn identify(&self, target: NodeId, addr: &str) -> Result<Identity, CallError> {
        let connected = handshake(&self.links.ctx, ConnKind::Request, target, addr);
        Ok(connected.await?.1)
    }

    /// For how long there has been a connection to `target` at `addr`; `None` when there is none.
    pub fn connected_for(&self, target: NodeId, addr: &str) -> Option<Duration> {
        let shared = self.links.shared.locked();
        let key = (target, addr.to_owned(), ConnKind::Request);
        shared.get(&key)?.age()
    }

    /// Makes the next call to `target` at `addr` open a new connection. Running calls continue.
    pub(crate) fn redial(&self, target: NodeId, addr: &str) {
        let mut shared = self.links.shared.locked();
        shared.remove(&(target, addr.to_owned(), ConnKind::Request));
    }

    /// Drops all connections after this node has changed its identity. The next call reconnects.
    pub fn disconnect(&self) {
        self.links.clear();
    }
}
