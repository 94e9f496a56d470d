//! The ways to measure a row.

mod alternating;
pub(crate) mod budget;
pub(crate) mod cloud;
pub(crate) mod cold;
pub(crate) mod costs;
pub(crate) mod distant;
pub(crate) mod documents;
pub(crate) mod engine_share;
pub(crate) mod engines;
pub(crate) mod eviction;
pub(crate) mod heavy;
pub(crate) mod import;
pub(crate) mod large_reply;
pub(crate) mod larger;
pub(crate) mod latency;
pub(crate) mod many_keys;
pub(crate) mod memory;
pub(crate) mod overload;
pub(crate) mod queue;
pub(crate) mod rates;
pub(crate) mod ready;
pub(crate) mod restore;
pub(crate) mod shards;
pub(crate) mod size;
