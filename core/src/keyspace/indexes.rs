//! Reads of the rows that hold a database's search indexes. `search` gives them their meaning.
//!
//! A space has a catalog, and a collection for each index. They are not keys, but they go with the
//! space: FLUSHDB drops them, and SWAPDB takes them along.
//!
//! Every write to an indexed database needs the catalog, which can be large. A short head holds its
//! hash, under which the parsed catalog is cached, and then the digest of the visible definitions.

use bytes::Bytes;

use super::collection::Collection;
use super::encoding::{self, Place};
use super::{Failure, Kind, View, record};
use crate::storage::Flow;

/// The SHA-256 of a catalog.
pub(crate) type CatalogHash = [u8; 32];

/// A stored key whose first deadline, of the key or of a field, has come.
pub(crate) struct DueKey {
    pub(crate) key: Box<[u8]>,
    pub(crate) first_ms: u64,
    /// When all of it has expired.
    pub(crate) gone_at_ms: u64,
}

impl<'a> View<'a> {
    /// `None` if the database has no catalog.
    pub(crate) fn catalog_hash(&self) -> Result<Option<CatalogHash>, Failure> {
        let (mut hash, key) = (None, encoding::catalog_head_key(self.state().epoch));
        self.read().get(key.as_slice(), &mut |head| {
            hash = head.first_chunk().copied()
        })?;
        Ok(hash)
    }

    /// `None` if the database has no visible index.
    pub(super) fn definitions_digest(&self) -> Result<Option<[u8; 32]>, Failure> {
        let (mut digest, key) = (None, encoding::catalog_head_key(self.state().epoch));
        self.read().get(key.as_slice(), &mut |head| {
            digest = head
                .get(size_of::<CatalogHash>()..)
                .and_then(|rest| rest.try_into().ok());
        })?;
        Ok(digest)
    }

    /// The catalog, which must exist.
    pub(crate) fn catalog(&self) -> Result<Bytes, Failure> {
        let (mut catalog, key) = (None, encoding::catalog_key(self.state().epoch));
        self.read().get(key.as_slice(), &mut |bytes| {
            catalog = Some(Bytes::copy_from_slice(bytes));
        })?;
        catalog.ok_or_else(|| Failure::corrupt("the catalog of indexes is missing"))
    }

    /// Opens the collection of an index. It is empty if it was never saved.
    pub(crate) fn index(&self, number: u64) -> Result<Collection<'a>, Failure> {
        let (mut opened, key) = (None, encoding::index_key(self.state().epoch, number));
        self.read().get(key.as_slice(), &mut |bytes| {
            let decoded = record::decode(bytes).map_err(Failure::from);
            opened =
                Some(decoded.and_then(|(header, payload)| {
                    Collection::decode(self.source(), &header, payload)
                }));
        })?;
        opened.unwrap_or_else(|| Ok(Collection::empty(self.source(), Kind::Hash)))
    }

    /// Visits the records from `cursor` on, expired or not, with their types and sizes, until `visit`
    /// returns `false`. Returns the cursor to go on from; `None` at the end.
    pub(crate) fn records_from(
        &self,
        cursor: u64,
        mut visit: impl FnMut(&[u8], Kind, usize) -> bool,
    ) -> Result<Option<u64>, Failure> {
        let (mut next, mut last, mut goes_on) = (None, None, true);
        let end = Place::first_of(encoding::SLOTS);
        self.stored_records(Place(cursor), end, &mut |place, key, header, payload| {
            // A cursor cannot tell the keys of one place apart.
            if !goes_on && last != Some(place) {
                next = Some(place.0);
                return Flow::Stop;
            }
            last = Some(place);
            goes_on &= visit(key, header.meta.kind, payload.len());
            Flow::Continue
        })?;
        Ok(next)
    }

    /// The cursor of [`Self::records_from`] that visits `key` next.
    pub(crate) fn cursor_of(key: &[u8]) -> u64 {
        Place::of(key).0
    }
}

/// The share of the keys, from 0 to 1, that precede a cursor if they are spread evenly.
pub(crate) fn share_before(cursor: u64) -> f64 {
    cursor as f64 / Place::first_of(encoding::SLOTS).0 as f64
}
