//! Serializes stored values. The plain encodings need no buffer, and Redis packs them as it loads.

use super::format::{FIELD_EXPIRY_VERSION, Revision, VALKEY_VERSION, VERSION};
use super::{Output, Result, document, format, stream};
use crate::keyspace::collection::{Collection, Tree, damaged};
use crate::keyspace::types::hash::Hash;
use crate::keyspace::types::sorted_set::{Scored, SortedSet};
use crate::keyspace::types::stream::Stream;
use crate::keyspace::{Kind, View};

/// Writes the type and value of `key`, and returns the RDB version that they need; `None` if the
/// key is absent.
pub(crate) fn encode(view: &View<'_>, key: &[u8], out: &mut Output<'_>) -> Result<Option<u16>> {
    let mut encoder = Encoder {
        name: None,
        dialect: Dialect::Redis,
        out,
    };
    encoder.value(view, key)
}

/// Redis and Valkey encode TTLs of hash fields differently, and neither reads the other's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Redis,
    Valkey,
}

impl Dialect {
    pub(super) fn field_expiry_version(self) -> u16 {
        match self {
            Dialect::Redis => FIELD_EXPIRY_VERSION,
            Dialect::Valkey => VALKEY_VERSION,
        }
    }
}

/// Writes one value.
pub(super) struct Encoder<'a, 'w> {
    /// The key, which a file has between the type and the value.
    pub(super) name: Option<&'a [u8]>,
    pub(super) dialect: Dialect,
    pub(super) out: &'a mut Output<'w>,
}

impl Encoder<'_, '_> {
    /// See [`encode`].
    pub(super) fn value(&mut self, view: &View<'_>, key: &[u8]) -> Result<Option<u16>> {
        match view.peek_kind(key)? {
            None | Some(Kind::String) => {
                let mut written = Ok(());
                let exists = view.string(key, |value| written = self.string(value))?;
                return written.map(|()| exists.then_some(VERSION));
            }
            Some(Kind::Json) => {
                self.begin(format::MODULE)?;
                self.out.has_documents = true;
                view.document(key, |text| document::write(text, self.out))?
                    .transpose()?;
            }
            Some(Kind::Hash) => return self.hash(&Hash::open(view, key)?).map(Some),
            Some(Kind::List) => self.list(&view.collection(key, Kind::List)?)?,
            Some(Kind::Set) => self.set(&view.collection(key, Kind::Set)?)?,
            Some(Kind::SortedSet) => self.sorted_set(&SortedSet::open(view, key)?)?,
            Some(Kind::Stream) => {
                self.begin(match self.out.revision {
                    Revision::Original => format::ORIGINAL_STREAM,
                    Revision::Producers => format::STREAM_WITH_PRODUCERS,
                    _ => format::STREAM,
                })?;
                stream::encode(&Stream::open(view, key)?, self.out)?;
            }
        }
        Ok(Some(VERSION))
    }

    pub(super) fn string(&mut self, value: &[u8]) -> Result<()> {
        self.begin(format::STRING)?;
        self.out.string(value)
    }

    fn begin(&mut self, type_number: u8) -> Result<()> {
        self.out.raw(&[type_number])?;
        self.name.map_or(Ok(()), |name| self.out.string(name))
    }

    fn list(&mut self, list: &Collection<'_>) -> Result<()> {
        self.begin(format::LIST)?;
        self.out.length(list.len(Tree::MAIN))?;
        list.entries(Tree::MAIN, 0..u64::MAX, false)
            .try_for_each(|entry| self.out.string(&entry?.value))
    }

    fn set(&mut self, set: &Collection<'_>) -> Result<()> {
        self.begin(format::SET)?;
        self.out.length(set.len(Tree::MAIN))?;
        set.members(0..u64::MAX)
            .try_for_each(|entry| self.out.string(&entry?.key))
    }

    fn sorted_set(&mut self, set: &SortedSet<'_>) -> Result<()> {
        self.begin(format::SORTED_SET)?;
        self.out.length(set.len())?;
        set.range(0..u64::MAX, false).try_for_each(|scored| {
            let Scored { member, score } = scored?;
            self.out.string(&member)?;
            self.out.fixed(score.to_bits())
        })
    }

    fn hash(&mut self, hash: &Hash<'_>) -> Result<u16> {
        let expiry = hash
            .next_deadline()?
            .map(|earliest_ms| (self.dialect, earliest_ms));
        match expiry {
            None => self.begin(format::HASH)?,
            Some((Dialect::Valkey, _)) => self.begin(format::VALKEY_EXPIRING_HASH)?,
            Some((Dialect::Redis, earliest_ms)) => {
                self.begin(format::EXPIRING_HASH)?;
                self.out.fixed(earliest_ms)?;
            }
        }
        self.out.length(hash.len()?)?;
        for field in hash.fields(0..u64::MAX) {
            let (name, field) = field?;
            if let Some((Dialect::Redis, earliest_ms)) = expiry {
                self.out.length(match field.expires_at_ms {
                    Some(at_ms) => at_ms.checked_sub(earliest_ms).ok_or_else(damaged)? + 1,
                    None => 0,
                })?;
            }
            self.out.string(&name)?;
            self.out.string(&field.value)?;
            if let Some((Dialect::Valkey, _)) = expiry {
                self.out.fixed(field.expires_at_ms.unwrap_or(u64::MAX))?;
            }
        }
        Ok(expiry.map_or(VERSION, |_| self.dialect.field_expiry_version()))
    }
}
