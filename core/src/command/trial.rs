//! Finds what a command will read, by running it on an earlier state and discarding all that it does.

use super::table::key_flags::KeyFlags;
use super::{Call, Flags, Spec, run_write};
use crate::keyspace::{Databases, Db, Failure, Txn, View};
use crate::level::FEATURE_LEVEL;
use crate::search::catalog::Catalog;
use crate::storage::FetchingRead;

/// A longer request gets no trial.
const REQUEST_BYTES_MAX: usize = 64 << 10;

/// Reads the record of `key`, and returns whether a command on it may also need pages.
pub fn leads_to_pages(view: &View<'_>, key: &[u8]) -> Result<bool, Failure> {
    Ok(view.has_pages(key)? || Catalog::read(view)?.covers(key))
}

/// The keys whose values a command may read one after the other, because it has several or gets no trial.
pub fn values_to_fetch<'a>(spec: &Spec, args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let keys = spec
        .keys_with_flags(args)
        .filter(|(_, flags)| flags.reads());
    let keys: Vec<_> = keys.map(|(position, _)| args[position]).collect();
    if keys.len() == 1 && can_try(spec, args) {
        return Vec::new();
    }
    keys
}

/// Reads one of those values, if it is a short string or document in pages.
pub fn fetch_value(view: &View<'_>, key: &[u8]) -> Result<(), Failure> {
    view.warm_short_value(key)
}

pub fn can_try(spec: &Spec, args: &[&[u8]]) -> bool {
    // A value that is only replaced needs none of its pages.
    let needs_pages = |(_, flags)| flags != KeyFlags::OVERWRITE;
    (spec.is_read() || spec.is_write())
        && !spec.has(Flags::INTERPRETED)
        && spec.keys_with_flags(args).any(needs_pages)
        && args.iter().map(|arg| arg.len() + 1).sum::<usize>() <= REQUEST_BYTES_MAX
}

/// Runs a command for which [`can_try`] holds, as part of the entry after `index`.
pub fn run(
    read: &FetchingRead<'_>,
    databases: Databases,
    (index, time_ms): (u64, u64),
    db: Db,
    spec: &Spec,
    args: &[&[u8]],
) {
    let mut txn = Txn::begin(read, databases, index, time_ms);
    txn.begin_entry(index + 1, time_ms, 0);
    txn.set_level(FEATURE_LEVEL);
    txn.select(db);
    // A real failure recurs when the command runs.
    read.bounded(|| drop(run_write(spec, &Call::new(args, 0), &mut txn)));
}
