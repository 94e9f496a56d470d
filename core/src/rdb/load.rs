//! Builds a collection from decoded items, and refuses those that contradict each other.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Bounds, Encoding, Error, Input, Item, RELEASED, Result, decode, ensure};
use crate::keyspace::collection::{Collection, Edit, Tree};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::types::sorted_set::{Scored, SortedSet};
use crate::keyspace::types::stream::{Deduplication, Id, NAME_BYTES_MAX, Stream};
use crate::keyspace::{Kind, View};
use crate::level::{BULK_LEVEL, REDIS_8_LEVEL};
use crate::result_limit::ResultSize;

/// Reads a collection to save at `key`, which must be absent. A hash whose fields have all expired
/// comes out empty, so saving it does nothing.
pub(crate) fn load(
    view: &View<'_>,
    key: &[u8],
    encoding: Encoding,
    input: &mut Input<'_>,
) -> Result<(Edit, ResultSize)> {
    let mut builder = Builder::new(view, view.collection(key, encoding.kind)?, input.level)?;
    let is_bulk = view.level() >= BULK_LEVEL;
    let mut members = Vec::new();
    let (bounds, mut size, mut is_empty) = (input.bounds, ResultSize::default(), true);
    decode::items(input, encoding, &mut |item| {
        is_empty = false;
        size.add(stored_bytes(&item, &bounds)?)
            .map_err(|_| Error::TooLarge)?;
        match item {
            Item::Element(member) if is_bulk => members.push(Scored {
                member: Bytes::copy_from_slice(member),
                score: 0.0,
            }),
            Item::Scored(member, score) if is_bulk => members.push(Scored {
                member: Bytes::copy_from_slice(member),
                score,
            }),
            item => builder.add(item)?,
        }
        Ok(())
    })?;
    if !members.is_empty() {
        builder.fill(&members, view.level())?;
    }
    // Only a stream may be empty, and it still has a history.
    ensure(!is_empty)?;
    Ok((builder.finish()?, size))
}

/// Checks the strings that `item` stores, and returns their total length.
pub(crate) fn stored_bytes(item: &Item<'_>, bounds: &Bounds) -> Result<usize> {
    let strings: &[&[u8]] = match item {
        Item::Element(name) | Item::Scored(name, _) | Item::Group { name, .. } => &[name],
        Item::Field(name, value, _) => &[name, value],
        Item::Entry(_, fields) => fields,
        Item::History(_) | Item::Deduplication(_) => &[],
        Item::Token(token, _) => &[token.producer, token.name],
        Item::Consumer { group, name, .. } => &[group, name],
        // A pending entry is in two trees.
        Item::Pending { group, pending } => &[group, &pending.consumer, group, &pending.consumer],
    };
    let checked_len = |string: &&[u8]| {
        bounds
            .check_string(string.len() as u64)
            .map(|()| string.len())
    };
    strings.iter().map(checked_len).sum()
}

/// Checks the name of a group or consumer.
pub(super) fn check_name(item: &Item<'_>) -> Result<()> {
    match item {
        Item::Group { name, .. } | Item::Consumer { name, .. } if name.len() > NAME_BYTES_MAX => {
            let reason = format!("a group or consumer name is longer than {NAME_BYTES_MAX} bytes");
            Err(Error::Unsupported(reason))
        }
        _ => Ok(()),
    }
}

pub(crate) enum Builder<'a> {
    List(Collection<'a>),
    Set(Collection<'a>),
    SortedSet(SortedSet<'a>),
    Hash {
        hash: Hash<'a>,
        /// Expired fields are not stored, but a repeat of one is still a duplicate.
        expired: BTreeSet<Vec<u8>>,
    },
    /// With the feature level.
    Stream(Stream<'a>, u16),
}

impl<'a> Builder<'a> {
    /// Appends to a collection of `view`.
    pub(crate) fn new(view: &View<'a>, collection: Collection<'a>, level: u16) -> Result<Self> {
        Ok(match collection.kind() {
            Kind::List => Builder::List(collection),
            Kind::Set => Builder::Set(collection),
            Kind::SortedSet => Builder::SortedSet(SortedSet::new(collection)),
            Kind::Hash => Builder::Hash {
                hash: Hash::new(view, collection),
                expired: BTreeSet::new(),
            },
            Kind::Stream => Builder::Stream(Stream::new(collection)?, level),
            Kind::String | Kind::Json => unreachable!("only collections have items"),
        })
    }

    pub(crate) fn add(&mut self, item: Item<'_>) -> Result<()> {
        match (self, item) {
            (Builder::List(list), Item::Element(element)) => {
                Ok(list.insert(Tree::MAIN, list.len(Tree::MAIN), b"", element)?)
            }
            (Builder::Set(set), Item::Element(member)) => {
                ensure(set.put_member(member, b"")?.is_none())
            }
            (Builder::SortedSet(set), Item::Scored(member, score)) => {
                ensure(set.set(member, score)?.is_none())
            }
            (Builder::Hash { hash, expired }, Item::Field(name, value, deadline)) => {
                let before = hash.index().len(Tree::MAIN);
                ensure(hash.set(name, value, deadline)?.is_none() && !expired.contains(name))?;
                if hash.index().len(Tree::MAIN) == before {
                    expired.insert(name.to_vec());
                }
                Ok(())
            }
            (Builder::Stream(stream, level), item) => add_to_stream(stream, item, *level),
            _ => Err(Error::Malformed),
        }
    }

    /// Adds all elements of a list, set or sorted set at once. Only the last has scores.
    fn fill(&mut self, members: &[Scored], level: u16) -> Result<()> {
        let names = members.iter().map(|scored| &scored.member[..]);
        match self {
            Builder::List(list) => Ok(list.append_all(Tree::MAIN, names.map(|name| (b"", name)))?),
            Builder::Set(set) => {
                set.fill_members(names.map(|name| (name, b"")), level)?;
                ensure(set.len(Tree::MAIN) == members.len() as u64)
            }
            Builder::SortedSet(set) => {
                set.fill(members, level)?;
                ensure(set.len() == members.len() as u64)
            }
            Builder::Hash { .. } | Builder::Stream(..) => Err(Error::Malformed),
        }
    }

    pub(crate) fn finish(self) -> Result<Edit> {
        Ok(match self {
            Builder::List(collection) | Builder::Set(collection) => collection.finish(),
            Builder::SortedSet(set) => set.finish(),
            Builder::Hash { hash, .. } => hash.finish()?,
            Builder::Stream(stream, _) => stream.finish(),
        })
    }
}

fn add_to_stream(stream: &mut Stream<'_>, item: Item<'_>, level: u16) -> Result<()> {
    check_name(&item)?;
    ensure(item.level() <= level)?;
    let releases = level >= REDIS_8_LEVEL;
    match item {
        Item::Consumer {
            name: [], consumer, ..
        } if releases && consumer.seen_ms == RELEASED.seen_ms => {}
        Item::Pending { group, pending }
            if releases && pending.consumer.is_empty() && pending.delivered_ms == 0 =>
        {
            ensure(pending.id != Id::ZERO && stream.group(group)?.is_some())?;
            stream.release(group, pending.id, pending.deliveries)?;
        }
        Item::Entry(id, fields) => {
            ensure(id > stream.history.last_id)?;
            stream.append(id, fields)?;
        }
        Item::History(history) => {
            // Deleted, delivered and pending ids may exceed the last id, since XSETID can lower it.
            ensure(history.last_id >= stream.history.last_id)?;
            ensure(history.entries_added >= stream.len())?;
            stream.history = history;
        }
        Item::Group {
            name,
            mut group,
            has_counter,
        } => {
            ensure(stream.group(name)?.is_none())?;
            if !has_counter {
                group.entries_read = stream.extent()?.added_through(group.last_delivered_id);
            }
            stream.put_group(name, group)?;
        }
        Item::Consumer {
            group,
            name,
            consumer,
        } => {
            ensure(stream.group(group)?.is_some() && stream.consumer(group, name)?.is_none())?;
            stream.put_consumer(group, name, consumer)?;
        }
        Item::Pending { group, pending } => {
            ensure(pending.id != Id::ZERO && stream.consumer(group, &pending.consumer)?.is_some())?;
            stream.put_pending(group, &pending)?;
        }
        Item::Token(token, id) => stream.put_token(token, id)?,
        Item::Deduplication(settings) => {
            ensure(Deduplication::DURATIONS.contains(&settings.duration_seconds))?;
            ensure(Deduplication::CAPACITIES.contains(&settings.capacity))?;
            stream.put_deduplication(settings)?;
        }
        Item::Element(_) | Item::Scored(..) | Item::Field(..) => return Err(Error::Malformed),
    }
    Ok(())
}
