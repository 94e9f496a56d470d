//! What a node reports about itself and its cluster.

pub(super) mod backend;
pub(super) mod compare;
pub(super) mod health;
pub(super) mod info;
mod shards;
pub(super) mod status;
mod throttling;
