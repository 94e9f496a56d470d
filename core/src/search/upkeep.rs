//! Keeps the indexes equal to the documents: after writes, after expiry, and in the steps of a fill.
//!
//! An index reflects the stored records, expired or not. All of this runs at apply, so work is
//! counted and never timed, and the amounts below are replicated behaviour.

use super::catalog::{Catalog, Definition, Status};
use super::content::Content;
use super::document::{Document, Effort};
use super::index::{IDS, Index};
use super::refill::{self, PendingRefill};
use crate::keyspace::{ExpiryFloor, Failure, RecordMeta, Txn, View};
use crate::level::REFILL_CONTROL_LEVEL;
use crate::work::uncounted;

/// The work of passing a record in a scan. A unit takes about a quarter of a microsecond.
const RECORD_WORK: usize = 2;
/// The work of reading a document and finding it in an index.
pub(super) const DOCUMENT_WORK: usize = 32;
/// The work of writing one posting.
const POSTING_WORK: usize = 16;
/// This many bytes of a scanned record, or bytes or elements of a vector, count as a unit.
const BYTES_PER_WORK: usize = 256;
/// The same for a JSON document, which is parsed.
const PARSED_BYTES_PER_WORK: usize = 32;
/// The same for values that are split into terms. Each distinct term is one more unit.
const SPLIT_BYTES_PER_WORK: usize = 4;
/// This many values that a path visits count as a unit.
const VISITS_PER_WORK: usize = 8;

/// A step of a fill or of a deletion ends after this much work. Other writes wait for one step.
pub(super) const STEP_WORK: usize = 40_000;

/// An entry removes no more expired keys after this much work. It exceeds what its commands may do,
/// so that expiry keeps up. A batch of evictions has the same bound.
pub(crate) const EXPIRY_WORK: usize = 200_000;

/// The most documents that a fill takes from one scan, and a deletion from its index.
pub(super) const DOCUMENTS_PER_ROUND: usize = 64;

/// How long a dropped index can be revived. Some programs drop and create theirs at every start.
const REVIVAL_MS: u64 = 60_000;

/// Updates the indexes for the keys that were written since the last call. Returns the work.
#[inline]
pub(crate) fn follow(txn: &mut Txn<'_>) -> Result<usize, Failure> {
    if txn.has_touched() {
        follow_touched(txn)
    } else {
        Ok(0)
    }
}

fn follow_touched(txn: &mut Txn<'_>) -> Result<usize, Failure> {
    let (mut touched, mut work) = (txn.take_touched(), 0);
    touched.sort_unstable();
    touched.dedup();
    for of_database in touched.chunk_by(|left, right| left.0 == right.0) {
        txn.in_database(of_database[0].0, |txn| {
            let catalog = Catalog::read(&txn.view())?;
            let refills = catalog
                .indexes
                .iter()
                .filter_map(|index| index.refill.as_deref());
            for definition in catalog.indexes.iter().chain(refills) {
                let keys = of_database.iter().map(|(_, key)| &key[..]);
                work += uncounted(|| reconcile(txn, definition, keys))?;
            }
            Ok::<_, Failure>(())
        })?;
    }
    txn.count_indexing(work);
    Ok(work)
}

/// Makes an index agree with these keys, and returns the work.
fn reconcile<'k>(
    txn: &mut Txn<'_>,
    definition: &Definition,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<usize, Failure> {
    let mut keys = keys.filter(|key| definition.schema.covers(key)).peekable();
    if keys.peek().is_none() {
        return Ok(0);
    }
    let view = txn.view().timeless();
    let (mut index, mut work) = (Index::open(&view, definition.number)?, 0);
    for key in keys {
        work += reconcile_key(&mut index, definition, &view, key)?;
    }
    txn.save_index(definition.number, index.finish());
    Ok(work)
}

pub(super) fn reconcile_key(
    index: &mut Index<'_>,
    definition: &Definition,
    view: &View<'_>,
    key: &[u8],
) -> Result<usize, Failure> {
    // A key that is written after the drop is no longer the index's, so DD spares it.
    if definition.status == Status::Deleting {
        return index.forget(key).map(|()| DOCUMENT_WORK);
    }
    let (schema, mut work) = (&*definition.schema, DOCUMENT_WORK);
    let mut document = None;
    if let Some(content) = Content::open(view, key, schema.kind)? {
        if let Content::Json(text, _) = &content {
            work += text.len() / PARSED_BYTES_PER_WORK;
        }
        let mut effort = Effort::default();
        match Document::read(&content, schema, &mut effort)? {
            Ok(read) => document = Some(read),
            Err(unfit) => index.count_failure(key, unfit),
        }
        work += effort.terms
            + effort.split_bytes / SPLIT_BYTES_PER_WORK
            + effort.copied_bytes / BYTES_PER_WORK
            + effort.evaluator.spent() / VISITS_PER_WORK;
    }
    Ok(work + POSTING_WORK * index.update(schema, key, document.as_ref())?)
}

/// What an entry has done about expiry.
#[derive(Debug, Clone)]
pub struct Expiry {
    /// The records and fields that it has removed.
    pub removed: usize,
    /// Where the next entry resumes.
    pub floor: ExpiryFloor,
    /// It has stopped at a limit, so more may be due.
    pub is_unfinished: bool,
}

/// As [`Txn::remove_due`], but updates the indexes, and stops early if that is much work.
pub fn remove_due(txn: &mut Txn<'_>, floor: &ExpiryFloor, max: usize) -> Result<Expiry, Failure> {
    let mut work = 0;
    let (removed, floor) = txn.remove_due_while(floor, max, &mut |txn| {
        work += follow(txn)?;
        Ok(work < EXPIRY_WORK)
    })?;
    Ok(Expiry {
        removed,
        floor,
        is_unfinished: removed == max || work >= EXPIRY_WORK,
    })
}

/// What a step may do. The leader chooses by the members' disk space, and logs the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepScope {
    /// Only empty or discard a dropped index.
    Removals = 0,
    /// Also fill or refill an index.
    All = 1,
    /// Everything but a refill. From [`REFILL_CONTROL_LEVEL`] on.
    WithoutRefills = 2,
    /// Discard what the running refills have built. From [`REFILL_CONTROL_LEVEL`] on.
    DiscardRefills = 3,
}

impl StepScope {
    /// The meaning of a logged byte at a feature level.
    pub fn decode(byte: u8, level: u16) -> Self {
        match byte {
            1 => StepScope::All,
            2 if level >= REFILL_CONTROL_LEVEL => StepScope::WithoutRefills,
            3 if level >= REFILL_CONTROL_LEVEL => StepScope::DiscardRefills,
            _ => StepScope::Removals,
        }
    }

    /// Whether it fills a new or altered index.
    pub fn has_fills(self) -> bool {
        matches!(self, StepScope::All | StepScope::WithoutRefills)
    }
}

/// The work that the indexes of all databases have left.
#[derive(Debug, Default)]
pub struct IndexBacklog {
    /// The replicated time from which a dropped index needs a step.
    pub removal_ms: Option<u64>,
    pub has_fill: bool,
    /// At most one for each database.
    pub refills: Vec<PendingRefill>,
}

impl IndexBacklog {
    pub fn read(view: &View<'_>, level: u16) -> Result<Self, Failure> {
        let mut backlog = IndexBacklog::default();
        for view in view.databases_in_use()? {
            let catalog = Catalog::read(&view)?;
            let removals = catalog
                .indexes
                .iter()
                .filter_map(|index| step_ms(index, false));
            backlog.removal_ms = removals.chain(backlog.removal_ms).min();
            backlog.has_fill |= catalog.visible().any(|index| index.is_filling);
            if let Some(index) = refill::next(&catalog, level) {
                backlog.refills.push(PendingRefill::read(&view, index)?);
            }
        }
        Ok(backlog)
    }

    /// Whether a step would have work at the replicated time `now_ms`.
    pub fn needs_step(&self, scope: StepScope, now_ms: u64) -> bool {
        let has_removal = self.removal_ms.is_some_and(|at| at <= now_ms);
        match scope {
            StepScope::Removals => has_removal,
            StepScope::WithoutRefills => has_removal || self.has_fill,
            StepScope::All => has_removal || self.has_fill || !self.refills.is_empty(),
            StepScope::DiscardRefills => self.refills.iter().any(|refill| refill.has_begun),
        }
    }
}

fn step_ms(index: &Definition, may_grow: bool) -> Option<u64> {
    match index.status {
        Status::Visible => (index.is_filling && may_grow).then_some(0),
        Status::Deleting => Some(0),
        Status::Dropped { at_ms } => Some(at_ms + REVIVAL_MS),
    }
}

/// Takes one bounded step for an index that is being filled, emptied or discarded. Those alternate,
/// so that a small one does not wait for a large one.
pub(crate) fn step(txn: &mut Txn<'_>, scope: StepScope) -> Result<(), Failure> {
    if scope == StepScope::DiscardRefills {
        return refill::discard_all(txn);
    }
    let mut due = Vec::new();
    for db in txn.indexed_databases() {
        let catalog = Catalog::read(&txn.view().select(db)?)?;
        let is_due = |index: &&Definition| {
            step_ms(index, scope.has_fills()).is_some_and(|at| at <= txn.replicated_ms())
        };
        due.extend(
            catalog
                .indexes
                .iter()
                .filter(is_due)
                .chain(refill::next(&catalog, txn.level()).filter(|_| scope == StepScope::All))
                .map(|index| (db, index.clone())),
        );
    }
    let Some(chosen) = txn.seed().checked_rem(due.len() as u64) else {
        return Ok(());
    };
    let (db, mut definition) = due.swap_remove(chosen as usize);
    txn.in_database(db, |txn| match definition.status {
        Status::Dropped { .. } => discard(txn, definition.number),
        Status::Deleting => delete_documents(txn, definition.number).map(drop),
        Status::Visible if !definition.is_filling => refill::step(txn, definition),
        Status::Visible => {
            fill(txn, &mut definition)?;
            if !definition.is_filling {
                let mut catalog = Catalog::edit(txn)?;
                let is_filled = |index: &&mut Definition| index.number == definition.number;
                for index in catalog.indexes.iter_mut().filter(is_filled) {
                    index.is_filling = false;
                }
                catalog.write(txn);
            }
            Ok(())
        }
    })
}

/// Takes one step of a fill. After the last, the caller must store the changed `definition`.
///
/// Records are in the order of their hashes, so a fill passes all keys of the database.
pub(super) fn fill(txn: &mut Txn<'_>, definition: &mut Definition) -> Result<(), Failure> {
    if !definition.is_filling {
        return Ok(());
    }
    let view = txn.view().timeless();
    let (mut index, mut work) = (Index::open(&view, definition.number)?, 0);
    let (mut cursor, mut is_warm) = (Some(index.counters.fill_cursor), false);
    while let Some(from) = cursor.filter(|_| work < STEP_WORK) {
        let (schema, mut keys) = (&definition.schema, Vec::new());
        cursor = view.records_from(from, |key, kind, bytes| {
            work += RECORD_WORK + bytes / BYTES_PER_WORK;
            keys.extend((kind == schema.kind && schema.covers(key)).then(|| key.to_vec()));
            work < STEP_WORK && keys.len() < DOCUMENTS_PER_ROUND
        })?;
        if let Some(next) = cursor.filter(|_| !is_warm && work < STEP_WORK && view.can_read_ahead())
        {
            is_warm = true;
            uncounted(|| warm_records(&view, next))?;
        }
        let trial = |view: &View<'_>, key: &Vec<u8>| {
            reconcile_key(
                &mut Index::open(view, definition.number)?,
                definition,
                view,
                key,
            )
        };
        let mut last_cursor = None;
        for key in view.reading_ahead(&keys, trial) {
            let at = View::cursor_of(key);
            // Long documents can use up the step within a round.
            if work >= STEP_WORK && last_cursor.is_some_and(|last| last != at) {
                cursor = Some(at);
                break;
            }
            last_cursor = Some(at);
            work += uncounted(|| reconcile_key(&mut index, definition, &view, key))?;
        }
    }
    index.counters.fill_cursor = cursor.unwrap_or(0);
    definition.is_filling = cursor.is_some();
    txn.save_index(definition.number, index.finish());
    txn.count_indexing(work);
    Ok(())
}

/// Brings the next records into the engine's cache. The scan of a round is too short to overlap its reads.
fn warm_records(view: &View<'_>, cursor: u64) -> Result<(), Failure> {
    const BYTES: usize = 1 << 20;
    let mut total = 0;
    let passed = view.records_from(cursor, |key, _, bytes| {
        total += key.len() + bytes + size_of::<RecordMeta>();
        total < BYTES
    });
    passed.map(drop)
}

/// Takes one step of deleting the documents of a dropped index. Returns whether any are left.
pub(super) fn delete_documents(txn: &mut Txn<'_>, number: u64) -> Result<bool, Failure> {
    let mut work = 0;
    loop {
        let mut keys = Vec::new();
        Index::open(&txn.view(), number)?.scan(IDS, 0..DOCUMENTS_PER_ROUND as u64, |key, _| {
            keys.push(key.to_vec());
            Ok::<_, Failure>(())
        })?;
        if keys.is_empty() {
            return discard(txn, number).map(|()| false);
        }
        txn.view()
            .reading_ahead(&keys, |view, key| view.peek_kind(key))
            .for_each(drop);
        for key in keys {
            if work >= STEP_WORK {
                return Ok(true);
            }
            if txn.delete(&key)? {
                txn.tell("del", &key);
            }
            work += DOCUMENT_WORK + follow(txn)?;
        }
    }
}

/// Removes a hidden index for good.
pub(super) fn discard(txn: &mut Txn<'_>, number: u64) -> Result<(), Failure> {
    let mut catalog = Catalog::edit(txn)?;
    catalog.indexes.retain(|index| index.number != number);
    catalog.write(txn);
    txn.discard_index(number)
}

/// Removes the dropped indexes of all databases, so that none can be revived.
pub(crate) fn discard_dropped(txn: &mut Txn<'_>) -> Result<(), Failure> {
    for db in txn.indexed_databases() {
        txn.in_database(db, |txn| {
            let catalog = Catalog::read(&txn.view())?;
            let is_dropped = |index: &&Definition| matches!(index.status, Status::Dropped { .. });
            let mut dropped = catalog.indexes.iter().filter(is_dropped);
            dropped.try_for_each(|index| discard(txn, index.number))
        })?;
    }
    Ok(())
}

/// Whether any database has an index that clients see, or one whose documents are being deleted.
pub(crate) fn has_indexes(view: &View<'_>) -> Result<bool, Failure> {
    for view in view.databases_in_use()? {
        let catalog = Catalog::read(&view)?;
        if catalog.visible().next().is_some() || catalog.is_deleting() {
            return Ok(true);
        }
    }
    Ok(false)
}
