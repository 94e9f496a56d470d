//! How much more work an entry may do, and which command is doing it.

use super::Txn;
use crate::level::WORK_LEVEL;
use crate::lock::Locked as _;
use crate::work::{ENTRY_WORK, LIGHT_WORK, RunningCommand, Work};

/// Below [`WORK_LEVEL`] an entry counts only indexing, in the units of `search::upkeep`.
const LEVEL_10_INDEXING: u64 = 150_000;

/// The work that is left. A rollback returns none of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Room {
    /// For any command.
    pub any: u64,
    /// For light commands, once `any` is spent.
    pub light: u64,
}

impl Room {
    pub(super) const UNLIMITED: Room = Room {
        any: u64::MAX,
        light: 0,
    };
}

impl<'a> Txn<'a> {
    /// Puts the name of each command into `running`.
    #[doc(hidden)]
    pub fn report_commands(&mut self, running: &'a RunningCommand) {
        self.running = Some((running, ""));
    }

    #[inline]
    pub(crate) fn begin_command(&mut self, name: &'static str) {
        if let Some((running, last)) = &mut self.running
            && !std::ptr::eq(*last, name)
        {
            *last = name;
            *running.locked() = Some(name);
        }
    }

    /// Gives the following commands the room of one entry.
    #[doc(hidden)]
    pub fn limit_work(&mut self) {
        let counts_all = self.level >= WORK_LEVEL;
        self.room = Room {
            any: if counts_all {
                ENTRY_WORK
            } else {
                LEVEL_10_INDEXING
            },
            light: LIGHT_WORK,
        };
    }

    #[inline]
    #[doc(hidden)]
    pub fn room(&self) -> Room {
        self.room
    }

    #[doc(hidden)]
    pub fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    /// Starts a command batch, whose limits do not depend on the batches before it.
    #[doc(hidden)]
    pub fn begin_batch(&mut self) {
        if self.level >= WORK_LEVEL {
            self.derived_bytes = 0;
            self.is_past_room = self.room.any == 0;
        }
    }

    /// Starts a step of a batch, whose limits do not depend on the steps before it.
    #[doc(hidden)]
    pub fn begin_step(&mut self) {
        self.derived_bytes = 0;
    }

    /// Charges the work of a command.
    #[inline]
    pub(crate) fn spend(&mut self, units: u64) {
        if self.level >= WORK_LEVEL {
            // The batch that exceeds the room must not take that of the light ones too.
            let Room { any, light } = &mut self.room;
            let left = if self.is_past_room { light } else { any };
            *left = left.saturating_sub(units);
        }
    }

    /// Returns the units that `run` has charged, and gives them back.
    pub(crate) fn uncharged<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> (T, u64) {
        let unlimited = Room {
            any: u64::MAX,
            light: u64::MAX,
        };
        let room = std::mem::replace(&mut self.room, unlimited);
        let result = run(self);
        let left = std::mem::replace(&mut self.room, room);
        (result, u64::MAX - left.any.min(left.light))
    }

    /// Whether the room had been spent when the batch began.
    #[doc(hidden)]
    pub fn is_past_room(&self) -> bool {
        self.is_past_room
    }

    pub(crate) fn count_indexing(&mut self, work: usize) {
        if self.level >= WORK_LEVEL {
            Work::Indexed.count(work);
        } else {
            self.room.any = self.room.any.saturating_sub(work as u64);
        }
    }
}
