//! Defers commands to a later entry, once an entry has done its share of work.
//!
//! A short command can change a long value, so only apply knows the work. Every member counts the
//! same (see `kvd_core::work`), and defers the same commands. The light batches of other clients still
//! run, so their place in the entry does not matter. `BatchOutcome` says who proposes the deferred
//! commands again.
//!
//! Level 10 counts only indexing, and defers only the commands that concern an index.

use kvd_core::command::data::search::may_index;
use kvd_core::command::{self, Spec};
use kvd_core::keyspace::{Db, Txn};
use kvd_core::level::WORK_LEVEL;

use super::batch::GroupError;
use crate::raft::entry::{Commands, Group};
use crate::raft::steps::StepMark;

/// The work that the rows of a batch's commands expect.
pub(crate) fn estimated_work(group: &Group, has_indexes: bool) -> u64 {
    let (mut args, mut commands, mut work) = (Vec::new(), group.commands(), group.bytes() as u64);
    while has_indexes && let Ok(true) = commands.next_into(&mut args) {
        work += command::lookup(&args).map_or(0, |spec| spec.estimated_work(&args));
    }
    work
}

/// Whether a batch that cannot be divided must wait for a later entry.
pub(super) fn defers_whole(group: &Group, txn: &Txn<'_>) -> Result<bool, GroupError> {
    if txn.room().any > 0 || group.is_internal() || group.is_divisible() {
        return Ok(false);
    }
    any_must_wait(group.commands(), group.len(), txn)
}

/// Whether `group` ends before its command at `position`, with which `rest` begins.
#[inline]
pub(super) fn defers_rest(
    group: &Group,
    position: usize,
    rest: &Commands<'_>,
    txn: &Txn<'_>,
) -> Result<bool, GroupError> {
    if !may_end(group, txn) {
        return Ok(false);
    }
    let Some(steps) = &group.steps else {
        return any_must_wait(rest.clone(), 1, txn);
    };
    match steps.at(position) {
        StepMark::Continues => Ok(false),
        StepMark::BeginsBoundedRead => Ok(!has_light_room(txn)),
        StepMark::Begins
        | StepMark::BeginsAfterMessage
        | StepMark::BeginsReturningMessages
        | StepMark::BeginsAttempt => any_must_wait(rest.clone(), steps.step_len(position), txn),
    }
}

/// Looks at the next `count` commands.
fn any_must_wait(
    mut commands: Commands<'_>,
    count: usize,
    txn: &Txn<'_>,
) -> Result<bool, GroupError> {
    let mut args = Vec::new();
    let mut db = txn.db();
    for _ in 0..count {
        if !commands.next_into(&mut args)? {
            break;
        }
        let Ok(spec) = command::lookup(&args) else {
            continue;
        };
        if must_wait(spec, &args, db, txn)? {
            return Ok(true);
        }
        db = command::selected(spec, &args).unwrap_or(db);
    }
    Ok(false)
}

/// Whether [`defers_rest`] has to look at each further command.
#[inline]
pub(super) fn may_end(group: &Group, txn: &Txn<'_>) -> bool {
    txn.room().any == 0 && group.is_divisible()
}

fn must_wait(spec: &Spec, args: &[&[u8]], db: Db, txn: &Txn<'_>) -> Result<bool, GroupError> {
    if txn.level() < WORK_LEVEL {
        return Ok(may_index(spec, args, db, &txn.view())?);
    }
    Ok(!has_light_room(txn) || !command::is_light(spec, args, db, &txn.view())?)
}

fn has_light_room(txn: &Txn<'_>) -> bool {
    txn.is_past_room() && txn.room().light > 0
}

#[cfg(test)]
mod tests {
    use kvd_core::level::{DOCUMENTS_LEVEL, WORK_LEVEL};

    use crate::raft::apply::entries::inspect::first_batches;
    use crate::raft::fixtures::{executor, group, stamp, stamped};

    /// Which of these batches an entry executes, if the key `big` has 4 MiB.
    fn executed(level: u16, lines: &[&str]) -> Vec<bool> {
        let set = group(&["SET", "big", &"x".repeat(4 << 20)]);
        let batch = |line: &&str| group(&line.split(' ').collect::<Vec<_>>());
        let groups: Vec<_> = lines.iter().map(batch).collect();
        let entries = [
            stamped(1, stamp(level, 1000), &[set]),
            stamped(2, stamp(level, 1000), &groups),
        ];
        let outcome = executor().apply(entries.iter()).unwrap().remove(1);
        outcome
            .applied
            .groups
            .iter()
            .map(|it| !it.is_empty())
            .collect()
    }

    #[test]
    fn light_batches_pass_heavy_ones_and_level_10_defers_neither() {
        let lines = [
            "COPY big a",
            "COPY big b",
            "EXPIRE big 9",
            "INCR n",
            "GET big",
        ];
        assert_eq!(
            executed(WORK_LEVEL, &lines),
            [true, true, false, true, false]
        );
        assert_eq!(executed(DOCUMENTS_LEVEL, &lines), [true; 5]);
    }

    #[test]
    fn light_batches_have_a_bound_too() {
        let set = format!("SET small {}", "x".repeat(15_000));
        let mut lines = vec!["COPY big a", "COPY big b", &set];
        lines.extend(["EXPIRE small 9"; 200]);
        let executed = executed(WORK_LEVEL, &lines);
        assert!(executed[50] && !executed[200]);
    }

    #[test]
    fn an_entry_that_a_restore_shortens_defers_the_same_batches() {
        let text = "word ".repeat(100_000);
        let mut groups = vec![group(&["FT.CREATE", "i", "SCHEMA", "t", "TEXT"])];
        groups.push(group(&["HSET", "d", "t", &text]));
        groups.extend([(); 3].map(|()| group(&["HINCRBY", "d", "n", "1"])));
        let at_level = |level| {
            let whole = stamped(1, stamp(level, 1000), &groups);
            [first_batches(&whole, 4).unwrap(), whole]
        };
        for entry in [DOCUMENTS_LEVEL, WORK_LEVEL].into_iter().flat_map(at_level) {
            let outcome = executor().apply([&entry].into_iter()).unwrap().remove(0);
            let executed = Vec::from_iter(outcome.applied.groups.iter().map(Vec::len));
            assert_eq!(executed[..4], [1, 1, 1, 0]);
        }
    }
}
