//! The command-line types of release 0.1.0. They cannot grow, so the binary has its own, and
//! [`Config::new`] passes their values to the settings table.

#![allow(
    missing_docs,
    reason = "docs/reference/configuration.md describes each flag"
)]

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use serde::Deserialize;

use super::settings::Subset as _;
use crate::config::{
    ADDR, BACKEND, BackendCommand, Config, ConfigError, DebugCommand, EngineFlags, LogCommand,
    LogLevel, NodeConfig, PluginBenchFlags, PluginCheckFlags, PluginNewFlags, PluginTrialFlags,
    RecoverFlags, Setting, Sources,
};

#[derive(Debug, Parser)]
#[command(name = "kvd", version, about, args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub run: RunFlags,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    Dev(DevFlags),
    #[command(subcommand)]
    Plugin(PluginCommand),
    #[command(subcommand)]
    Backend(BackendCommand),
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    Recover(RecoverFlags),
    #[command(subcommand)]
    Log(LogCommand),
    #[command(subcommand)]
    Data(DataCommand),
}

#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    List {
        #[arg(long)]
        json: bool,
    },
    Info {
        plugin: String,
        #[arg(long)]
        json: bool,
    },
    Check(PluginCheckFlags),
    Bench(PluginBenchFlags),
    New(PluginNewFlags),
    #[command(hide = true)]
    Trial(PluginTrialFlags),
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    Save {
        file: PathBuf,
        #[arg(long, env = "KVD_ADDR", value_name = "HOST:PORT", default_value = ADDR)]
        addr: String,
        #[arg(
            long,
            env = "KVD_REQUIREPASS",
            hide_env_values = true,
            value_name = "PASSWORD"
        )]
        requirepass: Option<String>,
        #[arg(long, value_name = "DIRECTORY")]
        from: Option<PathBuf>,
        #[command(flatten)]
        engine: EngineFlags,
    },
    Restore {
        file: PathBuf,
        directory: PathBuf,
        #[arg(long, env = "KVD_NAME")]
        name: Option<String>,
        #[command(flatten)]
        engine: EngineFlags,
    },
    Verify {
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub enum DataCommand {
    Verify {
        directory: PathBuf,
        #[command(flatten)]
        engine: EngineFlags,
    },
}

#[derive(Debug, Args)]
pub struct DevFlags {
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    #[arg(long, default_value_t = 6379)]
    pub port: u16,
    #[arg(long, default_value_t = 19000)]
    pub raft_port: u16,
    #[arg(long, default_value = BACKEND)]
    pub backend: String,
    #[arg(default_value = "./kvd-dev")]
    pub directory: PathBuf,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadLevelFlag {
    Linearizable,
    Local,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FollowerWritesFlag {
    Auto,
    Forward,
    Redirect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum YesNo {
    Yes,
    No,
}

/// Defines [`RunFlags`] from rows of `field: type, conversion to text, clap attributes`.
macro_rules! run_flags {
    ($($field:ident: $type:ident $(<$item:ident>)?, $text:ident, [$($clap:tt)*];)+) => {
        #[derive(Debug, Default, Args)]
        pub struct RunFlags {
            $(
                #[arg(
                    env = row(stringify!($field)).variable(),
                    help = row(stringify!($field)).help,
                    $($clap)*
                )]
                pub $field: Option<$type $(<$item>)?>,
            )+
            #[arg(long, env = "KVD_CONFIG")]
            pub config: Option<PathBuf>,
        }

        fn sources(flags: RunFlags) -> Result<Sources, ConfigError> {
            let mut sources = Sources::default();
            $(if let Some(value) = flags.$field {
                sources.set_items(stringify!($field), $text(value))?;
            })+
            if let Some(path) = flags.config {
                sources.set_file(path);
            }
            Ok(sources)
        }
    };
}

run_flags! {
    directory: PathBuf, path, [];
    addr: String, text, [long];
    raft_addr: String, text, [long];
    announce_addr: String, text, [long];
    announce_raft_addr: String, text, [long];
    backend: String, text, [long];
    backend_opt: Vec<String>, list, [long, value_delimiter = ','];
    max_entry_bytes: usize, text, [long];
    max_log_bytes: u64, text, [long];
    read_cache_bytes: usize, text, [long];
    min_free_bytes: u64, text, [long];
    name: String, text, [long];
    no_bootstrap: bool, text,
        [long, num_args = 0..=1, require_equals = true, default_missing_value = "true"];
    join: Vec<String>, list, [long, value_delimiter = ','];
    initial_members: Vec<String>, list, [long, value_delimiter = ','];
    hold: u64, text, [long];
    cluster_secret_file: PathBuf, path, [long];
    insecure_raft: bool, text,
        [long, num_args = 0..=1, require_equals = true, default_missing_value = "true"];
    read_level: ReadLevelFlag, word, [long];
    max_staleness: u64, text, [long];
    follower_writes: FollowerWritesFlag, word, [long];
    requirepass: String, text, [long, hide_env_values = true];
    maxclients: usize, text, [long];
    timeout: u64, text, [long];
    protected_mode: YesNo, word, [long];
    cluster_enabled: YesNo, word, [long];
    enable_debug_command: DebugCommand, word, [long];
    notify_keyspace_events: String, text, [long];
    log_level: LogLevel, word, [long];
}

impl Config {
    /// Completes and checks the flags of release 0.1.0. [`NodeConfig::load`] takes all settings.
    ///
    /// # Errors
    ///
    /// A value or the file is invalid.
    pub fn new(flags: RunFlags) -> Result<Self, ConfigError> {
        let mut values = NodeConfig::load(sources(flags)?)?.values;
        // The caller has no `Tuning` to pass on, so the first member must bootstrap unconfirmed.
        values.bootstrap |= !values.bootstrap_peers.is_empty();
        Ok(Config::of(&values))
    }
}

fn row(name: &str) -> &'static Setting {
    Setting::find(name).expect("released settings stay in the table")
}

fn text(value: impl ToString) -> Vec<OsString> {
    vec![value.to_string().into()]
}

fn path(value: PathBuf) -> Vec<OsString> {
    vec![value.into()]
}

fn list(items: Vec<String>) -> Vec<OsString> {
    items.into_iter().map(OsString::from).collect()
}

fn word(value: impl ValueEnum) -> Vec<OsString> {
    text(
        value
            .to_possible_value()
            .expect("no variant is skipped")
            .get_name(),
    )
}
