//! The digest of the logical contents, which is equal on all members at one log index.

use std::ops::ControlFlow;

use sha2::{Digest, Sha256};

use super::collection::{Collection, Tree};
use super::deferred_records::{DeferredRecord, DeferredRecords};
use super::encoding::Place;
use super::record::Header;
use super::types::pieces::ValuePieces;
use super::{Db, Failure, Kind, View};
use crate::level::FITTED_PAGES_LEVEL;
use crate::storage::{Flow, continue_if};

/// The records and pages that one stop of the scan serves. It changes the work that a digest counts.
const DEFERRED_BYTES_MAX: u64 = 1 << 20;

impl View<'_> {
    /// SHA-256, truncated to 20 bytes, over the keys of all databases in stored order (key, type,
    /// expiry and value), the definitions of their indexes, and the cluster's metadata, such as the
    /// replies that are kept for ONCE.
    ///
    /// Equal contents at one replicated time give equal digests, regardless of write history and
    /// engine.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn digest(&self) -> Result<[u8; 20], Failure> {
        let mut hash = Sha256::new();
        for view in self.databases_in_use()? {
            view.digest_keys(&mut hash)?;
            if let Some(definitions) = view.definitions_digest()? {
                hash.update([view.db().number()]);
                hash.update(definitions);
            }
        }
        self.scan_systems("", &mut |name, value| {
            add(&mut hash, name.as_bytes());
            add(&mut hash, value);
            Flow::Continue
        })?;
        let mut digest = [0; 20];
        digest.copy_from_slice(&hash.finalize()[..20]);
        Ok(digest)
    }

    fn digest_keys(&self, hash: &mut Sha256) -> Result<(), Failure> {
        // Each stop of the scan counts as work, so the earlier levels stop at every value with pages.
        let deferred_bytes_max = if self.level() >= FITTED_PAGES_LEVEL {
            DEFERRED_BYTES_MAX
        } else {
            0
        };
        let mut resume_at = Some((Place::first_of(0), Vec::new()));
        while let Some((from, from_key)) = resume_at {
            let mut deferred = DeferredRecords::new();
            let mut result = Ok(());
            self.records(from, None, &mut |place, key, header, payload, live| {
                if !live || (place, key) < (from, &from_key) {
                    return Flow::Continue;
                }
                if deferred.must_take(header) {
                    return deferred.push(place, key, header, payload, deferred_bytes_max);
                }
                result = self.digest_record(hash, key, header, payload);
                continue_if(result.is_ok())
            })?;
            result?;
            for record in deferred.iter(self) {
                self.digest_record(hash, &record.key, &record.header, &record.payload)?;
            }
            resume_at = deferred.last().map(DeferredRecord::successor);
        }
        Ok(())
    }

    fn digest_record(
        &self,
        hash: &mut Sha256,
        key: &[u8],
        header: &Header,
        payload: &[u8],
    ) -> Result<(), Failure> {
        add(hash, key);
        if self.db() != Db::FIRST {
            hash.update([self.db().number()]);
        }
        hash.update(header.meta.kind.name());
        // An expiry of zero cannot exist: it would have been due at every time.
        hash.update(header.meta.expires_at_ms.unwrap_or(0).to_le_bytes());
        self.digest_value(hash, header, payload)
    }

    fn digest_value(
        &self,
        hash: &mut Sha256,
        header: &Header,
        payload: &[u8],
    ) -> Result<(), Failure> {
        if header.layout.is_inline() {
            add(hash, payload);
            return Ok(());
        }
        let Some(pieces) = ValuePieces::open(self.source(), header, payload)? else {
            return add_collection(hash, Collection::decode(self.source(), header, payload)?);
        };
        hash.update((pieces.len() as u64).to_le_bytes());
        pieces.visit(0..pieces.len(), &mut |piece| {
            hash.update(piece);
            ControlFlow::Continue(())
        })
    }
}

fn add(hash: &mut Sha256, bytes: &[u8]) {
    hash.update((bytes.len() as u64).to_le_bytes());
    hash.update(bytes);
}

fn add_collection(hash: &mut Sha256, mut collection: Collection<'_>) -> Result<(), Failure> {
    // Insertion order is not part of the contents.
    if matches!(collection.kind(), Kind::Hash | Kind::Set | Kind::SortedSet)
        && collection.is_small()
    {
        collection.sort_members()?;
    }
    add(hash, collection.attributes());
    for tree @ Tree(number) in collection.trees() {
        hash.update([number as u8]);
        hash.update(collection.len(tree).to_le_bytes());
        for entry in collection.entries(tree, 0..u64::MAX, false) {
            let entry = entry?;
            add(hash, &entry.key);
            add(hash, &entry.value);
        }
    }
    Ok(())
}
