//! The member index of hashes, sets and sorted sets: a map in a collection's main tree.
//!
//! A small index keeps insertion order and is searched linearly. Once it exceeds
//! [`SMALL_MEMBERS_MAX`] or needs a page, it is sorted by `hash48 | member`. A scan cursor is then
//! a hash, so it needs no state and is valid on every node.

use std::ops::Range;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;

use crate::keyspace::collection::{Collection, Entry, Found, Tree, concat, damaged};
use crate::keyspace::{Failure, hash48};
use crate::level::BULK_LEVEL;

const SMALL_MEMBERS_MAX: u64 = 128;
const HASH_BYTES: usize = 6;

/// The members that are looked up in one pass over the tree.
const LOOKUP_BATCH: usize = 1024;

/// The attributes of a collection whose index is sorted by hash.
const HASHED: &[u8] = &[1];

impl Collection<'_> {
    /// Whether the members are still in insertion order.
    pub(crate) fn is_small(&self) -> bool {
        self.attributes() != HASHED
    }

    /// The value of `member`.
    pub(crate) fn member(&self, member: &[u8]) -> Result<Option<Bytes>, Failure> {
        if !self.is_small() {
            return self.get(Tree::MAIN, &hashed(member));
        }
        let rank = self.position(Tree::MAIN, member)?;
        rank.map(|rank| Ok(self.entry(Tree::MAIN, rank)?.value))
            .transpose()
    }

    /// Calls `found` with the position and the value of each of `members` that exists, in any order.
    pub(crate) fn find_members(
        &self,
        members: &[Bytes],
        level: u16,
        found: &mut Found<'_>,
    ) -> Result<(), Failure> {
        if level < BULK_LEVEL || self.is_small() {
            for (position, member) in members.iter().enumerate() {
                if let Some(value) = self.member(member)? {
                    found(position, &value)?;
                }
            }
            return Ok(());
        }
        for (batch, first) in members
            .chunks(LOOKUP_BATCH)
            .zip((0..).step_by(LOOKUP_BATCH))
        {
            let mut bytes =
                Vec::with_capacity(batch.iter().map(|member| HASH_BYTES + member.len()).sum());
            for member in batch {
                bytes.extend_from_slice(&hash_prefix(hash48(member)));
                bytes.extend_from_slice(member);
            }
            let mut keys = Vec::with_capacity(batch.len());
            let mut rest = &bytes[..];
            for (member, position) in batch.iter().zip(first..) {
                let (key, later) = rest.split_at(HASH_BYTES + member.len());
                keys.push((key, position));
                rest = later;
            }
            keys.sort_unstable();
            self.get_all(Tree::MAIN, &keys, found)?;
        }
        Ok(())
    }

    /// Whether an index of this many members is built in hash order, leaf by leaf.
    pub(in crate::keyspace) fn fills_in_bulk(members: usize, level: u16) -> bool {
        level >= BULK_LEVEL && members as u64 > SMALL_MEMBERS_MAX
    }

    /// Fills an empty index with members and their values. A repeated member is stored once.
    pub(crate) fn fill_members<'m>(
        &mut self,
        members: impl ExactSizeIterator<Item = (&'m [u8], impl AsRef<[u8]>)>,
        level: u16,
    ) -> Result<(), Failure> {
        assert_eq!(self.len(Tree::MAIN), 0, "the index is empty");
        if !Self::fills_in_bulk(members.len(), level) {
            for (member, value) in members {
                self.put_member(member, value.as_ref())?;
            }
            return Ok(());
        }
        let mut sorted: Vec<_> = members
            .map(|(member, value)| ((hash48(member), member), value))
            .collect();
        sorted.sort_by_key(|(key, _)| *key);
        sorted.dedup_by_key(|(key, _)| *key);
        self.set_attributes(HASHED);
        let entries = sorted
            .into_iter()
            .map(|((hash, member), value)| (concat(&hash_prefix(hash), member), value));
        self.append_all(Tree::MAIN, entries)
    }

    /// Removes distinct members, all of which must exist.
    pub(in crate::keyspace) fn remove_members(
        &mut self,
        members: &[Bytes],
        level: u16,
    ) -> Result<(), Failure> {
        if level < BULK_LEVEL || self.is_small() {
            for member in members {
                self.remove_member(member)?.ok_or_else(damaged)?;
            }
            return Ok(());
        }
        let mut sorted: Vec<_> = members
            .iter()
            .map(|member| (hash48(member), member))
            .collect();
        sorted.sort_unstable();
        // Chunks bound the memory of the keys.
        for chunk in sorted.chunks(4096) {
            let keys: Vec<_> = chunk
                .iter()
                .map(|(hash, member)| concat(&hash_prefix(*hash), member))
                .collect();
            self.remove_all(Tree::MAIN, &keys)?;
        }
        Ok(())
    }

    /// The first bytes and the length of the value of `member`.
    pub(crate) fn member_head(&self, member: &[u8]) -> Result<Option<(Bytes, usize)>, Failure> {
        match self.is_small() {
            true => Ok(self
                .member(member)?
                .map(|value| (value.clone(), value.len()))),
            false => self.head(Tree::MAIN, &hashed(member)),
        }
    }

    /// The rank of `member` in the index.
    pub(crate) fn member_rank(&self, member: &[u8]) -> Result<Option<u64>, Failure> {
        if self.is_small() {
            return self.position(Tree::MAIN, member);
        }
        let rank = |_| self.rank(Tree::MAIN, &hashed(member));
        self.member(member)?.map(rank).transpose()
    }

    /// Sets `member` and returns its old value.
    pub(crate) fn put_member(
        &mut self,
        member: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, Failure> {
        if !self.is_small() {
            return self.put(Tree::MAIN, &hashed(member), value);
        }
        let mut old = None;
        match self.position(Tree::MAIN, member)? {
            Some(rank) => old = Some(self.replace(Tree::MAIN, rank, value)?),
            None => self.insert(Tree::MAIN, self.len(Tree::MAIN), member, value)?,
        }
        if self.len(Tree::MAIN) > SMALL_MEMBERS_MAX || self.page_bytes() > 0 {
            self.sort_members()?;
        }
        Ok(old)
    }

    /// Removes `member` and returns its value.
    pub(crate) fn remove_member(&mut self, member: &[u8]) -> Result<Option<Bytes>, Failure> {
        if !self.is_small() {
            return self.remove(Tree::MAIN, &hashed(member));
        }
        let Some(rank) = self.position(Tree::MAIN, member)? else {
            return Ok(None);
        };
        let old = self.entry(Tree::MAIN, rank)?.value;
        self.remove_range(Tree::MAIN, rank..rank + 1)?;
        Ok(Some(old))
    }

    /// The member at `rank` of the index, which must exist. Its value is not loaded.
    pub(crate) fn member_at(&self, rank: u64) -> Result<Bytes, Failure> {
        self.without_hash(self.key(Tree::MAIN, rank)?)
    }

    /// The members with these ranks in the index, as far as they exist.
    pub(crate) fn members(
        &self,
        ranks: Range<u64>,
    ) -> impl Iterator<Item = Result<Entry, Failure>> {
        self.entries(Tree::MAIN, ranks, false).map(|entry| {
            let Entry { key, value } = entry?;
            let key = self.without_hash(key)?;
            Ok(Entry { key, value })
        })
    }

    /// The same members, each with the first bytes of its value.
    pub(crate) fn member_heads(
        &self,
        ranks: Range<u64>,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), Failure>> {
        self.entries(Tree::MAIN, ranks, false).map_rows(|row| {
            let head = Bytes::copy_from_slice(row.value_head());
            Ok((self.without_hash(row.load_key()?)?, head))
        })
    }

    /// The member in a key of the index.
    #[inline]
    pub(crate) fn member_in<'k>(&self, key: &'k [u8]) -> Result<&'k [u8], Failure> {
        let start = if self.is_small() { 0 } else { HASH_BYTES };
        key.get(start..).ok_or_else(damaged)
    }

    /// One step of a scan: the ranks of about `count` members from `cursor` on, and the next cursor,
    /// 0 at the end. Members with equal hashes share a step, and a small index comes whole.
    pub(crate) fn scan_step(&self, cursor: u64, count: u64) -> Result<(Range<u64>, u64), Failure> {
        let len = self.len(Tree::MAIN);
        if self.is_small() {
            return Ok((0..len, 0));
        }
        let rank_of = |hash: u64| match hash.to_be_bytes() {
            [0, 0, prefix @ ..] => self.rank(Tree::MAIN, &prefix),
            _ => Ok(len),
        };
        let start = rank_of(cursor)?;
        let last = start.saturating_add(count.max(1) - 1);
        if last >= len {
            return Ok((start..len, 0));
        }
        let next = hash48(&self.member_at(last)?) + 1;
        let end = rank_of(next)?;
        Ok((start..end, if end == len { 0 } else { next }))
    }

    /// Converts a small index to hash order.
    pub(crate) fn sort_members(&mut self) -> Result<(), Failure> {
        let entries: Vec<Entry> = self.members(0..u64::MAX).collect::<Result<_, _>>()?;
        self.remove_range(Tree::MAIN, 0..u64::MAX)?;
        self.set_attributes(HASHED);
        for Entry { key, value } in entries {
            self.put(Tree::MAIN, &hashed(&key), &value)?;
        }
        Ok(())
    }

    fn without_hash(&self, mut key: Bytes) -> Result<Bytes, Failure> {
        if !self.is_small() {
            key.try_get_uint(HASH_BYTES).map_err(|_| damaged())?;
        }
        Ok(key)
    }
}

fn hashed(member: &[u8]) -> SmallVec<u8, 128> {
    concat(&hash_prefix(hash48(member)), member)
}

fn hash_prefix(hash: u64) -> [u8; HASH_BYTES] {
    let [_, _, prefix @ ..] = hash.to_be_bytes();
    prefix
}
