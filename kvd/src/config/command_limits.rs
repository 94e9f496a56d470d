//! The default of `max-command-bytes`, and the limits on log entries that follow from it.

use kvd_core::command_limit::CommandLimit;
use kvd_core::resp::Reply;

use super::policy::{ENTRY_BYTES, ENTRY_ROOM_BYTES};
use super::table::ENTRY_BYTES_DEFAULT;
use super::{ConfigLimits, Values};

/// The default is this part of the budget. A script at the limit holds its data several times: as a
/// reply, in Lua, as changes and in the log.
const BUDGET_PART: u64 = 4;

/// A batch gets this part of the limit, since short commands take many times their size in memory.
const BATCH_PART: usize = 4;

/// An entry of this size, and a little more, fits a frame between members.
const LOGGED_BYTES_MAX: usize = *ENTRY_BYTES.end();

const ENTRY_SETTING: &str = "max-entry-bytes";

/// A number of bytes, with the setting that decides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SizeLimit {
    pub(crate) bytes: usize,
    pub(crate) setting: &'static str,
}

impl Values {
    /// The limit in a cluster whose smallest member has this memory budget.
    pub(crate) fn command_limit(&self, smallest_budget_bytes: u64) -> CommandLimit {
        let default = (smallest_budget_bytes / BUDGET_PART).clamp(
            CommandLimit::FIXED.bytes(),
            (BATCH_PART * LOGGED_BYTES_MAX) as u64,
        );
        CommandLimit::new(self.max_command_bytes.map_or(default, |bytes| bytes as u64))
    }

    /// The limit on one request or transaction. It is never below that in the node's `limits`.
    pub(crate) fn batch_limit(
        &self,
        limits: ConfigLimits,
        command_limit: CommandLimit,
    ) -> SizeLimit {
        // A program that embeds a node gives the limits themselves.
        let is_set =
            self.entry_size_is_set || limits != ConfigLimits::for_entry_bytes(ENTRY_BYTES_DEFAULT);
        if is_set || command_limit == CommandLimit::FIXED {
            return SizeLimit::of_entry(limits.group_bytes_max);
        }
        let share = command_limit.bytes() as usize / BATCH_PART;
        SizeLimit {
            bytes: share.clamp(ENTRY_BYTES_DEFAULT, LOGGED_BYTES_MAX) + ENTRY_ROOM_BYTES,
            setting: CommandLimit::SETTING,
        }
    }

    /// The limit on the logged writes and replies of one batch's scripts. A client can split a large
    /// pipeline, but not a library's script, such as BullMQ's removal of a whole backlog at 200 to 450
    /// bytes a job.
    pub(crate) fn script_log_limit(&self, command_limit: CommandLimit) -> SizeLimit {
        let batch = self.batch_limit(self.limits, command_limit);
        let bytes = (BATCH_PART * batch.bytes)
            .min(LOGGED_BYTES_MAX)
            .max(batch.bytes);
        SizeLimit { bytes, ..batch }
    }
}

impl SizeLimit {
    /// A limit that follows from `max-entry-bytes`.
    pub(crate) fn of_entry(bytes: usize) -> Self {
        SizeLimit {
            bytes,
            setting: ENTRY_SETTING,
        }
    }

    /// The error for a transaction above this limit. Under `max-entry-bytes` it has its released text.
    pub(crate) fn transaction_error(self) -> Reply {
        let SizeLimit { bytes, setting } = self;
        Reply::error(if setting == ENTRY_SETTING {
            format!("ERR transaction is too large ({setting})")
        } else {
            format!("ERR transaction is too large: the limit is {bytes} bytes ({setting})")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::transport;

    const MIB: u64 = 1 << 20;

    /// The limits in MiB: of a command, of a batch, and of a script's part of the log.
    fn limits_of(values: &Values, budget_mib: u64) -> [u64; 3] {
        let limit = values.command_limit(budget_mib * MIB);
        let logged = values.script_log_limit(limit).bytes;
        assert!(logged < transport::Limits::default().frame_bytes_max);
        [
            limit.bytes(),
            values.batch_limit(values.limits, limit).bytes as u64,
            logged as u64,
        ]
        .map(|bytes| bytes / MIB)
    }

    #[test]
    fn the_limits_follow_the_budget_from_the_released_ones_up_to_a_frame() {
        let mut values = Values::default();
        assert_eq!(limits_of(&values, 0), [256, 65, 260]);
        assert_eq!(limits_of(&values, 1600), [400, 101, 404]);
        assert_eq!(limits_of(&values, 1 << 20), [2048, 513, 513]);
        values.max_command_bytes = Some(8 << 30);
        assert_eq!(limits_of(&values, 0), [8192, 513, 513]);
        values.entry_size_is_set = true;
        assert_eq!(limits_of(&values, 0), [8192, 65, 260]);
    }
}
