//! The handshake: identifies and authenticates both sides of a connection.
//!
//! ```text
//! dialer                                     acceptor
//!   HELLO     magic version kind cluster
//!             group sender target ...  ->
//!                                      <-  CHALLENGE  magic version nonce proof   (or REFUSED)
//!   PROOF     proof                    ->
//!                                      <-  WELCOME    cluster node ...            (or REFUSED)
//! ```
//!
//! `nonce` and `proof` are blobs of the [`Auth`](super::Auth) and empty without one. HELLO and WELCOME end with
//! the sender's TLS client address and its Sentinel address, if it has them.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{ReadHalf, WriteHalf, split};

use super::auth::Secret;
use super::frame::{Burst, FrameReader, WireError};
use super::keyring::{ConnSecret, Keyring};
use super::{ConnKind, Context, HANDSHAKE_FRAME_BYTES_MAX, Limits, PROTOCOL_VERSION};
use crate::data_dir::incarnation::Incarnations;
use crate::env::{BoxFuture, Incoming, Random, Stream};
use crate::raft::NodeId;
use crate::raft::codec::{Malformed, Reader, put_blob, put_text};

/// The first bytes of the first frame of each side.
const MAGIC: &[u8; 8] = b"KVDRAFT\0";

const HELLO: u8 = 1;
const CHALLENGE: u8 = 2;
const PROOF: u8 = 3;
const WELCOME: u8 = 4;
const REFUSED: u8 = 5;

/// Longest name or address in a handshake, in bytes.
const TEXT_BYTES_MAX: usize = 512;

/// Longest nonce or proof, in bytes.
const BLOB_BYTES_MAX: usize = 256;

/// The identity that a node presents.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    /// The cluster; 0 while it belongs to none.
    pub cluster: u128,
    /// The node's id.
    pub node: NodeId,
    /// Its recent incarnations.
    pub incarnations: Incarnations,
    /// Its name.
    pub name: String,
    /// `host:port` where peers reach it.
    pub addr: String,
    /// The feature level that it offers.
    pub feature_level: u32,
}

/// The dialer's first message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// What the connection is for.
    pub kind: ConnKind,
    /// The group; 0, as long as there is only one.
    pub group: u32,
    /// The dialer.
    pub sender: Identity,
    /// The expected acceptor; 0 on first contact.
    pub target: NodeId,
    /// The nonce of the sender's [`Auth`](super::Auth).
    pub nonce: Bytes,
}

/// The acceptor's identity, sent when it admits a connection.
pub type Welcome = Identity;

/// The reason for refusing a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum RefusalCode {
    /// Not kvd's protocol.
    Magic = 1,
    /// Another version of the protocol.
    Version = 2,
    /// Another cluster.
    Cluster = 3,
    /// Meant for another node.
    Target = 4,
    /// The sender lacks an incarnation seen before: its data directory was restored or duplicated.
    Incarnation = 5,
    /// The sender was removed from the cluster.
    Removed = 6,
    /// The peer did not prove that it knows the secret.
    Auth = 7,
    /// The node is starting, stopping or changing its identity.
    NotReady = 8,
    /// Too many connections of this kind.
    Busy = 9,
    /// Anything else; the text says what.
    Other = 10,
}

impl RefusalCode {
    fn from_number(number: u16) -> Self {
        use RefusalCode::*;
        [
            Magic,
            Version,
            Cluster,
            Target,
            Incarnation,
            Removed,
            Auth,
            NotReady,
            Busy,
        ]
        .into_iter()
        .find(|code| *code as u16 == number)
        .unwrap_or(Other)
    }
}

/// A connection was refused, by this node or by the peer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("refused: {text}")]
pub struct Refusal {
    /// The reason.
    pub code: RefusalCode,
    /// The reason as text.
    pub text: String,
}

impl Refusal {
    /// Makes a refusal.
    pub fn new(code: RefusalCode, text: impl fmt::Display) -> Self {
        Refusal {
            code,
            text: text.to_string(),
        }
    }
}

/// A node's identity and admission policy. Must not block for long.
pub trait Gate: Send + Sync {
    /// This node's current identity.
    fn identity(&self) -> Identity;

    /// Admits or refuses an incoming connection.
    ///
    /// # Errors
    ///
    /// The peer is rejected, and is sent the reason.
    fn admit(&self, hello: &Hello) -> Result<Welcome, Refusal> {
        let own = self.identity();
        if hello.target != 0 && hello.target != own.node {
            let text = format!(
                "the connection is meant for node {:016x}, but this is node {:016x}",
                hello.target, own.node
            );
            return Err(Refusal::new(RefusalCode::Target, text));
        }
        if hello.group != 0 {
            return Err(Refusal::new(
                RefusalCode::Other,
                "only one Raft group is supported",
            ));
        }
        same_cluster(own.cluster, hello.sender.cluster)?;
        Ok(own)
    }

    /// Checks the identity of a peer that this node dialed.
    ///
    /// # Errors
    ///
    /// The connection is dropped.
    fn confirm(&self, hello: &Hello, welcome: &Welcome) -> Result<(), Refusal> {
        if hello.target != 0 && hello.target != welcome.node {
            let text = format!(
                "dialed node {:016x}, but node {:016x} answered",
                hello.target, welcome.node
            );
            return Err(Refusal::new(RefusalCode::Target, text));
        }
        same_cluster(hello.sender.cluster, welcome.cluster)
    }

    /// Checks and stores the incarnation of a peer that was admitted or confirmed. It may wait for
    /// the disk.
    #[doc(hidden)]
    fn record<'a>(&'a self, _peer: &'a Identity) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async { Ok(()) })
    }

    /// A peer's announced address, if it differs from the membership's.
    fn moved_to(&self, _peer: NodeId) -> Option<String> {
        None
    }

    /// Whether there is space for `bytes` more of entries. If not, the connection is closed and the
    /// peer retries later.
    fn has_room(&self, _bytes: usize) -> bool {
        true
    }

    /// Called when an authenticated peer refuses this node.
    fn refused(&self, _refusal: &Refusal) {}

    /// Where this node serves TLS clients.
    fn tls_addr(&self) -> Option<&str> {
        None
    }

    /// Called after each handshake, with the address where the peer serves TLS clients.
    fn learn_tls_addr(&self, _peer: NodeId, _addr: Option<String>) {}

    /// Where this node serves as a Sentinel.
    #[doc(hidden)]
    fn sentinel_addr(&self) -> Option<&str> {
        None
    }

    /// Called after each handshake, with the address where the peer serves as a Sentinel.
    #[doc(hidden)]
    fn learn_sentinel_addr(&self, _peer: NodeId, _addr: Option<String>) {}
}

fn same_cluster(own: u128, other: u128) -> Result<(), Refusal> {
    if own != 0 && other != 0 && own != other {
        let text = format!("cluster {other:032x}, this is {own:032x}");
        return Err(Refusal::new(RefusalCode::Cluster, text));
    }
    Ok(())
}

/// A connection after a successful handshake.
pub(super) struct Conn {
    pub(super) hello: Hello,
    pub(super) secret: ConnSecret,
    pub(super) reader: FrameReader<ReadHalf<Stream>>,
    pub(super) writer: WriteHalf<Stream>,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl From<Malformed> for HandshakeError {
    fn from(malformed: Malformed) -> Self {
        HandshakeError::Wire(malformed.into())
    }
}

type Result<T, E = HandshakeError> = std::result::Result<T, E>;

/// The dialing side. The caller bounds the time.
pub(super) async fn dial(
    ctx: &Context,
    stream: Stream,
    kind: ConnKind,
    target: NodeId,
) -> Result<(Conn, Welcome)> {
    let (read, mut writer) = split(stream);
    let mut reader = FrameReader::new(read, HANDSHAKE_FRAME_BYTES_MAX);
    let sender = ctx.gate.identity();
    let hello = Hello {
        kind,
        group: 0,
        sender,
        target,
        nonce: ctx.auth.nonce().into(),
    };
    let said_hello = encode_hello(&hello, &*ctx.gate);
    send(&mut writer, &ctx.limits, HELLO, &said_hello).await?;

    let challenge = receive(&mut reader, CHALLENGE).await?;
    let mut r = Reader::new(challenge.clone());
    read_magic(&mut r)?;
    let _nonce = blob(&mut r)?;
    let proof = blob(&mut r)?;
    r.finish("challenge")?;
    // The acceptor's proof covers its challenge, excluding the proof itself.
    let unproven = &challenge[..challenge.len() - proof.len() - 4];
    let proven = transcript(b"acceptor", &said_hello, unproven);
    let Some(secret) = ConnSecret::of_proof(&ctx.auth, &proven, &proof) else {
        return Err(Refusal::new(RefusalCode::Auth, "peer did not prove the secret").into());
    };

    let mut said = Vec::new();
    put_blob(
        &mut said,
        &secret
            .key
            .prove(&transcript(b"dialer", &said_hello, &challenge)),
    );
    send(&mut writer, &ctx.limits, PROOF, &said).await?;

    let welcome = receive(&mut reader, WELCOME).await;
    if let Err(HandshakeError::Refused(refusal)) = &welcome {
        ctx.gate.refused(refusal);
    }
    let mut r = Reader::new(welcome?);
    let welcome = read_identity(&mut r)?;
    // Trailing fields of a later version are ignored.
    ctx.gate.confirm(&hello, &welcome)?;
    if hello.target != 0 {
        ctx.gate.record(&welcome).await?;
    }
    secret.note(welcome.node, true);
    Ports::read(&mut r).report(welcome.node, &*ctx.gate);
    reader.set_limit(frame_limit(&ctx.limits, kind));
    Ok((
        Conn {
            hello,
            secret,
            reader,
            writer,
        },
        welcome,
    ))
}

/// The accepting side. The caller bounds the time.
pub(super) async fn accept(ctx: &Context, stream: Stream) -> Result<Conn> {
    let stream = match ctx.net.negotiate(stream).await.map_err(WireError::Io)? {
        Incoming::Ready(stream) => stream,
        Incoming::LacksTls(stream) => return Err(refuse_plain(ctx, stream).await?.into()),
    };
    let (read, mut writer) = split(stream);
    let mut reader = FrameReader::new(read, HANDSHAKE_FRAME_BYTES_MAX);
    match greet(ctx, &mut reader, &mut writer).await {
        Ok((hello, secret)) => {
            reader.set_limit(frame_limit(&ctx.limits, hello.kind));
            Ok(Conn {
                hello,
                secret,
                reader,
                writer,
            })
        }
        Err(HandshakeError::Refused(refusal)) => {
            refuse(&mut writer, &ctx.limits, &refusal).await?;
            Err(refusal.into())
        }
        // No refusal is sent: a dialer that prefers TLS falls back when its peer hangs up.
        Err(HandshakeError::Wire(WireError::TooLong { bytes, .. })) if is_client_hello(bytes) => {
            Err(Refusal::new(
                RefusalCode::Magic,
                "the peer tried TLS, and --tls-raft is off",
            )
            .into())
        }
        Err(error) => Err(error),
    }
}

/// Whether the length field of an oversized frame is really the start of a TLS handshake.
fn is_client_hello(frame_bytes: u64) -> bool {
    frame_bytes
        .saturating_sub(4)
        .to_le_bytes()
        .starts_with(&[0x16, 3])
}

async fn refuse_plain(ctx: &Context, stream: Stream) -> Result<Refusal> {
    let (read, mut writer) = split(stream);
    // Closing with the HELLO unread would reset the connection and lose the refusal.
    receive(
        &mut FrameReader::new(read, HANDSHAKE_FRAME_BYTES_MAX),
        HELLO,
    )
    .await?;
    let refusal = Refusal::new(RefusalCode::Other, "members must use TLS; see --tls-raft");
    refuse(&mut writer, &ctx.limits, &refusal).await?;
    Ok(refusal)
}

async fn greet(
    ctx: &Context,
    reader: &mut FrameReader<ReadHalf<Stream>>,
    writer: &mut WriteHalf<Stream>,
) -> Result<(Hello, ConnSecret)> {
    let said_hello = receive(reader, HELLO).await?;
    let (hello, ports) = decode_hello(said_hello.clone())?;
    let secret = ConnSecret::for_dialer(&ctx.auth, hello.sender.node, &hello.nonce);

    let mut challenge = Vec::new();
    challenge.extend_from_slice(MAGIC);
    challenge.extend_from_slice(&PROTOCOL_VERSION.to_le_bytes());
    put_blob(&mut challenge, &secret.key.nonce());
    let proof = secret
        .key
        .prove(&transcript(b"acceptor", &said_hello, &challenge));
    put_blob(&mut challenge, &proof);
    send(writer, &ctx.limits, CHALLENGE, &challenge).await?;

    // A dialer that lacks this secret hangs up.
    let answer = receive(reader, PROOF).await;
    let mut r = Reader::new(answer.inspect_err(|_| secret.note(hello.sender.node, false))?);
    let proof = blob(&mut r)?;
    r.finish("proof")?;
    if !secret
        .key
        .verify(&transcript(b"dialer", &said_hello, &challenge), &proof)
    {
        return Err(Refusal::new(RefusalCode::Auth, "the secret was not proven").into());
    }

    secret.note(hello.sender.node, true);
    let welcome = ctx.gate.admit(&hello)?;
    ctx.gate.record(&hello.sender).await?;
    ports.report(hello.sender.node, &*ctx.gate);
    let mut said = Vec::new();
    put_identity(&mut said, &welcome);
    Ports::put(&mut said, &*ctx.gate);
    send(writer, &ctx.limits, WELCOME, &said).await?;
    Ok((hello, secret))
}

/// Sends a refusal, after which the connection ends.
pub(super) async fn refuse(
    writer: &mut WriteHalf<Stream>,
    limits: &Limits,
    refusal: &Refusal,
) -> Result<(), WireError> {
    let mut said = Vec::new();
    said.extend_from_slice(&(refusal.code as u16).to_le_bytes());
    put_text(&mut said, cut(&refusal.text));
    send(writer, limits, REFUSED, &said).await?;
    use tokio::io::AsyncWriteExt as _;
    Ok(writer.shutdown().await?)
}

async fn send(
    writer: &mut WriteHalf<Stream>,
    limits: &Limits,
    kind: u8,
    body: &[u8],
) -> Result<(), WireError> {
    let mut burst = Burst::default();
    burst.frame(kind, 0, 0, 0, HANDSHAKE_FRAME_BYTES_MAX, |out| {
        out.own().extend_from_slice(body);
    })?;
    burst.write(writer, limits.handshake).await
}

async fn receive(reader: &mut FrameReader<ReadHalf<Stream>>, kind: u8) -> Result<Bytes> {
    let frame = reader.next().await?;
    if frame.kind == REFUSED {
        let mut r = Reader::new(frame.body);
        let code = RefusalCode::from_number(r.u16("refusal")?);
        return Err(Refusal {
            code,
            text: r.text("refusal")?,
        }
        .into());
    }
    if frame.kind != kind {
        return Err(WireError::Unexpected(frame.kind).into());
    }
    Ok(frame.body)
}

/// The longest frame on a connection of this kind, in either direction.
pub(super) fn frame_limit(limits: &Limits, kind: ConnKind) -> usize {
    match kind {
        ConnKind::Append | ConnKind::Request => limits.frame_bytes_max,
        ConnKind::Control => super::CONTROL_FRAME_BYTES_MAX,
        ConnKind::Snapshot => super::SNAPSHOT_FRAME_BYTES_MAX,
    }
}

/// The input of a proof: the messages so far, and the role, which prevents reflection.
fn transcript(role: &[u8], said_hello: &[u8], challenge: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_blob(&mut out, role);
    put_blob(&mut out, said_hello);
    put_blob(&mut out, challenge);
    out
}

fn encode_hello(hello: &Hello, gate: &dyn Gate) -> Bytes {
    let mut out = Vec::new();
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&PROTOCOL_VERSION.to_le_bytes());
    out.push(hello.kind as u8);
    out.extend_from_slice(&hello.group.to_le_bytes());
    out.extend_from_slice(&hello.target.to_le_bytes());
    put_identity(&mut out, &hello.sender);
    put_blob(&mut out, &hello.nonce);
    Ports::put(&mut out, gate);
    out.into()
}

pub(super) fn decode_hello(body: Bytes) -> Result<(Hello, Ports)> {
    let mut r = Reader::new(body);
    read_magic(&mut r)?;
    let kind = r.u8("connection kind")?;
    let kind = ConnKind::from_byte(kind).ok_or(Malformed("connection kind"))?;
    let (group, target) = (r.u32("group")?, r.u64("target")?);
    let sender = read_identity(&mut r)?;
    // Fields that a later version adds are ignored, but covered by the proof.
    let hello = Hello {
        kind,
        group,
        sender,
        target,
        nonce: blob(&mut r)?,
    };
    Ok((hello, Ports::read(&mut r)))
}

/// The optional addresses at the end of HELLO and WELCOME.
pub(super) struct Ports {
    tls: Option<String>,
    sentinel: Option<String>,
}

impl Ports {
    fn put(out: &mut Vec<u8>, gate: &dyn Gate) {
        let addrs = [gate.tls_addr(), gate.sentinel_addr()];
        let count = addrs
            .iter()
            .rposition(Option::is_some)
            .map_or(0, |last| last + 1);
        for addr in &addrs[..count] {
            put_text(out, cut(addr.unwrap_or_default()));
        }
    }

    fn read(r: &mut Reader) -> Self {
        let mut next = || r.text("address").ok().filter(|addr| !addr.is_empty());
        Ports {
            tls: next(),
            sentinel: next(),
        }
    }

    fn report(self, peer: NodeId, gate: &dyn Gate) {
        gate.learn_tls_addr(peer, self.tls);
        gate.learn_sentinel_addr(peer, self.sentinel);
    }
}

fn read_magic(r: &mut Reader) -> Result<()> {
    if r.take(MAGIC.len(), "magic")?[..] != MAGIC[..] {
        return Err(Refusal::new(RefusalCode::Magic, "not a kvd node").into());
    }
    let version = r.u16("version")?;
    if version != PROTOCOL_VERSION {
        let text = format!("unsupported protocol version {version}, expected {PROTOCOL_VERSION}");
        return Err(Refusal::new(RefusalCode::Version, text).into());
    }
    Ok(())
}

fn put_identity(out: &mut Vec<u8>, identity: &Identity) {
    out.extend_from_slice(&identity.cluster.to_le_bytes());
    out.extend_from_slice(&identity.node.to_le_bytes());
    identity.incarnations.put(out);
    out.extend_from_slice(&identity.feature_level.to_le_bytes());
    put_text(out, cut(&identity.name));
    put_text(out, cut(&identity.addr));
}

fn read_identity(r: &mut Reader) -> Result<Identity> {
    let cluster = r.take(16, "cluster id")?;
    let cluster = u128::from_le_bytes(cluster[..].try_into().expect("16 bytes were taken"));
    let node = r.u64("node id")?;
    let incarnations = Incarnations::read(r)?;
    let feature_level = r.u32("feature level")?;
    let (name, addr) = (r.text("name")?, r.text("address")?);
    if node == 0 || name.len() > TEXT_BYTES_MAX || addr.len() > TEXT_BYTES_MAX {
        return Err(Malformed("identity").into());
    }
    Ok(Identity {
        cluster,
        node,
        incarnations,
        name,
        addr,
        feature_level,
    })
}

fn blob(r: &mut Reader) -> Result<Bytes> {
    let bytes = r.blob("authentication")?;
    if bytes.len() > BLOB_BYTES_MAX {
        return Err(Malformed("authentication").into());
    }
    Ok(bytes)
}

/// Truncates text to the handshake's limit.
fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}

/// Fuzzes both sides of the handshake: it must terminate, and admit no peer without the secret.
#[doc(hidden)]
pub fn fuzz_handshake(data: &[u8]) {
    struct Anyone;

    impl Gate for Anyone {
        fn identity(&self) -> Identity {
            Identity {
                cluster: 1,
                node: 1,
                ..Identity::default()
            }
        }
    }

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let key = |secret: &[u8]| Arc::new(Secret::new(secret, Random::from_seed(1)));
        let context = Context {
            net: Arc::new(crate::env::Tcp),
            gate: Arc::new(Anyone),
            auth: Arc::new(Keyring::new(key(b"the secret"), Some(key(b"the old one")))),
            limits: Limits::default(),
            io: tokio::runtime::Handle::current(),
            raft: tokio::runtime::Handle::current(),
            workers: Arc::new(crate::env::Threads),
        };
        let peer = || -> Stream {
            let says = std::io::Cursor::new(data.to_vec());
            Box::new(tokio::io::join(says, tokio::io::sink()))
        };
        assert!(accept(&context, peer()).await.is_err());
        assert!(dial(&context, peer(), ConnKind::Request, 2).await.is_err());
    });
}
