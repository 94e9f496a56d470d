//! Sorted sets.
//!
//! The member index maps a member to its score, and a second tree holds `score | member`. A stored
//! score is eight bytes that sort as the numbers do. It is never NaN, and -0 is stored as 0.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::keyspace::collection::{Collection, Edit, Entry, Tree, concat, damaged};
use crate::keyspace::{Failure, Kind, View};
use crate::level::BULK_LEVEL;

const BY_SCORE: Tree = Tree(1);
const SIGN: u64 = 1 << 63;

/// An open sorted set. Ranks count from the lowest score.
pub(crate) struct SortedSet<'a> {
    collection: Collection<'a>,
}

/// A member with its score.
#[derive(Debug, Clone)]
pub(crate) struct Scored {
    pub(crate) member: Bytes,
    pub(crate) score: f64,
}

/// A boundary just before or just after everything that equals a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Boundary<T> {
    Before(T),
    After(T),
}

impl<'a> SortedSet<'a> {
    /// Opens the sorted set at `key`, or an empty one if the key is absent. Fails with `WrongType`.
    pub(crate) fn open(view: &View<'a>, key: &[u8]) -> Result<Self, Failure> {
        view.collection(key, Kind::SortedSet).map(Self::new)
    }

    /// Wraps a collection, which must be a sorted set.
    pub(crate) fn new(collection: Collection<'a>) -> Self {
        assert_eq!(collection.kind(), Kind::SortedSet);
        SortedSet { collection }
    }

    /// The member index. [`decode_score`] reads its values.
    pub(crate) fn index(&self) -> &Collection<'a> {
        &self.collection
    }

    pub(crate) fn len(&self) -> u64 {
        self.collection.len(Tree::MAIN)
    }

    pub(crate) fn score(&self, member: &[u8]) -> Result<Option<f64>, Failure> {
        self.collection
            .member(member)?
            .as_deref()
            .map(decode_score)
            .transpose()
    }

    /// The rank that `member` has, or would have, with this score.
    pub(crate) fn rank(&self, member: &[u8], score: f64) -> Result<u64, Failure> {
        self.collection
            .rank(BY_SCORE, &concat(&encode_score(score), member))
    }

    /// The number of members below a boundary between scores.
    pub(crate) fn score_rank(&self, boundary: Boundary<f64>) -> Result<u64, Failure> {
        let prefix = match boundary {
            Boundary::Before(score) => ordered_bits(score),
            Boundary::After(score) => ordered_bits(score) + 1,
        };
        self.collection.rank(BY_SCORE, &prefix.to_be_bytes())
    }

    /// The number of members below a boundary between names. As in Redis, the result is meaningful
    /// only if the order by score is also the order by name.
    pub(crate) fn lex_rank(&self, boundary: Boundary<&[u8]>) -> Result<u64, Failure> {
        let name = match boundary {
            Boundary::Before(name) => name,
            Boundary::After(name) => &[name, &[0]].concat(),
        };
        // A binary search, until the remaining members share a score and one descent suffices.
        let (mut start, mut end) = (0, self.len());
        while start < end {
            let score = self.at(start)?.score;
            if score == self.at(end - 1)?.score {
                return Ok(self.rank(name, score)?.clamp(start, end));
            }
            let middle = start.midpoint(end);
            if self.at(middle)?.member < name {
                start = middle + 1;
            } else {
                end = middle;
            }
        }
        Ok(start)
    }

    /// The member at `rank`, which must exist.
    pub(crate) fn at(&self, rank: u64) -> Result<Scored, Failure> {
        decode(self.collection.entry(BY_SCORE, rank)?)
    }

    /// The members with these ranks, as far as they exist. `reverse` starts with the last one.
    pub(crate) fn range(
        &self,
        ranks: Range<u64>,
        reverse: bool,
    ) -> impl Iterator<Item = Result<Scored, Failure>> {
        self.collection
            .entries(BY_SCORE, ranks, reverse)
            .map(|entry| decode(entry?))
    }

    /// As [`Self::range`], but lends each member and its score to `visit`.
    pub(crate) fn for_each<E: From<Failure>>(
        &self,
        ranks: Range<u64>,
        reverse: bool,
        mut visit: impl FnMut(&[u8], f64) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut rows = self.collection.entries(BY_SCORE, ranks, reverse);
        while let Some(row) = rows.next_row()? {
            let key = row.key()?;
            let score = decode_score(&key)?;
            visit(&key[size_of::<f64>()..], score)?;
        }
        Ok(())
    }

    /// Sets the score of `member` and returns the old one. An equal score is not a change.
    pub(crate) fn set(&mut self, member: &[u8], score: f64) -> Result<Option<f64>, Failure> {
        let stored = encode_score(score);
        let old = self.collection.put_member(member, &stored)?;
        if old.as_deref() != Some(&stored) {
            if let Some(old) = &old {
                self.unlink(old, member)?;
            }
            self.collection
                .put(BY_SCORE, &concat(&stored, member), b"")?;
        }
        old.as_deref().map(decode_score).transpose()
    }

    /// Fills an empty set. A repeated member keeps its last score.
    pub(crate) fn fill(&mut self, members: &[Scored], level: u16) -> Result<(), Failure> {
        if Collection::fills_in_bulk(members.len(), level) {
            let stored = members
                .iter()
                .map(|scored| (&scored.member[..], encode_score(scored.score)));
            self.collection.fill_members(stored.clone(), level)?;
            if self.len() == members.len() as u64 {
                let mut sorted: Vec<_> = stored
                    .map(|(member, score)| (u64::from_be_bytes(score), member))
                    .collect();
                sorted.sort_unstable();
                let entries = sorted
                    .into_iter()
                    .map(|(score, member)| (concat(&score.to_be_bytes(), member), b""));
                return self.collection.append_all(BY_SCORE, entries);
            }
            self.collection = self.collection.replacement();
        }
        for scored in members {
            self.set(&scored.member, scored.score)?;
        }
        Ok(())
    }

    /// Removes `member` and returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> Result<bool, Failure> {
        let old = self.collection.remove_member(member)?;
        if let Some(old) = &old {
            self.unlink(old, member)?;
        }
        Ok(old.is_some())
    }

    /// Removes the members with these ranks, which must exist. Each may rewrite a page of the
    /// index, so the caller limits their number.
    pub(crate) fn remove_range(&mut self, ranks: Range<u64>, level: u16) -> Result<(), Failure> {
        // The iterator borrows the collection, so members are read in batches of about this size.
        let batch_bytes = if level >= BULK_LEVEL {
            16 << 20
        } else {
            64 << 10
        };
        let mut next = ranks.start;
        while next < ranks.end {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for scored in self.range(next..ranks.end, false) {
                let member = scored?.member;
                bytes += member.len();
                batch.push(member);
                if bytes >= batch_bytes {
                    break;
                }
            }
            if batch.is_empty() {
                return Err(damaged());
            }
            next += batch.len() as u64;
            self.collection.remove_members(&batch, level)?;
        }
        self.collection.remove_range(BY_SCORE, ranks)
    }

    pub(crate) fn finish(self) -> Edit {
        self.collection.finish()
    }

    fn unlink(&mut self, stored_score: &[u8], member: &[u8]) -> Result<(), Failure> {
        let removed = self
            .collection
            .remove(BY_SCORE, &concat(stored_score, member))?;
        removed.map(drop).ok_or_else(damaged)
    }
}

/// An integer that sorts as `score` does, which must not be NaN.
pub(crate) fn ordered_bits(score: f64) -> u64 {
    assert!(!score.is_nan(), "a score is a number");
    if score < 0.0 {
        !score.to_bits()
    } else {
        score.to_bits() | SIGN
    }
}

fn encode_score(score: f64) -> [u8; 8] {
    ordered_bits(score).to_be_bytes()
}

/// The score at the start of `stored`.
#[inline]
pub(crate) fn decode_score(mut stored: &[u8]) -> Result<f64, Failure> {
    let bits = stored.try_get_u64().map_err(|_| damaged())?;
    let score = f64::from_bits(if bits & SIGN == 0 { !bits } else { bits ^ SIGN });
    if score.is_nan() {
        Err(damaged())
    } else {
        Ok(score)
    }
}

#[inline]
fn decode(Entry { mut key, .. }: Entry) -> Result<Scored, Failure> {
    let score = decode_score(&key)?;
    key.advance(size_of::<f64>());
    Ok(Scored { member: key, score })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_scores_sort_as_numbers() {
        let scores = [
            f64::NEG_INFINITY,
            f64::MIN,
            -1.5,
            -5e-324,
            0.0,
            5e-324,
            1.0,
            f64::INFINITY,
        ];
        let stored = scores.map(encode_score);
        assert!(stored.is_sorted_by(|a, b| a < b));
        assert_eq!(stored.map(|bytes| decode_score(&bytes).unwrap()), scores);
        assert_eq!(encode_score(-0.0), encode_score(0.0));
        assert_eq!(encode_score(1.0), [0xbf, 0xf0, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn short_and_nan_scores_are_damage() {
        assert!(decode_score(&[0x80; 7]).is_err());
        assert!(decode_score(&[0xff; 8]).is_err());
    }
}
