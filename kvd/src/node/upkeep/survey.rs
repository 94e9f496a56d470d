//! Gathers the [`Situation`] that the plan depends on, and imposes the limits that follow from it.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd_core::level::DELTAS_LEVEL;
use kvd_core::storage::DeltaLimits;
use openraft::type_config::async_runtime::watch::WatchReceiver as _;
use tokio::time::Instant;

use super::archive::Archiver;
use super::compaction::Compactor;
use super::plan::{EngineSituation, LogSituation, MergeNeed, Situation, TurnState};
use super::retention::{Claims, HeldGrowth, HoldBounds, LogSizes};
use crate::config::LOG_BYTES;
use crate::env::{DescriptorBudget, Watched as _};
use crate::node::core::{CAUGHT_UP_LAG_MAX, Core};
use crate::node::disk::Budget;
use crate::raft::apply::checkpoints::backlog::{BacklogStatus, LIMITED_CHANGES, UNSYNCED_MIN};
use crate::raft::log::{HELD_LOGS_MAX, LogStats};
use crate::raft::{NodeId, log};

/// Entries that a member lacks are kept this long, so that it needs no snapshot after a restart. A
/// snapshot would hide the outcome of the writes that it has forwarded.
const MEMBER_AGE: Duration = Duration::from_secs(120);

/// A set `--max-log-bytes` binds sooner. This covers the time until a member reports its progress.
const MEMBER_AGE_MIN: Duration = Duration::from_millis(500);

/// The deltas get the free space divided by this. A merge may need more space than it frees.
const DELTA_DISK_PART: u64 = 8;

/// Their indexes get the limit of the unflushed changes divided by this.
const DELTA_MEMORY_PART: usize = 8;

/// Observes the node, and remembers what the upkeep has done.
pub(super) struct Survey<'a> {
    core: &'a Core,
    compactor: &'a Compactor,
    archiver: Option<&'a Archiver>,
    sizes: LogSizes,
    held_growth: HeldGrowth,
    checkpoint_at: Instant,
    next_merge_at: Instant,
    /// The last purge. Raft may put it off while it sends the entries.
    purged: u64,
    durable_at_purge: u64,
}

impl<'a> Survey<'a> {
    pub(super) fn new(
        core: &'a Core,
        compactor: &'a Compactor,
        archiver: Option<&'a Archiver>,
    ) -> Self {
        let now = Instant::now();
        Survey {
            core,
            compactor,
            archiver,
            sizes: LogSizes::new(&core.log.stats(), core.settings.max_log_bytes, now),
            held_growth: HeldGrowth::default(),
            checkpoint_at: now,
            next_merge_at: now,
            purged: 0,
            durable_at_purge: 0,
        }
    }

    pub(super) fn checkpoint_ended(&mut self) {
        self.checkpoint_at = Instant::now();
    }

    pub(super) fn put_off_merge(&mut self, earliest: Instant) {
        self.next_merge_at = earliest;
    }

    pub(super) fn purge_requested(&mut self, upto: u64, durable: u64) {
        self.purged = upto;
        self.durable_at_purge = durable;
    }

    pub(super) fn situation(&mut self, turn: TurnState) -> Situation {
        let now = Instant::now();
        let backlog = self.core.machine.flusher().backlog();
        let disk = self.core.disk.budget();
        let stats = self.core.log.stats();
        self.sizes.record(&stats, now);
        Situation {
            now,
            engine: self.engine(&backlog, &disk),
            log: self.log(&stats, &disk),
            turn,
            is_disk_short: disk.is_short(),
            is_space_awaited: disk.is_awaited(),
            applied_at: backlog.applied_at,
            busy_at: backlog.busy_at,
            checkpoint_at: self.checkpoint_at,
        }
    }

    fn engine(&self, backlog: &BacklogStatus, disk: &Budget) -> EngineSituation {
        let machine = &self.core.machine;
        let limits = self.delta_limits(disk);
        machine.store().set_delta_limits(limits);
        let merge = if backlog.deltas.deltas == 0 || !limits.can_merge(&backlog.deltas) {
            MergeNeed::None
        } else if limits.is_merge_due(&backlog.deltas, backlog.engine_keys) {
            MergeNeed::Due
        } else {
            MergeNeed::Optional(self.next_merge_at)
        };
        EngineSituation {
            is_durable: machine.has_durable_engine(),
            is_occupied: machine.flusher().is_checkpointing()
                || self.compactor.running.load(Relaxed),
            due_share: backlog.due_share,
            changed_bytes: backlog.unsynced.bytes as u64,
            changes: backlog.unsynced.changes as u64,
            live_bytes: self.compactor.live_bytes.load(Relaxed),
            deleted_bytes: self.compactor.deleted_bytes(),
            has_short_writes: backlog.has_short_writes,
            merge,
        }
    }

    fn delta_limits(&self, disk: &Budget) -> DeltaLimits {
        let machine = &self.core.machine;
        let changes_max = disk.allowance().changes;
        // An earlier version refuses a mark of this level, and would not see the deltas.
        let level = machine.durable().map_or(0, |durable| durable.level);
        let is_allowed = level >= DELTAS_LEVEL && !disk.is_low() && changes_max >= LIMITED_CHANGES;
        let room = disk.free.saturating_sub(disk.floor);
        DeltaLimits {
            bytes: if is_allowed {
                room / DELTA_DISK_PART
            } else {
                0
            },
            memory: machine.store().counters().unflushed_bytes_max / DELTA_MEMORY_PART,
            free_bytes: disk.free.saturating_sub(disk.floor / 4),
            step_changes: usize::try_from(changes_max.max(UNSYNCED_MIN)).unwrap_or(usize::MAX),
        }
    }

    fn log(&mut self, stats: &LogStats, disk: &Budget) -> LogSituation {
        let machine = &self.core.machine;
        let applied = machine.progress().current().index;
        let durable = machine.durable().map_or(0, |position| position.index());
        let spared = self.spared(disk);
        let bytes_upto = |index| stats.bytes.saturating_sub(self.sizes.bytes_after(index));
        let is_limited = self.is_size_set() || !machine.has_durable_engine();
        LogSituation {
            applied,
            durable,
            purged: stats.purged_index.max(self.purged),
            durable_at_purge: self.durable_at_purge,
            spared,
            bytes: stats.bytes,
            unsynced_bytes: (self.sizes.bytes_after(durable))
                .saturating_sub(self.sizes.bytes_after(applied)),
            // Until the purge has taken effect, its files are no reason for a checkpoint.
            durable_bytes: if stats.purged_index < self.purged && self.purged >= durable {
                0
            } else {
                bytes_upto(durable)
            },
            purgeable_bytes: bytes_upto(durable.min(spared)),
            bytes_max: if is_limited {
                self.core.settings.max_log_bytes
            } else {
                open_bytes_max()
            },
        }
    }

    fn is_size_set(&self) -> bool {
        self.core.settings.log_size_is_set || self.core.settings.max_log_bytes != LOG_BYTES
    }

    /// The last entry that other members, snapshot transfers and the archive can spare.
    fn spared(&mut self, disk: &Budget) -> u64 {
        let matched = self.matched();
        let member_bytes = self.core.settings.max_log_bytes;
        let room_bytes = disk.room_for_kept_log();
        let claims = Claims {
            members_have: self.members_have(&matched),
            member_bytes,
            member_age: if self.is_size_set() {
                MEMBER_AGE_MIN
            } else {
                MEMBER_AGE
            },
            archive: self.archiver.map(|archiver| {
                let archived = archiver.next().saturating_sub(1);
                (archived, archiver.backlog_bytes_max())
            }),
            room_bytes: room_bytes.min(open_bytes_max().max(member_bytes)),
        };
        let spared = claims.spared(&self.sizes);
        let held_from = self.core.log.held_from(&matched, CAUGHT_UP_LAG_MAX);
        let bounds = hold_bounds(member_bytes, DescriptorBudget::current().log_chunks_max());
        if self.held_growth.exceeds(bounds, held_from, &self.sizes) || room_bytes == 0 {
            self.core.log.give_up_holds();
            return spared;
        }
        held_from.map_or(spared, |held_from| spared.min(held_from))
    }

    /// A follower may lead next, so it keeps entries too. It knows the others only by their reports.
    fn members_have(&self, matched: &BTreeMap<NodeId, u64>) -> u64 {
        let members = self.core.members();
        // Right after a start, Raft has not published the membership.
        if members.is_empty() {
            return 0;
        }
        let purged = self.core.log.stats().purged_index;
        let has = |id: NodeId| {
            let report = self.core.board.report_of(id, Duration::MAX);
            let applied = report.and_then(|report| report.fitness.applied);
            let index = applied.max(matched.get(&id).copied()).unwrap_or(0);
            // A member that has just restarted has more in its log than it has applied.
            let is_long_down = self.core.board.report_of(id, MEMBER_AGE).is_none();
            let needs_snapshot = is_long_down && (1..purged).contains(&index);
            (!needs_snapshot).then_some(index)
        };
        let others = members.iter().filter(|(id, _)| *id != self.core.id);
        let indexes = others.filter_map(|(id, _)| has(*id));
        indexes.min().unwrap_or(u64::MAX)
    }

    /// Each follower's match index; none unless this node leads.
    fn matched(&self) -> BTreeMap<NodeId, u64> {
        let metrics = self.core.raft.data_metrics();
        let metrics = metrics.borrow_watched();
        let followers = metrics.replication.iter().flatten();
        followers
            .map(|(id, matched)| (*id, matched.map_or(0, |id| id.index)))
            .collect()
    }
}

/// Each chunk of the log is an open file. This is the most for the entries since the last checkpoint,
/// and again for those that are kept for others.
fn open_bytes_max() -> u64 {
    let files = log::open_files_max(LOG_BYTES) + DescriptorBudget::current().slack();
    log::bytes_of_files(files / 3)
}

/// What transfers may hold, given `--max-log-bytes` and the most descriptors that the log can get.
fn hold_bounds(member_bytes: u64, chunks_max: usize) -> HoldBounds {
    let growth_bytes = HELD_LOGS_MAX.saturating_mul(member_bytes);
    let wanted_bytes = growth_bytes.max(2 * open_bytes_max());
    HoldBounds {
        growth_bytes,
        open_bytes: wanted_bytes.min(log::bytes_of_files(chunks_max)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_log_size_lets_no_hold_outgrow_the_descriptors() {
        let bounds = hold_bounds(512 << 20, 256);
        assert_eq!(bounds.open_bytes, log::bytes_of_files(256));
        assert_eq!(hold_bounds(512 << 20, 10_000).open_bytes, 8 << 30);
    }
}
