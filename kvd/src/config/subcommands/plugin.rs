//! Arguments of `kvd plugin`.

use std::path::PathBuf;

use clap::Args;

use super::{seconds, size};
use crate::config::engine_option;

/// `kvd plugin check`.
#[derive(Debug, Args)]
pub struct PluginCheckFlags {
    /// Plugin name, library or folder
    pub plugin: String,
    /// Engine option; repeatable (see `kvd plugin info`)
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = engine_option)]
    pub backend_opt: Vec<(String, String)>,
    /// Run shorter tests: seconds instead of a minute
    #[arg(long)]
    pub quick: bool,
    /// Number of crash test rounds [default: 5, or 1 with --quick]
    #[arg(long, value_name = "N")]
    pub crash: Option<u32>,
    /// Time limit for each test
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = seconds(1..=i64::MAX.into()))]
    pub time_limit: u64,
    /// Directory for scratch data, to test a particular disk [default: the system's temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub within: Option<PathBuf>,
}

/// `kvd plugin trial`.
#[derive(Debug, Args)]
pub struct PluginTrialFlags {
    /// The library
    pub file: PathBuf,
    /// A clause, or `describe`, `crash-write`, `crash-verify`
    pub trial: String,
    /// Working directory; the result goes to its file `outcome`
    pub dir: PathBuf,
    /// Engine option; repeatable (see `kvd plugin info`)
    #[arg(long, value_name = "KEY=VALUE", value_parser = engine_option)]
    pub backend_opt: Vec<(String, String)>,
    /// Run shorter tests: seconds instead of a minute
    #[arg(long)]
    pub quick: bool,
    /// Last mark reported durable before the crash
    #[arg(long, default_value_t = 0)]
    pub promised: u64,
    /// Marks at which each writer process started, this one's last
    #[arg(long, default_value = "", hide_default_value = true)]
    pub lives: String,
    /// Engine call during which the process kills itself
    #[arg(long)]
    pub call: Option<u64>,
}

/// `kvd plugin bench`.
#[derive(Debug, Args)]
pub struct PluginBenchFlags {
    /// Plugin name, library or folder
    pub plugin: String,
    /// Engine option; repeatable (see `kvd plugin info`)
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = engine_option)]
    pub backend_opt: Vec<(String, String)>,
    /// Duration of each measurement
    #[arg(long, default_value_t = 2, value_parser = seconds(1..=3600))]
    pub seconds: u64,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=1 << 32))]
    pub keys: u64,
    /// Key size
    #[arg(long, value_name = "SIZE", default_value_t = 16, value_parser = size(16..=1024))]
    pub key_bytes: u64,
    /// Value size
    #[arg(long, value_name = "SIZE", default_value_t = 100, value_parser = size(0..=64 << 20))]
    pub value_bytes: u64,
    /// Measure only writes, in batches of this many keys
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    pub batch: Option<u64>,
    /// Directory for scratch data, to test a particular disk [default: the system's temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub within: Option<PathBuf>,
}

/// `kvd plugin new`.
#[derive(Debug, Args)]
pub struct PluginNewFlags {
    /// Engine name: lower-case letters, digits, - and _, starting with a letter
    pub name: String,
    /// Folder of the new crate [default: ./kvd-NAME]
    #[arg(long, value_name = "DIR")]
    pub path: Option<PathBuf>,
    /// Folder of the kvd-plugin-api crate to depend on [default: the one in kvd's checkout, or a
    /// copy inside the new crate]
    #[arg(long, value_name = "DIR")]
    pub plugin_api: Option<PathBuf>,
}
