//! Settings from flags, the environment and a TOML file or redis.conf, in that order of precedence.
//!
//! Each setting is one row in `table.rs`. The row defines the flag `--some-name`, the variable
//! `KVD_SOME_NAME`, the file key and CONFIG parameter `some-name`, and the entry in
//! `docs/reference/configuration.md`.
//!
//! ```
//! use kvd::config::{NodeConfig, Sources};
//!
//! let mut sources = Sources::default();
//! sources.set("port", "7000")?;
//! sources.set("max-log-bytes", "16mb")?;
//! let node = NodeConfig::load(sources)?;
//! assert_eq!(node.config().addr, "localhost:7000");
//! # Ok::<(), kvd::config::ConfigError>(())
//! ```

#[doc(hidden)]
pub mod address;
mod archive;
mod before_reading;
mod client;
mod command_limits;
mod eviction;
mod file;
mod flags;
mod http;
mod inert;
mod members;
mod memory;
mod policy;
mod redis;
#[cfg(test)]
mod reference;
mod repeatable;
mod resolved;
mod sentinel;
mod setting;
mod sources;
mod subcommands;
mod syntax;
mod table;
#[cfg(test)]
mod tests;
mod text_file;
mod tls;
mod units;
mod users;

use std::time::Duration;

pub use self::address::{is_loopback, is_wildcard, reachable};
#[doc(hidden)]
pub use self::archive::Location as ArchiveLocation;
pub(crate) use self::archive::{ArchiveSettings, QUERY_REFUSED};
#[doc(hidden)]
pub use self::before_reading::before_reading;
#[doc(hidden)]
pub use self::client::NodeAccess;
pub(crate) use self::command_limits::SizeLimit;
pub(crate) use self::eviction::{CONFIRM_EVICTION, CacheMemory, CacheRule, NO_EVICTION};
pub use self::flags::{node_flags, rewrite_arguments};
pub(crate) use self::inert::InertParameters;
pub(crate) use self::memory::MemoryPlan;
#[doc(hidden)]
pub use self::memory::default_memory_budget;
#[doc(hidden)]
pub use self::policy::Consistency;
pub use self::policy::{
    ConfigLimits, DebugCommand, LogFormat, LogLevel, ReadLevel, RedirectMode, entry_bytes_within,
};
#[doc(hidden)]
pub use self::redis::{BareWord, RedisLayout, WordPlace, is_secret_flag};
pub use self::resolved::{NodeConfig, default_name};
pub(crate) use self::setting::Setting;
pub use self::sources::Sources;
#[doc(hidden)]
pub use self::subcommands::parse_rate;
pub use self::subcommands::{
    BackendCommand, EngineFlags, LogCommand, MigrateFlags, PluginBenchFlags, PluginCheckFlags,
    PluginNewFlags, PluginTrialFlags, RecoverFlags,
};
pub use self::syntax::engine_option;
#[doc(hidden)]
pub use self::table::Values;
pub use self::text_file::TextFile;
#[doc(hidden)]
pub use self::text_file::invisible_part;
#[doc(hidden)]
pub use self::text_file::read_password;
pub(crate) use self::tls::{ClientAuth, RaftTls, TlsFiles};
pub(crate) use self::units::duration_with_unit;
pub use self::units::parse_bool;
#[doc(hidden)]
pub use self::users::{users_in_file, users_in_list};
#[doc(hidden)]
pub use crate::compat::config::{
    Cli, Command, DataCommand, DevFlags, FollowerWritesFlag, PluginCommand, ReadLevelFlag,
    RunFlags, SnapshotCommand, YesNo,
};
pub use crate::compat::settings::{Config, Tuning};

/// The default client address.
pub const ADDR: &str = "localhost:6379";

/// The default Raft address.
pub const RAFT_ADDR: &str = "localhost:19000";

/// The default storage engine.
pub const BACKEND: &str = "redb";

/// The default data directory.
pub const DIRECTORY: &str = "./kvd-data";

/// The default log size that triggers a purge. A restart reads this much in well under a second.
pub const LOG_BYTES: u64 = 64 << 20;

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(75);
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_millis(250);

/// Where `compat` keeps the structs that released methods return by reference.
pub(crate) type Released = std::sync::OnceLock<Box<(Config, Tuning)>>;

/// An invalid setting, described in one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(pub String);
