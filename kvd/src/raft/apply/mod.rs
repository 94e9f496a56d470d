//! The apply path: committed entries become memtables, and the flusher writes those to the engine.

pub(crate) mod batch;
pub(crate) mod checkpoints;
mod deferral;
mod digests;
pub mod executor;
mod flusher;
pub(crate) mod history;
pub(crate) mod inspect;
mod jobs;
mod notify;
pub(crate) mod outcome;
pub mod position;
pub(crate) mod precomputed;
mod prepared;
mod progress;
pub(crate) mod recovery;
pub(crate) mod rehearsal;
pub mod replay;
mod stalls;
pub mod state_machine;
mod throttle;

#[cfg(test)]
mod flusher_tests;
#[cfg(test)]
pub(super) mod suite_tests;
