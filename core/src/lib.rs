//! The pure core of kvd: the protocol, the commands, the keyspace and the table over an engine.
//!
//! Nothing here knows tokio, openraft, Lua, TLS, a socket or a clock. The crate is internal, and any
//! version may change it. Programs use the items that `kvd` re-exports.

#![allow(
    missing_docs,
    rustdoc::private_intra_doc_links,
    reason = "most items are public only for the `kvd` crate, and are read in the source"
)]

// First, so that its macros are visible in the other modules.
#[macro_use]
pub mod failpoints;

pub mod address;
pub mod allowance;
mod bits;
pub mod command;
pub mod command_limit;
mod compat;
pub mod eviction;
pub mod hex;
pub mod json;
pub mod keyspace;
pub mod level;
pub mod lock;
mod panics;
pub mod pubsub;
pub mod rdb;
pub mod resp;
mod result_limit;
pub mod search;
pub mod shards;
pub mod storage;
pub mod wire;
pub mod work;
