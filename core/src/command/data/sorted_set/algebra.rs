//! Intersection, union and difference of sorted sets. A plain set is an input with scores of 1.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::output::{self, NewSet};
use crate::command::args::{command_name, double_or, error, integer, is_word, syntax_error, take};
use crate::command::data::set::algebra as sets;
use crate::command::data::set::algebra::Sources;
use crate::command::table::columns::{Family, MovableKeys, Shape};
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Answer, Call, Failure, Flags, Spec};
use crate::keyspace::collection::{Collection, Tree};
use crate::keyspace::types::sorted_set::{Scored, decode_score, ordered_bits};
use crate::keyspace::{self, Kind, Txn, View};
use crate::level::{FIRST_LEVEL, REDIS_8_LEVEL, Redis};
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::SortedSet.rows([
    Spec::read("zunion", -3, |call, view| {
        list(call, view, Operation::Union)
    })
    .level_by(|args| level(args, 1))
    .movable_keys(MovableKeys::Counted(1))
    .shape(Shape::FlatPairs)
    .flags(COSTLY)
    .complexity("O(N log N) with N members in all inputs")
    .about(
        "6.2.0",
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE (SUM | MIN | \
             MAX | COUNT)] [WITHSCORES]",
        "Returns the members that any input has",
    ),
    Spec::read("zinter", -3, |call, view| {
        list(call, view, Operation::Intersection)
    })
    .level_by(|args| level(args, 1))
    .movable_keys(MovableKeys::Counted(1))
    .shape(Shape::FlatPairs)
    .flags(COSTLY)
    .complexity("O(K M log N) with K inputs and M members in the smallest")
    .about(
        "6.2.0",
        "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE (SUM | MIN | \
             MAX | COUNT)] [WITHSCORES]",
        "Returns the members that every input has",
    ),
    Spec::read("zdiff", -3, |call, view| {
        list(call, view, Operation::Difference)
    })
    .movable_keys(MovableKeys::Counted(1))
    .shape(Shape::FlatPairs)
    .flags(COSTLY)
    .complexity("O(N log N) with N members in all inputs")
    .about(
        "6.2.0",
        "numkeys key [key ...] [WITHSCORES]",
        "Returns the members that only the first input has",
    ),
    Spec::write("zunionstore", -4, |call, txn| {
        store(call, txn, Operation::Union)
    })
    .level_by(|args| level(args, 2))
    .flags(Flags::CHECKS_LEVEL)
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, 1, 1)
    .movable_keys(MovableKeys::Counted(2))
    .check(|args| split_keys(args, 2).map(drop))
    .flags(GROWS)
    .complexity("O(N log N) with N members in all inputs")
    .about(
        "2.0.0",
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE (SUM \
             | MIN | MAX | COUNT)]",
        "Stores the members that any input has",
    ),
    Spec::write("zinterstore", -4, |call, txn| {
        store(call, txn, Operation::Intersection)
    })
    .level_by(|args| level(args, 2))
    .flags(Flags::CHECKS_LEVEL)
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, 1, 1)
    .movable_keys(MovableKeys::Counted(2))
    .check(|args| split_keys(args, 2).map(drop))
    .flags(GROWS)
    .complexity("O(K M log N) with K inputs and M members in the smallest")
    .about(
        "2.0.0",
        "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE (SUM \
             | MIN | MAX | COUNT)]",
        "Stores the members that every input has",
    ),
    Spec::write("zdiffstore", -4, |call, txn| {
        store(call, txn, Operation::Difference)
    })
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, 1, 1)
    .movable_keys(MovableKeys::Counted(2))
    .check(|args| split_keys(args, 2).map(drop))
    .flags(GROWS)
    .complexity("O(N log N) with N members in all inputs")
    .about(
        "6.2.0",
        "destination numkeys key [key ...]",
        "Stores the members that only the first input has",
    ),
    Spec::read("zintercard", -3, zintercard)
        .movable_keys(MovableKeys::Counted(1))
        .flags(COSTLY)
        .complexity("O(K M log N) with K inputs and M members in the smallest")
        .about(
            "7.0.0",
            "numkeys key [key ...] [LIMIT limit]",
            "Counts the members that every input has",
        ),
]);

type Args<'a> = &'a [&'a [u8]];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// A sum in which every score counts as 1.
    Count,
}

struct Input<'a> {
    key: &'a [u8],
    len: u64,
    /// The size of its pages.
    bytes: u64,
    weight: f64,
}

struct Query<'a> {
    sources: Sources<'a>,
    operation: Operation,
    keys: Args<'a>,
    /// The inputs that contribute scores. Sums round as in Redis if the smallest comes first.
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
}

fn list(call: &Call<'_>, view: &View<'_>, operation: Operation) -> Answer {
    let query = Query::parse(call.args, view, operation, false)?;
    let result = query.run()?;
    output::array(
        call,
        result.len() as u64,
        result.into_iter().map(Ok),
        query.with_scores,
    )
}

fn store(call: &Call<'_>, txn: &mut Txn<'_>, operation: Operation) -> Answer {
    let event = match operation {
        Operation::Union => "zunionstore",
        Operation::Intersection => "zinterstore",
        Operation::Difference => "zdiffstore",
    };
    let view = txn.view();
    let result = Query::parse(call.args, &view, operation, true)?.run()?;
    NewSet::build(&view, result.into_iter().map(Ok))?.store(txn, call.args[1], event)
}

fn zintercard(call: &Call<'_>, view: &View<'_>) -> Answer {
    let (keys, options) = split_keys(call.args, 1)?;
    inputs(sources(view), keys)?;
    sets::cardinality(sources(view), keys, options)
}

fn sources<'a>(view: &'a View<'a>) -> Sources<'a> {
    Sources {
        view,
        kinds: &[Kind::SortedSet, Kind::Set],
    }
}

/// The keys and the options that follow the number of keys.
fn split_keys(args: Args<'_>, count_at: usize) -> Result<(Args<'_>, Args<'_>), Reply> {
    match integer(args[count_at])? {
        ..1 => error(format!(
            "ERR at least 1 input key is needed for '{}' command",
            command_name(args)
        )),
        count => args[count_at + 1..]
            .split_at_checked(count as usize)
            .ok_or_else(syntax_error),
    }
}

/// Older members do not know AGGREGATE COUNT.
fn level(args: &[&[u8]], count_at: usize) -> u16 {
    let counts = |pair: &[&[u8]]| is_word(pair[0], "AGGREGATE") && is_word(pair[1], "COUNT");
    match (args.len() > count_at).then(|| split_keys(args, count_at)) {
        Some(Ok((_, options))) if options.windows(2).any(counts) => REDIS_8_LEVEL,
        _ => FIRST_LEVEL,
    }
}

/// Checks the types of the keys, which Redis does before it reads the options.
fn inputs<'a>(sources: Sources<'_>, keys: Args<'a>) -> Result<Vec<Input<'a>>, Failure> {
    let input = |key| {
        let set = sources.open(key)?;
        Ok(Input {
            key,
            len: set.len(Tree::MAIN),
            bytes: set.page_bytes(),
            weight: 1.0,
        })
    };
    keys.iter().copied().map(input).collect()
}

impl<'a> Query<'a> {
    fn parse(
        args: Args<'a>,
        view: &'a View<'a>,
        operation: Operation,
        stores: bool,
    ) -> Result<Self, Failure> {
        let (keys, mut rest) = split_keys(args, if stores { 2 } else { 1 })?;
        let sources = sources(view);
        let mut inputs = inputs(sources, keys)?;
        let (mut aggregate, mut with_scores) = (Aggregate::Sum, false);
        let aggregates = operation != Operation::Difference;
        while let Some(option) = rest.split_off_first() {
            match &*option.to_ascii_uppercase() {
                b"WEIGHTS" if aggregates => {
                    let weights = rest.split_off(..keys.len()).ok_or_else(syntax_error)?;
                    for (input, weight) in inputs.iter_mut().zip(weights) {
                        input.weight = double_or(weight, "ERR weight value is not a float")?;
                    }
                }
                b"AGGREGATE" if aggregates => {
                    aggregate = Aggregate::parse(take(&mut rest)?, view.redis())?
                }
                b"WITHSCORES" if !stores => with_scores = true,
                _ => return Err(syntax_error().into()),
            }
        }
        if !aggregates {
            inputs.truncate(1);
        }
        inputs.sort_by_key(|input| input.len);
        Ok(Query {
            sources,
            operation,
            keys,
            inputs,
            aggregate,
            with_scores,
        })
    }

    /// The result, ordered as a sorted set.
    fn run(&self) -> Result<Vec<Scored>, Failure> {
        let mut result = match self.operation {
            Operation::Union => self.union(),
            Operation::Intersection => {
                self.scored(sets::collect(sets::intersection, self.sources, self.keys)?.0)
            }
            Operation::Difference => {
                self.scored(sets::collect(sets::difference, self.sources, self.keys)?.0)
            }
        }?;
        result.sort_by(|a, b| {
            (ordered_bits(a.score), &a.member).cmp(&(ordered_bits(b.score), &b.member))
        });
        Ok(result)
    }

    fn union(&self) -> Result<Vec<Scored>, Failure> {
        let largest = self.inputs.last().map_or(0, |input| input.len);
        ResultSize::new(largest, 0)?;
        self.limit_repetitions(|input| (input.len, input.bytes))?;
        let (mut scores, mut size) = (BTreeMap::<Bytes, f64>::new(), ResultSize::default());
        for input in &self.inputs {
            let set = self.sources.open(input.key)?;
            for entry in set.members(0..input.len) {
                let entry = entry?;
                let score = nan_as_zero(self.score(input, &set, &entry.value)?);
                match scores.entry(entry.key) {
                    Entry::Occupied(total) => self.aggregate.add(total.into_mut(), score),
                    Entry::Vacant(slot) => {
                        size.add(slot.key().len())?;
                        slot.insert(score);
                    }
                }
            }
        }
        Ok(scores
            .into_iter()
            .map(|(member, score)| Scored { member, score })
            .collect())
    }

    /// Aggregates the scores of members that every input has.
    fn scored(&self, members: Vec<Bytes>) -> Result<Vec<Scored>, Failure> {
        let bytes = members.iter().map(|member| member.len() as u64).sum();
        self.limit_repetitions(|_| (members.len() as u64, bytes))?;
        let mut totals = vec![0.0; members.len()];
        for (at, input) in self.inputs.iter().enumerate() {
            let set = self.sources.open(input.key)?;
            set.find_members(
                &members,
                self.sources.view.level(),
                &mut |position, stored| {
                    let score = self.score(input, &set, stored)?;
                    match at {
                        0 => totals[position] = nan_as_zero(score),
                        _ => self.aggregate.add(&mut totals[position], score),
                    }
                    Ok(())
                },
            )?;
        }
        Ok(members
            .into_iter()
            .zip(totals)
            .map(|(member, score)| Scored { member, score })
            .collect())
    }

    /// Each repetition of a key reads its members again, so the stored data would not bound the
    /// time. Those reads count against the result limit. `reads` gives their number and bytes.
    fn limit_repetitions(&self, reads: impl Fn(&Input<'_>) -> (u64, u64)) -> Result<(), Reply> {
        let mut seen = BTreeSet::new();
        let repeated = self.inputs.iter().filter(|input| !seen.insert(input.key));
        let (members, bytes) = repeated
            .map(reads)
            .fold((0, 0), |sum, read| (sum.0 + read.0, sum.1 + read.1));
        ResultSize::new(members, bytes).map(drop)
    }

    /// The weighted score for a value of the member index. Zero times infinity is NaN.
    fn score(
        &self,
        input: &Input<'_>,
        set: &Collection<'_>,
        stored: &[u8],
    ) -> Result<f64, keyspace::Failure> {
        match (set.kind(), self.aggregate) {
            (Kind::Set, _) | (_, Aggregate::Count) => Ok(input.weight),
            _ => Ok(input.weight * decode_score(stored)?),
        }
    }
}

impl Aggregate {
    fn parse([arg]: [&[u8]; 1], redis: Redis) -> Result<Self, Reply> {
        [
            ("SUM", Self::Sum),
            ("MIN", Self::Min),
            ("MAX", Self::Max),
            ("COUNT", Self::Count),
        ]
        .into_iter()
        .find_map(|(word, aggregate)| is_word(arg, word).then_some(aggregate))
        .filter(|aggregate| redis >= Redis::V7_4 || !matches!(aggregate, Self::Count))
        .ok_or_else(syntax_error)
    }

    fn add(self, total: &mut f64, score: f64) {
        *total = match self {
            Aggregate::Sum | Aggregate::Count => nan_as_zero(*total + score),
            Aggregate::Min if score < *total => score,
            Aggregate::Max if score > *total => score,
            Aggregate::Min | Aggregate::Max => *total,
        };
    }
}

fn nan_as_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
