//! The clauses that each test one property. The randomized test is in [`super::model`].

mod concurrency;
mod contents;
mod lifecycle;
mod order;
mod replacing;
mod views;

use crate::{Caps, Range};

use super::subject::{Bytes, Entries};
use super::{Clause, model};

macro_rules! clause {
    ($stage:literal, $module:ident::$name:ident, $needs:expr, $text:literal) => {
        Clause {
            name: stringify!($name),
            text: $text,
            stage: $stage,
            needs: $needs,
            try_on: |kit| $module::$name(kit).map(Into::into),
        }
    };
}

/// In run order. Options come first, because no engine opens without them, then the empty engine
/// that all other clauses start from. Randomized clauses come last.
#[rustfmt::skip]
pub(super) const ALL: &[Clause] = &[
    clause!(0, contents::options_are_specified, Caps::empty(), "the engine's name is valid, option names are unique, defaults are valid, and an unknown option is refused"),
    clause!(1, contents::new_engine_is_empty, Caps::empty(), "an empty directory opens as an engine without keys and with the default mark"),
    clause!(2, contents::get_returns_what_was_put, Caps::empty(), "get calls its callback once and returns true, or returns false for an absent key"),
    clause!(2, contents::keys_are_in_byte_order, Caps::empty(), "scans visit keys in byte order"),
    clause!(2, contents::keys_and_values_are_any_bytes, Caps::empty(), "keys and values may hold any bytes, and a key may be empty"),
    clause!(2, contents::empty_values_are_kept, Caps::empty(), "an empty value is stored, not treated as a delete"),
    clause!(2, contents::large_values_are_kept, Caps::empty(), "values up to the limit are stored in full"),
    clause!(2, contents::long_keys_are_kept, Caps::empty(), "keys up to the limit are stored in full"),
    clause!(2, contents::large_batches_are_kept, Caps::empty(), "a batch up to the limit is written in full"),
    clause!(2, contents::refused_batch_changes_nothing, Caps::empty(), "a batch above a limit is refused with TooLarge, and nothing of it is written"),
    clause!(2, contents::later_changes_of_a_batch_see_earlier_ones, Caps::empty(), "within a batch later changes see earlier ones"),
    clause!(2, contents::mark_comes_with_its_batch, Caps::empty(), "a write sets its mark, even if the batch is empty"),
    clause!(2, contents::unchanged_mark_is_kept, Caps::empty(), "a write with an unchanged mark is applied"),
    clause!(2, contents::sync_returns_the_durable_mark, Caps::empty(), "sync returns the last write's mark, or the default mark if the engine is not durable"),
    clause!(2, order::range_delete_keeps_to_its_bounds, Caps::empty(), "a range delete removes the keys >= from and < to"),
    clause!(2, order::scan_keeps_to_its_bounds, Caps::empty(), "a scan visits the keys >= from and < to"),
    clause!(2, order::reverse_scan_goes_backwards, Caps::empty(), "a reverse scan visits the same keys backwards"),
    clause!(2, order::scan_stops_when_told, Caps::empty(), "a scan ends when its callback says stop"),
    clause!(2, concurrency::readers_never_see_half_a_batch, Caps::empty(), "a concurrent reader sees all of a batch or none of it, with the matching mark"),
    clause!(2, views::view_stays_as_it_was, Caps::VIEW, "later writes do not change a view"),
    clause!(2, views::view_has_the_mark_of_its_moment, Caps::VIEW, "a view keeps the mark that was current when it was taken"),
    clause!(2, views::view_reads_as_its_engine_does, Caps::VIEW, "get and scan follow the same rules on a view as on the engine"),
    clause!(2, views::view_outlives_replace, Caps::VIEW, "a view stays valid after replace"),
    clause!(2, views::view_may_end_after_its_engine, Caps::VIEW, "a view may be dropped after its engine was closed"),
    clause!(2, views::view_without_capability_is_unsupported, Caps::empty(), "view returns Unsupported if the capability is not claimed"),
    clause!(2, replacing::replace_swaps_the_whole_contents, Caps::empty(), "after replace the engine holds exactly the feed's entries and the new mark"),
    clause!(2, replacing::replace_by_nothing_leaves_nothing, Caps::empty(), "replace with an empty feed removes all keys and sets the mark"),
    clause!(2, replacing::replace_is_durable, Caps::empty(), "in a durable engine, replace is durable on return"),
    clause!(2, replacing::failed_replace_leaves_old_contents_or_none, Caps::empty(), "replace returns its feed's error, and leaves the old contents or none"),
    clause!(2, lifecycle::reopened_engine_has_what_was_synced, Caps::empty(), "a reopened engine has the state after some write, no older than the last sync"),
    clause!(2, lifecycle::closed_engine_keeps_everything, Caps::DURABLE, "close makes everything durable"),
    clause!(2, lifecycle::second_opening_is_locked, Caps::DURABLE, "opening a directory that is in use fails with Locked and does not disturb the first instance"),
    clause!(2, lifecycle::compact_keeps_contents, Caps::empty(), "compact works if it is claimed, and leaves the contents unchanged"),
    clause!(2, lifecycle::verify_accepts_sound_contents, Caps::empty(), "verify accepts undamaged contents"),
    clause!(2, lifecycle::properties_have_values, Caps::empty(), "each listed property has a value, and no other name has one"),
    clause!(2, lifecycle::reconfigure_keeps_contents, Caps::RECONFIGURE, "reconfigure accepts the current options, refuses unknown ones, and leaves the contents unchanged"),
    clause!(3, concurrency::readers_never_see_half_a_replacement, Caps::empty(), "during replace a reader sees either the old contents or the new"),
    clause!(3, concurrency::readers_go_on_beside_sync_and_compact, Caps::empty(), "sync and compact do not affect concurrent readers"),
    clause!(3, model::reads_among_many_keys_match_a_model, Caps::empty(), "with many keys, gets and scans of any range in either direction match a model"),
    clause!(4, model::random_operations_match_a_model, Caps::empty(), "after random operations the engine matches a model map"),
];

/// The reason for skipping a persistence clause.
pub(super) const VOLATILE: &str = "the engine is volatile";

/// The keys a to z, with distinct values.
fn letters() -> Entries {
    (b'a'..=b'z')
        .map(|letter| (vec![letter], format!("value {letter}").into_bytes()))
        .collect()
}

/// `count` entries of 1 KiB: more than an engine is likely to process in one step.
fn some(count: u32) -> Entries {
    (0..count)
        .map(|at| {
            let value = vec![b'0' + (at % 10) as u8; 1 << 10];
            (format!("key-{at:04}").into_bytes(), value)
        })
        .collect()
}

/// The entries of a range, in ascending order.
fn within(full: &Entries, range: Range<'_>) -> Vec<(Vec<u8>, Vec<u8>)> {
    full.iter()
        .filter(|(key, _)| {
            key.as_slice() >= range.from && range.to.is_none_or(|to| key.as_slice() < to)
        })
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn names<'a>(keys: impl Iterator<Item = &'a [u8]>) -> String {
    let names: Vec<_> = keys.map(|key| Bytes(key).to_string()).collect();
    names.join(" ")
}
