//! Redis streams: a log of entries and its consumer groups, in seven sorted trees.
//!
//! ```text
//! attributes           entries added | greatest deleted id | last id
//! entries              id                         -> [field] | [value] | ...
//! groups               group                      -> entries read? | last delivered id
//! consumers            [group] | consumer         -> seen ms | active ms?
//! pending              [group] | id               -> delivered ms | deliveries | consumer
//! pending by consumer  [group] | [consumer] | id  -> nothing
//! pending by time      see `idle_index`
//! producers            see `producers`
//! ```
//!
//! An id is 16 big-endian bytes and a number is a varint. `[x]` follows its varint length, and `x?`
//! is left out when there is none. Every count is a difference of ranks, so equal streams have
//! equal rows and digests, whatever their history. Only the last two trees, which need feature
//! level 7, depend on it.

mod groups;
mod id;
mod idle_index;
mod lag;
mod producers;
mod references;

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use smallvec::SmallVec;

pub(crate) use self::groups::{Consumer, Group, NAME_BYTES_MAX, Pending};
pub(crate) use self::id::Id;
pub(crate) use self::producers::{Deduplication, Token};
use crate::keyspace::collection::{
    Collection, Edit, Entry, Tree, damaged, put_sized, put_varint, sized, varint,
};
use crate::keyspace::{Failure, Kind, View};

const ENTRIES: Tree = Tree::MAIN;
const GROUPS: Tree = Tree(1);
const CONSUMERS: Tree = Tree(2);
const PENDING: Tree = Tree(3);
const PENDING_BY_CONSUMER: Tree = Tree(4);
const PENDING_BY_TIME: Tree = Tree(5);
const PRODUCERS: Tree = Tree(6);

/// A trim of at least this many entries considers copying the survivors instead.
const BULK_TRIM_ENTRIES: u64 = 1024;

/// An open stream. After a failure it must be dropped.
pub(crate) struct Stream<'a> {
    trees: Collection<'a>,
    pub(crate) history: History,
}

/// What a stream remembers of its entries, even after they are removed.
#[derive(Debug, Default, Clone, Copy)]
pub struct History {
    /// At least the id of the last entry. New ids are greater.
    pub(crate) last_id: Id,
    /// The greatest id that was deleted other than by trimming, or zero.
    pub(crate) max_deleted_id: Id,
    /// At most `i64::MAX`.
    pub(crate) entries_added: u64,
}

/// An entry of a stream.
#[derive(Debug)]
pub(crate) struct StreamEntry {
    pub(crate) id: Id,
    /// Names and values, alternating.
    pub(crate) fields: Vec<Bytes>,
}

impl<'a> Stream<'a> {
    /// Opens the stream at `key`, or an empty one if the key is absent. Fails with `WrongType`.
    pub(crate) fn open(view: &View<'a>, key: &[u8]) -> Result<Self, Failure> {
        Self::new(view.collection(key, Kind::Stream)?)
    }

    /// Wraps a collection, which must be a stream.
    pub(crate) fn new(trees: Collection<'a>) -> Result<Self, Failure> {
        let history = match trees.exists() {
            true => History::decode(trees.attributes())?,
            false => History::default(),
        };
        Ok(Stream { trees, history })
    }

    /// Whether the key existed when it was opened.
    pub(crate) fn exists(&self) -> bool {
        self.trees.exists()
    }

    pub(crate) fn len(&self) -> u64 {
        self.trees.len(ENTRIES)
    }

    /// The number of entries with these ids.
    pub(crate) fn count(&self, ids: impl RangeBounds<Id>) -> Result<u64, Failure> {
        let ranks = self.ranks(ids)?;
        Ok(ranks.end - ranks.start)
    }

    pub(crate) fn get(&self, id: Id) -> Result<Option<StreamEntry>, Failure> {
        let value = self.trees.get(ENTRIES, &id.encode())?;
        value
            .map(|value| StreamEntry::decode(id, &value))
            .transpose()
    }

    /// The entries with these ids. `reverse` starts with the last one.
    pub(crate) fn range(
        &self,
        ids: impl RangeBounds<Id>,
        reverse: bool,
    ) -> Result<impl Iterator<Item = Result<StreamEntry, Failure>>, Failure> {
        let ranks = self.ranks(ids)?;
        Ok(self.trees.entries(ENTRIES, ranks, reverse).map(|row| {
            let Entry { key, value } = row?;
            StreamEntry::decode(Id::split_last(&key)?.1, &value)
        }))
    }

    /// The ranks of the entries with these ids.
    pub(crate) fn ranks(&self, ids: impl RangeBounds<Id>) -> Result<Range<u64>, Failure> {
        self.id_ranks(ENTRIES, &[], ids)
    }

    /// Lends `visit` the id of each entry with these ranks, and its alternating names and values.
    pub(crate) fn for_each<E: From<Failure>>(
        &self,
        ranks: Range<u64>,
        reverse: bool,
        mut visit: impl FnMut(Id, &[&[u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rows = self.trees.entries(ENTRIES, ranks, reverse);
        while let Some(row) = rows.next_row()? {
            let (value, mut at) = (row.value()?, 0);
            let mut fields = SmallVec::<&[u8], 16>::new();
            while at < value.len() {
                fields.push(sized(&value, &mut at).ok_or_else(damaged)?);
            }
            visit(Id::split_last(&row.key()?)?.1, &fields)?;
        }
        Ok(())
    }

    /// The id of the first entry; zero if there is none.
    pub(crate) fn first_entry_id(&self) -> Result<Id, Failure> {
        self.id_at(0)
    }

    /// The id of the last entry; zero if there is none.
    pub(crate) fn last_entry_id(&self) -> Result<Id, Failure> {
        self.id_at(self.len().saturating_sub(1))
    }

    /// Appends an entry, whose id must be greater than [`History::last_id`].
    pub(crate) fn append(&mut self, id: Id, fields: &[&[u8]]) -> Result<(), Failure> {
        assert!(id > self.history.last_id, "ids increase");
        let mut value = Vec::with_capacity(fields.iter().map(|field| field.len() + 4).sum());
        for field in fields {
            put_sized(&mut value, field);
        }
        self.trees.put(ENTRIES, &id.encode(), &value)?;
        self.history.last_id = id;
        self.history.entries_added = increment(self.history.entries_added);
        Ok(())
    }

    /// Deletes an entry and returns whether it existed. It stays pending in its groups.
    pub(crate) fn delete(&mut self, id: Id) -> Result<bool, Failure> {
        let existed = self.trees.remove(ENTRIES, &id.encode())?.is_some();
        if existed {
            self.history.max_deleted_id = self.history.max_deleted_id.max(id);
        }
        Ok(existed)
    }

    /// Removes the first `count` entries.
    pub(crate) fn trim(&mut self, count: u64) -> Result<(), Failure> {
        if count >= BULK_TRIM_ENTRIES
            && let Some(survivors) = self.copy_without(count)?
        {
            self.trees = survivors;
            return Ok(());
        }
        self.trees.remove_range(ENTRIES, 0..count)
    }

    /// A copy without the first `count` entries, which leaves those to garbage collection. Gives up
    /// after one byte per entry, where removing them costs about as much.
    fn copy_without(&self, count: u64) -> Result<Option<Collection<'a>>, Failure> {
        let (mut copy, mut bytes) = (self.trees.replacement(), 0);
        for tree in self.trees.trees() {
            let first = if tree.0 == ENTRIES.0 { count } else { 0 };
            for row in self.trees.entries(tree, first..u64::MAX, false) {
                let Entry { key, value } = row?;
                bytes += (key.len() + value.len()) as u64;
                if bytes > count {
                    return Ok(None);
                }
                copy.put(tree, &key, &value)?;
            }
        }
        Ok(Some(copy))
    }

    /// The changes. Saving them creates an absent key, even without entries.
    pub(crate) fn finish(mut self) -> Edit {
        self.trees.set_attributes(&self.history.encode());
        self.trees.finish()
    }

    fn id_at(&self, rank: u64) -> Result<Id, Failure> {
        if rank >= self.len() {
            return Ok(Id::ZERO);
        }
        Ok(Id::split_last(&self.trees.key(ENTRIES, rank)?)?.1)
    }

    /// The ranks of the keys that consist of `prefix` and one of these ids.
    fn id_ranks(
        &self,
        tree: Tree,
        prefix: &[u8],
        ids: impl RangeBounds<Id>,
    ) -> Result<Range<u64>, Failure> {
        let before = |id: &Id| self.trees.rank(tree, &[prefix, &id.encode()].concat());
        let after = |id: &Id| {
            self.trees
                .rank(tree, &[prefix, &id.encode(), &[0]].concat())
        };
        let start = match ids.start_bound() {
            Bound::Included(id) => before(id)?,
            Bound::Excluded(id) => after(id)?,
            Bound::Unbounded if prefix.is_empty() => 0,
            Bound::Unbounded => before(&Id::ZERO)?,
        };
        let end = match ids.end_bound() {
            Bound::Included(id) => after(id)?,
            Bound::Excluded(id) => before(id)?,
            Bound::Unbounded if prefix.is_empty() => self.trees.len(tree),
            Bound::Unbounded => after(&Id::MAX)?,
        };
        Ok(start..end.max(start))
    }
}

impl History {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(48);
        put_varint(&mut bytes, self.entries_added);
        bytes.extend(self.max_deleted_id.encode());
        bytes.extend(self.last_id.encode());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, Failure> {
        let (bytes, last_id) = Id::split_last(bytes)?;
        let (bytes, max_deleted_id) = Id::split_last(bytes)?;
        let entries_added = varint(bytes, &mut 0).ok_or_else(damaged)?;
        Ok(History {
            last_id,
            max_deleted_id,
            entries_added,
        })
    }
}

impl StreamEntry {
    fn decode(id: Id, value: &Bytes) -> Result<Self, Failure> {
        let (mut fields, mut at) = (Vec::new(), 0);
        while at < value.len() {
            fields.push(value.slice_ref(sized(value, &mut at).ok_or_else(damaged)?));
        }
        Ok(StreamEntry { id, fields })
    }
}

/// Adds one to a counter. Clients can set counters, so they saturate at the greatest RESP integer.
pub(crate) fn increment(counter: u64) -> u64 {
    counter.saturating_add(1).min(i64::MAX as u64)
}
