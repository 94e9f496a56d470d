//! ZADD and ZINCRBY. GEOADD shares their options and their write.

use crate::command::args::{double, error, is_word, syntax_error};
use crate::command::data::wait_queue::Serves;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::{FAST, GROWS, ONE_EDIT};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::sorted_set::SortedSet;
use crate::resp::{Reply, refusal};

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    Spec::write("zadd", -4, |call, txn| add(call, txn, false))
        .serves(Serves::ByAdding)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .check(|args| parse(args, false).map(drop))
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .complexity("O(log N) for each member")
        .about(
            "1.2.0",
            "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
            "Adds members or changes their scores",
        ),
    Spec::write("zincrby", 4, |call, txn| add(call, txn, true))
        .serves(Serves::ByAdding)
        .keys(1, 1, 1)
        .check(|args| parse(args, true).map(drop))
        .flags(GROWS.with(FAST).with(ONE_EDIT))
        .complexity("O(log N)")
        .about(
            "1.2.0",
            "key increment member",
            "Adds to the score of a member and returns the new score",
        ),
]);

/// Scores to write, with the conditions for writing them.
#[derive(Default)]
pub(in crate::command) struct Addition<'a> {
    pub(in crate::command) members: Vec<(&'a [u8], f64)>,
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    count_changed: bool,
    increment: bool,
}

impl Addition<'_> {
    /// Takes the leading options from `args`, as far as they are among `allowed`.
    pub(in crate::command) fn with_options(args: &mut &[&[u8]], allowed: &[&str]) -> Self {
        let is_option = |arg: &&&[u8]| allowed.iter().any(|word| is_word(arg, word));
        let (options, rest) = args.split_at(args.iter().take_while(is_option).count());
        *args = rest;
        let has = |word| options.iter().any(|arg| is_word(arg, word));
        Addition {
            members: Vec::new(),
            only_new: has("NX"),
            only_existing: has("XX"),
            only_greater: has("GT"),
            only_less: has("LT"),
            count_changed: has("CH"),
            increment: has("INCR"),
        }
    }

    /// Fails if the conditions exclude each other.
    pub(in crate::command) fn check_conditions(&self) -> Result<(), Reply> {
        match (self.only_new, self.only_greater, self.only_less) {
            (true, ..) if self.only_existing => {
                error("ERR XX and NX options at the same time are not compatible")
            }
            (true, true, _) | (true, _, true) | (_, true, true) => {
                error("ERR GT, LT, and/or NX options at the same time are not compatible")
            }
            _ => Ok(()),
        }
    }

    pub(in crate::command) fn apply(&self, txn: &mut Txn<'_>, key: &[u8]) -> Answer {
        let mut set = SortedSet::open(&txn.view(), key)?;
        let (mut count, mut written) = (0, None);
        for (member, given) in &self.members {
            written = self.new_score(&set, member, *given)?;
            if let Some(score) = written {
                let old = set.set(member, score)?;
                count += i64::from(old.is_none_or(|old| self.count_changed && old != score));
            }
        }
        let (event, reply) = if self.increment {
            ("zincr", written.map_or(Reply::Null, Reply::Double))
        } else {
            ("zadd", Reply::Int(count))
        };
        txn.save(key, set.finish(), &[event])?;
        Ok(reply)
    }

    /// The score to write; `None` if a condition fails.
    fn new_score(
        &self,
        set: &SortedSet<'_>,
        member: &[u8],
        given: f64,
    ) -> Result<Option<f64>, Failure> {
        // A plain ZADD saves the lookup.
        let conditional =
            self.only_new || self.only_existing || self.only_greater || self.only_less;
        if !conditional && !self.increment {
            return Ok(Some(given));
        }
        let Some(old) = set.score(member)? else {
            return Ok((!self.only_existing).then_some(given));
        };
        let new = if self.increment { old + given } else { given };
        if self.only_new || self.only_greater && new <= old || self.only_less && new >= old {
            return Ok(None);
        }
        if new.is_nan() {
            return refusal("ERR resulting score is not a number (NaN)");
        }
        Ok(Some(new))
    }
}

fn add(call: &Call<'_>, txn: &mut Txn<'_>, increment: bool) -> Answer {
    parse(call.args, increment)?.apply(txn, call.args[1])
}

fn parse<'a>(args: &[&'a [u8]], increment: bool) -> Result<Addition<'a>, Reply> {
    let mut rest = &args[2..];
    let mut addition = Addition::with_options(&mut rest, &["NX", "XX", "GT", "LT", "CH", "INCR"]);
    addition.increment |= increment;
    let (pairs @ [_, ..], []) = rest.as_chunks() else {
        return Err(syntax_error());
    };
    addition.check_conditions()?;
    if addition.increment && pairs.len() > 1 {
        return error("ERR INCR option supports a single increment-element pair");
    }
    for [score, member] in pairs {
        addition.members.push((member, double(score)?));
    }
    Ok(addition)
}
