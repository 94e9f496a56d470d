//! The state machine: committed entries change the table, and checkpoints write it to the engine.
//!
//! ```text
//! proposer --> scripts --> log --> entries --> table --> checkpoints --> engine
//!                 |                  ^  |
//!                 +-- their result --+  +--> outcomes, to the proposer
//! ```
//!
//! | part | owner of its state | thread |
//! | --- | --- | --- |
//! | `scripts` replaces the scripts of the leader's next entry by their results | `Rehearsal` | the proposer chooses |
//! | `entries` executes committed entries | `Executor` | the apply worker |
//! | `checkpoints` flushes and syncs | `Flusher` | the flusher |
//! | `cache` shares the count and the debt of eviction | `Cache` | its callers' |
//! | `throttle` turns debts into the delay of writes | `WriteThrottle` | its callers' |
//!
//! `state_machine` starts the workers, and hands them the `jobs` of Raft and the node. They publish
//! their `progress`. Every write to the engine carries its `position` in the log.

mod apply_time;
pub(crate) mod cache;
pub(crate) mod checkpoints;
pub(crate) mod costs;
pub(crate) mod entries;
pub(crate) mod fetch;
mod jobs;
pub mod position;
mod progress;
pub(crate) mod scripts;
pub mod state_machine;
#[cfg(test)]
pub(super) mod suite_tests;
pub(crate) mod throttle;

pub use self::checkpoints::replay;
pub use self::entries::executor;
