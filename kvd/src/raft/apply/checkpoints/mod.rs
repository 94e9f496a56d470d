//! Makes the applied state durable, and restores it at a start.
//!
//! The `flusher` writes the table to the engine, on the thread of its `flush_worker`. It does so when
//! `node/upkeep` asks, which decides by the `backlog`. The backlog's `gauges` and the `engine_speed`
//! give the debt that slows writes down, and `stalls` accounts for the waits. A start finds the last
//! checkpoint (`recovery`), and applies the log after it (`replay`).

pub(crate) mod backlog;
mod engine_speed;
mod flush_worker;
pub(crate) mod flusher;
mod gauges;
mod merge_debt;
mod properties;
pub(crate) mod recovery;
pub mod replay;
pub(super) mod stalls;
#[cfg(test)]
mod tests;
