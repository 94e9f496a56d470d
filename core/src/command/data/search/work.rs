//! Bounds the indexing work of an entry: by an estimate before the append, and by the count at apply.
//!
//! The estimate spares most new documents a deferral and a second trip through the log.

use crate::command::table::columns::Family;
use crate::command::{Group, Role, Spec, unwrapped};
use crate::keyspace::{Db, Failure, Kind, View};
use crate::search::catalog::Catalog;

/// While there are indexes, an entry ends after this many [`indexed_bytes`]. So much text
/// is about an entry's work, so few commands are deferred and logged again.
pub const INDEXED_BYTES_MAX: usize = 64 << 10;

/// A short request may change or remove a long document, so each counts as at least this many bytes.
const DOCUMENT_BYTES_MIN: usize = 512;

/// How many bytes of hashes and JSON documents an index may have to process for a request of
/// `arguments` arguments and `bytes` bytes.
#[inline]
pub fn indexed_bytes(spec: &Spec, arguments: usize, bytes: usize) -> usize {
    match spec.family() {
        _ if !spec.is_write() => 0,
        Family::Hash | Family::Json | Family::Scripting => bytes.max(DOCUMENT_BYTES_MIN),
        Family::Released(Group::Generic) => bytes.max(DOCUMENT_BYTES_MIN * (arguments - 1)),
        _ if spec.is(Role::Once) => bytes.max(DOCUMENT_BYTES_MIN),
        _ => 0,
    }
}

/// Whether a command may give work to an index of the database `db`. Such a command is deferred
/// once its entry has done its work, so the answer is replicated behaviour.
pub fn may_index(spec: &Spec, args: &[&[u8]], db: Db, view: &View<'_>) -> Result<bool, Failure> {
    let (spec, args) = unwrapped(spec, args);
    if !spec.is_write() || !spec.accepts(args.len()) {
        return Ok(false);
    }
    if spec.is(Role::ChangeIndex) {
        return Ok(true);
    }
    let may_create = matches!(
        spec.family(),
        Family::Hash | Family::Json | Family::Released(Group::Generic)
    );
    let view = view.select(db)?;
    let catalog = Catalog::read(&view)?;
    for key in spec.keys_of(args).filter(|key| catalog.covers(key)) {
        if may_create || matches!(view.peek_kind(key)?, Some(Kind::Hash | Kind::Json)) {
            return Ok(true);
        }
    }
    Ok(false)
}
