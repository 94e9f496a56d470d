//! The Redis data model over an ordered byte store: types, expiry and key encoding.
//!
//! A [`View`] reads at a replicated time. A [`Txn`] also writes, and ends as one batch of
//! [`Changes`]. Both see one database at a time, and treat an expired key as absent even while its
//! record is stored.
//!
//! [`encoding`] defines the order of engine keys.

pub(crate) mod collection;
mod databases;
mod digest;
pub mod encoding;
pub(crate) mod hash;
mod limits;
mod live_size;
mod lookahead;
mod members;
mod record;
pub(crate) mod sorted_set;
mod source;
pub mod stream;
pub(crate) mod streams;
mod string;
mod sweep;
#[cfg(test)]
mod tests;
mod txn;
mod view;
mod watch;

pub(crate) use databases::{DATABASES, Databases, Db, ImportPhase};
pub use encoding::{hash48, slot};
pub use limits::{KEY_BYTES_MAX, Limits, Misfit};
pub(crate) use live_size::{estimate_live_bytes, measure_live_bytes};
pub use record::{Kind, RecordMeta, State, Version};
pub(crate) use sweep::Sweeper;
pub use sweep::{Leftovers, sweep};
pub use txn::{Changes, Expire, Savepoint, Txn};
pub(crate) use txn::{Event, Finished, LongSavepoint, Step};
pub use view::{Lookups, View};

use crate::storage;

/// The feature level that brings further databases, collections and chunked strings.
pub(crate) const DATA_TYPES_LEVEL: u16 = 3;

/// The feature level that brings ACLs and imports.
pub(crate) const OPERATIONS_LEVEL: u16 = 4;

/// The subject of a size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// A key.
    Key,
    /// A value.
    Value,
}

/// Why a read or a write did not happen.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The key holds another type. A deterministic error reply.
    #[error("key holds another type")]
    WrongType,
    /// The key or value exceeds its limit. A deterministic error reply.
    #[error("{what:?} is longer than {limit} bytes")]
    TooLarge {
        /// What is too long.
        what: What,
        /// Its limit in bytes.
        limit: u64,
    },
    /// The engine failed or is corrupt. Never a reply: this node stops.
    #[error(transparent)]
    Engine(#[from] storage::Error),
}

impl Failure {
    pub(crate) fn corrupt(message: &str) -> Self {
        Failure::Engine(corruption(message))
    }
}

pub(crate) fn corruption(message: &str) -> storage::Error {
    storage::Error::new(storage::ErrorKind::Corruption, message)
}
