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
use crate::raft::entry::Group;

/// After a long batch, this many are measured.
const MEASURED_BATCHES: u32 = 16_384;
const KINDS_MAX: usize = 4096;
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
    /// The first times of the last two new kinds. Some programs put their values into a script's text.
    new_kinds: [Duration; 2],
}

/// A hash of a batch's costly commands and scripts, and of the magnitude of their number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchKind(u64);

impl BatchKind {
    /// `None` if all its commands are cheap. Deferral bounds those on large values.
    pub(crate) fn of(group: &Group) -> Option<Self> {
        if group.is_internal() {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        let mut costly: u32 = 0;
        let mut previous = None;
        let mut args = Vec::new();
        let mut commands = group.commands();
        while let Ok(true) = commands.next_into(&mut args) {
            // The logged effects of a script have no row. Its rehearsal has measured it.
            let (spec, args) = command::unwrapped(command::lookup(&args).ok()?, &args);
            let script = args
                .get(1)
                .copied()
                .filter(|_| spec.has(Flags::INTERPRETED));
            if script.is_some() || !spec.is_cheap(args.len()) {
                costly += 1;
                let identity = (spec.name, script);
                if previous.replace(identity) != Some(identity) {
                    identity.hash(&mut hasher);
                }
            }
        }
        costly.checked_ilog2()?.hash(&mut hasher);
        Some(BatchKind(hasher.finish()))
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
            .unwrap_or(estimates.of_new_kind())
    }

    /// Records the execution of a batch.
    pub(crate) fn record(&self, group: &Group, time: Duration) {
        let is_measured = self
            .batches_to_measure
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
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
        self.estimates.locked().record(kind, time);
    }
}

impl Estimates {
    fn of_new_kind(&self) -> Duration {
        self.new_kinds[0].min(self.new_kinds[1])
    }

    fn record(&mut self, kind: BatchKind, time: Duration) {
        if self.by_kind.len() >= KINDS_MAX {
            self.by_kind.clear();
        }
        let estimate = self.by_kind.entry(kind).or_insert_with(|| {
            self.new_kinds = [time, self.new_kinds[0]];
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
