//! Stops a node that has committed an entry which its cluster has lost.
//!
//! That takes a disk that loses synced entries, and an election without this node. openraft takes
//! every entry up to the commit index for the leader's, so the replicas would differ from then on.

use std::sync::Arc;

use derive_new::new;

use super::message::Append;
use crate::raft::log::REJOIN;
use crate::raft::{LogId, Standing};

/// Compares a leader's appends with what this node has committed.
#[derive(new)]
pub(crate) struct DivergenceCheck {
    standing: Arc<Standing>,
    /// The last entry that was applied when Raft started.
    applied_at_start: Option<LogId>,
    stop: Box<dyn Fn(&str) + Send + Sync>,
}

impl DivergenceCheck {
    /// Whether Raft may get the append. Otherwise the node has been asked to stop.
    pub(super) fn passes(&self, append: &Append) -> bool {
        let Some(committed) = self.standing.committed().max(self.applied_at_start) else {
            return true;
        };
        // The term is read after the commit, so it is at least that of the leader who reported it.
        // An earlier leader may have any entries.
        if append.vote.leader_id.term < self.standing.term() {
            return true;
        }
        let entries = append.entries.iter().map(|entry| entry.log_id);
        let ids = append.prev_log_id.into_iter().chain(entries);
        let mut committed_here = ids.take_while(|id| id.index <= committed.index);
        // Terms never fall along a log.
        let Some(other) = committed_here.find(|id| id.leader_id.term > committed.leader_id.term)
        else {
            return true;
        };
        (self.stop)(&format!(
            "this node has committed entries up to {}, but its leader has another entry {}: the \
             disk of another member has lost acknowledged writes; {REJOIN}",
            committed.index, other.index
        ));
        false
    }
}
