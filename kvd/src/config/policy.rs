//! Settings that the node and the server share: read level, redirection and size limits.

use crate::keyspace;

/// How fresh a read is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Whatever this node has applied, but at least the connection's own writes.
    Local,
}

/// What a node does with a write that another one must lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectMode {
    /// `MOVED` for connections that know of clusters, forwarding for the others.
    Auto,
    /// Always forward.
    Forward,
    /// Always `MOVED`.
    Redirect,
}

/// Sizes that are checked before a command enters the log, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigLimits {
    /// Longest key.
    pub key_bytes_max: usize,
    /// Longest value.
    pub value_bytes_max: usize,
    /// Largest group of commands.
    pub group_bytes_max: usize,
}

impl ConfigLimits {
    /// Those of keys and values, as commands know them.
    pub fn keyspace(&self) -> keyspace::Limits {
        keyspace::Limits {
            key_bytes_max: self.key_bytes_max as u64,
            value_bytes_max: self.value_bytes_max as u64,
        }
    }
}
