//! Snapshot transfer: one connection per snapshot, from file to file.
//!
//! ```text
//! BEGIN vote bytes meta -> CHUNK .. CHUNK -> END sha256 ->
//!                                                       <- END vote     (or a failure)
//! ```
//!
//! The metadata comes from the file, and may be newer than what Raft knew when it decided to send.

use std::fs::File;
use std::io::{self, Read as _};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::crash_point;
use openraft::type_config::alias::SnapshotOf;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, TryAcquireError};
use tokio::time::{Instant, sleep_until, timeout};

use super::answers::Answers;
use super::frame::{Burst, FrameReader, WireError};
use super::handshake::Conn;
use super::link::{CallError, body_of, connect};
use super::message::{
    KEEPALIVE, SNAPSHOT_BEGIN, SNAPSHOT_CHUNK, SNAPSHOT_END, put_snapshot_begin,
    read_snapshot_begin,
};
use super::server::RaftPort;
use super::{ConnKind, Context, Limits, SNAPSHOT_CHUNK_BYTES, SNAPSHOT_FRAME_BYTES_MAX};
use crate::env;
use crate::raft::codec::{Malformed, Reader, put_vote, read_vote};
use crate::raft::log::Hold;
use crate::raft::snapshot::spool::{SnapshotData, SnapshotMeta, SnapshotSink, Spool};
use crate::raft::{NodeId, TypeConfig, Vote};

pub(super) type Snapshot = SnapshotOf<TypeConfig, SnapshotData>;

/// Sends a snapshot and waits until it is installed. Returns the peer's vote.
pub(super) async fn send(
    ctx: &Context,
    target: NodeId,
    addr: &str,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, CallError> {
    let (meta, spool, hold) = match snapshot.snapshot {
        SnapshotData::Spool(spool) => (snapshot.meta, spool, Hold::nothing()),
        SnapshotData::Live(source) => {
            // Raft continues from what it knows, which may be older than the file.
            let from = snapshot.meta.last_log_id.map_or(0, |id| id.index);
            let hold = source.hold_log(target, from);
            // Check that the peer is reachable before writing a file for it.
            drop(connect(ctx, ConnKind::Snapshot, target, addr).await?);
            let (meta, spool) = source
                .spool()
                .await
                .map_err(|error| CallError::NotSent(format!("writing the snapshot: {error}")))?;
            (meta, spool, hold)
        }
    };
    crash_point!("send_before");
    let conn = connect(ctx, ConnKind::Snapshot, target, addr).await?;
    let secret = conn.secret.clone();
    let vote = secret
        .while_accepted(send_spool(ctx, conn, vote, &meta, &spool))
        .await
        .map_err(|error| CallError::Lost(format!("snapshot: {error}")))?;
    hold.arrived();
    Ok(vote)
}

async fn send_spool(
    ctx: &Context,
    conn: Conn,
    vote: Vote,
    meta: &SnapshotMeta,
    spool: &Spool,
) -> Result<Vote, WireError> {
    let Conn {
        mut reader,
        mut writer,
        hello,
        ..
    } = conn;
    let limits = &ctx.limits;
    let write = async {
        let path = spool.path.clone();
        let file = Arc::new(on_worker(ctx, move || File::open(path)).await?);
        let mut burst = Burst::default();
        let frame = |burst: &mut Burst, kind, fill: &mut dyn FnMut(&mut Burst)| {
            burst.frame(kind, 0, hello.group, 0, SNAPSHOT_FRAME_BYTES_MAX, fill)
        };
        frame(&mut burst, SNAPSHOT_BEGIN, &mut |out| {
            put_snapshot_begin(out.own(), &vote, meta, spool.bytes);
        })?;
        let (mut left, mut digest) = (spool.bytes, Sha256::new());
        let started = Instant::now();
        while left > 0 {
            let len = left.min(SNAPSHOT_CHUNK_BYTES as u64) as usize;
            let (file, mut chunk) = (file.clone(), vec![0; len]);
            let read = move || (&*file).read_exact(&mut chunk).map(|()| chunk);
            let chunk = on_worker(ctx, read).await?;
            left -= len as u64;
            digest.update(&chunk);
            let chunk = Bytes::from(chunk);
            frame(&mut burst, SNAPSHOT_CHUNK, &mut |out| out.put(&chunk))?;
            burst.write(&mut writer, limits.silence).await?;
            crash_point!("send_chunk");
            rest(limits, started, spool.bytes - left).await;
        }
        let digest = digest.finalize();
        frame(&mut burst, SNAPSHOT_END, &mut |out| {
            out.own().extend_from_slice(&digest)
        })?;
        burst.write(&mut writer, limits.silence).await
    };
    let read = async {
        loop {
            // The peer sends keepalives, also while it installs.
            let frame = match timeout(limits.silence, reader.next()).await {
                Ok(frame) => frame?,
                Err(_) => return Err(WireError::Silent(limits.silence)),
            };
            match frame.kind {
                KEEPALIVE => {}
                SNAPSHOT_END => {
                    crash_point!("send_after");
                    return Ok(frame);
                }
                kind => return Err(WireError::Unexpected(kind)),
            }
        }
    };
    // The peer may refuse before everything is sent.
    let (mut write, mut read) = (pin!(write), pin!(read));
    let mut written = false;
    let frame = loop {
        tokio::select! {
            biased;
            frame = &mut read => break frame?,
            done = &mut write, if !written => match done {
                Ok(()) => written = true,
                // The peer's error is more useful than a broken pipe.
                Err(error) => match timeout(limits.silence, &mut read).await {
                    Ok(Ok(frame)) => break frame,
                    _ => return Err(error),
                },
            },
        }
    };
    let body = body_of(frame).map_err(|text| io::Error::other(format!("peer: {text}")))?;
    let mut r = Reader::new(body);
    let vote = read_vote(&mut r)?;
    r.finish("snapshot response")?;
    Ok(vote)
}

/// Runs a file operation where it may hang.
async fn on_worker<T: Send + 'static>(
    ctx: &Context,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let done = env::blocking(&*ctx.workers, job).await;
    done.unwrap_or_else(|| Err(io::Error::other("the worker has ended")))
}

/// Sleeps to keep the transfer within its rate limit.
async fn rest(limits: &Limits, started: Instant, sent: u64) {
    if limits.snapshot_bytes_per_second > 0 {
        let due = sent as f64 / limits.snapshot_bytes_per_second as f64;
        sleep_until(started + Duration::from_secs_f64(due)).await;
    }
}

/// Why receiving a snapshot failed.
enum Failure {
    /// A connection or protocol error.
    Wire(WireError),
    /// A local error, which is reported to the peer.
    Own(String),
}

impl<E: Into<WireError>> From<E> for Failure {
    fn from(error: E) -> Self {
        Failure::Wire(error.into())
    }
}

/// Receives and installs a snapshot, and responds.
pub(super) async fn receive(
    ctx: &Context,
    conn: Conn,
    port: Option<Arc<dyn RaftPort>>,
    sink: Arc<dyn SnapshotSink>,
    room: Arc<Semaphore>,
) -> Result<(), WireError> {
    let (hello, mut reader, limits) = (conn.hello, conn.reader, &ctx.limits);
    let mut out = Answers::new(conn.writer, &hello, limits);
    let outcome = {
        let mut work = pin!(take(ctx, &mut reader, hello.sender.node, port, sink, room));
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => break outcome,
                _ = out.ticks.tick() => out.keep_alive(false, true).await?,
            }
        }
    };
    let text = match outcome {
        Ok(vote) => {
            out.put(SNAPSHOT_END, 0, |out| put_vote(out.own(), &vote))?;
            return out.flush().await;
        }
        Err(Failure::Own(text)) => text,
        Err(Failure::Wire(error)) => return Err(error),
    };
    tracing::warn!(
        peer = hello.sender.name,
        error = text,
        "snapshot not received"
    );
    out.fail(SNAPSHOT_END, 0, &text)?;
    out.flush().await?;
    // Drain the socket: closing it with unread data would reset the connection and lose the
    // response.
    let drain = async { while reader.next().await.is_ok() {} };
    let _ = timeout(limits.silence, drain).await;
    Ok(())
}

async fn take<R: tokio::io::AsyncRead + Unpin>(
    ctx: &Context,
    reader: &mut FrameReader<R>,
    sender: NodeId,
    port: Option<Arc<dyn RaftPort>>,
    sink: Arc<dyn SnapshotSink>,
    room: Arc<Semaphore>,
) -> Result<Vote, Failure> {
    let limits = &ctx.limits;
    let mut next = async || match timeout(limits.silence.max(limits.idle), reader.next()).await {
        Ok(frame) => frame,
        Err(_) => Err(WireError::Silent(limits.silence.max(limits.idle))),
    };
    let begin = next().await?;
    if begin.kind != SNAPSHOT_BEGIN {
        return Err(WireError::Unexpected(begin.kind).into());
    }
    let (vote, meta, bytes) = read_snapshot_begin(begin.body, sender)?;
    let Some(port) = port else {
        return Err(Failure::Own("not ready".to_owned()));
    };
    // Each job holds the permit, so the leader's retries cannot pile up behind a hung disk.
    let room = match room.try_acquire_owned() {
        Ok(permit) => permit,
        Err(TryAcquireError::NoPermits | TryAcquireError::Closed) => {
            return Err(Failure::Own(
                "too many snapshots are being received".to_owned(),
            ));
        }
    };
    if bytes > limits.snapshot_bytes_max {
        return Err(Failure::Own(format!(
            "snapshot of {bytes} bytes is over the limit"
        )));
    }
    let own = |error: io::Error| Failure::Own(format!("storing the snapshot: {error}"));
    let announced = meta.clone();
    let begin = move || Ok((sink.begin(&announced, bytes)?, room));
    let (mut spool, mut room) = on_worker(ctx, begin).await.map_err(own)?;
    crash_point!("receive_begun");
    let (mut left, mut digest) = (bytes, Sha256::new());
    loop {
        let frame = next().await?;
        match frame.kind {
            SNAPSHOT_CHUNK => {
                if frame.body.is_empty() || frame.body.len() as u64 > left {
                    return Err(Malformed("snapshot: length").into());
                }
                left -= frame.body.len() as u64;
                digest.update(&frame.body);
                let write = move || spool.write(&frame.body).map(|()| (spool, room));
                (spool, room) = on_worker(ctx, write).await.map_err(own)?;
                crash_point!("receive_chunk");
            }
            SNAPSHOT_END => {
                if left > 0 {
                    return Err(Malformed("snapshot: length").into());
                }
                if frame.body[..] != digest.finalize()[..] {
                    return Err(Malformed("snapshot: digest").into());
                }
                break;
            }
            kind => return Err(WireError::Unexpected(kind).into()),
        }
    }
    let finish = move || Ok((spool.finish()?, room));
    let (spool, _room) = on_worker(ctx, finish).await.map_err(own)?;
    let snapshot = Snapshot {
        meta,
        snapshot: SnapshotData::Spool(spool),
    };
    port.install(vote, snapshot)
        .await
        .map_err(|error| Failure::Own(error.to_string()))
}
