//! Consensus: kvd's openraft types, log, state machine, snapshots and transport.

pub mod apply;
pub mod codec;
pub mod entry;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod large;
pub mod log;
pub mod phases;
pub(crate) mod promises;
pub mod reply_codec;
pub(crate) mod slow_delete;
pub mod snapshot;
pub(crate) mod steps;
pub mod transport;
pub mod types;
mod vote_state;

#[doc(hidden)]
pub use crate::compat::{executor, position, replay, speculation, spool, state_machine};
pub use types::{
    Applied, Entry, LogId, Member, NodeId, NodeRuntime, Proposal, ReplySlot, StoredMembership,
    TypeConfig, Vote, log_id,
};
pub use vote_state::Standing;

/// Raft over kvd's own state machine.
pub type Raft = openraft::Raft<TypeConfig, apply::state_machine::StateMachine>;
