//! The definitions of a database's indexes.
//!
//! ```text
//! catalog  version | index...
//! index    number | status | dropped at ms | is filling | name | aliases | FT.CREATE's arguments
//!          in version 2 then: format | ready fields | the refill's number + 1, or 0
//! ```
//!
//! Version 2 is written only if an index needs it.
//! Numbers are varints. A text follows its length, and a list of texts follows its count.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::schema::{Format, Schema};
use crate::keyspace::collection::{put_sized, put_varint, sized, varint};
use crate::keyspace::{CatalogHash, DATABASES, Failure, Txn, View};
use crate::lock::Locked as _;
use crate::work;

/// Room for the current catalog of each database, and for those that older views still read.
const CACHED_MAX: usize = 2 * DATABASES;

/// Parsed catalogs, newest first. They are found by their contents, so nothing here can be stale.
static CACHE: Mutex<VecDeque<(CatalogHash, Arc<Catalog>)>> = Mutex::new(VecDeque::new());

#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    /// In the order of their creation.
    pub(super) indexes: Vec<Definition>,
}

#[derive(Debug, Clone)]
pub(crate) struct Definition {
    /// Names its collection.
    pub(super) number: u64,
    pub(crate) name: Bytes,
    pub(crate) aliases: Vec<Bytes>,
    pub(crate) schema: Arc<Schema>,
    pub(super) status: Status,
    /// It may lack documents that were written before its creation, or before FT.ALTER.
    pub(crate) is_filling: bool,
    /// While it is filling, this many of its first fields are complete.
    pub(super) ready_fields: usize,
    /// A second index in the newest format, which takes this one's place once it is complete.
    pub(super) refill: Option<Box<Definition>>,
}

impl Definition {
    /// An empty index that is yet to be filled.
    pub(super) fn new(number: u64, name: Bytes, schema: Schema) -> Self {
        Definition {
            number,
            name,
            aliases: Vec::new(),
            schema: schema.into(),
            status: Status::Visible,
            is_filling: true,
            ready_fields: 0,
            refill: None,
        }
    }

    pub(super) fn new_refill(&self, number: u64) -> Box<Definition> {
        Definition::new(number, Bytes::new(), self.schema.in_format(Format::Second)).into()
    }

    /// Whether it has all documents, with their fields up to this one.
    pub(crate) fn is_ready_for(&self, field: usize) -> bool {
        !self.is_filling || field < self.ready_fields
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Visible,
    /// Hidden since this time, but kept up to date in case it is created again.
    Dropped {
        at_ms: u64,
    },
    /// Hidden, while its documents are deleted.
    Deleting,
}

impl Catalog {
    /// Whether `key` has a prefix of some index, be it hidden.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.indexes.iter().any(|index| index.schema.covers(key))
    }

    pub(crate) fn read(view: &View<'_>) -> Result<Arc<Catalog>, Failure> {
        let Some(hash) = view.catalog_hash()? else {
            return Ok(Arc::default());
        };
        let cache = CACHE.locked();
        if let Some((_, catalog)) = cache.iter().find(|(known, _)| *known == hash) {
            return Ok(catalog.clone());
        }
        drop(cache);
        let unknown = || Failure::corrupt("the catalog of indexes has an unknown format");
        // Other members may have it cached.
        let decoded = work::uncounted(|| view.catalog().map(|bytes| Catalog::decode(&bytes)))?;
        Ok(decoded.ok_or_else(unknown)?.cache(hash))
    }

    /// A copy to change and [`write`](Self::write).
    pub(super) fn edit(txn: &Txn<'_>) -> Result<Catalog, Failure> {
        Ok(Arc::unwrap_or_clone(Catalog::read(&txn.view())?))
    }

    /// Returns the stored size.
    pub(super) fn write(self, txn: &mut Txn<'_>) -> usize {
        if self.indexes.is_empty() {
            txn.remove_catalog();
            return 0;
        }
        let (mut bytes, mut visible) = (Vec::new(), Vec::new());
        let is_extended = |index: &Definition| {
            index.schema.format != Format::First || index.ready_fields > 0 || index.refill.is_some()
        };
        let version = if self.indexes.iter().any(is_extended) {
            2
        } else {
            1
        };
        put_varint(&mut bytes, version);
        for index in &self.indexes {
            let (status, at_ms) = match index.status {
                Status::Visible => (0, 0),
                Status::Dropped { at_ms } => (1, at_ms),
                Status::Deleting => (2, 0),
            };
            for number in [index.number, status, at_ms, index.is_filling.into()] {
                put_varint(&mut bytes, number);
            }
            let start = bytes.len();
            put_sized(&mut bytes, &index.name);
            put_list(&mut bytes, &index.aliases);
            put_list(&mut bytes, &index.schema.to_args());
            if index.status == Status::Visible {
                visible.push(start..bytes.len());
            }
            if version == 2 {
                let refill = index.refill.as_ref().map_or(0, |refill| refill.number + 1);
                for number in [
                    index.schema.format as u64,
                    index.ready_fields as u64,
                    refill,
                ] {
                    put_varint(&mut bytes, number);
                }
            }
        }
        // The digest must not depend on the order of creation.
        let mut visible: Vec<&[u8]> = visible.into_iter().map(|span| &bytes[span]).collect();
        visible.sort_unstable();
        let (visible, size) = (visible.concat(), bytes.len());
        self.cache(txn.set_catalog(bytes.into(), &visible));
        size
    }

    pub(crate) fn visible(&self) -> impl Iterator<Item = &Definition> {
        self.indexes
            .iter()
            .filter(|index| index.status == Status::Visible)
    }

    /// The visible index with this name or alias.
    pub(crate) fn find(&self, name: &[u8]) -> Option<&Definition> {
        self.position(name).map(|at| &self.indexes[at])
    }

    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        self.indexes.iter().position(|index| {
            index.status == Status::Visible
                && (index.name == name || index.aliases.iter().any(|alias| alias == name))
        })
    }

    /// Whether the documents of a dropped index are still being deleted.
    pub(crate) fn is_deleting(&self) -> bool {
        self.indexes
            .iter()
            .any(|index| index.status == Status::Deleting)
    }

    fn cache(self, hash: CatalogHash) -> Arc<Catalog> {
        let catalog = Arc::new(self);
        let mut cache = CACHE.locked();
        cache.retain(|(known, _)| *known != hash);
        cache.truncate(CACHED_MAX - 1);
        cache.push_front((hash, catalog.clone()));
        catalog
    }

    fn decode(bytes: &[u8]) -> Option<Catalog> {
        let (mut indexes, at) = (Vec::new(), &mut 0);
        let version = varint(bytes, at).filter(|version| matches!(version, 1 | 2))?;
        while *at < bytes.len() {
            let index = indexes.push_mut(Definition {
                number: varint(bytes, at)?,
                status: match (varint(bytes, at)?, varint(bytes, at)?) {
                    (0, _) => Status::Visible,
                    (1, at_ms) => Status::Dropped { at_ms },
                    (2, _) => Status::Deleting,
                    _ => return None,
                },
                is_filling: varint(bytes, at)? == 1,
                name: Bytes::copy_from_slice(sized(bytes, at)?),
                aliases: list(bytes, at)?
                    .into_iter()
                    .map(Bytes::copy_from_slice)
                    .collect(),
                schema: Arc::new(Schema::parse(&list(bytes, at)?).ok()?),
                ready_fields: 0,
                refill: None,
            });
            let mut added = |default| {
                if version == 2 {
                    varint(bytes, at)
                } else {
                    Some(default)
                }
            };
            Arc::make_mut(&mut index.schema).format = match added(1)? {
                1 => Format::First,
                2 => Format::Second,
                _ => return None,
            };
            index.ready_fields = added(0)? as usize;
            index.refill = added(0)?
                .checked_sub(1)
                .map(|number| index.new_refill(number));
        }
        Some(Catalog { indexes })
    }
}

fn put_list(out: &mut Vec<u8>, texts: &[Bytes]) {
    put_varint(out, texts.len() as u64);
    for text in texts {
        put_sized(out, text);
    }
}

fn list<'b>(bytes: &'b [u8], at: &mut usize) -> Option<Vec<&'b [u8]>> {
    (0..varint(bytes, at)?).map(|_| sized(bytes, at)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_client::TestClient;

    #[test]
    fn a_catalog_that_is_not_cached_counts_as_no_work() {
        let mut client = TestClient::at_level(crate::level::WORK_LEVEL);
        client.run("FT.CREATE cold ON JSON SCHEMA $.a[?(@.n>100)].t AS t TAG");
        CACHE.locked().clear();
        let (catalog, work) = client.transact(|txn| work::measure(|| Catalog::read(&txn.view())));
        assert_eq!((catalog.unwrap().indexes.len(), work), (1, 0));
    }
}
