//! The conformance suite: the engine contract as named clauses.
//!
//! Call [`check`] in a test; `kvd plugin check` runs the same clauses on a built library. Each
//! clause has its own directory and relies on the others as little as possible, so that a bug is
//! reported under the right name. Crash recovery is tested by [`crash`].
//!
//! # Clauses and the injected bugs that they detect
//!
//! A clause that does not apply to an engine is skipped with a reason.
//!
//! Each clause is tested with faulty engines that fail it and no other clause.
//!
//! | requirement | clause | tests with a faulty engine |
//! | --- | --- | --- |
//! | the engine's name is valid, option names are unique, defaults are valid, and an unknown option is refused | `options_are_specified` | `wrong_default_is_found` |
//! | an empty directory opens as an engine without keys and with the default mark | `new_engine_is_empty` | `engine_that_never_opens_is_found`, `mark_of_a_new_engine_is_found` |
//! | get calls its callback once and returns true, or returns false for an absent key | `get_returns_what_was_put` | `two_calls_for_one_get_are_found` |
//! | scans visit keys in byte order | `keys_are_in_byte_order` | `wrong_order_is_found` |
//! | keys and values may hold any bytes, and a key may be empty | `keys_and_values_are_any_bytes` | `key_truncated_at_nul_is_found` |
//! | an empty value is stored, not treated as a delete | `empty_values_are_kept` | `lost_empty_value_is_found` |
//! | values up to the limit are stored in full | `large_values_are_kept` | `truncated_value_is_found` |
//! | keys up to the limit are stored in full | `long_keys_are_kept` | `truncated_key_is_found` |
//! | a batch up to the limit is written in full | `large_batches_are_kept` | `truncated_batch_is_found` |
//! | a batch above a limit is refused with TooLarge, and nothing of it is written | `refused_batch_changes_nothing` | `unenforced_limits_are_found`, `part_of_a_refused_batch_is_found` |
//! | within a batch later changes see earlier ones | `later_changes_of_a_batch_see_earlier_ones` | `range_delete_that_misses_its_own_batch_is_found` |
//! | a write sets its mark, even if the batch is empty | `mark_comes_with_its_batch` | `lost_bytes_of_a_mark_are_found`, `lost_mark_of_an_empty_batch_is_found` |
//! | a write with an unchanged mark is applied | `unchanged_mark_is_kept` | `lost_unchanged_mark_is_found` |
//! | sync returns the last write's mark, or the default mark if the engine is not durable | `sync_returns_the_durable_mark` | `sync_without_a_mark_is_found`, `durable_mark_from_a_volatile_engine_is_found` |
//! | a range delete removes the keys >= from and < to | `range_delete_keeps_to_its_bounds` | `range_delete_beyond_its_end_is_found`, `range_delete_that_skips_its_first_key_is_found`, `panic_is_found` |
//! | a scan visits the keys >= from and < to | `scan_keeps_to_its_bounds` | `scan_beyond_its_end_is_found`, `scan_that_skips_its_first_key_is_found` |
//! | a reverse scan visits the same keys backwards | `reverse_scan_goes_backwards` | `ignored_reverse_is_found` |
//! | a scan ends when its callback says stop | `scan_stops_when_told` | `ignored_stop_is_found`, `ignored_stop_of_a_reverse_scan_is_found` |
//! | a concurrent reader sees all of a batch or none of it, with the matching mark | `readers_never_see_half_a_batch` | `half_a_batch_in_a_view_is_found`, `half_a_batch_in_a_scan_is_found` |
//! | later writes do not change a view | `view_stays_as_it_was` | `view_that_changes_is_found` |
//! | a view keeps the mark that was current when it was taken | `view_has_the_mark_of_its_moment` | `view_without_its_mark_is_found` |
//! | get and scan follow the same rules on a view as on the engine | `view_reads_as_its_engine_does` | `two_calls_for_one_get_in_a_view_are_found`, `scan_beyond_its_end_in_a_view_is_found`, `ignored_stop_in_a_view_is_found` |
//! | a view stays valid after replace | `view_outlives_replace` | `view_that_ends_with_replace_is_found` |
//! | a view may be dropped after its engine was closed | `view_may_end_after_its_engine` | `panic_when_a_view_is_dropped_after_close_is_found` |
//! | view returns Unsupported if the capability is not claimed | `view_without_capability_is_unsupported` | `unclaimed_view_is_found` |
//! | after replace the engine holds exactly the feed's entries and the new mark | `replace_swaps_the_whole_contents` | `old_keys_after_replace_are_found`, `lost_mark_of_replace_is_found` |
//! | replace with an empty feed removes all keys and sets the mark | `replace_by_nothing_leaves_nothing` | `ignored_empty_feed_is_found` |
//! | in a durable engine, replace is durable on return | `replace_is_durable` | `lazy_replace_is_found` |
//! | replace returns its feed's error, and leaves the old contents or none | `failed_replace_leaves_old_contents_or_none` | `part_of_a_failed_replace_is_found`, `hidden_error_of_a_feed_is_found` |
//! | a reopened engine has the state after some write, no older than the last sync | `reopened_engine_has_what_was_synced` | `lazy_sync_is_found`, `mark_ahead_of_its_batch_is_found` |
//! | close makes everything durable | `closed_engine_keeps_everything` | `lazy_close_is_found` |
//! | opening a directory that is in use fails with Locked and does not disturb the first instance | `second_opening_is_locked` | `second_opening_is_found` |
//! | compact works if it is claimed, and leaves the contents unchanged | `compact_keeps_contents` | `data_loss_in_compact_is_found`, `claimed_but_unsupported_compact_is_found` |
//! | verify accepts undamaged contents | `verify_accepts_sound_contents` | `false_alarm_of_verify_is_found` |
//! | each listed property has a value, and no other name has one | `properties_have_values` | `property_without_value_is_found`, `invented_property_is_found` |
//! | reconfigure accepts the current options, refuses unknown ones, and leaves the contents unchanged | `reconfigure_keeps_contents` | `data_loss_in_reconfigure_is_found`, `claimed_but_unsupported_reconfigure_is_found` |
//! | during replace a reader sees either the old contents or the new | `readers_never_see_half_a_replacement` | `half_a_replacement_is_found`, `half_a_replacement_in_a_scan_is_found` |
//! | sync and compact do not affect concurrent readers | `readers_go_on_beside_sync_and_compact` | `compaction_that_readers_see_is_found` |
//! | with many keys, gets and scans of any range in either direction match a model | `reads_among_many_keys_match_a_model` | `truncated_long_scan_is_found` |
//! | after random operations the engine matches a model map | `random_operations_match_a_model` | `rare_fault_is_found` |
//!
//! [`crash`] is tested with engines that lose synced writes or separate a mark from its batch, and
//! [`power`] with a disk that ignores syncs. The suite does not cover damaged files (`Corruption`),
//! foreign files (`Incompatible`), full disks (`NoSpace`), or callbacks invoked after their method
//! has returned.

mod candidate;
mod clauses;
pub mod crash;
pub mod fixture;
pub mod history;
mod model;
pub mod power;
mod subject;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{Backend, Caps};

pub use self::candidate::Candidate;
pub use self::subject::Kit;

/// The result of one clause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The engine satisfies the clause.
    Kept,
    /// The engine violates the clause, as described.
    Broken(String),
    /// The clause was skipped, for this reason.
    Skipped(&'static str),
}

/// The results of all clauses. Displays as one line per clause.
#[derive(Debug, Clone)]
pub struct Report {
    engine: String,
    outcomes: Vec<(&'static str, Outcome)>,
}

impl Report {
    /// Whether no clause is broken.
    pub fn is_ok(&self) -> bool {
        self.broken().next().is_none()
    }

    /// The name and outcome of each clause, in run order.
    pub fn outcomes(&self) -> &[(&'static str, Outcome)] {
        &self.outcomes
    }

    /// The broken clauses, and how they were broken.
    pub fn broken(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.outcomes
            .iter()
            .filter_map(|(name, outcome)| match outcome {
                Outcome::Broken(how) => Some((*name, how.as_str())),
                Outcome::Kept | Outcome::Skipped(_) => None,
            })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "engine {}", self.engine)?;
        for (name, outcome) in &self.outcomes {
            match outcome {
                Outcome::Kept => write!(f, "\n  kept    {name}")?,
                Outcome::Broken(how) => write!(f, "\n  broken  {name}: {how}")?,
                Outcome::Skipped(why) => write!(f, "\n  skipped {name}: {why}")?,
            }
        }
        Ok(())
    }
}

/// A clause: its name, the capabilities that it needs, and its test.
pub struct Clause {
    name: &'static str,
    text: &'static str,
    /// When a clause of an earlier stage is broken, this one would fail for the same reason.
    stage: u8,
    needs: Caps,
    try_on: fn(&Kit<'_>) -> Result<Tried, String>,
}

/// Whether a clause that did not fail tested anything.
enum Tried {
    /// The clause ran in full.
    All,
    /// The clause does not apply to this engine, for this reason.
    Nothing(&'static str),
}

impl From<()> for Tried {
    fn from((): ()) -> Self {
        Tried::All
    }
}

impl Clause {
    /// All clauses, in run order.
    pub fn all() -> &'static [Clause] {
        clauses::ALL
    }

    /// The clause of this name.
    pub fn named(name: &str) -> Option<&'static Clause> {
        clauses::ALL.iter().find(|clause| clause.name == name)
    }

    /// The clause's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The requirement, as a sentence without a full stop.
    pub fn text(&self) -> &'static str {
        self.text
    }

    /// Runs the clause. A panic counts as a failure.
    pub fn try_on(&self, kit: &Kit<'_>) -> Outcome {
        match catch_unwind(AssertUnwindSafe(|| (self.try_on)(kit))) {
            Ok(Ok(Tried::All)) => Outcome::Kept,
            Ok(Ok(Tried::Nothing(why))) => Outcome::Skipped(why),
            Ok(Err(how)) => Outcome::Broken(how),
            Err(panic) => Outcome::Broken(format!("panic: {}", panic_text(&*panic))),
        }
    }
}

/// The size of a test run.
#[derive(Debug, Clone, Copy)]
struct Effort {
    /// Random operations in a row.
    steps: u32,
    /// Whether to try a fresh random seed as well as the fixed one.
    is_seeded_anew: bool,
    /// How many reads must overlap a write.
    meetings: u64,
    /// The largest value to test, unless the engine's limit is lower.
    value_bytes: u64,
    /// The number of 1 KiB entries in tests that need many.
    entries: u32,
}

impl Effort {
    const FULL: Effort = Effort {
        steps: 400,
        is_seeded_anew: true,
        meetings: 200,
        value_bytes: 8 << 20,
        entries: 3000,
    };
    const QUICK: Effort = Effort {
        steps: 60,
        is_seeded_anew: false,
        meetings: 20,
        value_bytes: 1 << 20,
        entries: 300,
    };
}

/// Runs all clauses on engines that are opened with `options` in temporary directories.
///
/// If the engine does not open or a clause fails, the clauses that depend on it are skipped. The
/// last clauses are randomized: a failure prints its seed, and the environment variable
/// `KVD_TESTKIT_SEED` reproduces it.
pub fn run<B: Backend>(options: &[(&str, &str)]) -> Report {
    run_candidate(&Candidate::of::<B>(), options)
}

/// As [`run`], for a linked or a loaded engine.
pub fn run_candidate(candidate: &Candidate, options: &[(&str, &str)]) -> Report {
    let kit = Kit::new(candidate, options);
    let try_one = |clause: &Clause| clause.try_on(&kit);
    run_with(&candidate.name, candidate.caps, try_one, |_, _| {})
}

/// As [`run`], but `try_one` runs each clause that applies to an engine with `caps`, for example in
/// a child process. `told` receives each result, including those of skipped clauses.
pub fn run_with(
    name: &str,
    caps: Caps,
    mut try_one: impl FnMut(&Clause) -> Outcome,
    mut told: impl FnMut(&Clause, &Outcome),
) -> Report {
    let mut outcomes = Vec::new();
    let mut broken_stage = u8::MAX;
    for clause in Clause::all() {
        let outcome = if clause.stage > broken_stage {
            Outcome::Skipped("an earlier clause is broken")
        } else if !caps.contains(clause.needs) {
            Outcome::Skipped("the engine does not claim the capability")
        } else {
            try_one(clause)
        };
        if matches!(outcome, Outcome::Broken(_)) {
            broken_stage = broken_stage.min(clause.stage);
        }
        told(clause, &outcome);
        outcomes.push((clause.name, outcome));
    }
    Report {
        engine: name.to_owned(),
        outcomes,
    }
}

/// As [`run`], for use as a test.
///
/// # Panics
///
/// A clause fails. The message lists every failure.
pub fn check<B: Backend>(options: &[(&str, &str)]) {
    let report = run::<B>(options);
    if !report.is_ok() {
        let broken: Vec<_> = report
            .broken()
            .map(|(name, how)| format!("{name}: {how}"))
            .collect();
        panic!(
            "engine {} breaks the contract\n{}",
            B::NAME,
            broken.join("\n")
        );
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    if let Some(text) = panic.downcast_ref::<&str>() {
        text
    } else if let Some(text) = panic.downcast_ref::<String>() {
        text
    } else {
        "(no message)"
    }
}
