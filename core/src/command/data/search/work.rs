//! Finds the commands that give work to an index.

use crate::command::table::columns::Family;
use crate::command::{Group, Role, Spec, unwrapped};
use crate::keyspace::{Db, Failure, Kind, View};
use crate::search::catalog::Catalog;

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
