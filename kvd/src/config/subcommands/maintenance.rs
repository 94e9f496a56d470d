//! Arguments of `kvd recover` and `kvd log`, and the engine flags of all offline subcommands.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::entry_bytes;
use crate::config::{Config, ConfigError, NodeConfig, Sources};

/// Flags of `kvd recover`.
#[derive(Debug, Args)]
pub struct RecoverFlags {
    /// Confirm the operation: the other old members cannot rejoin with their data
    #[arg(long, required = true)]
    pub force_new_cluster: bool,
    /// Data directory of the most up-to-date surviving member, which must be stopped
    pub directory: PathBuf,
    /// Engine settings
    #[command(flatten)]
    pub engine: EngineFlags,
}

/// `kvd log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Print the records of a stopped node's log
    Inspect {
        /// Data directory
        directory: PathBuf,
        /// First entry to print
        #[arg(long, value_name = "INDEX", default_value_t = 0)]
        from: u64,
        /// Last entry to print
        #[arg(long, value_name = "INDEX", default_value_t = u64::MAX, hide_default_value = true)]
        to: u64,
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Check a stopped node's log; exits with 1 for an unfinished last record, 78 for other damage
    Verify {
        /// Data directory
        directory: PathBuf,
    },
    /// Truncate a stopped node's damaged log, keeping a copy of the original
    Repair {
        /// Data directory
        directory: PathBuf,
        /// Remove an unfinished last record
        #[arg(long, required_unless_present = "drop_from")]
        drop_tail: bool,
        /// Remove this entry and all later ones
        #[arg(
            long,
            value_name = "INDEX",
            conflicts_with = "drop_tail",
            requires = "accept_data_loss"
        )]
        drop_from: Option<u64>,
        /// Confirm that acknowledged writes may be lost
        #[arg(long)]
        accept_data_loss: bool,
    },
}

/// The flags that open a stopped node's engine.
#[derive(Debug, Default, Args)]
pub struct EngineFlags {
    /// Storage engine: a plugin's name, library or folder [default: the engine that wrote the data
    /// directory, or redb]
    #[arg(long, env = "KVD_BACKEND", value_name = "NAME_OR_PATH")]
    pub backend: Option<String>,
    /// Engine option; repeatable (see `kvd plugin info`)
    #[arg(
        long,
        env = "KVD_BACKEND_OPT",
        value_name = "KEY=VALUE",
        value_delimiter = ','
    )]
    pub backend_opt: Vec<String>,
    /// The cluster's --max-entry-bytes [default: 64MiB]
    #[arg(long, env = "KVD_MAX_ENTRY_BYTES", value_name = "SIZE", value_parser = entry_bytes)]
    pub max_entry_bytes: Option<usize>,
}

impl EngineFlags {
    /// The configuration for these flags. The backend defaults to `written_by`.
    ///
    /// # Errors
    ///
    /// A value is wrong.
    pub fn settings(&self, written_by: Option<&str>) -> Result<Config, ConfigError> {
        let mut sources = Sources::default();
        if let Some(backend) = self.backend.as_deref().or(written_by) {
            sources.set("backend", backend)?;
        }
        for option in &self.backend_opt {
            sources.set("backend-opt", option)?;
        }
        if let Some(bytes) = self.max_entry_bytes {
            sources.set("max-entry-bytes", bytes.to_string())?;
        }
        Ok(NodeConfig::load(sources)?.config().clone())
    }
}
