//! Where a Redis with the same configuration keeps its data.

use std::path::{Path, PathBuf};

use crate::config::ConfigError;

/// The names of Redis's files, relative to its directory.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct RedisLayout {
    /// `appenddirname`, which holds the append-only file since Redis 7.0.
    pub aof_dir: PathBuf,
    /// `appendfilename`.
    pub aof: PathBuf,
    /// `dbfilename`. It is empty for a Redis that writes no dump.
    pub dump: PathBuf,
    /// `appendonly`; `None` without a configuration of Redis to go by.
    pub append_only: Option<bool>,
    /// `save` is not empty, so that Redis would write its dump at a stop.
    pub saves: bool,
    /// `aof-load-truncated`.
    pub loads_truncated: bool,
    /// No directory is configured, so that Redis would use the working directory.
    pub in_working_directory: bool,
    /// A stray word names the data directory, so that Redis would not use it.
    pub is_directory_stray: bool,
}

impl Default for RedisLayout {
    fn default() -> Self {
        RedisLayout {
            aof_dir: "appendonlydir".into(),
            aof: "appendonly.aof".into(),
            dump: "dump.rdb".into(),
            append_only: None,
            saves: true,
            loads_truncated: true,
            in_working_directory: false,
            is_directory_stray: false,
        }
    }
}

impl RedisLayout {
    /// The directives that the names and the choice among them come from.
    pub(super) const DIRECTIVES: [&str; 5] = [
        "aof-load-truncated",
        "appenddirname",
        "appendfilename",
        "appendonly",
        "dbfilename",
    ];

    /// All names, beginning with the one that Redis would load. Without a configuration, an
    /// append-only file is likely to be newer than a dump.
    pub fn names(&self) -> [&Path; 3] {
        if self.append_only == Some(false) {
            [&self.dump, &self.aof_dir, &self.aof]
        } else {
            [&self.aof_dir, &self.aof, &self.dump]
        }
    }

    /// Refuses a name that leads out of the directory, as Redis does.
    pub(in crate::config) fn check(&self) -> Result<(), ConfigError> {
        let names = [
            ("appenddirname", &self.aof_dir),
            ("appendfilename", &self.aof),
            ("dbfilename", &self.dump),
        ];
        for (directive, name) in names {
            if name.file_name().unwrap_or_default() != name.as_os_str() {
                return Err(ConfigError(format!(
                    "{directive} must be the name of a file, not a path"
                )));
            }
        }
        Ok(())
    }
}
