//! The Redis data model over an ordered byte store: types, expiry and key encoding.
//!
//! A [`View`] reads at a replicated time. A [`Txn`] also writes, and ends as one batch of
//! [`Changes`]. Both see one database at a time, and treat an expired key as absent even while its
//! record is stored.
//!
//! [`encoding`] defines the order of engine keys.

pub mod collection;
mod databases;
mod deferred_records;
mod digest;
pub mod encoding;
mod expiry_floor;
pub(crate) mod indexes;
pub(crate) mod libraries;
mod limits;
mod live_size;
mod lookahead;
mod page_sizes;
mod paged_value;
mod read_stamps;
mod record;
mod slots;
pub mod snapshot;
mod source;
mod sweep;
#[cfg(test)]
mod tests;
pub mod transfer;
mod txn;
pub(crate) mod types;
mod view;
mod watch;

pub(crate) use databases::ImportPhase;
pub use databases::{DATABASES, Databases, Db};
pub use encoding::{hash48, slot};
pub use expiry_floor::ExpiryFloor;
pub(crate) use indexes::{CatalogHash, DueKey};
pub use limits::{KEY_BYTES_MAX, Limits, Misfit};
pub use live_size::{estimate_deleted_bytes, estimate_live_bytes, measure_live_bytes};
pub use read_stamps::{ReadStamps, UseTime};
pub(crate) use record::describe_record;
pub use record::{Kind, RecordMeta, State, Version};
pub use slots::{Ownership, Phase, SlotRange, SlotSet, SlotState, SlotUse, Verdict};
pub use sweep::{Leftovers, Sweeper, sweep};
pub use txn::{Changes, Event, Expire, Finished, LongSavepoint, Room, Savepoint, Step, Txn};
pub use view::{Lookups, View};

use crate::storage;

/// The subject of a size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum What {
    /// A key.
    Key,
    /// A value.
    Value,
}

/// The error of a read or write.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The key holds another type. A deterministic error reply.
    #[error("key holds another type")]
    WrongType,
    /// The key or value exceeds its limit. A deterministic error reply.
    #[error("{what:?} is longer than {limit} bytes")]
    TooLarge {
        /// Whether the key or the value is too long.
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

pub fn corruption(message: &str) -> storage::Error {
    storage::Error::new(storage::ErrorKind::Corruption, message)
}
