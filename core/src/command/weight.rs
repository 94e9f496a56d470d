//! Tells light commands from heavy ones before they run.

use super::data::search::may_index;
use super::{Flags, Spec, unwrapped};
use crate::keyspace::{Db, Failure, Kind, View};

/// The most bytes of a light command's arguments and of the values that it may go through.
const LIGHT_BYTES_MAX: u64 = 16 << 10;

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
    for key in spec.keys_of(args) {
        let is_whole = |kind| !uses_few_elements || matches!(kind, Kind::String | Kind::Json);
        if bytes <= LIGHT_BYTES_MAX && database.peek_kind(key)?.is_some_and(is_whole) {
            bytes += database.value_bytes(key)?.unwrap_or(0);
        }
    }
    Ok(bytes <= LIGHT_BYTES_MAX && !may_index(spec, args, db, view)?)
}
