//! Commands on the keyspace: one module for each data type, and those for any key.

pub(super) mod bitmap;
pub mod blocking;
pub(super) mod geo;
pub(super) mod hash;
pub(super) mod hyperloglog;
pub(super) mod json;
pub(super) mod key;
pub(super) mod list;
pub mod random;
#[cfg(test)]
mod redis_8_tests;
pub mod search;
pub(super) mod set;
pub(super) mod sort;
pub(super) mod sorted_set;
pub(crate) mod stream;
pub(super) mod string;
pub mod supply;
pub mod wait_queue;
