//! The apply path: committed entries become memtables, and the flusher writes those to the engine.

mod digests;
pub mod executor;
mod flusher;
pub mod position;
pub mod replay;
pub mod speculation;
pub mod state_machine;
mod throttle;

#[cfg(test)]
mod flusher_tests;
#[cfg(test)]
mod suite_tests;
