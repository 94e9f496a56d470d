//! Digests of this node's contents, taken at the entries that request them.

use std::collections::VecDeque;
use std::sync::Mutex;

use kvd_core::keyspace::View;
use kvd_core::lock::Locked as _;
use kvd_core::storage::ReadView;
use tokio::sync::watch;

use crate::raft::apply::position::Position;

/// This many are remembered.
const KEPT_MAX: usize = 16;

/// The limit on pending digests; each holds a view, which pins disk space.
const PENDING_MAX: usize = 4;

/// The most recent digests.
pub(crate) struct Digests {
    /// By index, the oldest first; `None` where it is not computed yet.
    kept: Mutex<VecDeque<(u64, Option<Result<String, String>>)>>,
    changed: watch::Sender<()>,
}

impl Default for Digests {
    fn default() -> Self {
        Digests {
            kept: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }
}

impl Digests {
    /// Reserves the digest of the state after entry `index`; `false` if too many are pending.
    pub(crate) fn begin(&self, index: u64) -> bool {
        let mut kept = self.kept.locked();
        if kept.iter().filter(|(_, digest)| digest.is_none()).count() >= PENDING_MAX {
            return false;
        }
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((index, None));
        true
    }

    /// Computes the digest, which reads the whole keyspace.
    pub(crate) fn compute(&self, position: &Position, view: &ReadView) {
        let digest = View::new(view, position.time_ms, position.time_ms)
            .and_then(|view| view.digest())
            .map(|digest| kvd_core::hex::text(&digest))
            .map_err(|error| error.to_string());
        let mut kept = self.kept.locked();
        let index = position.index();
        if let Some(slot) = kept.iter_mut().find(|(kept, _)| *kept == index) {
            slot.1 = Some(digest);
        }
        drop(kept);
        self.changed.send_replace(());
    }

    /// Waits for the digest after an applied entry. `None` if a snapshot skipped the entry, too
    /// many were pending, or it was evicted.
    pub(crate) async fn wait(&self, index: u64) -> Option<Result<String, String>> {
        let mut changes = self.changed.subscribe();
        loop {
            let found = {
                let kept = self.kept.locked();
                let slot = kept.iter().find(|(kept, _)| *kept == index);
                slot.map(|(_, digest)| digest.clone())
            };
            match found {
                None => return None,
                Some(Some(digest)) => return Some(digest),
                // `self` keeps the sender alive, so this cannot fail.
                Some(None) => drop(changes.changed().await),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvd_core::storage::{MemoryEngine, Store};

    use super::*;

    #[tokio::test]
    async fn pending_digests_are_bounded() {
        let (digests, store) = (
            Digests::default(),
            Store::new(Arc::new(MemoryEngine::new())),
        );
        let taken: Vec<u64> = (1..=9).filter(|index| digests.begin(*index)).collect();
        assert_eq!(taken, [1, 2, 3, 4]);
        assert_eq!(digests.wait(5).await, None);
        let position = Position {
            log_id: Some(crate::raft::log_id(1, 2)),
            ..Position::default()
        };
        digests.compute(&position, &store.read().unwrap());
        assert!(digests.wait(2).await.unwrap().is_ok());
        assert!(digests.begin(10) && !digests.begin(11));
    }
}
