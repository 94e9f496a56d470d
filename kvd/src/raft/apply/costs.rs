//! Learns which kinds of command batches execute for long, so that the proposer lets others pass them.
//!
//! A request does not show what a script or a set operation costs, but programs repeat their requests.
//! The estimates only order the proposer's queue, so they are no replicated behaviour. Until a batch has
//! taken long, nothing is parsed or locked here.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Mutex;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd_core::command::{self, Flags};
use kvd_core::lock::Locked as _;

use crate::admission::limits::LONG_WRITE_TIME;
use crate::raft::entry::{ArgList, Group};

/// After a long batch, this many are measured.
const MEASURED_BATCHES: u32 = 16_384;
const KINDS_MAX: usize = 4096;
/// Looking at all commands of a long pipeline would slow it down.
const HASHED_COMMANDS: usize = 8;
/// A longer time would change no order, and take longer to forget.
const TIME_MAX: Duration = Duration::from_secs(1);
/// An estimate moves by this part of each difference, so that one preemption makes no kind long.
const SMOOTHING: u32 = 4;

#[derive(Default)]
pub(crate) struct BatchCosts {
    batches_to_measure: AtomicU32,
    estimates: Mutex<Estimates>,
}

#[derive(Default)]
struct Estimates {
    by_kind: BTreeMap<BatchKind, Duration>,
    /// The first times of the last two new scripts. Some programs put their values into a script's text.
    new_scripts: [Duration; 2],
}

/// Stands for a batch's first commands and scripts, and for the magnitude of its size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchKind {
    hash: u64,
    has_script: bool,
}

impl BatchKind {
    /// `None` if all its commands are fast. Deferral bounds those on large values.
    pub(crate) fn of(group: &Group) -> Option<Self> {
        if group.is_internal() {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        group.len().checked_ilog2().hash(&mut hasher);
        (group.bytes() >> 10).checked_ilog2().hash(&mut hasher);
        let mut is_fast = group.len() <= HASHED_COMMANDS;
        let mut has_script = false;
        let mut args = ArgList::new();
        let mut commands = group.commands();
        for _ in 0..group.len().min(HASHED_COMMANDS) {
            commands.next_args(&mut args).ok()?;
            // The logged effects of a script have no row. Its rehearsal has measured it.
            let (spec, args) = command::unwrapped(command::lookup(&args).ok()?, &args);
            let script = args.get(1).filter(|_| spec.has(Flags::INTERPRETED));
            (spec.name, script).hash(&mut hasher);
            is_fast &= spec.has(Flags::FAST) && spec.is_cheap(args.len());
            has_script |= script.is_some();
        }
        (!is_fast).then(|| BatchKind {
            hash: hasher.finish(),
            has_script,
        })
    }
}

impl BatchCosts {
    /// Whether a recent batch has taken long. Otherwise no estimate is needed.
    pub(crate) fn has_long_kinds(&self) -> bool {
        self.batches_to_measure.load(Relaxed) > 0
    }

    pub(crate) fn estimate(&self, kind: BatchKind) -> Duration {
        let estimates = self.estimates.locked();
        estimates
            .by_kind
            .get(&kind)
            .copied()
            .unwrap_or(estimates.of_new(kind))
    }

    /// Records the execution of a batch.
    pub(crate) fn record(&self, group: &Group, time: Duration) {
        let is_measured = self
            .batches_to_measure
            .try_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .is_ok();
        if !is_measured && time < LONG_WRITE_TIME {
            return;
        }
        let Some(kind) = BatchKind::of(group) else {
            return;
        };
        if time >= LONG_WRITE_TIME {
            self.batches_to_measure.store(MEASURED_BATCHES, Relaxed);
        }
        self.estimates.locked().record(kind, time.min(TIME_MAX));
    }
}

impl Estimates {
    fn of_new(&self, kind: BatchKind) -> Duration {
        if kind.has_script {
            self.new_scripts[0].min(self.new_scripts[1])
        } else {
            Duration::ZERO
        }
    }

    fn record(&mut self, kind: BatchKind, time: Duration) {
        if self.by_kind.len() >= KINDS_MAX {
            self.by_kind.clear();
        }
        let estimate = self.by_kind.entry(kind).or_insert_with(|| {
            if kind.has_script {
                self.new_scripts = [time, self.new_scripts[0]];
            }
            Duration::ZERO
        });
        *estimate = (*estimate * (SMOOTHING - 1) + time) / SMOOTHING;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fixtures::group;

    #[test]
    fn a_slow_command_makes_only_its_own_kind_long() {
        let costs = BatchCosts::default();
        let large = "x".repeat(1 << 20);
        let estimate = |request: &[&str]| costs.estimate(BatchKind::of(&group(request)).unwrap());
        for slow in [["SUNIONSTORE", "a", "b"], ["SET", "a", &large]] {
            costs.record(&group(&slow), Duration::from_millis(100));
            assert!(estimate(&slow) >= LONG_WRITE_TIME);
        }
        assert_eq!(estimate(&["SET", "a", "1"]), Duration::ZERO);
    }

    #[test]
    fn a_script_is_long_by_its_own_history_or_else_by_that_of_new_scripts() {
        let costs = BatchCosts::default();
        let script = |body| group(&["EVAL", body, "0"]);
        let run = |body, ms| costs.record(&script(body), Duration::from_millis(ms));
        let is_long =
            |body| costs.estimate(BatchKind::of(&script(body)).unwrap()) >= LONG_WRITE_TIME;
        costs.record(&group(&["INCR", "n"]), Duration::from_secs(1));
        assert!(!costs.has_long_kinds());
        run("slow", 200);
        assert!(is_long("slow") && !is_long("quick"));
        run("quick", 0);
        run("quick", 10);
        run("slow 2", 200);
        run("slow 3", 200);
        assert!(is_long("slow 4") && !is_long("quick"));
    }
}
