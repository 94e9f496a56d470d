//! Decides on checkpoints, flushes, merges and purges. [`decide`] is a pure function. `maintain`
//! gathers its [`Situation`], and acts on the [`Plan`].
//!
//! A checkpoint comes late, since large batches are cheaper per change and skip overwritten values. It
//! is due for any of three reasons:
//!
//! - It pays: it frees several times the bytes that it must write.
//! - A limit is near: memory, the recovery target, the disk or the size of the log.
//! - The node is idle.
//!
//! Voters apply the same log, so their checkpoints would come due together. Each therefore asks for a
//! turn a little earlier. One that is still waiting when its checkpoint is due goes ahead, so the wait
//! takes nothing from the room that writes have during a checkpoint.

use std::time::Duration;

use tokio::time::Instant;

/// A checkpoint pays if it frees this many times what it writes.
const GAIN_FACTOR: u64 = 3;

/// Its syncs have a cost too, so it must free at least the first size. Within [`IDLE_AFTER`] of the
/// previous one, it must free the second.
const GAIN_BYTES_MIN: u64 = 4 << 20;
const QUICK_GAIN_BYTES_MIN: u64 = 24 << 20;

/// A scattered change rewrites a page.
const PAGE_BYTES: u64 = 4096;

/// A node without writes for this long is idle. Its checkpoint shows that the log's last flush is
/// complete, so that damage there cannot pass for a torn write.
const IDLE_AFTER: Duration = Duration::from_millis(1500);

/// A member asks for a turn at this share of what makes its checkpoint due.
const EARLY_SHARE: f64 = 0.75;

/// A checkpoint with less to write disturbs nobody, and needs no turn.
const SMALL_BYTES_MAX: u64 = 1 << 20;

/// A smaller purge frees no file.
const PURGE_BYTES_MIN: u64 = 2 << 20;

/// A node that has not been busy for this long merges all deltas. That makes uncached reads cheaper,
/// and frees the deltas' space.
const QUIET_AFTER: Duration = Duration::from_secs(5);

/// No event reports the progress of other members or of the archive, nor a slowly growing log.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// All that a plan depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    pub(super) now: Instant,
    pub(super) engine: EngineSituation,
    pub(super) log: LogSituation,
    pub(super) turn: TurnState,
    /// The disk has no room for more writes.
    pub(super) is_disk_short: bool,
    /// A write waits for room.
    pub(super) is_space_awaited: bool,
    /// When an entry was last applied, and when many were.
    pub(super) applied_at: Instant,
    pub(super) busy_at: Instant,
    /// When the last checkpoint ended.
    pub(super) checkpoint_at: Instant,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct EngineSituation {
    /// Otherwise a flush frees no log, and a snapshot file does.
    pub(super) is_durable: bool,
    /// It is checkpointing or being compacted.
    pub(super) is_occupied: bool,
    /// At 1, a limit of the backlog makes a checkpoint due.
    pub(super) due_share: f64,
    /// The backlog.
    pub(super) changed_bytes: u64,
    pub(super) changes: u64,
    /// The size of the engine's data, and of the part that the backlog deletes.
    pub(super) live_bytes: u64,
    pub(super) deleted_bytes: u64,
    pub(super) has_short_writes: bool,
    pub(super) merge: MergeNeed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeNeed {
    /// There is no delta, or no room for a merge.
    None,
    /// The deltas are within their limits. No step should begin before this time.
    Optional(Instant),
    Due,
}

/// Positions are indexes of entries.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogSituation {
    pub(super) applied: u64,
    pub(super) durable: u64,
    pub(super) purged: u64,
    /// The durable position at the last purge.
    pub(super) durable_at_purge: u64,
    /// The last entry that other members and the archive can spare.
    pub(super) spared: u64,
    /// The size of the files.
    pub(super) bytes: u64,
    /// The parts of that between the durable and the applied position, up to the durable position,
    /// and up to what may be purged.
    pub(super) unsynced_bytes: u64,
    pub(super) durable_bytes: u64,
    pub(super) purgeable_bytes: u64,
    /// The limit of the unsynced bytes.
    pub(super) bytes_max: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TurnState {
    /// No other member competes for turns.
    NotNeeded,
    Lacking,
    Granted,
}

/// What the engine should do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EngineJob {
    /// On a volatile engine, this is only a flush.
    Checkpoint,
    ShortWrites,
    Merge {
        is_optional: bool,
    },
}

/// What should run now. A job whose predecessor still runs is planned again after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Plan {
    pub(super) engine_job: Option<EngineJob>,
    /// A volatile engine's state should be written to a file.
    pub(super) snapshot_file: bool,
    pub(super) wants_turn: bool,
    /// The log should be purged up to this entry.
    pub(super) purge: Option<u64>,
    /// When to decide again, unless an event comes first.
    pub(super) review_at: Option<Instant>,
}

pub(super) fn decide(situation: &Situation) -> Plan {
    let Situation { engine, log, .. } = situation;
    let checkpoint = checkpoint_need(situation);
    let engine_job = if checkpoint == CheckpointNeed::Now {
        Some(EngineJob::Checkpoint)
    } else if engine.has_short_writes {
        Some(EngineJob::ShortWrites)
    } else {
        merge_job(situation)
    };
    let has_unsynced_log = log.applied > log.durable;
    Plan {
        engine_job,
        snapshot_file: !engine.is_durable
            && has_unsynced_log
            && log_share(situation, 0, engine.live_bytes.max(engine.changed_bytes)) >= 1.0,
        wants_turn: checkpoint == CheckpointNeed::InTurn,
        purge: purge(situation),
        review_at: review_time(situation),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckpointNeed {
    None,
    InTurn,
    Now,
}

fn checkpoint_need(situation: &Situation) -> CheckpointNeed {
    let engine = &situation.engine;
    if !has_backlog(situation) || engine.is_occupied {
        return CheckpointNeed::None;
    }
    let written_bytes = if engine.is_durable {
        let page_bytes = engine.live_bytes.min(engine.changes * PAGE_BYTES);
        engine.changed_bytes.max(page_bytes)
    } else {
        engine.changed_bytes
    };
    let share = engine.due_share.max(if engine.is_durable {
        log_share(situation, engine.deleted_bytes, written_bytes)
    } else {
        gain_share(situation, engine.deleted_bytes, written_bytes)
    });
    let is_idle = situation.now >= situation.applied_at + IDLE_AFTER;
    let needs_turn = situation.turn != TurnState::NotNeeded && written_bytes > SMALL_BYTES_MAX;
    if share >= 1.0 || is_idle && !needs_turn {
        CheckpointNeed::Now
    } else if !needs_turn || share < EARLY_SHARE && !is_idle {
        CheckpointNeed::None
    } else if situation.turn == TurnState::Granted {
        CheckpointNeed::Now
    } else {
        CheckpointNeed::InTurn
    }
}

fn has_backlog(situation: &Situation) -> bool {
    if situation.engine.is_durable {
        situation.log.applied > situation.log.durable
    } else {
        situation.engine.changed_bytes > 0
    }
}

/// At 1, the log makes it worth writing so many bytes. That frees `other_bytes` as well.
fn log_share(situation: &Situation, other_bytes: u64, written_bytes: u64) -> f64 {
    let log = &situation.log;
    // A full disk or a tiny limit must not make checkpoints follow each other without a break.
    let has_rested = situation.now >= situation.checkpoint_at + REVIEW_INTERVAL;
    if situation.is_space_awaited || situation.is_disk_short && has_rested {
        return 1.0;
    }
    let bytes_max = if has_rested {
        log.bytes_max
    } else {
        log.bytes_max.max(GAIN_BYTES_MIN)
    };
    // Purged entries stay on the disk until their file has no other.
    let mut freed_bytes = log.unsynced_bytes + other_bytes;
    if log.purged >= log.durable {
        freed_bytes += log.durable_bytes;
    }
    let of_limit = log.unsynced_bytes as f64 / bytes_max as f64;
    of_limit.max(gain_share(situation, freed_bytes, written_bytes))
}

/// At 1, freeing so many bytes pays for writing so many.
fn gain_share(situation: &Situation, freed_bytes: u64, written_bytes: u64) -> f64 {
    let gain_min = if situation.now < situation.checkpoint_at + IDLE_AFTER {
        QUICK_GAIN_BYTES_MIN
    } else {
        GAIN_BYTES_MIN
    };
    freed_bytes as f64 / gain_min.max(GAIN_FACTOR * written_bytes) as f64
}

fn merge_job(situation: &Situation) -> Option<EngineJob> {
    let is_optional = match situation.engine.merge {
        MergeNeed::Due => false,
        _ if situation.now >= optional_merge_time(situation)? => true,
        _ => return None,
    };
    Some(EngineJob::Merge { is_optional })
}

fn optional_merge_time(situation: &Situation) -> Option<Instant> {
    match situation.engine.merge {
        MergeNeed::Optional(earliest) => Some(earliest.max(situation.busy_at + QUIET_AFTER)),
        MergeNeed::None | MergeNeed::Due => None,
    }
}

/// A purge also tells Raft of the durable position. So one follows a checkpoint that is worth it,
/// even if others need all entries for now.
fn purge(situation: &Situation) -> Option<u64> {
    let log = &situation.log;
    let upto = log.durable.min(log.spared);
    let follows_checkpoint =
        log.durable > log.durable_at_purge && log.durable_bytes >= purge_bytes_min(situation);
    let frees = upto > log.purged && log.purgeable_bytes >= purge_bytes_min(situation);
    (follows_checkpoint || frees).then_some(upto)
}

fn purge_bytes_min(situation: &Situation) -> u64 {
    if situation.is_disk_short {
        return 0;
    }
    PURGE_BYTES_MIN.min(situation.log.bytes_max / 2)
}

fn review_time(situation: &Situation) -> Option<Instant> {
    let log = &situation.log;
    let awaits_others = log.purged < log.durable && log.durable_bytes >= purge_bytes_min(situation);
    let next_review = situation.now + REVIEW_INTERVAL;
    let times = [
        (has_backlog(situation) || awaits_others).then_some(next_review),
        has_backlog(situation).then_some(situation.applied_at + IDLE_AFTER),
        // Less gain is enough from then on.
        (log.bytes >= GAIN_BYTES_MIN).then_some(situation.checkpoint_at + IDLE_AFTER),
        optional_merge_time(situation),
    ];
    let times = times.into_iter().flatten();
    times.filter(|time| *time > situation.now).min()
}

#[cfg(test)]
mod tests;
