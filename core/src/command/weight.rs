//! What is known of a command's work before it runs: an estimate for the proposer, and whether it is
//! light for apply.

use super::data::search::may_index;
use super::table::columns::Family;
use super::{Flags, Group, Spec, unwrapped};
use crate::keyspace::{Db, Failure, Kind, View};
use crate::level::PAGED_VALUES_LEVEL;

/// The most bytes of a light command's arguments and of the values that it may go through.
const LIGHT_BYTES_MAX: u64 = 16 << 10;

/// About the work of indexing one byte of text.
const INDEXED_BYTE_WORK: u64 = 128;

/// A short request may change or remove a long document, so each counts as at least this many bytes.
const DOCUMENT_BYTES_MIN: usize = 512;

/// The column for what a write's work grows with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Weight {
    Request,
    /// Also with a document, which an index may have to follow.
    Document,
    /// The same for each argument.
    Documents,
}

impl Weight {
    pub(crate) const fn usual_in(family: Family) -> Weight {
        match family {
            Family::Hash | Family::Json | Family::Scripting => Weight::Document,
            Family::Released(Group::Generic) => Weight::Documents,
            _ => Weight::Request,
        }
    }
}

impl Spec {
    pub(crate) const fn weight(mut self, weight: Weight) -> Spec {
        self.flags.traits.weight = weight;
        self
    }

    /// The likely work of a request beyond its own bytes, while there are indexes. It only spares
    /// commands a deferral and a second trip through the log, so it is no replicated behaviour.
    #[doc(hidden)]
    pub fn estimated_work(&self, args: &[&[u8]]) -> u64 {
        let documents = match self.flags.traits.weight {
            Weight::Document if self.is_write() => 1,
            Weight::Documents if self.is_write() => args.len() - 1,
            _ => return 0,
        };
        let bytes: usize = args.iter().map(|arg| arg.len() + 8).sum();
        INDEXED_BYTE_WORK * bytes.max(documents * DOCUMENT_BYTES_MIN) as u64
    }
}

/// Whether a command in the database `db` may run in an entry that has done its work. The answer is
/// replicated behaviour. A wrong yes does little harm, since light commands have a bound too.
pub fn is_light(spec: &Spec, args: &[&[u8]], db: Db, view: &View<'_>) -> Result<bool, Failure> {
    let (spec, args) = unwrapped(spec, args);
    if !spec.accepts(args.len()) {
        return Ok(true);
    }
    if spec.has(Flags::INTERPRETED) || !spec.is_cheap(args.len()) {
        return Ok(false);
    }
    let uses_few_elements = spec.has(Flags::FAST) || spec.has(Flags::BLOCKING);
    let database = view.select(db)?;
    let mut bytes: u64 = args.iter().map(|arg| arg.len() as u64).sum();
    let uses_only_records = view.level() >= PAGED_VALUES_LEVEL
        && spec.has(Flags::FAST)
        && spec.family() == Family::Released(Group::Generic);
    for key in spec.keys_of(args) {
        if uses_only_records && database.has_pages(key)? {
            continue;
        }
        let is_whole = |kind| !uses_few_elements || matches!(kind, Kind::String | Kind::Json);
        if bytes <= LIGHT_BYTES_MAX && database.peek_kind(key)?.is_some_and(is_whole) {
            bytes += database.value_bytes(key)?.unwrap_or(0);
        }
    }
    Ok(bytes <= LIGHT_BYTES_MAX && !may_index(spec, args, db, view)?)
}
