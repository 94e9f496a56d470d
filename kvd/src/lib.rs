//! kvd: a distributed key-value server that speaks the Redis protocol, replicated by Raft.

// First, so that its macros are visible in the other modules.
#[macro_use]
pub mod failpoints;

#[doc(hidden)]
pub mod access;
#[doc(hidden)]
pub mod client;
mod codec;
pub mod command;
mod compat;
pub mod config;
pub mod data_dir;
pub mod env;
pub mod exit;
mod exit_code;
mod fs;
mod hex;
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod import;
pub mod keyspace;
mod log_throttle;
pub mod metrics;
pub mod node;
pub mod offline;
pub mod outcome;
#[doc(hidden)]
pub mod progress;
pub mod push;
pub mod raft;
pub mod resp;
#[doc(hidden)]
pub mod scripting;
pub mod server;
pub mod storage;
#[doc(hidden)]
pub mod tls;

#[doc(hidden)]
pub use self::compat::{clock, doors, net};
pub use self::compat::{incarnation, timing};
