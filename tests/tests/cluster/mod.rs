//! Replication, membership and failures of members or links.
//! `../main.rs` has `basics`.

pub(crate) mod bootstrap;
pub(crate) mod catch_up;
pub(crate) mod chaos;
pub(crate) mod clocks;
pub(crate) mod cut_off;
pub(crate) mod failover;
pub(crate) mod feature_level;
pub(crate) mod hazards;
pub(crate) mod identity;
pub(crate) mod leases;
pub(crate) mod leave;
pub(crate) mod raft_suite;
pub(crate) mod replicas;
pub(crate) mod secret;
pub(crate) mod sentinel;
pub(crate) mod sentinel_port;
