//! Node identifiers.

/// A node's identity: random, made with its data directory, never used again.
pub type NodeId = u64;
