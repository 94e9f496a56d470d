//! Reads everything that belongs to a range of slots, in chunks: its records, then its ONCE tokens.

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::Outcome;
use crate::command::replicated::once;
use crate::keyspace::transfer::{Exporter, Size, Survey};
use crate::keyspace::{SlotRange, View, slot};
use crate::storage::Flow;
use crate::wire_struct;

/// One entry's part of a copy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chunk {
    /// See [`transfer`](crate::keyspace::transfer).
    pub(super) records: Bytes,
    /// System keys with their values.
    pub(super) tokens: Vec<(String, Bytes)>,
}

wire_struct!(Chunk { records, tokens });

impl Chunk {
    pub fn bytes(&self) -> usize {
        let tokens = self
            .tokens
            .iter()
            .map(|(key, value)| key.len() + value.len());
        self.records.len() + tokens.sum::<usize>()
    }
}

/// The longest start of `range` whose copy costs at most `budget`, or else its first slot, with its
/// size. That slot is measured only up to a cost of `limit`.
pub fn survey(
    view: &View<'_>,
    range: SlotRange,
    budget: u64,
    limit: u64,
) -> Outcome<(SlotRange, Size)> {
    let mut survey = Survey::new(range, budget, limit);
    let mut tokens = once::slots::tokens_in(view, &[range])?;
    tokens.sort_by_cached_key(|name| slot(name.as_bytes()));
    for name in tokens {
        let keys = once::slots::keys_of(view, &name)?;
        let bytes = keys
            .iter()
            .map(|(key, bytes)| (key.len() + bytes) as u64)
            .sum();
        if matches!(
            survey.add(slot(name.as_bytes()), Size { keys: 0, bytes }),
            Flow::Stop
        ) {
            break;
        }
    }
    Ok(survey.finish(view)?)
}

/// The source reads its copy with this, and the target the digest of what it has stored.
pub struct Copier {
    range: SlotRange,
    records: Exporter,
    /// The tokens that are left, once they have been listed.
    tokens: Option<Vec<String>>,
    /// The keys that are left of the current token.
    token_keys: std::vec::IntoIter<(String, usize)>,
    tokens_digest: u128,
}

impl Copier {
    pub fn new(range: SlotRange) -> Self {
        Copier {
            range,
            records: Exporter::new(range),
            tokens: None,
            token_keys: Vec::new().into_iter(),
            tokens_digest: 0,
        }
    }

    /// The next chunk, of about `bytes`; `None` after the last. The range must not change meanwhile.
    pub fn next(&mut self, view: &View<'_>, bytes: usize) -> Outcome<Option<Chunk>> {
        let mut chunk = Chunk {
            records: self.records.chunk(view, bytes)?.into(),
            tokens: Vec::new(),
        };
        let mut size = chunk.records.len();
        while self.records.is_done() && size < bytes {
            if let Some((key, _)) = self.token_keys.next() {
                let Some(value) = view.system(&key)? else {
                    continue;
                };
                let hash = xxh3_128_with_seed(&value, xxh3_64(key.as_bytes()));
                self.tokens_digest = self.tokens_digest.wrapping_add(hash);
                size += key.len() + value.len();
                chunk.tokens.push((key, value));
                continue;
            }
            if self.tokens.is_none() {
                self.tokens = Some(once::slots::tokens_in(view, &[self.range])?);
            }
            let Some(name) = self.tokens.as_mut().and_then(Vec::pop) else {
                break;
            };
            self.token_keys = once::slots::keys_of(view, &name)?.into_iter();
        }
        Ok((size > 0).then_some(chunk))
    }

    /// The digest of all chunks so far. It includes expired keys, since the shards' times differ.
    pub fn digest(&self) -> u128 {
        self.records.digest.wrapping_add(self.tokens_digest)
    }
}
