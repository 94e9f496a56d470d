//! Commands about the connection or the node. Their functions only parse, and return the work as data.

pub(super) mod client;
pub(super) mod cluster;
pub(super) mod connection;
pub(super) mod diagnostics;
pub mod effect;
pub(super) mod membership;
pub(crate) mod module;
pub(super) mod node;
pub(super) mod pubsub;
pub mod sentinel;
pub mod server;
pub mod shard;
pub mod sync;
pub(super) mod transaction;
pub mod unsupported;

/// What the function of a session command returns.
pub(super) type Answer = Result<effect::Effect, crate::resp::Reply>;
