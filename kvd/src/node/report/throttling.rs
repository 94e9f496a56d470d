//! Reports how much the engine slows writes down, and what would help.

use kvd_core::storage::Caps;

use crate::metrics::status::Throttling;
use crate::raft::apply::state_machine::{BacklogLimit, StateMachine};

/// The engine whose checkpoints write only the changes.
const LSM_ENGINE: &str = "fjall";

/// While reads wait for the disk, no other engine helps.
const SLOW_READS: &str = "raise --maxmemory or use a disk with faster reads";

/// A volatile engine, or one without views, gets no larger backlog than this from any budget.
const SMALL_BACKLOG_BYTES_MAX: usize = 160 << 20;

pub(super) fn throttling(machine: &StateMachine) -> Throttling {
    let (stalled, store) = (machine.flusher().stalled(), machine.store());
    let (engine, backlog_bytes_max) = (store.engine(), store.counters().unflushed_bytes_max);
    let remedy = |limit| match limit {
        BacklogLimit::Memory if engine.is_slow() => SLOW_READS.to_owned(),
        BacklogLimit::RecoveryTarget if engine.is_slow() => {
            format!("raise --recovery-target or {SLOW_READS}")
        }
        _ => remedy(limit, engine.name(), engine.caps(), backlog_bytes_max),
    };
    Throttling {
        share: stalled.share,
        total_ms: stalled.total.as_millis() as u64,
        limit: stalled.limit.map(|limit| name(limit).to_owned()),
        remedy: stalled.limit.map(remedy),
    }
}

fn name(limit: BacklogLimit) -> &'static str {
    match limit {
        BacklogLimit::Memory => "memory",
        BacklogLimit::RecoveryTarget => "recovery-target",
        BacklogLimit::DiskSpace => "disk-space",
        BacklogLimit::ShortWrites | BacklogLimit::Merges => "engine",
    }
}

/// Has no commas, since clients split INFO's values at them.
fn remedy(limit: BacklogLimit, engine: &str, caps: Caps, backlog_bytes_max: usize) -> String {
    let budget_helps = caps.contains(Caps::DURABLE.with(Caps::VIEW))
        || backlog_bytes_max < SMALL_BACKLOG_BYTES_MAX;
    let faster = match engine {
        _ if !caps.contains(Caps::DURABLE) => "use a faster engine".to_owned(),
        LSM_ENGINE => "use a faster disk".to_owned(),
        _ => format!("use {LSM_ENGINE} or a faster disk"),
    };
    match limit {
        BacklogLimit::DiskSpace => "free disk space or enlarge the volume".to_owned(),
        BacklogLimit::RecoveryTarget => format!("raise --recovery-target or {faster}"),
        BacklogLimit::Memory if budget_helps => format!("raise --maxmemory or {faster}"),
        BacklogLimit::Memory | BacklogLimit::ShortWrites | BacklogLimit::Merges => faster,
    }
}

#[cfg(test)]
mod tests {
    use super::BacklogLimit::*;
    use super::*;

    #[test]
    fn a_remedy_names_only_what_helps_this_engine() {
        let full = Caps::DURABLE.with(Caps::VIEW);
        let words = [
            "--maxmemory",
            "--recovery-target",
            "space",
            "fjall",
            "faster disk",
        ];
        for (limit, engine, caps, named) in [
            (Memory, "redb", full, "--maxmemory,fjall,faster disk"),
            (Memory, "fjall", full, "--maxmemory,faster disk"),
            (Memory, "sled", Caps::DURABLE, "fjall,faster disk"),
            (Memory, "memory", Caps::VIEW, ""),
            (
                RecoveryTarget,
                "fjall",
                full,
                "--recovery-target,faster disk",
            ),
            (DiskSpace, "redb", full, "space"),
            (ShortWrites, "mine", full, "fjall,faster disk"),
        ] {
            let remedy = remedy(limit, engine, caps, SMALL_BACKLOG_BYTES_MAX);
            let found: Vec<_> = words.into_iter().filter(|it| remedy.contains(it)).collect();
            assert_eq!(found.join(","), named, "{remedy}");
        }
        assert!(remedy(Memory, "sled", Caps::DURABLE, 1 << 20).contains("--maxmemory"));
    }
}
