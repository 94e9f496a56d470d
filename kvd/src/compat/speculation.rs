//! kvd does not execute entries speculatively. This adapter applies them when they are adopted.

use kvd_core::keyspace::State;

use crate::raft::Entry;
use crate::raft::apply::entries::executor::{Executor, Stop};

/// Entries to apply on top of an assumed state.
pub struct Speculation {
    state: State,
    entries: Vec<Entry>,
}

impl Speculation {
    /// Keeps `entries`, assuming that the keyspace has `state` before them.
    pub fn new(state: State, entries: &[Entry]) -> Option<Self> {
        let entries = entries.to_vec();
        Some(Speculation { state, entries })
    }

    /// Applies the entries if the assumption holds, and returns whether it did.
    ///
    /// # Errors
    ///
    /// See [`Stop`].
    pub fn adopt(self, executor: &mut Executor) -> Result<bool, Stop> {
        let holds = executor.state()? == self.state;
        if holds {
            executor.apply(self.entries.iter())?;
        }
        Ok(holds)
    }
}
