//! Finds the calls to the disk that do not return.
//!
//! The watchdog samples a number for each running call, and times how long it stays the same. Only
//! time inside the log's files or the engine counts, so a slow script or a long command is no hang.
//! Nor is a long checkpoint, while its writeback advances at a disk's usual rate.

use std::collections::BTreeMap;
use std::time::Duration;

use kvd_core::planted;
use kvd_core::storage::Call;
use tokio::time::Instant;

use crate::env::{Watched as _, disk_share};
use crate::node::core::Core;
use crate::node::judge::report::Waits;

/// A call to the log hangs after this many election timeouts, but not before [`LIMIT_MIN`]. The
/// other limits are multiples of that one.
const LIMIT_TIMEOUTS: u32 = 6;
const LIMIT_MIN: Duration = Duration::from_millis(1500);

/// A flush of large entries gets the time that they take at this rate in addition.
const FLUSH_BYTES_PER_MS: u64 = 16 << 10;

/// The same for a rewrite of the engine's files.
const REWRITE_BYTES_PER_MS: u64 = 1 << 10;

/// Each piece that the engine writes back makes up for this much of a wait for its writes. A piece
/// takes a few milliseconds, so only a disk that crawls falls behind.
const PIECE_ALLOWANCE: Duration = Duration::from_millis(200);

/// A member reports its longest write to the engine in two periods, each of which ends at a checkpoint
/// or after this time. Voters checkpoint in turn, so equal engines are not slow at the same moment.
const WRITE_PERIOD_MAX: Duration = Duration::from_secs(30);

/// What a member waits for, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Wait {
    LogFlush,
    LogRead,
    EngineRead,
    /// The table is full, and applying has stopped until the engine takes its changes.
    Room,
    EngineWrite,
    Rewrite,
    Directory,
}

impl Wait {
    pub(super) fn description(self) -> &'static str {
        match self {
            Wait::LogFlush => "a write or sync of the log",
            Wait::LogRead => "a read of the log",
            Wait::EngineRead => "a read of the engine",
            Wait::Room | Wait::EngineWrite => "a write or sync of the engine",
            Wait::Rewrite => "a rewrite of the engine's files",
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
            Wait::EngineWrite | Wait::Rewrite => 20,
        };
        multiple * (LIMIT_TIMEOUTS * election_timeout).max(LIMIT_MIN)
    }

    /// How long the same takes on a member with these `waits`.
    pub(super) fn ms_in(self, waits: &Waits) -> u64 {
        match self {
            Wait::LogFlush | Wait::LogRead | Wait::Directory => waits.log_ms,
            Wait::EngineRead => waits.engine_read_ms,
            Wait::Room | Wait::EngineWrite | Wait::Rewrite => waits.engine_write_ms,
        }
    }
}

/// How long one call has been running.
#[derive(Debug, Clone, Copy, Default)]
struct CallTime {
    total: Duration,
    /// The part that no progress explains.
    unexplained: Duration,
}

impl CallTime {
    /// The time after `elapsed`, in which the engine has written back so many `pieces`.
    fn advanced(self, wait: Wait, elapsed: Duration, pieces: u64) -> Self {
        let allowance = match wait {
            Wait::Room | Wait::EngineWrite | Wait::Rewrite => {
                PIECE_ALLOWANCE.saturating_mul(pieces.try_into().unwrap_or(u32::MAX))
            }
            Wait::LogFlush | Wait::LogRead | Wait::EngineRead | Wait::Directory => Duration::ZERO,
        };
        CallTime {
            total: self.total + elapsed,
            unexplained: (self.unexplained + elapsed).saturating_sub(allowance),
        }
    }
}

/// Times the running calls.
#[derive(Default)]
pub(super) struct CallTimer {
    running: BTreeMap<(Wait, u64), CallTime>,
    /// The engine's pieces of writeback up to the last sample.
    pieces: u64,
    /// In this period and the last.
    longest_writes: [Duration; 2],
    /// The durable index in this period, and its start.
    period: Option<(Option<u64>, Instant)>,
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
        let pieces_before = std::mem::replace(&mut self.pieces, disk_share::engine_pieces());
        let pieces = self.pieces - pieces_before;
        let reads_waited = self.reads_may_wait_for_write(core);
        let timed = calls.chain(engine_calls(core, &self.running)).map(|call| {
            let before = self.running.get(&call);
            let wait = match call.0 {
                Wait::EngineRead if reads_waited => Wait::EngineWrite,
                wait => wait,
            };
            let time = before.map(|time| time.advanced(wait, elapsed, pieces));
            (call, time.unwrap_or_default())
        });
        self.running = timed.collect();
        self.remember_writes(core);
        let limit = |wait: Wait| wait.limit(core.settings.election_timeout);
        if core.vitals.sidelined().is_some() && log.last_flush_time() >= limit(Wait::LogFlush) {
            // The member stays sidelined until one flush is quick.
            return Some((
                Wait::LogFlush,
                self.longest(Wait::LogFlush).max(log.last_flush_time()),
            ));
        }
        let may_wait_for_write = self.reads_may_wait_for_write(core);
        self.running.iter().find_map(|(&(wait, _), call)| {
            let time = self.longest(wait);
            if wait == Wait::EngineRead && may_wait_for_write {
                // The write holds up apply, as it does when the table is full.
                let hangs = call.unexplained >= limit(Wait::Room)
                    && !core.machine.awaits_large_checkpoint();
                return hangs.then_some((wait, time));
            }
            let extra_ms = match wait {
                Wait::LogFlush => log.flushing.unwrap_or(0) / FLUSH_BYTES_PER_MS,
                Wait::Rewrite => core.disk.budget().engine / REWRITE_BYTES_PER_MS,
                _ => 0,
            };
            let hangs = call.unexplained >= limit(wait) + Duration::from_millis(extra_ms);
            hangs.then_some((wait, time))
        })
    }

    fn reads_may_wait_for_write(&self, core: &Core) -> bool {
        let mut waits = self.running.keys().map(|(wait, _)| *wait);
        core.machine.store().writes_may_block_reads() && waits.any(|wait| wait == Wait::EngineWrite)
    }

    fn running_write(&self) -> Duration {
        self.longest(Wait::Room)
            .max(self.longest(Wait::EngineWrite))
    }

    fn remember_writes(&mut self, core: &Core) {
        let durable = core.machine.durable().map(|position| position.index());
        if core.vitals.sidelined().is_some() {
            // That is a fault, and says nothing about the load.
            self.longest_writes = Default::default();
            return;
        }
        if self
            .period
            .is_none_or(|(before, began)| before != durable || began.elapsed() > WRITE_PERIOD_MAX)
        {
            self.period = Some((durable, Instant::now()));
            self.longest_writes = [Duration::ZERO, self.longest_writes[0]];
        }
        self.longest_writes[0] = self.longest_writes[0].max(self.running_write());
    }

    fn longest(&self, wait: Wait) -> Duration {
        let times = self.running.range((wait, 0)..=(wait, u64::MAX));
        times.map(|(_, time)| time.total).max().unwrap_or_default()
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
            engine_write_ms: ms(self
                .longest_writes
                .into_iter()
                .fold(self.running_write(), Duration::max)),
        }
    }
}

/// `before` has the calls of the last sample.
fn engine_calls(core: &Core, before: &BTreeMap<(Wait, u64), CallTime>) -> Vec<(Wait, u64)> {
    // Other calls may have to wait for a rewrite. That is a fault only where it stops the cluster.
    let is_rewriting = core.is_rewriting();
    let room_wait = (Wait::Room, core.machine.progress().current().index);
    // A sidelined leader's proposer stops waiting for room. That must not end the hang.
    let flusher = core.machine.flusher();
    let was_waiting = before.contains_key(&room_wait) && !planted!("ended_hang");
    let is_held_up = flusher.is_throttled() || was_waiting && flusher.is_full();
    let stops_others = core.term_led_by_raft().is_some() && core.alone().is_none()
        || core.vitals.sidelined().is_some() && is_held_up;
    let calls = core
        .engine_calls()
        .into_iter()
        .map(|(call, number)| match call {
            Call::Get | Call::Scan | Call::View => (Wait::EngineRead, number),
            Call::Write | Call::Sync => (Wait::EngineWrite, number),
            Call::Replace | Call::Compact => (Wait::Rewrite, number),
        });
    let lacks_room = is_held_up && !core.machine.awaits_large_checkpoint();
    let room = lacks_room.then_some(room_wait);
    let counts = |(wait, _): &(Wait, u64)| *wait == Wait::Rewrite || !is_rewriting || stops_others;
    calls.chain(room).filter(counts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The unexplained seconds of a wait that has lasted 100 s, with a sample in each second.
    fn unexplained_s(wait: Wait, pieces_per_second: u64) -> u64 {
        let mut time = CallTime::default();
        for _ in 0..100 {
            time = time.advanced(wait, Duration::from_secs(1), pieces_per_second);
        }
        assert_eq!(time.total.as_secs(), 100);
        time.unexplained.as_secs()
    }

    #[test]
    fn writeback_explains_a_wait_for_the_engine_unless_it_crawls() {
        assert_eq!(unexplained_s(Wait::Room, 200), 0);
        assert_eq!(unexplained_s(Wait::EngineWrite, 5), 0);
        assert_eq!(unexplained_s(Wait::Room, 1), 80);
        assert_eq!(unexplained_s(Wait::Room, 0), 100);
        assert_eq!(unexplained_s(Wait::LogFlush, 200), 100);
    }

    #[test]
    fn earlier_progress_does_not_delay_the_finding_of_a_hang() {
        let second = Duration::from_secs(1);
        let time = CallTime::default().advanced(Wait::Room, second, 10_000);
        assert_eq!(time.advanced(Wait::Room, second, 0).unexplained, second);
    }
}
