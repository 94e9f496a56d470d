//! Rebuilds an index of an older format beside it, and swaps the new one in.
//!
//! The old index answers meanwhile, and writes go to both. The refill takes the old index's documents
//! in their order, so it scans no other keys. A database refills one index at a time, to spare the disk.

use super::arguments::shown;
use super::catalog::{Catalog, Definition};
use super::index::{DOCUMENTS, Index, Summary, terms};
use super::schema::Format;
use super::upkeep::{DOCUMENT_WORK, DOCUMENTS_PER_ROUND, STEP_WORK, reconcile_key};
use crate::keyspace::{Failure, Txn, View};
use crate::work::uncounted;

/// The second format stores the position of each word twice, in one or two bytes.
const BYTES_PER_POSITION: u64 = 3;

/// A refill that runs, or is the next of its database.
#[derive(Debug, Clone)]
pub struct PendingRefill {
    /// The name of the index, shortened for a message.
    pub name: String,
    pub has_begun: bool,
    /// An estimate of the pages that it has yet to write.
    pub bytes_left: u64,
}

impl PendingRefill {
    pub(super) fn read(view: &View<'_>, definition: &Definition) -> Result<Self, Failure> {
        let old = Index::open(view, definition.number)?;
        let bytes = old.page_bytes() + BYTES_PER_POSITION * old.counters.total_length;
        let documents = old.len(DOCUMENTS);
        let copied = match &definition.refill {
            Some(refill) => Index::open(view, refill.number)?.len(DOCUMENTS),
            None => 0,
        };
        Ok(PendingRefill {
            name: shown(&definition.name),
            has_begun: definition.refill.is_some(),
            bytes_left: bytes.div_ceil(documents.max(1)) * documents.saturating_sub(copied),
        })
    }
}

/// The index whose refill takes the next step.
pub(super) fn next(catalog: &Catalog, level: u16) -> Option<&Definition> {
    let is_old = |index: &&Definition| {
        index.schema.format == Format::First
            && Format::at_level(level) == Format::Second
            && !index.is_filling
    };
    catalog
        .visible()
        .filter(is_old)
        .min_by_key(|index| index.refill.is_none())
}

pub(super) fn step(txn: &mut Txn<'_>, mut definition: Definition) -> Result<(), Failure> {
    let (old_number, has_begun) = (definition.number, definition.refill.is_some());
    let refill = definition
        .refill
        .take()
        .unwrap_or_else(|| definition.new_refill(txn.new_index_number()));
    let view = txn.view().timeless();
    let (old, mut new) = (
        Index::open(&view, old_number)?,
        Index::open(&view, refill.number)?,
    );
    let (work, is_complete) = uncounted(|| copy_some(&view, &old, &mut new, &refill))?;
    new.counters.failures = old.counters.failures;
    new.counters.last_failure = old.counters.last_failure;
    txn.save_index(refill.number, new.finish());
    txn.count_indexing(work);
    if is_complete {
        txn.discard_index(old_number)?;
        definition.number = refill.number;
        definition.schema = refill.schema;
    } else if has_begun {
        return Ok(());
    } else {
        definition.refill = Some(refill);
    }
    let mut catalog = Catalog::edit(txn)?;
    if let Some(at) = catalog.position(&definition.name) {
        catalog.indexes[at] = definition;
    }
    catalog.write(txn);
    Ok(())
}

/// Returns the work, and whether no document is left. The cursor is a number of the old index.
fn copy_some(
    view: &View<'_>,
    old: &Index<'_>,
    new: &mut Index<'_>,
    refill: &Definition,
) -> Result<(usize, bool), Failure> {
    let mut work = 0;
    loop {
        let first = old
            .ranks(DOCUMENTS, &terms::number_bytes(new.counters.fill_cursor))?
            .start;
        let mut documents = Vec::new();
        old.scan(
            DOCUMENTS,
            first..first + DOCUMENTS_PER_ROUND as u64,
            |number, row| {
                documents.push((
                    terms::number_at(number, 0)?,
                    Summary::decode(&row.value()?)?.key.to_vec(),
                ));
                Ok::<_, Failure>(())
            },
        )?;
        if documents.is_empty() {
            return Ok((work, true));
        }
        for (number, key) in view.reading_ahead(&documents, |view, (_, key)| view.peek_kind(key)) {
            if work >= STEP_WORK {
                return Ok((work, false));
            }
            work += match new.number_of(key)? {
                Some(_) => DOCUMENT_WORK,
                None => reconcile_key(new, refill, view, key)?,
            };
            new.counters.fill_cursor = number + 1;
        }
    }
}

/// Discards the refill of an index that is altered or dropped. The caller stores `definition`.
pub(super) fn abandon(txn: &mut Txn<'_>, definition: &mut Definition) -> Result<(), Failure> {
    definition
        .refill
        .take()
        .map_or(Ok(()), |refill| txn.discard_index(refill.number))
}

/// Gives the space of all running refills back. A later step begins them again.
pub(super) fn discard_all(txn: &mut Txn<'_>) -> Result<(), Failure> {
    for db in txn.indexed_databases() {
        txn.in_database(db, |txn| {
            let mut catalog = Catalog::edit(txn)?;
            for definition in &mut catalog.indexes {
                abandon(txn, definition)?;
            }
            catalog.write(txn);
            Ok::<_, Failure>(())
        })?;
    }
    Ok(())
}
