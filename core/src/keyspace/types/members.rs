//! The member index of hashes, sets and sorted sets: a map in a collection's main tree.
//!
//! A small index keeps insertion order and is searched linearly. Once it exceeds
//! [`SMALL_MEMBERS_MAX`] or needs a page, it is sorted by `hash48 | member`. A scan cursor is then
//! a hash, so it needs no state and is valid on every node.

use std::ops::Range;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;

use crate::keyspace::collection::{Collection, Entry, Tree, concat, damaged};
use crate::keyspace::{Failure, hash48};

const SMALL_MEMBERS_MAX: u64 = 128;
const HASH_BYTES: usize = 6;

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

    /// The first bytes and the length of that value.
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

fn hashed(member: &[u8]) -> SmallVec<[u8; 128]> {
    concat(&hash48(member).to_be_bytes()[8 - HASH_BYTES..], member)
}
