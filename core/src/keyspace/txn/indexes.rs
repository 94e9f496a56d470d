//! Writes of the rows that hold search indexes, and the keys that the indexes have yet to follow.

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::Txn;
use crate::keyspace::collection::Edit;
use crate::keyspace::encoding::{self, Place};
use crate::keyspace::{CatalogHash, Db, Failure, Version, record};

impl Txn<'_> {
    /// Whether the selected database has search indexes, be they hidden.
    #[inline]
    #[doc(hidden)]
    pub fn is_indexed(&self) -> bool {
        self.databases.is_indexed(self.db)
    }

    /// The databases that have search indexes, be they hidden.
    pub(crate) fn indexed_databases(&self) -> impl Iterator<Item = Db> + use<> {
        let databases = self.databases;
        databases
            .in_use()
            .filter(move |db| databases.is_indexed(*db))
    }

    #[inline]
    pub(super) fn touch(&mut self, key: &[u8]) {
        if self.is_indexed() {
            self.touched.push((self.db, key.into()));
        }
    }

    #[inline]
    pub(crate) fn has_touched(&self) -> bool {
        !self.touched.is_empty()
    }

    /// The keys of indexed databases that were written or removed since the last call. A rollback
    /// does not bring them back, so they must be taken before a savepoint.
    pub(crate) fn take_touched(&mut self) -> Vec<(Db, Box<[u8]>)> {
        std::mem::take(&mut self.touched)
    }

    /// A number that no index has had.
    pub(crate) fn new_index_number(&mut self) -> u64 {
        self.new_collection_id()
    }

    /// Stores the catalog, and returns its hash. `visible` is empty, or what the digest covers of it.
    pub(crate) fn set_catalog(&mut self, catalog: Bytes, visible: &[u8]) -> CatalogHash {
        let hash: CatalogHash = Sha256::digest(&catalog).into();
        let mut head = hash.to_vec();
        if !visible.is_empty() {
            head.extend_from_slice(&Sha256::digest(visible));
        }
        self.change_catalog(Some((head.into(), catalog)));
        hash
    }

    /// Removes the catalog, whose indexes must have been discarded.
    pub(crate) fn remove_catalog(&mut self) {
        self.change_catalog(None);
    }

    fn change_catalog(&mut self, rows: Option<(Bytes, Bytes)>) {
        let space = self.space().id();
        self.databases.set_indexed(self.db, rows.is_some());
        let (head, catalog) = rows.unzip();
        self.change(encoding::catalog_head_key(space).as_slice(), head);
        self.change(encoding::catalog_key(space).as_slice(), catalog);
    }

    /// Writes the changes to the collection of an index.
    pub(crate) fn save_index(&mut self, number: u64, mut edit: Edit) {
        if !edit.changed {
            return;
        }
        // Unlike a key, an index stays while it is empty.
        edit.is_empty = false;
        let (payload, mut old) = (edit.payload(), edit.origin);
        let layout = self.write_pages(&mut edit, &mut old);
        let record = record::encode(edit.kind, Version::default(), None, None, layout, &payload);
        let key = encoding::index_key(self.space().id(), number);
        self.change(key.as_slice(), Some(record.into()));
        self.replace_pages(Place::first_of(0), old, layout, &payload);
    }

    /// Removes the collection of an index, in constant time.
    pub(crate) fn discard_index(&mut self, number: u64) -> Result<(), Failure> {
        if let Some(header) = self.view().index(number)?.finish().origin {
            self.change(
                encoding::index_key(self.space().id(), number).as_slice(),
                None,
            );
            self.discard(header);
        }
        Ok(())
    }
}
