//! Defers commands to a later entry, once an entry has done its share of indexing work.
//!
//! A short command can change a long document, so only apply knows the work. Every member counts the
//! same, and defers the same commands. A command that concerns no index is deferred only with its
//! batch. `BatchOutcome` says who proposes the deferred commands again.

use kvd_core::command;
use kvd_core::command::data::search::may_index;
use kvd_core::keyspace::Txn;

use super::batch::GroupError;
use crate::raft::entry::Group;

/// Whether a batch that cannot be divided must wait for a later entry.
pub(super) fn defers_whole(group: &Group, txn: &Txn<'_>) -> Result<bool, GroupError> {
    if txn.has_indexing_room() || group.is_internal() || group.is_divisible() {
        return Ok(false);
    }
    let (mut commands, mut args, mut db) = (group.commands(), Vec::new(), group.db);
    while commands.next_into(&mut args)? {
        let Ok(spec) = command::lookup(&args) else {
            continue;
        };
        if may_index(spec, &args, db, &txn.view())? {
            return Ok(true);
        }
        db = command::selected(spec, &args).unwrap_or(db);
    }
    Ok(false)
}

/// Whether `group` ends before the command `args`.
#[inline]
pub(super) fn defers_rest(
    group: &Group,
    args: &[&[u8]],
    txn: &Txn<'_>,
) -> Result<bool, GroupError> {
    if txn.has_indexing_room() || !group.is_divisible() {
        return Ok(false);
    }
    let Ok(spec) = command::lookup(args) else {
        return Ok(false);
    };
    Ok(may_index(spec, args, group.db, &txn.view())?)
}

#[cfg(test)]
mod tests {
    use kvd_core::level::FEATURE_LEVEL;

    use crate::raft::apply::entries::inspect::first_batches;
    use crate::raft::fixtures::{executor, group, stamp, stamped};

    #[test]
    fn an_entry_that_a_restore_shortens_defers_the_same_batches() {
        let text = "word ".repeat(100_000);
        let mut groups = vec![group(&["FT.CREATE", "i", "SCHEMA", "t", "TEXT"])];
        groups.push(group(&["HSET", "d", "t", &text]));
        groups.extend([(); 3].map(|()| group(&["HINCRBY", "d", "n", "1"])));
        let whole = stamped(1, stamp(FEATURE_LEVEL, 1000), &groups);
        for entry in [first_batches(&whole, 4).unwrap(), whole] {
            let outcome = executor().apply([&entry].into_iter()).unwrap().remove(0);
            let executed = Vec::from_iter(outcome.applied.groups.iter().map(Vec::len));
            assert_eq!(executed[..4], [1, 1, 1, 0]);
        }
    }
}
