//! Replies that are bounded in size, or encoded straight into an output buffer.

pub(super) mod bounded_array;
pub(super) mod range_reply;
