//! Intersection, union and difference of sets. At most two sets are open at a time.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Answer, OrderedListing, members};
use crate::command::args::{at_least, error, is_word, syntax_error};
use crate::command::reply::range_reply::{Heading, RangeReply, Written, streamed_read};
use crate::command::table::columns::{Family, MovableKeys};
use crate::command::table::flag_sets::{COSTLY, GROWS};
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::keyspace::collection::{Collection, Tree, damaged};
use crate::keyspace::{Kind, Txn, View};
use crate::level::BULK_LEVEL;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::Set.rows([
    streamed_read!("sinter", -2, |call, view, reply| list(
        call,
        view,
        reply,
        intersection
    ))
    .keys(1, -1, 1)
    .flags(COSTLY)
    .about(
        "1.0.0",
        "key [key ...]",
        "Lists the members that all sets have",
    )
    .complexity("O(K M log N) for K sets, the smallest with M members"),
    Spec::write("sinterstore", -3, |call, txn| {
        store(call, txn, intersection, "sinterstore")
    })
    .access_apart(KeyFlags::UPDATE, KeyFlags::READ)
    .keys(1, -1, 1)
    .flags(GROWS)
    .about(
        "1.0.0",
        "destination key [key ...]",
        "Stores the members that all sets have",
    )
    .complexity("O(K M log N) for K sets, the smallest with M members"),
    Spec::read("sintercard", -3, sintercard)
        .movable_keys(MovableKeys::Counted(1))
        .flags(COSTLY)
        .about(
            "7.0.0",
            "numkeys key [key ...] [LIMIT limit]",
            "Counts the members that all sets have",
        )
        .complexity("O(K M log N) for K sets, the smallest with M members"),
    streamed_read!("sunion", -2, |call, view, reply| list(
        call, view, reply, union
    ))
    .keys(1, -1, 1)
    .flags(COSTLY)
    .about(
        "1.0.0",
        "key [key ...]",
        "Lists the members that any of the sets has",
    )
    .complexity("O(N log N) for N members in all sets"),
    Spec::write("sunionstore", -3, |call, txn| {
        store(call, txn, union, "sunionstore")
    })
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, -1, 1)
    .flags(GROWS)
    .about(
        "1.0.0",
        "destination key [key ...]",
        "Stores the members that any of the sets has",
    )
    .complexity("O(N log N) for N members in all sets"),
    streamed_read!("sdiff", -2, |call, view, reply| list(
        call, view, reply, difference
    ))
    .keys(1, -1, 1)
    .flags(COSTLY)
    .about(
        "1.0.0",
        "key [key ...]",
        "Lists the members that only the first set has",
    )
    .complexity("O(N log N) for N members in all sets"),
    Spec::write("sdiffstore", -3, |call, txn| {
        store(call, txn, difference, "sdiffstore")
    })
    .access_apart(KeyFlags::OVERWRITE, KeyFlags::READ)
    .keys(1, -1, 1)
    .flags(GROWS)
    .about(
        "1.0.0",
        "destination key [key ...]",
        "Stores the members that only the first set has",
    )
    .complexity("O(N log N) for N members in all sets"),
]);

/// An intersection reopens the other sets for each batch of candidates of about this many bytes.
const BATCH_BYTES: usize = 4096;

type Operation = fn(Sources<'_>, &[&[u8]], &mut Combined<'_>) -> Result<(), Failure>;

/// Opens the inputs. The sorted set commands share these operations, and accept both types.
#[derive(Clone, Copy)]
pub(in crate::command) struct Sources<'a> {
    pub(in crate::command) view: &'a View<'a>,
    pub(in crate::command) kinds: &'static [Kind],
}

impl<'a> Sources<'a> {
    fn sets(view: &'a View<'a>) -> Self {
        Sources {
            view,
            kinds: &[Kind::Set],
        }
    }

    pub(in crate::command) fn open(self, key: &[u8]) -> Result<Collection<'a>, Failure> {
        Ok(self.view.collection_of(key, self.kinds)?)
    }
}

/// Takes the distinct members of a result, within the result limit.
pub(in crate::command) struct Combined<'v> {
    visit: &'v mut dyn FnMut(Bytes),
    size: ResultSize,
}

impl Combined<'_> {
    fn add(&mut self, member: Bytes) -> Result<(), Reply> {
        self.size.add(member.len())?;
        (self.visit)(member);
        Ok(())
    }
}

/// The members of an operation's result, and their size.
pub(in crate::command) fn collect(
    operation: Operation,
    sources: Sources<'_>,
    keys: &[&[u8]],
) -> Result<(Vec<Bytes>, ResultSize), Failure> {
    let mut members = Vec::new();
    let mut result = Combined {
        visit: &mut |member| members.push(member),
        size: ResultSize::default(),
    };
    operation(sources, keys, &mut result)?;
    let size = result.size;
    Ok((members, size))
}

/// An input set. An absent key is an empty one.
struct Operand<'k> {
    key: &'k [u8],
    len: u64,
}

/// Checks the types of `keys`, and returns each set once, smallest first.
fn operands<'k>(sources: Sources<'_>, keys: &[&'k [u8]]) -> Result<Vec<Operand<'k>>, Failure> {
    let mut operands = Vec::new();
    for &key in BTreeSet::from_iter(keys) {
        let len = sources.open(key)?.len(Tree::MAIN);
        operands.push(Operand { key, len });
    }
    operands.sort_by_key(|operand| operand.len);
    Ok(operands)
}

/// Goes on after the reply has failed, because the result limit takes precedence over the reply's.
fn list(
    call: &Call<'_>,
    view: &View<'_>,
    reply: &mut RangeReply<'_>,
    operation: Operation,
) -> Written {
    reply.listing(|listing| {
        let mut members = OrderedListing::new(listing);
        let mut result = Combined {
            visit: &mut |member| _ = members.add(&member),
            size: ResultSize::default(),
        };
        operation(Sources::sets(view), &call.args[1..], &mut result)?;
        members.finish();
        Ok(Heading::Set)
    })
}

fn store(call: &Call<'_>, txn: &mut Txn<'_>, operation: Operation, event: &'static str) -> Answer {
    let (members, size) = collect(operation, Sources::sets(&txn.view()), &call.args[2..])?;
    size.charge(txn)?;
    let (mut set, len) = (txn.view().new_collection(Kind::Set), members.len());
    set.fill_members(members.iter().map(|member| (&member[..], b"")), txn.level())?;
    // An empty result is reported only as a deletion.
    let event = (len > 0).then_some(event);
    txn.save(call.args[1], set.finish(), event.as_slice())?;
    Ok(Reply::Int(len as i64))
}

pub(in crate::command) fn intersection(
    sources: Sources<'_>,
    keys: &[&[u8]],
    result: &mut Combined<'_>,
) -> Result<(), Failure> {
    let operands = operands(sources, keys)?;
    if let [only] = &operands[..] {
        ResultSize::new(only.len, 0)?;
    }
    let smallest = sources.open(operands[0].key)?;
    let mut candidates = members(&smallest);
    while let Some(common) = intersect_batch(sources, &mut candidates, &operands[1..])? {
        common
            .into_iter()
            .try_for_each(|member| result.add(member))?;
    }
    Ok(())
}

/// Takes a batch of candidates and returns those that all `others` have. `None` at the end.
fn intersect_batch(
    sources: Sources<'_>,
    candidates: &mut impl Iterator<Item = Result<Bytes, Failure>>,
    others: &[Operand<'_>],
) -> Result<Option<Vec<Bytes>>, Failure> {
    let mut batch = next_batch(candidates)?;
    if batch.is_empty() {
        return Ok(None);
    }
    for other in others {
        let set = sources.open(other.key)?;
        let mut shared = vec![false; batch.len()];
        mark_found(&set, &batch, sources.view.level(), &mut shared)?;
        let mut shared = shared.into_iter();
        batch.retain(|_| shared.next() == Some(true));
        if batch.is_empty() {
            break;
        }
    }
    Ok(Some(batch))
}

fn next_batch(
    members: &mut impl Iterator<Item = Result<Bytes, Failure>>,
) -> Result<Vec<Bytes>, Failure> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some(member) = members.next().transpose()?
    {
        bytes += member.len();
        batch.push(member);
    }
    Ok(batch)
}

/// Marks the positions of the `members` that `set` has.
fn mark_found(
    set: &Collection<'_>,
    members: &[Bytes],
    level: u16,
    marks: &mut [bool],
) -> Result<(), Failure> {
    Ok(set.find_members(members, level, &mut |position, _| {
        marks[position] = true;
        Ok(())
    })?)
}

fn sintercard(call: &Call<'_>, view: &View<'_>) -> Answer {
    let keys = at_least(1, call.args[1], "ERR numkeys should be greater than 0")?;
    let Some((keys, options)) = call.args[2..].split_at_checked(keys as usize) else {
        return Ok(error(
            "ERR Number of keys can't be greater than number of args",
        )?);
    };
    cardinality(Sources::sets(view), keys, options)
}

/// The size of an intersection, up to the LIMIT among `options`.
pub(in crate::command) fn cardinality(
    sources: Sources<'_>,
    keys: &[&[u8]],
    options: &[&[u8]],
) -> Answer {
    let limit = cardinality_limit(options)?;
    let operands = operands(sources, keys)?;
    let smallest = sources.open(operands[0].key)?;
    let (mut candidates, mut count) = (members(&smallest), 0);
    // The batches double, so that a low limit looks at few members.
    let mut batch_len = if sources.view.level() >= BULK_LEVEL {
        limit as usize
    } else {
        usize::MAX
    };
    while count < limit
        && let Some(common) = intersect_batch(
            sources,
            &mut candidates.by_ref().take(batch_len),
            &operands[1..],
        )?
    {
        batch_len = batch_len.saturating_mul(2);
        count += common.len() as u64;
    }
    Ok(Reply::Int(count.min(limit) as i64))
}

fn cardinality_limit(options: &[&[u8]]) -> Result<u64, Reply> {
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [name, value] if is_word(name, "LIMIT") => {
                limit = at_least(0, value, "ERR LIMIT can't be negative")?;
            }
            _ => return Err(syntax_error()),
        }
    }
    Ok(if limit == 0 { u64::MAX } else { limit })
}

/// Holds the whole result in memory, to sort it.
fn union(sources: Sources<'_>, keys: &[&[u8]], result: &mut Combined<'_>) -> Result<(), Failure> {
    let (mut seen, mut size) = (BTreeSet::new(), ResultSize::default());
    // The largest set comes first, because its size alone may exceed the limit.
    for operand in operands(sources, keys)?.iter().rev() {
        ResultSize::new(operand.len, 0)?;
        for member in members(&sources.open(operand.key)?) {
            let member = member?;
            let bytes = member.len();
            if seen.insert(member) {
                size.add(bytes)?;
            }
        }
    }
    Ok(seen.into_iter().try_for_each(|member| result.add(member))?)
}

pub(in crate::command) fn difference(
    sources: Sources<'_>,
    keys: &[&[u8]],
    result: &mut Combined<'_>,
) -> Result<(), Failure> {
    let first = sources.open(keys[0])?;
    let others = operands(sources, &keys[1..])?;
    let len = first.len(Tree::MAIN);
    if keys[1..].contains(&keys[0]) {
        return Ok(());
    }
    let removable = others.iter().map(|other| other.len).sum();
    ResultSize::new(len.saturating_sub(removable), 0)?;
    let mut shared = vec![false; len as usize];
    for other in others {
        mark_shared(
            &first,
            &sources.open(other.key)?,
            sources.view.level(),
            &mut shared,
        )?;
    }
    for (member, is_shared) in members(&first).zip(shared) {
        let member = member?;
        if !is_shared {
            result.add(member)?;
        }
    }
    Ok(())
}

/// Marks the ranks of `first` whose members `other` has too. Iterates the cheaper of the two.
fn mark_shared(
    first: &Collection<'_>,
    other: &Collection<'_>,
    level: u16,
    shared: &mut [bool],
) -> Result<(), Failure> {
    /// Finding the rank of one member costs as much as passing this many in order.
    const RANK_COST: u64 = 8;
    if level >= BULK_LEVEL && other.len(Tree::MAIN) * RANK_COST >= first.len(Tree::MAIN) {
        let mut candidates = members(first);
        let mut rank = 0;
        while let batch @ [_, ..] = &next_batch(&mut candidates)?[..] {
            mark_found(other, batch, level, &mut shared[rank..])?;
            rank += batch.len();
        }
    } else if other.len(Tree::MAIN) < first.len(Tree::MAIN) {
        for member in members(other) {
            if let Some(rank) = first.member_rank(&member?)? {
                *shared.get_mut(rank as usize).ok_or_else(damaged)? = true;
            }
        }
    } else {
        for (member, is_shared) in members(first).zip(shared) {
            let member = member?;
            *is_shared = *is_shared || other.member(&member)?.is_some();
        }
    }
    Ok(())
}
