//! Transport tests with two endpoints in one process, over loopback TCP and an in-memory network.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kvd_core::keyspace::View;
use openraft::base::BoxStream;
use openraft::errors::{ClientWriteError, RPCError, RaftError};
use openraft::network::RPCOption;
use openraft::raft::*;
use openraft::type_config::alias::SnapshotOf;
use openraft::{RaftNetworkFactory as _, RaftNetworkV2 as _};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::frame::{Burst, FrameReader, HEAD_BYTES, parse};
use super::message::{Append, Appended, Transfer, Transferred};
use super::server::{Handled, Responses};
use super::transfer::Snapshot;
use super::*;
use crate::data_dir::incarnation::Incarnations;
use crate::env::{self, BoxFuture, Listener, Random, Stream, Tcp};
use crate::raft::apply::suite_tests::machine;
use crate::raft::fixtures::{entry_of, group, log_over, stamp};
use crate::raft::log::{Hold, MemoryJournal};
use crate::raft::snapshot::spool::{
    SnapshotData, SnapshotMeta, SnapshotSink, SnapshotSource, Spool, SpoolWriter,
};
use crate::raft::{Member, NodeId, Proposal, Standing, TypeConfig, Vote, entry, log_id};

const CLIENT: NodeId = 7;
const SERVER: NodeId = 9;
const PATIENCE: Duration = Duration::from_secs(20);

/// Long enough for the stalls of a busy machine. A test of this timeout pauses the clock, unless the
/// test waits for another thread.
const SILENCE: Duration = Duration::from_secs(5);

type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// In-process connections that fail like sockets: each end notices when the other closes.
struct MemoryNet {
    listeners: Mutex<HashMap<String, mpsc::UnboundedSender<Stream>>>,
    next: AtomicUsize,
    buffer_bytes: usize,
}

impl Default for MemoryNet {
    fn default() -> Self {
        MemoryNet {
            listeners: Mutex::default(),
            next: AtomicUsize::new(0),
            buffer_bytes: 16 * 1024,
        }
    }
}

struct MemoryListener(String, mpsc::UnboundedReceiver<Stream>);

impl Listener for MemoryListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async {
            let stream = self.1.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok((stream, "memory".to_owned()))
        })
    }

    fn local_addr(&self) -> String {
        self.0.clone()
    }
}

impl Net for MemoryNet {
    fn bind<'a>(&'a self, _addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let addr = format!("memory:{}", self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listeners.lock().unwrap().insert(addr.clone(), sender);
        let listener: Box<dyn Listener> = Box::new(MemoryListener(addr, receiver));
        Box::pin(async { Ok(listener) })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let (ours, theirs) = tokio::io::duplex(self.buffer_bytes);
        let listeners = self.listeners.lock().unwrap();
        let sent = listeners
            .get(addr)
            .is_some_and(|to| to.send(Box::new(theirs)).is_ok());
        Box::pin(async move {
            match sent {
                true => Ok(Box::new(ours) as Stream),
                false => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }
}

struct TestGate(Identity);

impl Gate for TestGate {
    fn identity(&self) -> Identity {
        self.0.clone()
    }
}

fn identity(node: NodeId, cluster: u128) -> Identity {
    let name = format!("node{node}");
    Identity {
        cluster,
        node,
        incarnations: Incarnations::default(),
        name,
        addr: "here:1".to_owned(),
        feature_level: 1,
    }
}

fn limits() -> Limits {
    Limits {
        frame_bytes_max: 8 * 1024 * 1024,
        keepalive: Duration::from_millis(50),
        connect: SILENCE,
        handshake: SILENCE,
        silence: SILENCE,
        ..Limits::default()
    }
}

fn context(net: &Arc<dyn Net>, who: Identity) -> Context {
    Context {
        net: net.clone(),
        gate: Arc::new(TestGate(who)),
        auth: Arc::new(NoAuth),
        limits: limits(),
        io: Handle::current(),
        raft: Handle::current(),
        workers: Arc::new(env::Threads),
    }
}

/// A Raft that accepts and records every message.
#[derive(Default)]
struct FakeRaft {
    appended: Mutex<Vec<u64>>,
    /// The commit index of each append.
    committed: Mutex<Vec<Option<u64>>>,
    /// Appends conflict from this index on; 0 disables conflicts.
    conflict_from: AtomicUsize,
    /// Appends are not answered.
    mute: AtomicBool,
    /// An append of a stream has arrived, and will not be answered.
    muted: Notify,
    installed: Mutex<Vec<(SnapshotMeta, Vec<u8>)>>,
}

#[derive(Clone, Default)]
struct FakePort(Arc<FakeRaft>);

impl RaftPort for FakePort {
    fn stream_append(&self, requests: BoxStream<'static, Append>) -> Responses {
        let fake = self.0.clone();
        requests
            .then(move |request| {
                let fake = fake.clone();
                async move {
                    if fake.mute.load(Ordering::Relaxed) {
                        fake.muted.notify_one();
                        std::future::pending::<()>().await;
                    }
                    let conflict_from = fake.conflict_from.load(Ordering::Relaxed) as u64;
                    let prev = request.prev_log_id;
                    if conflict_from > 0
                        && let Some(prev) = prev
                        && prev.index >= conflict_from
                    {
                        return Ok(Err(StreamAppendError::Conflict(prev)));
                    }
                    let committed = request.leader_commit.map(|id| id.index);
                    fake.committed.lock().unwrap().push(committed);
                    let mut appended = fake.appended.lock().unwrap();
                    appended.extend(request.entries.iter().map(|entry| entry.log_id.index));
                    Ok(Ok(request
                        .entries
                        .last()
                        .map(|entry| entry.log_id)
                        .or(prev)))
                }
            })
            .boxed()
    }

    fn append(&self, request: Append) -> Handled<Appended> {
        if self.0.mute.load(Ordering::Relaxed) {
            return Box::pin(std::future::pending());
        }
        Box::pin(async move { Ok(Ok(request.prev_log_id)) })
    }

    fn vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        Box::pin(async move { Ok(VoteResponse::new(request.vote, Some(log_id(1, 5)), true)) })
    }

    fn pre_vote(&self, request: VoteRequest<TypeConfig>) -> Handled<VoteResponse<TypeConfig>> {
        Box::pin(async move { Ok(VoteResponse::new(request.vote, None, false)) })
    }

    fn transfer_leader(&self, request: Transfer) -> Handled<Transferred> {
        let (expected, actual) = (request.last_log_id().copied(), None);
        Box::pin(async move { Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual })) })
    }

    fn install(&self, vote: Vote, snapshot: Snapshot) -> Handled<Vote> {
        let SnapshotData::Spool(spool) = snapshot.snapshot else {
            panic!("received as a file")
        };
        let bytes = std::fs::read(&spool.path).unwrap();
        self.0
            .installed
            .lock()
            .unwrap()
            .push((snapshot.meta, bytes));
        Box::pin(async move { Ok(vote) })
    }
}

/// Echoes requests. The response to `hang` waits until it is released.
#[derive(Default)]
struct Echo {
    calls: AtomicUsize,
    asked: Notify,
    release: Notify,
}

struct EchoHandler(Arc<Echo>);

impl RequestHandler for EchoHandler {
    fn handle(&self, from: PeerIdentity, request: Bytes) -> BoxFuture<'static, Bytes> {
        assert_eq!(from.node, CLIENT);
        let echo = self.0.clone();
        echo.calls.fetch_add(1, Ordering::SeqCst);
        Box::pin(async move {
            if &request[..] == b"hang" {
                echo.asked.notify_one();
                echo.release.notified().await;
            }
            request
        })
    }
}

struct Sink {
    dir: PathBuf,
    files: AtomicUsize,
    /// How long verifying takes.
    slow: Duration,
}

impl Sink {
    fn new(dir: PathBuf) -> Self {
        Sink {
            dir,
            files: AtomicUsize::new(0),
            slow: Duration::ZERO,
        }
    }
}

struct Writer {
    path: PathBuf,
    bytes: Vec<u8>,
    slow: Duration,
}

impl SnapshotSink for Sink {
    fn begin(&self, _: &SnapshotMeta, _: u64) -> io::Result<Box<dyn SpoolWriter>> {
        let name = format!("in-{}", self.files.fetch_add(1, Ordering::Relaxed));
        Ok(Box::new(Writer {
            path: self.dir.join(name),
            bytes: Vec::new(),
            slow: self.slow,
        }))
    }
}

impl SpoolWriter for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> io::Result<Spool> {
        // Nothing is ever sent: the timeout simulates verifying a large file.
        let (_held, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(self.slow);
        std::fs::write(&self.path, &self.bytes)?;
        Ok(Spool::temporary(self.path, self.bytes.len() as u64))
    }
}

struct World {
    net: Arc<dyn Net>,
    addr: String,
    service: Arc<Service>,
    raft: RaftSlot,
    fake: Arc<FakeRaft>,
    echo: Arc<Echo>,
    dir: tempfile::TempDir,
    stop: Option<oneshot::Sender<()>>,
    served: tokio::task::JoinHandle<()>,
}

impl World {
    async fn new(net: Arc<dyn Net>) -> Self {
        Self::with(net, |_| {}).await
    }

    async fn with(net: Arc<dyn Net>, change: impl FnOnce(&mut Context)) -> Self {
        Self::build(net, change, Duration::ZERO).await
    }

    /// A world whose snapshots take this long to verify.
    async fn slow(net: Arc<dyn Net>, slow: Duration) -> Self {
        Self::build(net, |_| {}, slow).await
    }

    async fn build(net: Arc<dyn Net>, change: impl FnOnce(&mut Context), slow: Duration) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut ctx = context(&net, identity(SERVER, 1));
        change(&mut ctx);
        let (port, echo, raft) = (
            FakePort::default(),
            Arc::<Echo>::default(),
            RaftSlot::default(),
        );
        raft.set(Some(Arc::new(port.clone())));
        let service = Service::new(
            Arc::new(ctx),
            raft.clone(),
            Arc::new(EchoHandler(echo.clone())),
            Arc::new(Sink {
                slow,
                ..Sink::new(dir.path().to_owned())
            }),
        );
        let listener = net.bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr();
        let (stop, stopped) = oneshot::channel::<()>();
        let served = env::spawn(serve(service.clone(), listener, stopped.map(|_| ())));
        World {
            net,
            addr,
            service,
            raft,
            fake: port.0,
            echo,
            dir,
            stop: Some(stop),
            served,
        }
    }

    fn client(&self) -> Arc<Context> {
        Arc::new(context(&self.net, identity(CLIENT, 1)))
    }

    fn peers(&self) -> Peers {
        Peers::new(self.client(), Arc::default())
    }

    async fn peer(&self) -> PeerConn {
        self.peers().new_client(SERVER, &member(&self.addr)).await
    }

    /// Sends a snapshot, which Raft believes to end at `index`. Returns the sender's file.
    async fn send_snapshot(&self, index: u64, bytes: Vec<u8>) -> PathBuf {
        let out = self.dir.path().join("out");
        let snapshot = SnapshotOf::<TypeConfig, _> {
            meta: meta(index),
            snapshot: SnapshotData::Live(Arc::new(Live(out.clone(), bytes))),
        };
        let (vote, member) = (Vote::new_committed(2, CLIENT), member(&self.addr));
        let mut peer = self.peers().new_snapshot_client(SERVER, &member).await;
        let sent = peer.full_snapshot(vote, snapshot, std::future::pending(), option());
        assert_eq!(sent.await.unwrap().vote, vote);
        out
    }

    async fn stop(mut self) {
        self.stop.take().unwrap().send(()).unwrap();
        timeout(PATIENCE, self.served).await.unwrap().unwrap();
    }
}

fn nets() -> [Arc<dyn Net>; 2] {
    [Arc::new(Tcp), Arc::new(MemoryNet::default())]
}

fn member(addr: &str) -> Member {
    Member {
        raft_addr: addr.to_owned(),
        ..Member::default()
    }
}

/// The answers to a stream of appends.
async fn answers_to(
    peer: &mut PeerConn,
    requests: impl IntoIterator<Item = Append>,
) -> Vec<Answer> {
    let requests = stream::iter(Vec::from_iter(requests));
    let answers = peer.stream_append(requests, option()).await.unwrap();
    timeout(PATIENCE, answers.collect()).await.unwrap()
}

#[track_caller]
fn assert_appended(answers: &[Answer], count: usize) {
    let is_appended = |answer: &Answer| matches!(answer, Ok(Ok(_)));
    assert!(
        answers.len() == count && answers.iter().all(is_appended),
        "{answers:?}"
    );
}

/// The bytes of a frame.
fn framed(kind: u8, fill: impl FnOnce(&mut Burst)) -> Vec<u8> {
    let mut burst = Burst::default();
    burst.frame(kind, 0, 0, 0, 1 << 20, fill).unwrap();
    burst.to_vec()
}

fn option() -> RPCOption {
    RPCOption::new(PATIENCE)
}

fn append(from: u64, count: u64, bytes: usize) -> Append {
    let entry = |index| entry_of(2, index, vec![index as u8; bytes]);
    AppendEntriesRequest {
        vote: Vote::new_committed(2, CLIENT),
        prev_log_id: from.checked_sub(1).map(|index| log_id(2, index)),
        entries: (from..from + count).map(entry).collect(),
        leader_commit: None,
    }
}

#[tokio::test]
async fn votes_heartbeats_and_transfers_are_answered() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        let request = VoteRequest::new(Vote::new(3, CLIENT), Some(log_id(1, 4)));
        let vote = peer.vote(request.clone(), option()).await.unwrap();
        assert_eq!(
            vote,
            VoteResponse::new(request.vote, Some(log_id(1, 5)), true)
        );
        let vote = peer.pre_vote(request.clone(), option()).await.unwrap();
        assert!(!vote.vote_granted);
        let transfer =
            TransferLeaderRequest::new(Vote::new_committed(2, CLIENT), SERVER, Some(log_id(2, 8)));
        assert!(matches!(
            peer.transfer_leader(transfer, option()).await.unwrap(),
            Err(TransferLeaderError::LogNotFlushed { expected: Some(id), actual: None })
                if id == log_id(2, 8)
        ));
        let member = member(&world.addr);
        let mut heart = world.peers().new_heartbeat_client(SERVER, &member).await;
        let answers = answers_to(&mut heart, [append(5, 0, 0)]).await;
        assert!(
            matches!(&answers[..], [Ok(Ok(Some(id)))] if *id == log_id(2, 4)),
            "{answers:?}"
        );

        world.raft.set(None);
        let error = peer.vote(request, option()).await.unwrap_err();
        assert!(matches!(error, RPCError::Unreachable(_)), "{error}");
        world.stop().await;
    }
}

#[tokio::test]
async fn pipelined_appends_keep_their_order_and_match_their_answers() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        let (count, each) = (500, 3);
        // Mostly small entries, and some large enough to be written without a copy.
        let bytes = |i: u64| if i.is_multiple_of(50) { 300_000 } else { 20 };
        let requests = (0..count).map(|i| append(i * each, each, bytes(i)));
        let answers = answers_to(&mut peer, requests).await.into_iter();
        let matched: Vec<_> = answers.map(|answer| answer.unwrap().unwrap()).collect();
        let right: Vec<_> = (1..=count).map(|i| Some(log_id(2, i * each - 1))).collect();
        assert_eq!(matched, right);
        assert_eq!(
            *world.fake.appended.lock().unwrap(),
            Vec::from_iter(0..count * each)
        );
        // The connection is still good for another stream.
        let answers = answers_to(&mut peer, [append(count * each, 1, 1)]).await;
        assert_appended(&answers, 1);
        world.stop().await;
    }
}

/// An append without entries after the entry `last`: everything up to there is committed.
fn news(last: u64) -> Append {
    AppendEntriesRequest {
        prev_log_id: Some(log_id(2, last)),
        leader_commit: Some(log_id(2, last)),
        ..append(last + 1, 0, 0)
    }
}

#[tokio::test]
async fn a_commit_update_is_sent_with_the_next_entries() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        let mut second = append(1, 1, 8);
        second.leader_commit = Some(log_id(2, 0));
        let answers = answers_to(&mut peer, [append(0, 1, 8), news(0), second]).await;
        assert_appended(&answers, 2);
        assert_eq!(*world.fake.appended.lock().unwrap(), [0, 1]);
        assert_eq!(world.fake.committed.lock().unwrap()[1..], [Some(0)]);
        world.stop().await;
    }
}

#[tokio::test]
async fn a_commit_update_is_sent_alone_when_no_entries_follow() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        let requests = stream::iter([append(0, 1, 8), news(0)]).chain(stream::pending());
        let answers = peer.stream_append(requests, option()).await.unwrap();
        let answers: Vec<_> = timeout(PATIENCE, answers.take(2).collect()).await.unwrap();
        assert_appended(&answers, 2);
        assert_eq!(world.fake.committed.lock().unwrap()[1..], [Some(0)]);
        // The end of a stream flushes a pending commit update.
        let answers = answers_to(&mut peer, [append(1, 1, 8), news(1)]).await;
        assert_appended(&answers, 2);
        assert_eq!(world.fake.committed.lock().unwrap()[3..], [Some(1)]);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_update_is_sent_at_once_for_a_waiting_reader() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let standing = Arc::new(Standing::default());
    let mut peer = Peers::new(world.client(), standing.clone())
        .new_client(SERVER, &member(&world.addr))
        .await;
    let requests = stream::iter([append(0, 1, 8), news(0)]).chain(stream::pending());
    let mut answers = peer.stream_append(requests, option()).await.unwrap();
    answers.next().await.unwrap().unwrap().unwrap();
    let began = Instant::now();
    {
        let mut news = std::pin::pin!(answers.next());
        assert!(
            news.as_mut().now_or_never().is_none(),
            "the commit update is held back"
        );
        assert!(standing.committed_in(2).is_none());
        standing.want_news();
        news.await.unwrap().unwrap().unwrap();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    // The commit index is recorded before the peer learns it.
    assert_eq!(standing.committed_in(2), Some(log_id(2, 0)));
    drop(answers);
    world.stop().await;
}

#[tokio::test]
async fn conflict_ends_the_stream_and_the_next_one_works() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        world.fake.conflict_from.store(5, Ordering::Relaxed);
        let answers = answers_to(&mut peer, (0..40).map(|i| append(i, 1, 8))).await;
        assert_eq!(answers.len(), 7, "{answers:?}");
        assert!(matches!(
            answers.last(),
            Some(Ok(Err(AppendError::Conflict { log_id: id, .. }))) if *id == log_id(2, 5)
        ));
        world.fake.conflict_from.store(0, Ordering::Relaxed);
        let answers = answers_to(&mut peer, (6..10).map(|i| append(i, 1, 8))).await;
        assert_appended(&answers, 4);
        world.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn keepalives_let_an_unresponsive_raft_outlast_the_silence_timeout() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let mut peer = world.peer().await;
    world.fake.mute.store(true, Ordering::Relaxed);
    let requests = stream::iter((0..10).map(|i| append(i, 1, 8))).chain(stream::pending());
    let mut answers = peer.stream_append(requests, option()).await.unwrap();
    assert!(timeout(2 * SILENCE, answers.next()).await.is_err());
    drop(answers);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn keepalives_let_a_slow_request_outlast_the_silence_timeout() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let client = RequestClient::new(world.client());
    let call = client.call(SERVER, &world.addr, Bytes::from_static(b"hang"), PATIENCE);
    let release = async {
        tokio::time::sleep(2 * SILENCE).await;
        world.echo.release.notify_one();
    };
    assert_eq!(tokio::join!(call, release).0.unwrap(), "hang");
    world.stop().await;
}

#[tokio::test]
async fn connection_lost_in_mid_pipeline_ends_the_stream_with_an_error() {
    for net in nets() {
        let world = World::new(net).await;
        let mut peer = world.peer().await;
        world.fake.mute.store(true, Ordering::Relaxed);
        let requests = stream::iter((0..10).map(|i| append(i, 1, 8))).chain(stream::pending());
        let mut answers = peer.stream_append(requests, option()).await.unwrap();
        let mute = world.fake.muted.notified();
        tokio::select! {
            answer = answers.next() => panic!("a mute Raft has answered: {answer:?}"),
            reached = timeout(PATIENCE, mute) => reached.unwrap(),
        }
        world.service.disconnect();
        let answer = timeout(PATIENCE, answers.next()).await.unwrap();
        assert!(
            matches!(answer, Some(Err(RPCError::Network(_)))),
            "{answer:?}"
        );
        assert!(answers.next().await.is_none());
        drop(answers);
        world.stop().await;
    }
}

#[tokio::test]
async fn appends_fail_without_raft_and_reach_its_replacement() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let mut peer = world.peer().await;
    let mut ask = async |from| {
        let requests = stream::iter([append(from, 1, 8)]);
        let mut answers = peer.stream_append(requests, option()).await.unwrap();
        answers.next().await.unwrap()
    };
    assert!(ask(0).await.unwrap().is_ok());
    world.raft.set(None);
    world.service.disconnect();
    // The first attempt may still use the closing connection.
    while !matches!(ask(1).await, Err(RPCError::Unreachable(_))) {}
    let other = FakePort::default();
    world.raft.set(Some(Arc::new(other.clone())));
    assert!(ask(1).await.unwrap().is_ok());
    assert_eq!(*other.0.appended.lock().unwrap(), [1]);
    assert_eq!(*world.fake.appended.lock().unwrap(), [0]);
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn idle_connection_is_closed_and_reopened() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let mut ctx = context(&world.net, identity(CLIENT, 1));
    ctx.limits.idle = Duration::from_millis(100);
    let client = RequestClient::new(Arc::new(ctx));
    for _ in 0..3 {
        let call = client.call(SERVER, &world.addr, Bytes::from_static(b"x"), PATIENCE);
        assert_eq!(call.await.unwrap(), "x");
        let closed = async {
            while world.service.connections() > 0 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, closed).await.expect("closed as idle");
    }
    world.stop().await;
}

#[tokio::test(start_paused = true)]
async fn silent_connection_is_replaced_despite_short_call_timeouts() {
    // A listener that completes the handshake and then stays silent, as in a partition.
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let mut listener = net.bind("").await.unwrap();
    let addr = listener.local_addr();
    let ctx = context(&net, identity(SERVER, 1));
    let accepted = Arc::new(AtomicUsize::new(0));
    let count = accepted.clone();
    let mute = env::spawn(async move {
        let mut kept = Vec::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            kept.push(handshake::accept(&ctx, stream).await.unwrap());
            count.fetch_add(1, Ordering::Relaxed);
        }
    });
    let ctx = Arc::new(context(&net, identity(CLIENT, 1)));
    let mut peers = Peers::new(ctx, Arc::default());
    let mut peer = peers.new_client(SERVER, &member(&addr)).await;
    let again = async {
        while accepted.load(Ordering::Relaxed) < 2 {
            let option = RPCOption::new(Duration::from_millis(40));
            let request = VoteRequest::new(Vote::new(3, CLIENT), None);
            peer.pre_vote(request, option).await.unwrap_err();
        }
    };
    timeout(PATIENCE, again)
        .await
        .expect("the silent connection was replaced");
    mute.abort();
}

#[tokio::test]
async fn requests_share_a_connection_and_do_not_wait_for_each_other() {
    for net in nets() {
        let world = World::new(net).await;
        let client = RequestClient::new(world.client());
        let call = |body: Bytes| client.call(SERVER, &world.addr, body, PATIENCE);
        let hang = call(Bytes::from_static(b"hang"));
        let others = async {
            world.echo.asked.notified().await;
            for len in [0, 1, 5_000, 3_000_000] {
                let body = Bytes::from(vec![7; len]);
                assert_eq!(call(body.clone()).await, Ok(body));
            }
            world.echo.release.notify_one();
        };
        let (hung, ()) = tokio::join!(hang, others);
        assert_eq!(hung.unwrap(), "hang");
        // Too long for a frame: never sent, and the connection continues.
        let long = call(Bytes::from(vec![0; limits().frame_bytes_max])).await;
        assert!(matches!(long, Err(CallError::NotSent(_))), "{long:?}");
        assert_eq!(call(Bytes::from_static(b"x")).await.unwrap(), "x");
        world.stop().await;
    }
}

/// Proxies connections to `to` at 64 KiB per 250 ms in each direction.
async fn slow_wire(net: Arc<dyn Net>, to: String) -> String {
    async fn pass(
        mut from: impl tokio::io::AsyncRead + Unpin,
        mut into: impl tokio::io::AsyncWrite + Unpin,
    ) {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let mut count = 0;
            let end = tokio::time::Instant::now() + Duration::from_millis(250);
            while count < buffer.len()
                && let Ok(read) =
                    tokio::time::timeout_at(end, from.read(&mut buffer[count..])).await
            {
                match read {
                    Ok(more @ 1..) => count += more,
                    _ => return,
                }
            }
            tokio::time::sleep_until(end).await;
            if into.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    }
    let mut listener = net.bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr();
    env::spawn(async move {
        while let Ok((dialer, _)) = listener.accept().await {
            let (from_dialer, to_dialer) = tokio::io::split(dialer);
            let (from_acceptor, to_acceptor) = tokio::io::split(net.connect(&to).await.unwrap());
            env::spawn(pass(from_dialer, to_acceptor));
            env::spawn(pass(from_acceptor, to_dialer));
        }
    });
    addr
}

/// Each of these frames takes longer to arrive than the silence timeout. With the small buffer the
/// sender is still writing then, and with the large one it waits for the answer.
#[tokio::test(start_paused = true)]
async fn long_frames_arrive_over_a_slow_network() {
    for buffer_bytes in [16 << 10, 4 << 20] {
        let net: Arc<dyn Net> = Arc::new(MemoryNet {
            buffer_bytes,
            ..MemoryNet::default()
        });
        let world = World::new(net.clone()).await;
        let addr = slow_wire(net, world.addr.clone()).await;
        let client = RequestClient::new(world.client());
        let body = Bytes::from(vec![7; 2_000_000]);
        let answer = client.call(SERVER, &addr, body.clone(), PATIENCE).await;
        assert_eq!(answer, Ok(body));
        let mut peer = world.peers().new_client(SERVER, &member(&addr)).await;
        let answers = answers_to(&mut peer, [append(0, 1, 2_000_000), append(1, 1, 1)]).await;
        assert_appended(&answers, 2);
        world.stop().await;
    }
}

#[tokio::test]
async fn call_errors_distinguish_lost_from_not_sent() {
    for net in nets() {
        let world = World::new(net).await;
        let client = RequestClient::new(world.client());
        let call = client.call(SERVER, &world.addr, Bytes::from_static(b"hang"), PATIENCE);
        let die = async {
            world.echo.asked.notified().await;
            world.service.disconnect();
        };
        let (lost, ()) = tokio::join!(call, die);
        assert!(matches!(lost, Err(CallError::Lost(_))), "{lost:?}");
        let addr = world.addr.clone();
        world.stop().await;
        client.disconnect();
        let gone = client.call(SERVER, &addr, Bytes::new(), PATIENCE).await;
        assert!(matches!(gone, Err(CallError::NotSent(_))), "{gone:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sent_call_that_times_out_is_lost() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let client = RequestClient::new(world.client());
    let hang = Bytes::from_static(b"hang");
    let late = client
        .call(SERVER, &world.addr, hang, Duration::from_millis(300))
        .await;
    assert!(matches!(late, Err(CallError::Lost(_))), "{late:?}");
    assert_eq!(world.echo.calls.load(Ordering::SeqCst), 1);
    world.stop().await;
}

fn refusal(answer: Result<Bytes, CallError>) -> RefusalCode {
    match answer {
        Err(CallError::Refused(refusal)) => refusal.code,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn wrong_cluster_target_and_secret_are_refused() {
    for net in nets() {
        let secret = |s: &[u8]| Arc::new(Secret::new(s, Random::from_seed(1))) as Arc<dyn Auth>;
        let world = World::with(net, |ctx| ctx.auth = secret(b"sesame")).await;
        let ctx = |cluster, auth: Arc<dyn Auth>| {
            let mut ctx = context(&world.net, identity(CLIENT, cluster));
            ctx.auth = auth;
            ctx
        };
        for (dialer, target, code) in [
            (ctx(2, secret(b"sesame")), SERVER, RefusalCode::Cluster),
            (ctx(1, secret(b"sesame")), 55, RefusalCode::Target),
            (ctx(1, secret(b"guess")), SERVER, RefusalCode::Auth),
            (ctx(1, Arc::new(NoAuth)), SERVER, RefusalCode::Auth),
        ] {
            let client = RequestClient::new(Arc::new(dialer));
            let answer = client.call(target, &world.addr, Bytes::new(), PATIENCE);
            assert_eq!(refusal(answer.await), code);
        }
        // First contact: neither the cluster nor the target is known.
        let client = RequestClient::new(Arc::new(ctx(0, secret(b"sesame"))));
        let met = client
            .call(0, &world.addr, Bytes::from_static(b"hello"), PATIENCE)
            .await;
        assert_eq!(met.unwrap(), "hello");
        world.stop().await;
    }
}

fn key(secret: &str) -> Arc<dyn Auth> {
    Arc::new(Secret::new(secret.as_bytes(), Random::from_seed(1)))
}

fn keyring(secrets: &[&str]) -> Arc<Keyring> {
    Arc::new(Keyring::new(
        key(secrets[0]),
        secrets.get(1).copied().map(key),
    ))
}

fn client_with(world: &World, auth: Arc<dyn Auth>) -> RequestClient {
    let mut ctx = context(&world.net, identity(CLIENT, 1));
    ctx.auth = auth;
    RequestClient::new(Arc::new(ctx))
}

#[tokio::test]
async fn peers_connect_if_they_have_a_secret_in_common() {
    let all: [&[&str]; 6] = [
        &["a"],
        &["b"],
        &["c"],
        &["a", "b"],
        &["b", "a"],
        &["c", "b"],
    ];
    for accepted in all {
        let world = World::with(Arc::new(MemoryNet::default()), |ctx| {
            ctx.auth = keyring(accepted)
        })
        .await;
        for offered in all {
            let client = client_with(&world, keyring(offered));
            assert_eq!(
                client.identify(SERVER, &world.addr).await.is_ok(),
                offered.iter().any(|it| accepted.contains(it)),
                "{offered:?} to {accepted:?}"
            );
        }
        world.stop().await;
    }
}

/// A plain [`Secret`] shakes hands as the releases up to 0.4.0 do.
#[tokio::test]
async fn a_peer_that_sends_no_tags_needs_either_secret() {
    let both = World::with(Arc::new(MemoryNet::default()), |ctx| {
        ctx.auth = keyring(&["new", "old"])
    })
    .await;
    for (secret, is_known) in [
        ("old", true),
        ("new", true),
        ("old", true),
        ("guess", false),
    ] {
        let client = client_with(&both, key(secret));
        drop(client.identify(SERVER, &both.addr).await);
        for _ in 0..3 {
            while both.service.connections() > 0 {
                tokio::task::yield_now().await;
            }
            assert_eq!(client.identify(SERVER, &both.addr).await.is_ok(), is_known);
        }
        let one = World::with(Arc::new(MemoryNet::default()), |ctx| ctx.auth = key(secret)).await;
        let client = client_with(&one, keyring(&["new", "old"]));
        assert_eq!(client.identify(SERVER, &one.addr).await.is_ok(), is_known);
        one.stop().await;
    }
    both.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_rotation_loses_no_request_and_closes_the_connections_of_the_old_secret() {
    let (dialer, acceptor) = (keyring(&["old"]), keyring(&["old"]));
    let world = World::with(Arc::new(MemoryNet::default()), |ctx| {
        ctx.auth = acceptor.clone()
    })
    .await;
    let client = client_with(&world, dialer.clone());
    let left_out = client_with(&world, key("old"));
    for (ring, old) in [
        (&dialer, Some("old")),
        (&acceptor, Some("old")),
        (&acceptor, None),
        (&dialer, None),
    ] {
        ring.replace(key("new"), old.map(key));
        // A request is in flight at every moment.
        for _ in 0..10 {
            let call = client.call(SERVER, &world.addr, Bytes::from_static(b"hang"), PATIENCE);
            let release = async {
                tokio::time::sleep(Duration::from_millis(700)).await;
                world.echo.release.notify_one();
            };
            assert_eq!(tokio::join!(call, release).0.unwrap(), "hang");
        }
        let call = left_out.call(SERVER, &world.addr, Bytes::new(), PATIENCE);
        assert_eq!(call.await.is_ok(), old.is_some());
    }
    assert!(
        world.service.connections() <= 2,
        "renewed connections close"
    );
    world.stop().await;
}

/// Sends raw bytes and returns the acceptor's output until it closes.
async fn answer_to(world: &World, bytes: &[u8]) -> Vec<u8> {
    let mut stream = world.net.connect(&world.addr).await.unwrap();
    // The acceptor may close before everything is sent.
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    let mut answer = Vec::new();
    let _ = timeout(PATIENCE, stream.read_to_end(&mut answer))
        .await
        .expect("it hangs up");
    answer
}

fn hello_frame(change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut body = b"KVDRAFT\0\x02\0\x03".to_vec();
    body.extend_from_slice(&[0; 12]);
    // Cluster and node ids, no incarnations, the feature level, and an empty name, address and
    // nonce.
    body.extend_from_slice(&[1; 24]);
    body.extend_from_slice(&[0; 10]);
    body.extend_from_slice(&[1; 4]);
    body.extend_from_slice(&[0; 8]);
    change(&mut body);
    framed(1, |out| out.own().extend_from_slice(&body))
}

#[tokio::test]
async fn handshake_refuses_bad_magic_version_and_long_frames() {
    for net in nets() {
        let world = World::new(net).await;
        let code = |answer: &[u8]| answer.get(8).map(|kind| (*kind, answer[HEAD_BYTES]));
        let refused = 5;
        let answer = answer_to(&world, &hello_frame(|body| body[0] = b'k')).await;
        assert_eq!(code(&answer), Some((refused, RefusalCode::Magic as u8)));
        let answer = answer_to(&world, &hello_frame(|body| body[8] = 1)).await;
        assert_eq!(code(&answer), Some((refused, RefusalCode::Version as u8)));
        // A valid hello gets a challenge.
        let answer = answer_to(&world, &hello_frame(|_| {})).await;
        assert_eq!(answer.get(8), Some(&2));
        let long = hello_frame(|body| body.resize(HANDSHAKE_FRAME_BYTES_MAX, 0));
        assert!(answer_to(&world, &long).await.is_empty());
        assert!(answer_to(&world, b"PING\r\nPING\r\n").await.is_empty());
        world.stop().await;
    }
}

/// The bytes sent by the dialer and by the acceptor of one connection.
type Said = (Vec<u8>, Vec<u8>);

/// Proxies one connection to `to` and records its traffic.
async fn overhear(net: Arc<dyn Net>, to: String, said: oneshot::Sender<Said>) -> String {
    let mut listener = net.bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr();
    env::spawn(async move {
        let (mut dialer, _) = listener.accept().await.unwrap();
        let mut acceptor = net.connect(&to).await.unwrap();
        let mut heard = Said::default();
        let (mut a, mut b) = (vec![0; 4096], vec![0; 4096]);
        loop {
            let done = tokio::select! {
                read = dialer.read(&mut a) => {
                    let count = read.unwrap_or(0);
                    heard.0.extend_from_slice(&a[..count]);
                    count == 0 || acceptor.write_all(&a[..count]).await.is_err()
                }
                read = acceptor.read(&mut b) => {
                    let count = read.unwrap_or(0);
                    heard.1.extend_from_slice(&b[..count]);
                    count == 0 || dialer.write_all(&b[..count]).await.is_err()
                }
            };
            if done {
                break;
            }
        }
        said.send(heard).unwrap();
    });
    addr
}

#[tokio::test]
async fn a_replayed_handshake_is_refused_on_both_sides() {
    for net in nets() {
        let sesame = || Arc::new(Secret::new(b"sesame", Random::from_os())) as Arc<dyn Auth>;
        let world = World::with(net.clone(), |ctx| ctx.auth = sesame()).await;
        let (said, heard) = oneshot::channel();
        let proxy = overhear(net.clone(), world.addr.clone(), said).await;
        let dialer = || {
            let mut ctx = context(&net, identity(CLIENT, 1));
            ctx.auth = sesame();
            RequestClient::new(Arc::new(ctx))
        };
        let client = dialer();
        let request = Bytes::from_static(b"once");
        let answer = client.call(SERVER, &proxy, request.clone(), PATIENCE).await;
        assert_eq!(answer.unwrap(), "once");
        let calls = world.echo.calls.load(Ordering::SeqCst);
        drop(client);
        let (dialer_said, acceptor_said) = timeout(PATIENCE, heard).await.unwrap().unwrap();

        // Replay the dialer's side, including its request.
        let answer = answer_to(&world, &dialer_said).await;
        let mut frames = bytes::BytesMut::from(&answer[..]);
        let next = |frames: &mut bytes::BytesMut| parse(frames, 1 << 20).unwrap();
        assert_eq!(next(&mut frames).map(|frame| frame.kind), Some(2));
        let refused = next(&mut frames).unwrap();
        assert_eq!(
            (refused.kind, refused.body[0]),
            (5, RefusalCode::Auth as u8)
        );
        assert!(next(&mut frames).is_none());
        assert_eq!(world.echo.calls.load(Ordering::SeqCst), calls);

        // Replay the acceptor's side.
        let mut listener = net.bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr();
        let replaying = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&acceptor_said).await.unwrap();
            // Discard the dialer's remaining output.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        };
        let client = dialer();
        let call = client.call(SERVER, &addr, request, PATIENCE);
        let (answer, ()) = tokio::join!(call, replaying);
        assert_eq!(refusal(answer), RefusalCode::Auth);
        world.stop().await;
    }
}

#[tokio::test]
async fn garbage_closes_only_its_own_connection() {
    let world = World::new(Arc::new(MemoryNet::default())).await;
    let mut random = StdRng::seed_from_u64(11);
    let good = hello_frame(|_| {});
    for _ in 0..300 {
        let mut bytes = match random.next_u32() % 2 {
            0 => good.clone(),
            _ => (0..random.next_u32() % 600)
                .map(|_| random.next_u32() as u8)
                .collect(),
        };
        if !bytes.is_empty() {
            let at = random.next_u32() as usize % bytes.len();
            bytes[at] ^= 1 << (random.next_u32() % 8);
        }
        answer_to(&world, &bytes).await;
    }
    let client = RequestClient::new(world.client());
    let alive = client
        .call(SERVER, &world.addr, Bytes::from_static(b"x"), PATIENCE)
        .await;
    assert_eq!(alive.unwrap(), "x");
    world.stop().await;
}

#[test]
fn damaged_messages_are_refused_without_a_panic() {
    let good = framed(16, |out| message::put_append(out, &append(0, 3, 40)));
    fuzz_frames(&good);
    let mut random = StdRng::seed_from_u64(12);
    for _ in 0..20_000 {
        let mut bytes = good.clone();
        for _ in 0..=random.next_u32() % 3 {
            let at = random.next_u32() as usize % bytes.len();
            bytes[at] = random.next_u32() as u8;
        }
        bytes.truncate(random.next_u32() as usize % (bytes.len() + 1));
        fuzz_frames(&bytes);
    }
}

#[test]
fn appends_with_a_gap_or_wrong_sender_are_refused() {
    let encode = |request: &Append| {
        Bytes::from(framed(16, |out| message::put_append(out, request))).slice(HEAD_BYTES..)
    };
    let request = append(4, 3, 5000);
    let read = message::read_append(encode(&request), CLIENT).unwrap();
    assert_eq!(format!("{read:?}"), format!("{request:?}"));
    assert_eq!(read.entries, request.entries);
    assert!(message::read_append(encode(&request), SERVER).is_err());
    let mut hole = append(4, 3, 5);
    hole.entries.remove(1);
    assert!(message::read_append(encode(&hole), CLIENT).is_err());
    let mut floating = append(4, 3, 5);
    floating.prev_log_id = None;
    assert!(message::read_append(encode(&floating), CLIENT).is_err());
    let mut future = append(4, 3, 5);
    future.vote = Vote::new_committed(1, CLIENT);
    assert!(message::read_append(encode(&future), CLIENT).is_err());
}

#[tokio::test]
async fn frame_limit_is_checked_before_allocation() {
    let (mut near, far) = tokio::io::duplex(64);
    let mut reader = FrameReader::new(far, 1000);
    near.write_all(&(997u32).to_le_bytes()).await.unwrap();
    assert!(matches!(
        reader.next().await,
        Err(WireError::TooLong {
            bytes: 1001,
            limit: 1000
        })
    ));
}

struct Live(PathBuf, Vec<u8>);

impl SnapshotSource for Live {
    fn spool(&self) -> BoxFuture<'_, io::Result<(SnapshotMeta, Spool)>> {
        std::fs::write(&self.0, &self.1).unwrap();
        let spool = Spool::temporary(self.0.clone(), self.1.len() as u64);
        Box::pin(async { Ok((meta(9), spool)) })
    }

    fn hold_log(&self, _member: NodeId, _from: u64) -> Hold {
        Hold::nothing()
    }
}

fn meta(index: u64) -> SnapshotMeta {
    let nodes = BTreeMap::from([(CLIENT, Member::default()), (SERVER, Member::default())]);
    let voters = nodes.keys().copied().collect();
    let membership = openraft::Membership::new(vec![voters], nodes).unwrap();
    SnapshotMeta {
        last_log_id: Some(log_id(2, index)),
        last_membership: openraft::StoredMembership::new(Some(log_id(1, 1)), membership),
    }
}

#[tokio::test]
async fn large_snapshot_arrives_intact_with_its_file_metadata() {
    for net in nets() {
        let world = World::new(net).await;
        let mut random = StdRng::seed_from_u64(5);
        let mut bytes = vec![0; 5 * 1024 * 1024 + 17];
        random.fill_bytes(&mut bytes);
        let out = world.send_snapshot(4, bytes.clone()).await;
        assert!(*world.fake.installed.lock().unwrap() == [(meta(9), bytes)]);
        assert!(!out.exists());
        world.stop().await;
    }
}

// If verifying blocked a task on each network, the third thread would still run the timers.
#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn snapshot_that_takes_long_to_verify_arrives() {
    let sends = nets().map(async |net| {
        let world = World::slow(net, SILENCE + Duration::from_secs(1)).await;
        world.send_snapshot(9, vec![7; 1000]).await;
        world.stop().await;
    });
    futures_util::future::join_all(sends).await;
}

#[tokio::test]
async fn corrupt_snapshot_chunk_is_refused_and_nothing_is_installed() {
    let world = World::new(Arc::new(Tcp)).await;
    let ctx = world.client();
    let is_closed_after = async |bytes: &[u8]| {
        let conn = link::connect(&ctx, ConnKind::Snapshot, SERVER, &world.addr);
        let mut conn = conn.await.unwrap();
        conn.writer.write_all(bytes).await.unwrap();
        let closed = async { while conn.reader.next().await.is_ok_and(|frame| frame.kind == 8) {} };
        timeout(PATIENCE, closed).await.is_ok()
    };
    let vote = Vote::new_committed(2, CLIENT);
    let begin = |out: &mut Burst| message::put_snapshot_begin(out.own(), &vote, &meta(4), 100);
    let mut bytes = [
        framed(message::SNAPSHOT_BEGIN, begin),
        framed(message::SNAPSHOT_CHUNK, |out| out.own().extend([3; 100])),
        // A digest that does not match the received bytes.
        framed(message::SNAPSHOT_END, |out| out.own().extend([0; 32])),
    ]
    .concat();
    assert!(is_closed_after(&bytes).await);
    let last = bytes.len() - 60;
    bytes[last] ^= 1;
    assert!(is_closed_after(&bytes).await);
    assert!(world.fake.installed.lock().unwrap().is_empty());
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_real_members_elect_a_leader_and_agree_over_tcp() {
    let net: Arc<dyn Net> = Arc::new(Tcp);
    let config = openraft::Config {
        heartbeat_interval: 75,
        election_timeout_min: 250,
        election_timeout_max: 500,
        enable_pre_vote: Some(true),
        ..openraft::Config::default()
    };
    let config = Arc::new(config.validate().unwrap());
    let (mut nodes, mut kept, mut members) = (Vec::new(), Vec::new(), BTreeMap::new());
    for id in 1..=3 {
        let ctx = Arc::new(context(&net, identity(id, 1)));
        let (temp, log) = (
            tempfile::tempdir().unwrap(),
            log_over(MemoryJournal::default()),
        );
        let machine = machine(log.clone(), temp.path());
        let peers = Peers::new(ctx.clone(), Arc::default());
        let raft = openraft::Raft::new(id, config.clone(), peers, log, machine.clone())
            .await
            .unwrap();
        let slot = RaftSlot::default();
        slot.set(Some(Arc::new(raft.clone())));
        let (echo, sink) = (Arc::<Echo>::default(), Sink::new(PathBuf::new()));
        let service = Service::new(ctx, slot, Arc::new(EchoHandler(echo)), Arc::new(sink));
        let listener = net.bind("127.0.0.1:0").await.unwrap();
        members.insert(id, member(&listener.local_addr()));
        let (stop, stopped) = oneshot::channel::<()>();
        env::spawn(serve(service, listener, stopped.map(|_| ())));
        kept.push((stop, temp));
        nodes.push((raft, machine));
    }
    nodes[0].0.initialize(members).await.unwrap();
    // On a loaded machine a leader may lose its lease between two heartbeats: what it then
    // refuses is proposed again to the current leader.
    let incr = entry::encode(stamp(1, 1000), &[group(&["INCR", "n"])]);
    let propose = async || {
        for (raft, _) in nodes.iter().cycle() {
            raft.wait(Some(PATIENCE))
                .metrics(
                    |metrics| metrics.current_leader.is_some(),
                    "a leader is known",
                )
                .await
                .unwrap();
            match raft.client_write(Proposal::new(incr.clone())).await {
                Ok(written) => return written.log_id.index,
                Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {}
                Err(error) => panic!("a write failed: {error}"),
            }
        }
        unreachable!("the members are gone through for ever")
    };
    futures_util::future::join_all((1..1000).map(|_| propose())).await;
    let last = propose().await;
    let mut counts = Vec::new();
    for (raft, machine) in &nodes {
        let wait = raft.wait(Some(PATIENCE));
        wait.applied_index_at_least(Some(last), "caught up")
            .await
            .unwrap();
        let read = machine.store().read().unwrap();
        let count = View::new(&read, 0, 0).unwrap().get_string(b"n").unwrap();
        counts.push(
            str::from_utf8(&count.unwrap())
                .unwrap()
                .parse::<u64>()
                .unwrap(),
        );
    }
    assert!(counts[0] >= 1000 && counts.iter().all(|&count| count == counts[0]));
    for (raft, _) in &nodes {
        raft.shutdown().await.unwrap();
    }
}

/// The wire has only a flag for a transfer, and openraft needs the vote of the leader that asked.
#[tokio::test]
async fn a_transfer_overrides_only_the_lease_of_the_leader_that_asked_for_it() {
    const LEADER: NodeId = 3;
    let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
    let world = World::new(net.clone()).await;
    let temp = tempfile::tempdir().unwrap();
    let log = log_over(MemoryJournal::default());
    let config = openraft::Config {
        election_timeout_min: 600_000,
        election_timeout_max: 700_000,
        ..openraft::Config::default()
    };
    let peers = Peers::new(Arc::new(context(&net, identity(SERVER, 1))), Arc::default());
    let machine = machine(log.clone(), temp.path());
    let raft = openraft::Raft::new(SERVER, config.into(), peers, log, machine);
    let raft = raft.await.unwrap();
    let heartbeat = Append {
        vote: Vote::new_committed(2, LEADER),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    raft.append_entries(heartbeat).await.unwrap().unwrap();
    world.raft.set(Some(Arc::new(raft)));

    let mut peer = world.peer().await;
    for (term, is_transfer, is_granted) in [(3, false, false), (4, true, false), (3, true, true)] {
        let mut request = VoteRequest::new(Vote::new(term, CLIENT), None);
        request.leadership_transfer_from =
            is_transfer.then(|| Vote::new_committed(term - 1, LEADER));
        let response = peer.vote(request, option()).await.unwrap();
        assert_eq!(response.vote_granted, is_granted, "{term} {is_transfer}");
    }
    world.stop().await;
}
