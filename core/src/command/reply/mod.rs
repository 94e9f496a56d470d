//! Replies that are bounded in size, or written piece by piece.

pub(super) mod bounded_array;
pub(super) mod range_reply;
