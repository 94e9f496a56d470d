//! Serializes stored values. The plain encodings need no buffer, and Redis packs them as it loads.

use super::format::{self, FIELD_EXPIRY_VERSION, VERSION};
use super::{Output, Result, stream};
use crate::keyspace::collection::{Collection, Tree, damaged};
use crate::keyspace::hash::Hash;
use crate::keyspace::sorted_set::{Scored, SortedSet};
use crate::keyspace::streams::Stream;
use crate::keyspace::{Kind, View};

/// Writes the type and value of `key`, and returns the RDB version that they need; `None` if the
/// key is absent.
pub(in crate::command) fn encode(
    view: &View<'_>,
    key: &[u8],
    out: &mut Output<'_>,
) -> Result<Option<u16>> {
    match view.peek_kind(key)? {
        None | Some(Kind::String) => return Ok(string(view, key, out)?.then_some(VERSION)),
        Some(Kind::Hash) => return hash(&Hash::open(view, key)?, out).map(Some),
        Some(Kind::List) => list(&view.collection(key, Kind::List)?, out)?,
        Some(Kind::Set) => set(&view.collection(key, Kind::Set)?, out)?,
        Some(Kind::SortedSet) => sorted_set(&SortedSet::open(view, key)?, out)?,
        Some(Kind::Stream) => {
            out.raw(&[format::STREAM])?;
            stream::encode(&Stream::open(view, key)?, out)?;
        }
    }
    Ok(Some(VERSION))
}

fn string(view: &View<'_>, key: &[u8], out: &mut Output<'_>) -> Result<bool> {
    let mut written = Ok(());
    let exists = view.string(key, |value| {
        written = out.raw(&[format::STRING]).and_then(|()| out.string(value));
    })?;
    written.map(|()| exists)
}

fn list(list: &Collection<'_>, out: &mut Output<'_>) -> Result<()> {
    out.raw(&[format::LIST])?;
    out.length(list.len(Tree::MAIN))?;
    list.entries(Tree::MAIN, 0..u64::MAX, false)
        .try_for_each(|entry| out.string(&entry?.value))
}

fn set(set: &Collection<'_>, out: &mut Output<'_>) -> Result<()> {
    out.raw(&[format::SET])?;
    out.length(set.len(Tree::MAIN))?;
    set.members(0..u64::MAX)
        .try_for_each(|entry| out.string(&entry?.key))
}

fn sorted_set(set: &SortedSet<'_>, out: &mut Output<'_>) -> Result<()> {
    out.raw(&[format::SORTED_SET])?;
    out.length(set.len())?;
    set.range(0..u64::MAX, false).try_for_each(|scored| {
        let Scored { member, score } = scored?;
        out.string(&member)?;
        out.fixed(score.to_bits())
    })
}

fn hash(hash: &Hash<'_>, out: &mut Output<'_>) -> Result<u16> {
    let earliest_ms = hash.next_deadline()?;
    match earliest_ms {
        Some(earliest_ms) => {
            out.raw(&[format::EXPIRING_HASH])?;
            out.fixed(earliest_ms)?;
        }
        None => out.raw(&[format::HASH])?,
    }
    out.length(hash.len()?)?;
    for field in hash.fields(0..u64::MAX) {
        let (name, field) = field?;
        if let Some(earliest_ms) = earliest_ms {
            out.length(match field.expires_at_ms {
                Some(at_ms) => at_ms.checked_sub(earliest_ms).ok_or_else(damaged)? + 1,
                None => 0,
            })?;
        }
        out.string(&name)?;
        out.string(&field.value)?;
    }
    Ok(earliest_ms.map_or(VERSION, |_| FIELD_EXPIRY_VERSION))
}
