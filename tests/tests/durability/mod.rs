//! Crashes, power loss, failing or full disks, and checkpoints.
//! `../main.rs` has `crash`.

pub(crate) mod checkpoints;
pub(crate) mod compaction;
pub(crate) mod deltas;
pub(crate) mod disk;
mod failed_syncs;
pub(crate) mod failpoints;
pub(crate) mod io_errors;
pub(crate) mod log_check;
mod log_format;
pub(crate) mod memory;
pub(crate) mod power;
mod space;
mod warm_up;
