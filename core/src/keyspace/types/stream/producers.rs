//! The tokens of idempotent producers, by which XADD recognizes an entry that it has added already.
//! Redis calls a token an idempotent id.
//!
//! ```text
//! 0                           -> duration | capacity | added | duplicates
//! 1 | [producer] | token      -> id
//! 2 | [producer] | id | token -> nothing
//! 3 | id | [producer] | token -> nothing
//! ```
//!
//! A token expires `duration` after the time in its entry's id. It is absent from then on, and
//! later tokens remove its rows.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::groups::key;
use super::{Id, PRODUCERS, Stream, increment};
use crate::keyspace::Failure;
use crate::keyspace::collection::{damaged, put_varint, sized, varint};

const SETTINGS: u8 = 0;
const BY_TOKEN: u8 = 1;
const BY_PRODUCER: u8 = 2;
const BY_AGE: u8 = 3;

/// The most expired tokens that a new one removes.
const PURGED_TOKENS_MAX: u64 = 16;

/// The settings and counters of a stream's idempotent producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deduplication {
    pub(crate) duration_seconds: u64,
    /// The most tokens per producer.
    pub(crate) capacity: u64,
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
}

/// What a producer calls an entry.
#[derive(Debug, Clone, Copy)]
pub struct Token<'a> {
    pub(crate) producer: &'a [u8],
    pub(crate) name: &'a [u8],
}

/// The defaults and ranges are Redis's.
impl Default for Deduplication {
    fn default() -> Self {
        Deduplication {
            duration_seconds: 100,
            capacity: 100,
            added: 0,
            duplicates: 0,
        }
    }
}

impl Deduplication {
    pub(crate) const DURATIONS: RangeInclusive<u64> = 1..=86_400;
    pub(crate) const CAPACITIES: RangeInclusive<u64> = 1..=10_000;

    /// The least id whose token has not expired.
    fn horizon(&self, now_ms: u64) -> Id {
        Id {
            ms: (now_ms + 1).saturating_sub(self.duration_seconds * 1000),
            sequence: 0,
        }
    }
}

impl Token<'_> {
    fn lookup_key(self) -> Vec<u8> {
        [&[BY_TOKEN], &key(&[self.producer], self.name)[..]].concat()
    }

    fn index_keys(self, id: Id) -> [Vec<u8>; 2] {
        let (producer, id) = (&key(&[self.producer], &[])[..], &id.encode());
        [
            [&[BY_PRODUCER], producer, id, self.name].concat(),
            [&[BY_AGE][..], id, producer, self.name].concat(),
        ]
    }
}

impl Stream<'_> {
    /// `None` if the stream has had neither a token nor settings.
    pub(crate) fn deduplication(&self) -> Result<Option<Deduplication>, Failure> {
        let Some(value) = self.trees.get(PRODUCERS, &[SETTINGS])? else {
            return Ok(None);
        };
        let mut at = 0;
        let mut next = || varint(&value, &mut at).ok_or_else(damaged);
        Ok(Some(Deduplication {
            duration_seconds: next()?,
            capacity: next()?,
            added: next()?,
            duplicates: next()?,
        }))
    }

    pub(crate) fn put_deduplication(&mut self, new: Deduplication) -> Result<(), Failure> {
        let mut value = Vec::new();
        for number in [
            new.duration_seconds,
            new.capacity,
            new.added,
            new.duplicates,
        ] {
            put_varint(&mut value, number);
        }
        self.trees.put(PRODUCERS, &[SETTINGS], &value).map(drop)
    }

    /// The entry that was added with this token. It may have been removed since.
    pub(crate) fn added_with(&self, token: Token<'_>, now_ms: u64) -> Result<Option<Id>, Failure> {
        let horizon = self.deduplication()?.unwrap_or_default().horizon(now_ms);
        let value = self.trees.get(PRODUCERS, &token.lookup_key())?;
        let id = value.map(|value| Id::split_last(&value).map(|(_, id)| id));
        Ok(id.transpose()?.filter(|id| *id >= horizon))
    }

    /// Stores and counts a new token, and makes room for it.
    pub(crate) fn remember(
        &mut self,
        token: Token<'_>,
        id: Id,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let mut settings = self.deduplication()?.unwrap_or_default();
        settings.added = increment(settings.added);
        self.put_deduplication(settings)?;
        let expired = self.id_ranks(PRODUCERS, &[BY_AGE], ..settings.horizon(now_ms))?;
        for _ in 0..PURGED_TOKENS_MAX.min(expired.end - expired.start) {
            let row = self
                .trees
                .key(PRODUCERS, self.trees.rank(PRODUCERS, &[BY_AGE])?)?;
            let mut at = 1 + size_of::<Id>();
            let producer = sized(&row, &mut at).ok_or_else(damaged)?;
            self.forget(Token {
                producer,
                name: &row[at..],
            })?;
        }
        self.forget(token)?;
        let (prefix, ranks) = self.tokens_of(token.producer)?;
        if ranks.end - ranks.start >= settings.capacity {
            let oldest = self.trees.key(PRODUCERS, ranks.start)?;
            let name = oldest
                .get(prefix.len() + size_of::<Id>()..)
                .ok_or_else(damaged)?;
            self.forget(Token { name, ..token })?;
        }
        self.put_token(token, id)
    }

    /// Stores a token, whatever the settings.
    pub(crate) fn put_token(&mut self, token: Token<'_>, id: Id) -> Result<(), Failure> {
        self.forget(token)?;
        self.trees
            .put(PRODUCERS, &token.lookup_key(), &id.encode())?;
        token
            .index_keys(id)
            .iter()
            .try_for_each(|key| self.trees.put(PRODUCERS, key, &[]).map(drop))
    }

    pub(crate) fn forget_tokens(&mut self) -> Result<(), Failure> {
        let first = self.trees.rank(PRODUCERS, &[BY_TOKEN])?;
        self.trees
            .remove_range(PRODUCERS, first..self.trees.len(PRODUCERS))
    }

    /// The number of producers that have tokens, and the number of tokens.
    pub(crate) fn token_counts(&self, now_ms: u64) -> Result<(u64, u64), Failure> {
        let horizon = self.deduplication()?.unwrap_or_default().horizon(now_ms);
        let (mut producers, mut tokens) = (0, 0);
        for producer in self.producers()? {
            let (prefix, ranks) = self.tokens_of(&producer)?;
            let live = ranks.end - self.id_ranks(PRODUCERS, &prefix, horizon..)?.start;
            (producers, tokens) = (producers + u64::from(live > 0), tokens + live);
        }
        Ok((producers, tokens))
    }

    /// The producers that have tokens, even expired ones.
    pub(crate) fn producers(&self) -> Result<Vec<Bytes>, Failure> {
        let (mut rank, mut names) = (self.trees.rank(PRODUCERS, &[BY_PRODUCER])?, Vec::new());
        let end = self.trees.rank(PRODUCERS, &[BY_AGE])?;
        while rank < end {
            let row = self.trees.key(PRODUCERS, rank)?;
            let name = Bytes::copy_from_slice(sized(&row, &mut 1).ok_or_else(damaged)?);
            rank = self.tokens_of(&name)?.1.end;
            names.push(name);
        }
        Ok(names)
    }

    /// A producer's tokens with their ids, oldest first, even expired ones.
    pub(crate) fn tokens(&self, producer: &[u8]) -> Result<Vec<(Bytes, Id)>, Failure> {
        let (prefix, ranks) = self.tokens_of(producer)?;
        let token = |row: Bytes| {
            let (id, name) = row.get(prefix.len()..)?.split_first_chunk()?;
            Some((row.slice_ref(name), Id::decode(*id)))
        };
        let rows = self.trees.entries(PRODUCERS, ranks, false);
        rows.map(|row| token(row?.key).ok_or_else(damaged))
            .collect()
    }

    fn forget(&mut self, token: Token<'_>) -> Result<(), Failure> {
        if let Some(value) = self.trees.remove(PRODUCERS, &token.lookup_key())? {
            for key in token.index_keys(Id::split_last(&value)?.1) {
                self.trees.remove(PRODUCERS, &key)?;
            }
        }
        Ok(())
    }

    /// The key prefix and the ranks of a producer's tokens, oldest first.
    fn tokens_of(&self, producer: &[u8]) -> Result<(Vec<u8>, Range<u64>), Failure> {
        let prefix = [&[BY_PRODUCER], &key(&[producer], &[])[..]].concat();
        let ranks = self.ranks_with_prefix(PRODUCERS, prefix.clone())?;
        Ok((prefix, ranks))
    }
}
