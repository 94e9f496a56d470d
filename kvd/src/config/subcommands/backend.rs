//! Arguments of `kvd backend`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{EngineFlags, entry_bytes};

/// `kvd backend`.
#[derive(Debug, Subcommand)]
pub enum BackendCommand {
    /// Copy a stopped node to a new data directory with another engine, keeping its identity
    Migrate(MigrateFlags),
}

/// `kvd backend migrate`. The environment is ignored, since it describes only one engine.
#[derive(Debug, Args)]
pub struct MigrateFlags {
    /// Data directory of the stopped node; it is left unchanged
    #[arg(long, value_name = "DIRECTORY")]
    pub from: PathBuf,
    /// Data directory to create; must be absent or empty
    #[arg(long, value_name = "DIRECTORY")]
    pub to: PathBuf,
    /// New storage engine: a plugin's name, library or folder
    #[arg(long, value_name = "NAME_OR_PATH")]
    pub backend: String,
    /// Option of the new engine; repeatable (see `kvd plugin info`)
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub backend_opt: Vec<String>,
    /// Old storage engine [default: the engine that wrote the data directory]
    #[arg(long, value_name = "NAME_OR_PATH")]
    pub from_backend: Option<String>,
    /// Option of the old engine; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',')]
    pub from_backend_opt: Vec<String>,
    /// The cluster's --max-entry-bytes [default: 64MiB]
    #[arg(long, value_name = "SIZE", value_parser = entry_bytes)]
    pub max_entry_bytes: Option<usize>,
}

impl MigrateFlags {
    /// The flags of the source engine.
    pub fn old_engine(&self) -> EngineFlags {
        EngineFlags {
            backend: self.from_backend.clone(),
            backend_opt: self.from_backend_opt.clone(),
            max_entry_bytes: self.max_entry_bytes,
        }
    }

    /// The flags of the destination engine.
    pub fn new_engine(&self) -> EngineFlags {
        EngineFlags {
            backend: Some(self.backend.clone()),
            backend_opt: self.backend_opt.clone(),
            max_entry_bytes: self.max_entry_bytes,
        }
    }
}
