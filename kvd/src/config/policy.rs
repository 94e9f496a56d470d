//! Value types that several modules share: read level, redirection, log level and size limits.

use std::ops::RangeInclusive;

use clap::ValueEnum;
use kvd_core::keyspace::{self, KEY_BYTES_MAX};
use kvd_core::storage;
use serde::Deserialize;

/// The range of `--max-entry-bytes`.
pub(super) const ENTRY_BYTES: RangeInclusive<usize> = 1 << 10..=512 << 20;

/// Space in an entry in addition to the largest value, for the other arguments and the framing.
pub(super) const ENTRY_ROOM_BYTES: usize = 1 << 20;

/// The consistency of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// Sees every write that was acknowledged before the read began.
    Linearizable,
    /// Sees this node's applied state, which includes at least the connection's own writes.
    Local,
}

/// A value of `--read-level`. It succeeds [`ReadLevel`], which cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Consistency {
    /// Sees every write that was acknowledged before the read began. It depends on no clock.
    Linearizable,
    /// The same, but the leader may rely on its lease instead of asking a majority.
    Lease,
    /// Sees this node's applied state, which includes at least the connection's own writes.
    Local,
}

/// How a follower handles a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedirectMode {
    /// `MOVED` for cluster-aware clients, forwarding for the others.
    Auto,
    /// Always forward.
    Forward,
    /// Always `MOVED`.
    Redirect,
}

/// The clients that may use DEBUG.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DebugCommand {
    /// Nobody
    No,
    /// Every client
    Yes,
    /// Clients that connect over loopback
    Local,
}

/// The minimum severity of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Corruption, data loss and unavailability
    Error,
    /// Unexpected conditions that the node survived
    Warn,
    /// Normal operational events
    Info,
    /// Details for troubleshooting
    Debug,
    /// Everything
    Trace,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogFormat {
    /// Time, level, message and `name=value` fields.
    Text,
    /// One JSON object per line.
    Json,
}

/// Sizes that are checked before a command enters the log, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigLimits {
    /// Longest key.
    pub key_bytes_max: usize,
    /// Longest value.
    pub value_bytes_max: usize,
    /// Largest command batch.
    pub group_bytes_max: usize,
}

impl ConfigLimits {
    /// The limits that follow from `--max-entry-bytes`.
    pub(super) fn for_entry_bytes(entry_bytes: usize) -> ConfigLimits {
        ConfigLimits {
            key_bytes_max: KEY_BYTES_MAX.min(entry_bytes),
            value_bytes_max: entry_bytes,
            group_bytes_max: entry_bytes + ENTRY_ROOM_BYTES,
        }
    }

    /// The key and value limits, as the keyspace takes them.
    pub fn keyspace(&self) -> keyspace::Limits {
        keyspace::Limits {
            key_bytes_max: self.key_bytes_max as u64,
            value_bytes_max: self.value_bytes_max as u64,
        }
    }
}

/// The largest `--max-entry-bytes` that an engine with these limits supports.
///
/// # Errors
///
/// One of the engine's limits is too low even for the minimum.
pub fn entry_bytes_within(engine: &storage::Limits) -> Result<usize, keyspace::Misfit> {
    ConfigLimits::for_entry_bytes(*ENTRY_BYTES.start())
        .keyspace()
        .fit(engine)?;
    let within = keyspace::Limits::within(engine);
    let mut entry = within.value_bytes_max;
    if within.key_bytes_max < KEY_BYTES_MAX as u64 {
        entry = entry.min(within.key_bytes_max);
    }
    Ok(entry.min(*ENTRY_BYTES.end() as u64) as usize)
}
