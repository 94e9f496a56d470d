//! The consumer groups of a stream, with their consumers and pending entries.

use std::ops::{Range, RangeBounds};

use bytes::Bytes;

use super::{CONSUMERS, GROUPS, Id, PENDING, PENDING_BY_CONSUMER, PENDING_BY_TIME, Stream};
use crate::keyspace::Failure;
use crate::keyspace::collection::{Entry, Tree, damaged, put_sized, put_varint, varint};

/// The longest name that callers may give a group or consumer. Each pending entry repeats both.
pub(crate) const NAME_BYTES_MAX: usize = 4096;

/// In the place of a delivery time, this bit marks the number of a release.
pub(super) const RELEASE_BIT: u64 = 1 << 63;

/// The position of a consumer group.
#[derive(Debug, Clone, Copy)]
pub struct Group {
    pub(crate) last_delivered_id: Id,
    /// The number of entries that were ever added up to that id, if it is known.
    pub(crate) entries_read: Option<u64>,
}

/// A member of a group. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct Consumer {
    /// Its last attempt to read or claim.
    pub(crate) seen_ms: u64,
    /// The last attempt that gave it a pending entry.
    pub(crate) active_ms: Option<u64>,
}

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone)]
pub struct Pending {
    pub(crate) id: Id,
    pub(crate) consumer: Bytes,
    /// The last delivery, in milliseconds since the Unix epoch.
    pub(crate) delivered_ms: u64,
    pub(crate) deliveries: u64,
    /// Orders the entries that XNACK has released. Their consumer is empty, and their time is 0.
    pub(crate) release: Option<u64>,
}

impl Stream<'_> {
    pub(crate) fn group_count(&self) -> u64 {
        self.trees.len(GROUPS)
    }

    pub(crate) fn group(&self, name: &[u8]) -> Result<Option<Group>, Failure> {
        self.trees
            .get(GROUPS, name)?
            .as_deref()
            .map(Group::decode)
            .transpose()
    }

    /// The groups, by name.
    pub(crate) fn groups(&self) -> impl Iterator<Item = Result<(Bytes, Group), Failure>> {
        let rows = self.trees.entries(GROUPS, 0..u64::MAX, false);
        rows.map(|row| row.and_then(|row| Ok((row.key, Group::decode(&row.value)?))))
    }

    /// Creates or moves a group.
    pub(crate) fn put_group(&mut self, name: &[u8], group: Group) -> Result<(), Failure> {
        let value = numbers_then(&[group.entries_read], &group.last_delivered_id.encode());
        self.trees.put(GROUPS, name, &value).map(drop)
    }

    /// Removes a group with its consumers and pending entries, and returns whether it existed.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> Result<bool, Failure> {
        for tree in [CONSUMERS, PENDING, PENDING_BY_CONSUMER, PENDING_BY_TIME] {
            self.trees
                .remove_range(tree, self.ranks_under(tree, &[name])?)?;
        }
        Ok(self.trees.remove(GROUPS, name)?.is_some())
    }

    pub(crate) fn consumer_count(&self, group: &[u8]) -> Result<u64, Failure> {
        let ranks = self.ranks_under(CONSUMERS, &[group])?;
        Ok(ranks.end - ranks.start)
    }

    pub(crate) fn consumer(&self, group: &[u8], name: &[u8]) -> Result<Option<Consumer>, Failure> {
        let value = self.trees.get(CONSUMERS, &key(&[group], name))?;
        value.as_deref().map(Consumer::decode).transpose()
    }

    /// The consumers of a group, by name.
    pub(crate) fn consumers(
        &self,
        group: &[u8],
    ) -> Result<impl Iterator<Item = Result<(Bytes, Consumer), Failure>>, Failure> {
        let (prefix, ranks) = (key(&[group], &[]), self.ranks_under(CONSUMERS, &[group])?);
        Ok(self.trees.entries(CONSUMERS, ranks, false).map(move |row| {
            let Entry { key, value } = row?;
            let name = key.strip_prefix(prefix.as_slice()).ok_or_else(damaged)?;
            Ok((key.slice_ref(name), Consumer::decode(&value)?))
        }))
    }

    /// Creates or updates a consumer of an existing group.
    pub(crate) fn put_consumer(
        &mut self,
        group: &[u8],
        name: &[u8],
        consumer: Consumer,
    ) -> Result<(), Failure> {
        let value = numbers_then(&[Some(consumer.seen_ms), consumer.active_ms], &[]);
        self.trees
            .put(CONSUMERS, &key(&[group], name), &value)
            .map(drop)
    }

    /// Removes a consumer with its pending entries.
    pub(crate) fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> Result<(), Failure> {
        let Range { start, end } = self.ranks_under(PENDING_BY_CONSUMER, &[group, name])?;
        for rank in start..end {
            let id = Id::split_last(&self.trees.key(PENDING_BY_CONSUMER, rank)?)?.1;
            let old = self.trees.remove(PENDING, &key(&[group], &id.encode()))?;
            self.unindex(group, &Pending::decode(id, &old.ok_or_else(damaged)?)?)?;
        }
        self.trees.remove_range(PENDING_BY_CONSUMER, start..end)?;
        self.trees.remove(CONSUMERS, &key(&[group], name))?;
        Ok(())
    }

    /// The number of entries that [`Self::pending_range`] returns.
    pub(crate) fn pending_count(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: impl RangeBounds<Id>,
    ) -> Result<u64, Failure> {
        let (tree, prefix) = pending_list(group, consumer);
        let ranks = self.id_ranks(tree, &prefix, ids)?;
        Ok(ranks.end - ranks.start)
    }

    pub(crate) fn pending(&self, group: &[u8], id: Id) -> Result<Option<Pending>, Failure> {
        let value = self.trees.get(PENDING, &key(&[group], &id.encode()))?;
        value.map(|value| Pending::decode(id, &value)).transpose()
    }

    /// The pending entries with these ids, of a group or of one of its consumers.
    pub(crate) fn pending_range(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: impl RangeBounds<Id>,
        reverse: bool,
    ) -> Result<impl Iterator<Item = Result<Pending, Failure>>, Failure> {
        let (tree, prefix) = pending_list(group, consumer);
        let ranks = self.id_ranks(tree, &prefix, ids)?;
        Ok(self.trees.entries(tree, ranks, reverse).map(move |row| {
            let Entry { key, value } = row?;
            let id = Id::split_last(&key)?.1;
            match consumer {
                None => Pending::decode(id, &value),
                Some(_) => self.pending(group, id)?.ok_or_else(damaged),
            }
        }))
    }

    /// Makes an entry pending for its consumer, and for no other. The caller creates the consumer.
    pub(crate) fn put_pending(&mut self, group: &[u8], pending: &Pending) -> Result<(), Failure> {
        let id = pending.id.encode();
        let value = numbers_then(
            &[Some(pending.stored_time()), Some(pending.deliveries)],
            &pending.consumer,
        );
        let mut owner = pending.owner();
        if let Some(old) = self.trees.put(PENDING, &key(&[group], &id), &value)? {
            let old = Pending::decode(pending.id, &old)?;
            self.unindex(group, &old)?;
            match old.owner() == owner {
                true => owner = None,
                false => self.unassign(group, &old)?,
            }
        }
        if let Some(owner) = owner {
            self.trees
                .put(PENDING_BY_CONSUMER, &key(&[group, owner], &id), &[])?;
        }
        self.index(group, pending)
    }

    /// Acknowledges an entry, and returns whether it was pending.
    pub(crate) fn remove_pending(&mut self, group: &[u8], id: Id) -> Result<bool, Failure> {
        let Some(old) = self.trees.remove(PENDING, &key(&[group], &id.encode()))? else {
            return Ok(false);
        };
        let old = Pending::decode(id, &old)?;
        self.unassign(group, &old)?;
        self.unindex(group, &old)?;
        Ok(true)
    }

    /// The number of pending entries that no consumer owns.
    pub(crate) fn released_count(&self, group: &[u8]) -> Result<u64, Failure> {
        let owned = self.ranks_under(PENDING_BY_CONSUMER, &[group])?;
        Ok(self.pending_count(group, None, ..)? - (owned.end - owned.start))
    }

    fn unassign(&mut self, group: &[u8], pending: &Pending) -> Result<(), Failure> {
        let Some(owner) = pending.owner() else {
            return Ok(());
        };
        self.trees
            .remove(
                PENDING_BY_CONSUMER,
                &key(&[group, owner], &pending.id.encode()),
            )?
            .map(drop)
            .ok_or_else(damaged)
    }

    /// The ranks of the keys that begin with these names.
    pub(super) fn ranks_under(&self, tree: Tree, names: &[&[u8]]) -> Result<Range<u64>, Failure> {
        self.ranks_with_prefix(tree, key(names, &[]))
    }

    /// `prefix` must contain a varint.
    pub(super) fn ranks_with_prefix(
        &self,
        tree: Tree,
        mut prefix: Vec<u8>,
    ) -> Result<Range<u64>, Failure> {
        let start = self.trees.rank(tree, &prefix)?;
        let last = prefix
            .iter()
            .rposition(|byte| *byte < u8::MAX)
            .expect("a varint ends below 0x80");
        prefix[last] += 1;
        Ok(start..self.trees.rank(tree, &prefix[..=last])?)
    }
}

impl Group {
    fn decode(value: &[u8]) -> Result<Self, Failure> {
        let (rest, last_delivered_id) = Id::split_last(value)?;
        Ok(Group {
            last_delivered_id,
            entries_read: optional_number(rest)?,
        })
    }
}

impl Consumer {
    fn decode(value: &[u8]) -> Result<Self, Failure> {
        let mut at = 0;
        Ok(Consumer {
            seen_ms: varint(value, &mut at).ok_or_else(damaged)?,
            active_ms: optional_number(&value[at..])?,
        })
    }
}

impl Pending {
    /// The time since the last delivery. A released entry has `u64::MAX`, which replies show as -1.
    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        match self.release {
            Some(_) => u64::MAX,
            None => now_ms.saturating_sub(self.delivered_ms),
        }
    }

    fn owner(&self) -> Option<&[u8]> {
        self.release.is_none().then_some(&self.consumer)
    }

    pub(super) fn stored_time(&self) -> u64 {
        self.release
            .map_or(self.delivered_ms, |number| RELEASE_BIT | number)
    }

    fn decode(id: Id, value: &Bytes) -> Result<Self, Failure> {
        let mut at = 0;
        let time = varint(value, &mut at).ok_or_else(damaged)?;
        let release = time.checked_sub(RELEASE_BIT);
        Ok(Pending {
            id,
            delivered_ms: release.map_or(time, |_| 0),
            deliveries: varint(value, &mut at).ok_or_else(damaged)?,
            consumer: value.slice(at..),
            release,
        })
    }
}

/// The tree and key prefix of a group's or consumer's pending entries.
fn pending_list(group: &[u8], consumer: Option<&[u8]>) -> (Tree, Vec<u8>) {
    match consumer {
        None => (PENDING, key(&[group], &[])),
        Some(consumer) => (PENDING_BY_CONSUMER, key(&[group, consumer], &[])),
    }
}

pub(super) fn key(names: &[&[u8]], tail: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    for name in names {
        put_sized(&mut key, name);
    }
    key.extend_from_slice(tail);
    key
}

fn numbers_then(numbers: &[Option<u64>], tail: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(16 + tail.len());
    for number in numbers.iter().flatten() {
        put_varint(&mut value, *number);
    }
    value.extend_from_slice(tail);
    value
}

fn optional_number(bytes: &[u8]) -> Result<Option<u64>, Failure> {
    (!bytes.is_empty())
        .then(|| varint(bytes, &mut 0).ok_or_else(damaged))
        .transpose()
}
