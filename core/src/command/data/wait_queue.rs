//! The queues in which blocked clients wait, and what a write is likely to bring them.

use bytes::Bytes;

use crate::command::{Flags, Spec};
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

impl Interest {
    /// Whether the waiter takes what it gets, by an attempt in the log.
    pub fn takes(&self) -> bool {
        !matches!(self, Interest::Entries(_) | Interest::StoredReply)
    }
}

/// Names the waiters with one interest in one key. If the key has nothing for the oldest, it has
/// nothing for the others.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Queue {
    pub db: Db,
    pub key: Bytes,
    pub interest: Interest,
}

/// The column for the most elements that a write adds to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pushes {
    One,
    /// One for each argument after the key.
    Arguments,
    /// One for each two of them.
    Pairs,
}

/// What a write may add to each of its keys. A wrong guess costs only time.
#[derive(Clone, Copy)]
pub struct ExpectedElements {
    pub count: usize,
    /// It cannot add more.
    pub is_limit: bool,
}

impl ExpectedElements {
    /// Without the column, a write that may grow the data counts as one element, as does a script.
    pub fn of(spec: &Spec, args: &[&[u8]]) -> Self {
        let pushes = spec.behaviour().pushes;
        let after_key = args.len().saturating_sub(2);
        let count = match pushes {
            Some(Pushes::One) => 1,
            Some(Pushes::Arguments) => after_key,
            Some(Pushes::Pairs) => after_key / 2,
            None => usize::from(spec.has(Flags::DENYOOM) || spec.has(Flags::INTERPRETED)),
        };
        ExpectedElements {
            count,
            is_limit: pushes.is_some(),
        }
    }
}
