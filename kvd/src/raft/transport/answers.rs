//! The responses and keepalives of an accepted connection.

use tokio::io::WriteHalf;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::Limits;
use super::frame::{Burst, FLAG_FAILED, FLAG_RESPONSE, Frame, WireError};
use super::handshake::{Hello, frame_limit};
use super::link::{BURST_BYTES, put_failure};
use super::message::KEEPALIVE;
use crate::env::Stream;
use crate::raft::codec::Malformed;

/// Frames going out on an accepted connection.
pub(super) struct Answers<'a> {
    writer: WriteHalf<Stream>,
    limits: &'a Limits,
    burst: Burst,
    group: u32,
    frame_max: usize,
    /// When the peer last sent something.
    used: Instant,
    /// The times at which a keepalive may be due.
    pub(super) ticks: Interval,
}

impl<'a> Answers<'a> {
    pub(super) fn new(writer: WriteHalf<Stream>, hello: &Hello, limits: &'a Limits) -> Self {
        let mut ticks = interval(limits.keepalive);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Answers {
            writer,
            limits,
            burst: Burst::default(),
            group: hello.group,
            frame_max: frame_limit(limits, hello.kind),
            used: Instant::now(),
            ticks,
        }
    }

    /// Notes a frame of the peer, which must be for the Raft group named in the handshake. Returns
    /// whether it needs a response.
    pub(super) fn is_request(&mut self, frame: &Frame) -> Result<bool, WireError> {
        if frame.group != self.group {
            return Err(Malformed("frame: wrong Raft group").into());
        }
        self.used = Instant::now();
        Ok(frame.kind != KEEPALIVE)
    }

    pub(super) fn put(
        &mut self,
        kind: u8,
        request: u32,
        fill: impl FnOnce(&mut Burst),
    ) -> Result<(), WireError> {
        let (group, limit) = (self.group, self.frame_max);
        self.burst
            .frame(kind, FLAG_RESPONSE, group, request, limit, fill)
    }

    pub(super) fn fail(&mut self, kind: u8, request: u32, text: &str) -> Result<(), WireError> {
        let (flags, limit) = (FLAG_RESPONSE | FLAG_FAILED, self.frame_max);
        let fill = |out: &mut Burst| put_failure(out.own(), text);
        self.burst
            .frame(kind, flags, self.group, request, limit, fill)
    }

    /// Whether the responses so far are enough for one write.
    pub(super) fn is_full(&self) -> bool {
        self.burst.bytes() >= BURST_BYTES
    }

    pub(super) async fn flush(&mut self) -> Result<(), WireError> {
        self.burst
            .write(&mut self.writer, self.limits.silence)
            .await
    }

    /// At a tick, sends a keepalive if a long frame `advances` or this side `owes` a response.
    /// Otherwise it ends a connection that has been idle for too long.
    pub(super) async fn keep_alive(&mut self, advances: bool, owes: bool) -> Result<(), WireError> {
        if advances {
            self.used = Instant::now();
        }
        if advances || owes {
            self.burst
                .frame(KEEPALIVE, 0, self.group, 0, self.frame_max, |_| {})?;
            self.flush().await?;
        } else if self.used.elapsed() >= self.limits.idle_accepted {
            return Err(WireError::Ended("idle"));
        }
        Ok(())
    }
}
