//! Makes the applied state durable, and restores it at a start.
//!
//! The `flusher` writes the table to the engine when the `schedule` says so, on the thread of its
//! `flush_worker`. Meanwhile the `throttle` slows applying, and `stalls` accounts for the waits. A
//! start finds the last checkpoint (`recovery`), and applies the log after it (`replay`).

mod flush_worker;
pub(super) mod flusher;
mod properties;
pub(crate) mod recovery;
pub mod replay;
pub(crate) mod schedule;
pub(super) mod stalls;
#[cfg(test)]
mod tests;
mod throttle;
pub(super) mod write_queue;
