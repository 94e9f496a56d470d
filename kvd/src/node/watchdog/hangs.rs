//! Finds the calls to the disk that do not return.
//!
//! The watchdog samples a number for each running call, and times how long it stays the same. Only
//! time inside the log's files or the engine counts, so a slow script or a long command is no hang.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::storage::Call;
use tokio::time::Instant;

use crate::env::Watched as _;
use crate::node::core::Core;
use crate::node::core::fitness::Waits;

/// A call to the log hangs after this many election timeouts, but not before [`LIMIT_MIN`]. The
/// other limits are multiples of that one.
const LIMIT_TIMEOUTS: u32 = 6;
const LIMIT_MIN: Duration = Duration::from_millis(1500);

/// A flush of large entries gets the time that they take at this rate in addition.
const FLUSH_BYTES_PER_MS: u64 = 16 << 10;

/// For how long a member reports its longest write to the engine. Voters checkpoint in turn, so equal
/// engines are not slow at the same moment.
const WRITE_MEMORY: Duration = Duration::from_secs(60);

/// What a member waits for, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    LogFlush,
    LogRead,
    EngineRead,
    /// The table is full, and applying has stopped until the engine takes its changes.
    Room,
    EngineWrite,
    Directory,
}

impl Wait {
    pub(super) fn description(self) -> &'static str {
        match self {
            Wait::LogFlush => "a write or sync of the log",
            Wait::LogRead => "a read of the log",
            Wait::EngineRead => "a read of the engine",
            Wait::Room | Wait::EngineWrite => "a write or sync of the engine",
            Wait::Directory => "a look-up in the data directory",
        }
    }

    /// Whether it keeps the member from appending or applying entries.
    pub(super) fn blocks(self) -> bool {
        self <= Wait::Room
    }

    fn limit(self, election_timeout: Duration) -> Duration {
        let multiple = match self {
            Wait::LogFlush | Wait::LogRead => 1,
            Wait::EngineRead | Wait::Directory => 2,
            Wait::Room => 4,
            // One call may write a whole checkpoint.
            Wait::EngineWrite => 20,
        };
        multiple * (LIMIT_TIMEOUTS * election_timeout).max(LIMIT_MIN)
    }

    /// How long the same takes on a member with these `waits`.
    pub(super) fn ms_in(self, waits: &Waits) -> u64 {
        match self {
            Wait::LogFlush | Wait::LogRead | Wait::Directory => waits.log_ms,
            Wait::EngineRead => waits.engine_read_ms,
            Wait::Room | Wait::EngineWrite => waits.engine_write_ms,
        }
    }
}

/// Times the running calls.
#[derive(Default)]
pub(super) struct CallTimer {
    running: BTreeMap<(Wait, u64), Duration>,
    longest_write: Option<(Duration, Instant)>,
}

impl CallTimer {
    /// Takes a sample, `elapsed` after the last. Returns the most urgent hang, with its duration.
    pub(super) fn sample(
        &mut self,
        core: &Core,
        directory_check: Option<u64>,
        elapsed: Duration,
    ) -> Option<(Wait, Duration)> {
        let log = core.log.activity();
        let calls = [
            (Wait::LogFlush, log.running_flush()),
            (Wait::LogRead, log.running_read()),
            (Wait::Directory, directory_check),
        ];
        let calls = calls
            .into_iter()
            .filter_map(|(wait, number)| Some((wait, number?)));
        let timed = calls.chain(engine_calls(core)).map(|call| {
            let before = self.running.get(&call);
            (call, before.map_or(Duration::ZERO, |time| *time + elapsed))
        });
        self.running = timed.collect();
        let write = self
            .longest(Wait::Room)
            .max(self.longest(Wait::EngineWrite));
        self.longest_write
            .take_if(|(time, at)| *time <= write || at.elapsed() > WRITE_MEMORY);
        self.longest_write.get_or_insert((write, Instant::now()));
        self.running.keys().find_map(|&(wait, _)| {
            let mut limit = wait.limit(core.settings.election_timeout);
            if wait == Wait::LogFlush {
                limit += Duration::from_millis(log.flushing.unwrap_or(0) / FLUSH_BYTES_PER_MS);
            }
            let time = self.longest(wait);
            (time >= limit).then_some((wait, time))
        })
    }

    fn longest(&self, wait: Wait) -> Duration {
        let times = self.running.range((wait, 0)..=(wait, u64::MAX));
        times.map(|(_, time)| *time).max().unwrap_or_default()
    }

    pub(super) fn waits(&self, core: &Core) -> Waits {
        let log = core.log.activity();
        let running = self
            .longest(Wait::LogFlush)
            .max(self.longest(Wait::LogRead));
        let recent = log.last_flush_time().max(log.usual_flush_time());
        let ms = |time: Duration| time.as_millis() as u64;
        Waits {
            log_ms: ms(running.max(recent)),
            engine_read_ms: ms(self.longest(Wait::EngineRead)),
            engine_write_ms: self.longest_write.map_or(0, |(time, _)| ms(time)),
        }
    }
}

/// Whether the engine compacts or installs a snapshot. That takes as long as the data is large, and
/// other calls may have to wait for it.
pub(super) fn is_rewriting(core: &Core) -> bool {
    let is_rewrite = |(call, _): &(Call, u64)| matches!(call, Call::Replace | Call::Compact);
    running_in_engine(core).iter().any(is_rewrite)
}

fn running_in_engine(core: &Core) -> Vec<(Call, u64)> {
    let costs = core.machine.store().engine().costs();
    costs.map(|costs| costs.running()).unwrap_or_default()
}

fn engine_calls(core: &Core) -> Vec<(Wait, u64)> {
    if is_rewriting(core) {
        return Vec::new();
    }
    let calls = running_in_engine(core)
        .into_iter()
        .map(|(call, number)| match call {
            Call::Get | Call::Scan | Call::View => (Wait::EngineRead, number),
            _ => (Wait::EngineWrite, number),
        });
    let applied = core.machine.progress().current().index;
    let room = core.machine.is_throttled().then_some((Wait::Room, applied));
    calls.chain(room).collect()
}
