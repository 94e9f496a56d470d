//! Why a node could not start, and the exit code for each cause.

use std::io;

use kvd_core::storage;

use crate::data_dir::DataDirError;
use crate::exit_code::{CONFIG, IO, PANIC, of_data_dir, of_engine};
use crate::raft::apply::entries::executor::Stop;
use crate::raft::log::{self, OpenError};

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The engine.
    #[error("backend: {}{}", .0, remedy(.0))]
    Engine(storage::Error),
    /// The log.
    #[error(transparent)]
    Log(#[from] log::OpenError),
    /// The log and the state are inconsistent.
    #[error(transparent)]
    Restart(#[from] log::RestartError),
    /// The state.
    #[error("state: {0}")]
    State(Stop),
    /// Snapshot files.
    #[error("snapshots: {0}")]
    Io(#[from] io::Error),
    /// Raft itself.
    #[error("raft: {0}")]
    Raft(String),
}

/// The remedy to append to an engine's error, since engines know nothing of clusters.
fn remedy(error: &storage::Error) -> String {
    match error.kind() {
        storage::ErrorKind::Corruption => format!("; {}", log::REJOIN),
        _ => String::new(),
    }
}

/// The exit code for a log that cannot be opened.
pub fn of_log(error: &OpenError) -> i32 {
    match error {
        OpenError::Io { .. } => IO,
        OpenError::Damaged { .. } | OpenError::Foreign { .. } => CONFIG,
    }
}

/// The exit code for a node that cannot start or reopen.
pub fn of_start(error: &StartError) -> i32 {
    match error {
        StartError::DataDir(error) => of_data_dir(error),
        StartError::Engine(error) | StartError::State(Stop::Engine(error)) => of_engine(error),
        StartError::Log(error) => of_log(error),
        StartError::Restart(_) | StartError::State(Stop::Entry { .. }) => CONFIG,
        StartError::Io(_) => IO,
        StartError::Raft(_) => PANIC,
    }
}
