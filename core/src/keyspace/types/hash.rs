//! Hashes, with a deadline per field.
//!
//! The member index maps a field to `deadline varint | value`, where 0 means none. A second tree
//! holds `deadline u64 | field`. An expired field is absent even while it is stored.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::keyspace::collection::{Collection, Edit, Entry, Tree, damaged, put_varint, varint};
use crate::keyspace::record::FieldDeadlines;
use crate::keyspace::{Failure, Kind, View};

const DEADLINES: Tree = Tree(1);

/// An open hash at one replicated time.
pub(crate) struct Hash<'a> {
    collection: Collection<'a>,
    replicated_ms: u64,
}

/// The contents of a field.
#[derive(Debug, Clone)]
pub(crate) struct Field {
    pub(crate) value: Bytes,
    pub(crate) expires_at_ms: Option<u64>,
}

/// What is known of a field without loading its value.
pub(crate) struct FieldMeta {
    pub(crate) value_len: usize,
    pub(crate) expires_at_ms: Option<u64>,
}

impl<'a> Hash<'a> {
    /// Opens the hash at `key`, or an empty one if the key is absent. Fails with `WrongType`.
    pub(crate) fn open(view: &View<'a>, key: &[u8]) -> Result<Self, Failure> {
        Ok(Self::new(view, view.collection(key, Kind::Hash)?))
    }

    /// Wraps a collection of `view`, which must be a hash.
    pub(crate) fn new(view: &View<'a>, collection: Collection<'a>) -> Self {
        Hash {
            collection,
            replicated_ms: view.replicated_ms(),
        }
    }

    /// The member index, which also counts expired fields.
    pub(crate) fn index(&self) -> &Collection<'a> {
        &self.collection
    }

    pub(crate) fn len(&self) -> Result<u64, Failure> {
        Ok(self.collection.len(Tree::MAIN) - self.expired()?)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Field>, Failure> {
        let stored = self.collection.member(name)?.map(decode).transpose()?;
        Ok(stored.filter(|field| self.is_live(field)))
    }

    /// As [`Self::get`], at a cost that does not depend on the value's length.
    pub(crate) fn meta(&self, name: &[u8]) -> Result<Option<FieldMeta>, Failure> {
        let Some((head, stored_len)) = self.collection.member_head(name)? else {
            return Ok(None);
        };
        let (unread, field) = (stored_len - head.len(), decode(head)?);
        Ok(self.is_live(&field).then_some(FieldMeta {
            value_len: field.value.len() + unread,
            expires_at_ms: field.expires_at_ms,
        }))
    }

    /// The names that [`Self::fields`] gives, without loading the values.
    pub(crate) fn names(&self, ranks: Range<u64>) -> impl Iterator<Item = Result<Bytes, Failure>> {
        let if_live = |(name, head)| Ok(self.is_live(&decode(head)?).then_some(name));
        self.collection
            .member_heads(ranks)
            .filter_map(move |entry| entry.and_then(if_live).transpose())
    }

    /// The live fields among these ranks of the index, with their names.
    pub(crate) fn fields(
        &self,
        ranks: Range<u64>,
    ) -> impl Iterator<Item = Result<(Bytes, Field), Failure>> {
        let stored = self.collection.members(ranks).map(|entry| {
            let Entry { key, value } = entry?;
            Ok((key, decode(value)?))
        });
        stored.filter(|field| !matches!(field, Ok((_, field)) if !self.is_live(field)))
    }

    /// Lends `visit` the name of each live field, and its value if `with_values`.
    pub(crate) fn for_each<E: From<Failure>>(
        &self,
        with_values: bool,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rows = self.collection.entries(Tree::MAIN, 0..u64::MAX, false);
        while let Some(row) = rows.next_row()? {
            let mut start = 0;
            let deadline = varint(row.value_head(), &mut start).ok_or_else(damaged)?;
            if (1..=self.replicated_ms).contains(&deadline) {
                continue;
            }
            let key = row.key()?;
            let name = self.collection.member_in(&key)?;
            match with_values {
                true => visit(name, &row.value()?[start..])?,
                false => visit(name, &[])?,
            }
        }
        Ok(())
    }

    /// The field at `rank` of the index, with its name, if it is live.
    pub(crate) fn field_at(&self, rank: u64) -> Result<Option<(Bytes, Field)>, Failure> {
        self.fields(rank..rank + 1).next().transpose()
    }

    /// The index ranks of the live fields. Reads the whole index.
    pub(crate) fn live_ranks(&self) -> Result<Vec<u64>, Failure> {
        let mut ranks = Vec::new();
        for (entry, rank) in self.collection.member_heads(0..u64::MAX).zip(0..) {
            if self.is_live(&decode(entry?.1)?) {
                ranks.push(rank);
            }
        }
        Ok(ranks)
    }

    /// The earliest deadline of a live field.
    pub(crate) fn next_deadline(&self) -> Result<Option<u64>, Failure> {
        let rank = self.expired()?;
        (rank < self.collection.len(DEADLINES))
            .then(|| Ok(self.deadline_at(rank)?.0))
            .transpose()
    }

    /// Sets a field and returns the old one. A deadline that has passed removes the field.
    pub(crate) fn set(
        &mut self,
        name: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Result<Option<Field>, Failure> {
        self.collection.touch();
        if expires_at_ms.is_some_and(|at| at <= self.replicated_ms) {
            return self.remove(name);
        }
        let mut stored = Vec::with_capacity(10 + value.len());
        put_varint(&mut stored, expires_at_ms.unwrap_or(0));
        stored.extend_from_slice(value);
        let old = self.collection.put_member(name, &stored)?;
        self.move_deadline(name, old, expires_at_ms)
    }

    /// Removes a field and returns it.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Result<Option<Field>, Failure> {
        // Removing an expired field would count as a change.
        if self.collection.len(DEADLINES) > 0 && self.meta(name)?.is_none() {
            return Ok(None);
        }
        let old = self.collection.remove_member(name)?;
        self.move_deadline(name, old, None)
    }

    /// Removes up to `max` expired fields, earliest first, and returns their number.
    pub(crate) fn remove_expired(&mut self, max: usize) -> Result<usize, Failure> {
        let count = self.expired()?.min(max as u64);
        for rank in 0..count {
            let (_, name) = self.deadline_at(rank)?;
            self.collection.remove_member(&name)?.ok_or_else(damaged)?;
        }
        self.collection.remove_range(DEADLINES, 0..count)?;
        Ok(count as usize)
    }

    pub(crate) fn finish(self) -> Result<Edit, Failure> {
        let (expiring, is_empty) = (self.collection.len(DEADLINES), self.len()? == 0);
        let mut fields = None;
        if expiring > 0 {
            let all = expiring == self.collection.len(Tree::MAIN);
            fields = Some(FieldDeadlines {
                first_ms: self.deadline_at(0)?.0,
                last_ms: if all {
                    self.deadline_at(expiring - 1)?.0
                } else {
                    u64::MAX
                },
            });
        }
        let mut edit = self.collection.finish();
        (edit.layout.fields, edit.is_empty) = (fields, is_empty);
        Ok(edit)
    }

    /// Updates the tree of deadlines after a write, and decodes the old field if it was live.
    fn move_deadline(
        &mut self,
        name: &[u8],
        old: Option<Bytes>,
        to: Option<u64>,
    ) -> Result<Option<Field>, Failure> {
        let old = old.map(decode).transpose()?;
        let from = old.as_ref().and_then(|old| old.expires_at_ms);
        if from != to {
            let key = |at: u64| [&at.to_be_bytes(), name].concat();
            if let Some(at) = from {
                self.collection.remove(DEADLINES, &key(at))?;
            }
            if let Some(at) = to {
                self.collection.put(DEADLINES, &key(at), b"")?;
            }
        }
        Ok(old.filter(|field| self.is_live(field)))
    }

    fn deadline_at(&self, rank: u64) -> Result<(u64, Bytes), Failure> {
        let mut key = self.collection.entry(DEADLINES, rank)?.key;
        Ok((key.try_get_u64().map_err(|_| damaged())?, key))
    }

    fn expired(&self) -> Result<u64, Failure> {
        self.collection
            .rank(DEADLINES, &(self.replicated_ms + 1).to_be_bytes())
    }

    fn is_live(&self, field: &Field) -> bool {
        field.expires_at_ms.is_none_or(|at| at > self.replicated_ms)
    }
}

fn decode(mut value: Bytes) -> Result<Field, Failure> {
    let mut at = 0;
    let deadline = varint(&value, &mut at).ok_or_else(damaged)?;
    value.advance(at);
    Ok(Field {
        value,
        expires_at_ms: (deadline > 0).then_some(deadline),
    })
}
