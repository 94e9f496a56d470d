//! kvd: a distributed key-value server that speaks the Redis protocol, replicated by Raft.

#[doc(hidden)]
pub mod access;
mod admission;
#[doc(hidden)]
pub mod archive;
mod codec;
mod compat;
pub mod config;
mod core_api;
#[doc(hidden)]
pub mod daemon;
pub mod data_dir;
#[doc(hidden)]
pub mod date;
pub mod env;
pub mod exit;
mod exit_code;
mod fs;
mod hex;
#[doc(hidden)]
pub mod http;
mod log_throttle;
pub mod metrics;
pub mod node;
pub mod offline;
pub mod outcome;
mod page_cache;
#[doc(hidden)]
pub mod progress;
pub mod push;
pub mod raft;
#[doc(hidden)]
pub mod redis_dir;
#[doc(hidden)]
pub mod routing;
#[doc(hidden)]
pub mod scripting;
pub mod server;
#[doc(hidden)]
pub mod tls;

pub use kvd_core::{crash_point, failpoints, planted};

#[doc(hidden)]
pub use self::compat::{clock, doors, net};
pub use self::compat::{incarnation, timing};
pub use self::core_api::{command, keyspace, resp, storage};
