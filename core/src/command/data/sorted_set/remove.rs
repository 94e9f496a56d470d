//! Removal by name or by interval.

use std::ops::Range;

use super::interval::{By, Interval};
use super::output;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::Txn;
use crate::keyspace::collection::Edit;
use crate::keyspace::types::sorted_set::SortedSet;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    Spec::write("zrem", -3, zrem)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST.with(ONE_EDIT))
        .complexity("O(log N) for each member")
        .about(
            "1.2.0",
            "key member [member ...]",
            "Removes members and returns how many there were",
        ),
    Spec::write("zremrangebyrank", 4, |call, txn| {
        remove(call, txn, By::Rank)
    })
    .access(KeyFlags::TRIM)
    .keys(1, 1, 1)
    .check(|args| interval(args, By::Rank).map(drop))
    .complexity("O(M log N) with M members removed")
    .about(
        "2.0.0",
        "key start stop",
        "Removes the members between two ranks",
    ),
    Spec::write("zremrangebyscore", 4, |call, txn| {
        remove(call, txn, By::Score)
    })
    .access(KeyFlags::TRIM)
    .keys(1, 1, 1)
    .check(|args| interval(args, By::Score).map(drop))
    .complexity("O(M log N) with M members removed")
    .about(
        "1.2.0",
        "key min max",
        "Removes the members between two scores",
    ),
    Spec::write("zremrangebylex", 4, |call, txn| remove(call, txn, By::Lex))
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .check(|args| interval(args, By::Lex).map(drop))
        .complexity("O(M log N) with M members removed")
        .about(
            "2.8.9",
            "key min max",
            "Removes the members between two names",
        ),
]);

/// Up to this many members are always removed in place, which leaves no garbage to collect.
const IN_PLACE_MAX: u64 = 1024;

/// The removal of a range of ranks, ready to be saved.
pub(super) struct Removal {
    edit: Edit,
    size: ResultSize,
}

impl Removal {
    /// Works on the removed members or on the survivors, whichever are fewer. Fails if those
    /// exceed the result limit.
    pub(super) fn new(
        mut set: SortedSet<'_>,
        ranks: Range<u64>,
        level: u16,
    ) -> Result<Self, Failure> {
        let removed = ranks.end - ranks.start;
        let kept = set.len() - removed;
        let mut size = ResultSize::new(removed.min(kept), 0)?;
        if removed > kept.max(IN_PLACE_MAX) {
            let survivors = set
                .range(0..ranks.start, false)
                .chain(set.range(ranks.end..set.len(), false));
            (set, size) = output::fill(set.index().replacement(), survivors, level)?;
        } else {
            // The members are scattered over the index, which has about half of the pages.
            ResultSize::scattered(removed, set.index().page_bytes() / 2)?;
            set.remove_range(ranks, level)?;
        }
        Ok(Removal {
            edit: set.finish(),
            size,
        })
    }

    pub(super) fn save(
        self,
        txn: &mut Txn<'_>,
        key: &[u8],
        event: &'static str,
    ) -> Result<(), Failure> {
        self.size.charge(txn)?;
        Ok(txn.save(key, self.edit, &[event])?)
    }
}

fn zrem(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let mut set = SortedSet::open(&txn.view(), call.args[1])?;
    let mut removed = 0;
    for member in &call.args[2..] {
        removed += i64::from(set.remove(member)?);
    }
    txn.save(call.args[1], set.finish(), &["zrem"])?;
    Ok(Reply::Int(removed))
}

fn interval<'a>(args: &[&'a [u8]], by: By) -> Result<Interval<'a>, Reply> {
    Interval::parse(by, args[2], args[3], false)
}

fn remove(call: &Call<'_>, txn: &mut Txn<'_>, by: By) -> Answer {
    let interval = interval(call.args, by)?;
    let set = SortedSet::open(&txn.view(), call.args[1])?;
    let ranks = interval.ranks(&set)?;
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Lex => "zremrangebylex",
    };
    Removal::new(set, ranks.clone(), txn.level())?.save(txn, call.args[1], event)?;
    Ok(Reply::Int((ranks.end - ranks.start) as i64))
}
