//! The peer transport: framed TCP, with one connection of each kind between two nodes.
//!
//! ```text
//!                     +-- append    pipelined log entries, answered in order
//! Peers, PeerConn ----+-- control   heartbeats, votes, pre-votes, transfers of leadership
//! RequestClient ------+-- request   what nodes ask each other beyond Raft: opaque bytes
//!                     +-- snapshot  one whole snapshot, then the connection ends
//! ```
//!
//! A connection begins with a handshake (`handshake`): both sides identify and authenticate, and
//! each side's [`Gate`] accepts or refuses. Then frames (`frame`) carry messages (`message`). While
//! a side owes a response or is receiving a long frame, it sends a frame at least every
//! [`Limits::keepalive`]. A waiting side that receives nothing for [`Limits::silence`] drops the
//! connection. This tolerates a slow disk or network and still detects a dead peer.
//!
//! The dialing side is [`Peers`], which openraft drives, and [`RequestClient`]; the accepting side
//! is [`serve`]. Connecting and snapshot transfers run on the `io` runtime. Everything else runs
//! where it is awaited, which is Raft's runtime except for this node's own requests.

mod acknowledged;
mod answers;
mod auth;
mod client;
mod divergence;
mod frame;
mod handshake;
mod keyring;
mod link;
mod message;
mod patient;
mod room;
mod server;
mod transfer;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

pub use auth::{Auth, NoAuth, Secret};
pub use client::{PeerConn, Peers, RequestClient};
pub(crate) use divergence::DivergenceCheck;
pub use frame::WireError;
pub use handshake::{Gate, Hello, Identity, Refusal, RefusalCode, Welcome};
#[doc(hidden)]
pub use keyring::Keyring;
pub use link::CallError;
pub(crate) use patient::PatientPort;
pub use server::{PeerIdentity, PortError, RaftPort, RaftSlot, RequestHandler, Service, serve};

use crate::env::{Net, Workers};
use crate::log_throttle::Throttle;

#[doc(hidden)]
pub use handshake::fuzz_handshake;
#[doc(hidden)]
pub use message::fuzz_frames;

/// Version of the protocol. A peer that speaks another is refused.
pub const PROTOCOL_VERSION: u16 = 2;

/// What a connection is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum ConnKind {
    /// Log entries, pipelined.
    Append = 1,
    /// Small, urgent messages: heartbeats, votes and leadership transfers.
    Control = 2,
    /// Requests defined by the node.
    Request = 3,
    /// One snapshot.
    Snapshot = 4,
}

impl ConnKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => ConnKind::Append,
            2 => ConnKind::Control,
            3 => ConnKind::Request,
            4 => ConnKind::Snapshot,
            _ => return None,
        })
    }
}

/// The limits of the transport. Every queue, wait and buffer has one.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Longest frame on append and request connections, in bytes. It must fit the largest entry and
    /// the others in its message, and be the same on all members.
    pub frame_bytes_max: usize,
    /// How long connecting may take.
    pub connect: Duration,
    /// How long the handshake may take, on either side.
    pub handshake: Duration,
    /// The keepalive interval while a response is pending.
    pub keepalive: Duration,
    /// The connection is dropped if a peer that owes a response sends nothing for this long, or if
    /// a peer reads nothing for this long. Several times `keepalive`.
    pub silence: Duration,
    /// The dialing side closes a connection that was not used for this long.
    pub idle: Duration,
    /// The accepting side closes a connection that was not used for this long. Longer than `idle`,
    /// so that a connection is not closed just when a request is being sent.
    pub idle_accepted: Duration,
    /// Appends in flight to one peer.
    pub appends_in_flight_max: usize,
    /// Bytes of the appends in flight to one peer; a single larger append is allowed.
    pub append_bytes_in_flight_max: usize,
    /// The maximum requests in flight per connection. Beyond it, the dialing side refuses requests
    /// unsent and the accepting side stops reading.
    pub requests_in_flight_max: usize,
    /// Bytes of the requests in flight over one connection; a single larger one is allowed.
    pub request_bytes_in_flight_max: usize,
    /// The maximum accepted connections. Further ones wait in the backlog.
    pub connections_max: usize,
    /// The maximum concurrent incoming snapshots. Further ones are refused.
    pub snapshots_in_max: usize,
    /// Longest snapshot that is accepted, in bytes.
    pub snapshot_bytes_max: u64,
    /// The snapshot send rate per peer; 0 means no limit.
    pub snapshot_bytes_per_second: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            // The largest configurable entry plus headroom, since members' settings may differ.
            // Memory is allocated as bytes arrive.
            frame_bytes_max: 544 * 1024 * 1024,
            connect: Duration::from_secs(2),
            handshake: Duration::from_secs(3),
            keepalive: Duration::from_millis(400),
            silence: Duration::from_secs(2),
            idle: Duration::from_secs(30),
            idle_accepted: Duration::from_secs(90),
            appends_in_flight_max: 64,
            append_bytes_in_flight_max: 16 * 1024 * 1024,
            requests_in_flight_max: 1024,
            request_bytes_in_flight_max: 256 * 1024 * 1024,
            connections_max: 512,
            snapshots_in_max: 2,
            snapshot_bytes_max: 1 << 44,
            snapshot_bytes_per_second: 0,
        }
    }
}

/// Longest frame during the handshake, in bytes. It bounds the memory of an unauthenticated peer.
pub const HANDSHAKE_FRAME_BYTES_MAX: usize = 4 * 1024;

/// Longest frame on a control connection, in bytes. Control messages are small.
pub const CONTROL_FRAME_BYTES_MAX: usize = 64 * 1024;

/// The size of one snapshot chunk.
pub const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

/// Longest frame on a snapshot connection, in bytes. It fits a chunk, or a header with 65,535
/// members that have names of moderate length.
pub const SNAPSHOT_FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The dependencies of both sides of the transport.
#[derive(Clone)]
pub struct Context {
    /// Opens connections.
    pub net: Arc<dyn Net>,
    /// This node's identity and admission policy.
    pub gate: Arc<dyn Gate>,
    /// Proves and checks knowledge of the cluster's secret.
    pub auth: Arc<dyn Auth>,
    /// The limits.
    pub limits: Limits,
    /// The runtime for connecting and for snapshot transfers. Never Raft's own, except in a
    /// simulation.
    pub io: Handle,
    /// Raft's runtime. Its messages and requests are read and written there, which saves two
    /// cross-runtime wakeups per message.
    pub raft: Handle,
    /// Workers for the slow job of verifying and syncing a received snapshot.
    pub workers: Arc<dyn Workers>,
}
