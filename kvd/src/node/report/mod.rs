//! What a node reports about itself and its cluster.

pub(super) mod backend;
pub(super) mod compare;
mod full_stop;
pub(super) mod health;
pub(super) mod info;
pub(super) mod shards;
mod throttling;
