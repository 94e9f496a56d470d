//! Replies that are bounded in size, or written piece by piece.

pub(super) mod bounded_array;
pub(super) mod range_reply;

use crate::resp::Reply;

/// A map from the names of fields to their values.
pub(super) fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let named = |(name, value)| (Reply::bulk(name), value);
    Reply::Map(fields.into_iter().map(named).collect())
}
