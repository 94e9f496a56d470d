//! What one entry leaves to the next, besides the keyspace: position, time, level and expiry.

use kvd_core::keyspace::{ExpiryFloor, Txn};
use kvd_core::search;
use kvd_core::storage::Store;
use openraft::EntryPayload;

use super::{Stop, stop};
use crate::raft::apply::entries::history::HistoryHash;
use crate::raft::apply::position::Position;
use crate::raft::entry::EntryHeader;
use crate::raft::types::Entry;

/// How far entries were applied.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApplyCursor {
    pub(super) position: Position,
    pub(super) history: HistoryHash,
    /// Expired keys remain after the last batch of entries.
    pub(super) due_left: bool,
    pub(super) expiry_floor: ExpiryFloor,
    /// The index of the last entry with a timestamp; 0 before the first.
    pub(super) stamped: u64,
}

impl ApplyCursor {
    pub(super) fn read(store: &Store) -> Result<Self, Stop> {
        let mark = store.mark()?;
        let position = Position::from_mark(&mark).map_err(|error| Stop::Entry {
            index: mark.index,
            reason: error.to_string(),
        })?;
        Ok(ApplyCursor {
            position,
            history: Position::history_of(&mark),
            ..ApplyCursor::default()
        })
    }

    pub(crate) fn at(position: Position, expiry_floor: ExpiryFloor) -> Self {
        ApplyCursor {
            position,
            expiry_floor,
            ..ApplyCursor::default()
        }
    }

    pub(crate) fn time_ms(&self) -> u64 {
        self.position.time_ms
    }

    /// Takes time, level and limits from the header, and removes expired keys. Returns their number.
    pub(crate) fn begin_entry(
        &mut self,
        txn: &mut Txn<'_>,
        index: u64,
        header: EntryHeader,
        expiry_limit: usize,
    ) -> Result<usize, Stop> {
        let stamp = header.stamp;
        let position = &mut self.position;
        // A deposed leader's clock may have been ahead; only a reset makes time fall.
        position.time_ms = position.time_ms.max(stamp.time_ms);
        if position.level < kvd_core::level::REMOVAL_HISTORY_LEVEL
            && stamp.level >= kvd_core::level::REMOVAL_HISTORY_LEVEL
        {
            txn.create_removal_history();
        }
        // A leader may stamp an entry before it has applied the raise.
        position.level = position.level.max(stamp.level);
        if position.level >= kvd_core::level::REMOVAL_HISTORY_LEVEL {
            txn.collect_removals();
        }
        txn.begin_entry(index, position.time_ms, stamp.seed);
        txn.set_limits(stamp.limits);
        txn.set_command_limit(header.command_limit);
        txn.set_level(position.level);
        let expiry = search::remove_due(txn, &self.expiry_floor, expiry_limit).map_err(stop)?;
        txn.record_removals().map_err(stop)?;
        self.expiry_floor = expiry.floor;
        self.due_left = expiry.is_unfinished;
        Ok(expiry.removed)
    }

    /// Must follow the last batch of an entry.
    pub(crate) fn end_entry(&mut self, txn: &mut Txn<'_>) {
        // A move may have raised it.
        self.position.time_ms = self.position.time_ms.max(txn.replicated_ms());
        txn.lower_expiry_floor(&mut self.expiry_floor);
        if txn.take_resumed_expiry() {
            self.expiry_floor = ExpiryFloor::default();
            self.due_left = true;
        }
    }

    pub(super) fn passed(&mut self, entry: &Entry) {
        self.position.log_id = Some(entry.log_id);
        self.history = self.history.after(entry);
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            self.stamped = entry.log_id.index;
        }
    }
}
