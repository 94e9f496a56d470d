//! Node identifiers.

/// A node's id: random, generated with its data directory, and never reused.
pub type NodeId = u64;
