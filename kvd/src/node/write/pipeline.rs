//! Lets the next entry's scripts run on the result of the previous entry, before that is applied.
//!
//! They may even start before it is committed. Their entry is appended only once the previous one
//! has been committed at the index that it was prepared for; otherwise they run again.
//! The early start gives a sole member a fifth more pipelined scripts on a cloud volume.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use crate::env::Watched as _;
use crate::node::core::Core;
use crate::raft::apply::scripts::precomputed::Overlay;
use crate::raft::types::LogId;

/// An appended entry whose result is known.
pub(super) struct Tip {
    term: u64,
    /// The index that it was prepared for.
    index: u64,
    appended_at: Instant,
    /// Set once it is committed at that index.
    commit_time: OnceLock<Duration>,
    /// The time of its own rehearsal, and of the previous entry's commit.
    times: ScriptTimes,
}

impl Tip {
    fn after(previous: Option<&Tip>, term: u64, index: u64, time_per_command: Duration) -> Self {
        let commit_time = previous.and_then(|previous| previous.commit_time.get());
        Tip {
            term,
            index,
            appended_at: Instant::now(),
            commit_time: OnceLock::new(),
            times: ScriptTimes {
                per_command: time_per_command,
                commit: commit_time.copied().unwrap_or(Duration::MAX),
            },
        }
    }

    pub(super) fn committed_as(&self, log_id: LogId) {
        if (log_id.leader_id.term, log_id.index) == (self.term, self.index) {
            self.commit_time.get_or_init(|| self.appended_at.elapsed());
        }
    }
}

/// The entries that the next scripts follow.
pub(super) struct Predecessors {
    tip: Arc<Tip>,
    /// The changes of those that are not applied yet. All but the last are committed.
    pub(super) overlays: Vec<Arc<Overlay>>,
}

/// What the last entry's scripts and commit have cost.
#[derive(Debug, Clone, Copy)]
pub(super) struct ScriptTimes {
    pub(super) per_command: Duration,
    /// `Duration::MAX` if it is not known.
    pub(super) commit: Duration,
}

#[derive(new)]
pub(super) struct Pipeline {
    core: Arc<Core>,
    /// The last entry that this node has appended, if its result is known.
    #[new(default)]
    tip: Mutex<Option<Arc<Tip>>>,
}

impl Pipeline {
    /// Records an entry that is being appended.
    pub(super) fn advance(&self, term: u64, index: u64, time_per_command: Duration) -> Arc<Tip> {
        let mut last = self.tip.locked();
        let tip = Tip::after(last.as_deref(), term, index, time_per_command);
        last.insert(Arc::new(tip)).clone()
    }

    /// Makes the next scripts wait until the whole log is applied.
    pub(super) fn reset(&self) {
        *self.tip.locked() = None;
    }

    /// `None` unless the last entry's result is known.
    pub(super) fn times(&self) -> Option<ScriptTimes> {
        self.tip.locked().as_ref().map(|tip| tip.times)
    }

    /// The entries to run the queued scripts on. The last one need not be committed.
    pub(super) fn predecessors(&self, term: u64) -> Option<Predecessors> {
        let tip = self.tip.locked().clone()?;
        if tip.term != term || self.core.log.stats().last_index > tip.index {
            return None;
        }
        let applied = self.core.machine.progress().current().index;
        let overlays = self
            .core
            .machine
            .precomputed()
            .overlays(applied, tip.index)?;
        Some(Predecessors { tip, overlays })
    }

    /// The entries to run the queued scripts on, if the last one is committed.
    pub(super) fn committed_predecessors(&self, term: u64) -> Option<Predecessors> {
        self.predecessors(term)
            .filter(|predecessors| self.obstacle(predecessors).is_none())
    }

    /// Why results that were computed on them must not be appended, once none is uncommitted.
    pub(super) fn obstacle(&self, Predecessors { tip, .. }: &Predecessors) -> Option<&'static str> {
        if tip.commit_time.get().is_none() {
            return Some("the previous entry did not take effect");
        }
        (self.core.log.stats().last_index != tip.index).then_some("another entry was appended")
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_entry_knows_how_long_the_previous_one_took_to_commit() {
        let first = Tip::after(None, 1, 5, Duration::ZERO);
        assert_eq!(first.times.commit, Duration::MAX);
        tokio::time::advance(Duration::from_millis(2)).await;
        first.committed_as(LogId::new(CommittedLeaderId::new(1), 5));
        let second = Tip::after(Some(&first), 1, 6, Duration::ZERO);
        assert_eq!(second.times.commit, Duration::from_millis(2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_that_commits_elsewhere_has_not_taken_effect() {
        for (term, index, takes_effect) in [(1, 5, true), (1, 6, false), (2, 5, false)] {
            let tip = Tip::after(None, 1, 5, Duration::ZERO);
            tip.committed_as(LogId::new(CommittedLeaderId::new(term), index));
            assert_eq!(tip.commit_time.get().is_some(), takes_effect);
        }
    }
}
