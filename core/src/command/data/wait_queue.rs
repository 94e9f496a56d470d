//! The queues in which blocked clients wait.

use bytes::Bytes;

use crate::keyspace::Db;
use crate::keyspace::types::stream::Id;

/// What a waiter wants from a key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    List,
    SortedSet,
    /// The entries of a stream after this one.
    Entries(Id),
    /// Stream entries that were not yet delivered to this consumer group.
    Group(Bytes),
    /// The same, or its pending entries that have been idle for this many milliseconds.
    Claim(Bytes, u64),
    /// A reply that ONCE stores. The key is the name of its system key, in the first database.
    StoredReply,
}

/// Names the waiters with one interest in one key. If the key has nothing for the oldest, it has
/// nothing for the others.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Queue {
    pub db: Db,
    pub key: Bytes,
    pub interest: Interest,
}
