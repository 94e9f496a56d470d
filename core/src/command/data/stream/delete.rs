//! XDELEX and XACKDEL: delete entries with regard to the consumer groups.

use super::{Answer, ids};
use crate::command::args::{at_least, is_word, syntax_error};
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::stream::Stream;
use crate::level::REDIS_8_LEVEL;
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::write("xdelex", -5, |call, txn| delete(call, txn, None))
        .level(REDIS_8_LEVEL)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(G log N) per id, with N entries and G groups")
        .about("8.2.0",
            "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            "Deletes entries; DELREF also from all pending lists, ACKED only if no group needs them",
        ),
    Spec::write("xackdel", -6, |call, txn| delete(call, txn, Some(call.args[2])))
        .level(REDIS_8_LEVEL)
        .access(KeyFlags::UPDATE_AND_TRIM)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(G log N) per id, with N entries and G groups")
        .about("8.2.0",
            "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
            "Acknowledges entries, and deletes them as XDELEX does",
        ),
]);

// The replies for one id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// How removing an entry treats the consumer groups.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// It stays pending.
    #[default]
    KeepReferences,
    /// It is acknowledged in every group.
    DeleteReferences,
    /// It is removed only if every group has read and acknowledged it.
    OnlyAcknowledged,
}

impl Policy {
    pub(super) fn from_option(arg: &[u8]) -> Option<Self> {
        [
            ("KEEPREF", Self::KeepReferences),
            ("DELREF", Self::DeleteReferences),
            ("ACKED", Self::OnlyAcknowledged),
        ]
        .into_iter()
        .find_map(|(word, policy)| is_word(arg, word).then_some(policy))
    }
}

/// The ids stay unparsed, because Redis does not check them for an absent key.
fn parse<'a>(mut args: &'a [&'a [u8]]) -> Result<(Policy, &'a [&'a [u8]]), Reply> {
    let (mut policy, mut ids) = (None, None);
    while let Some(option) = args.split_off_first() {
        if policy.is_none() && Policy::from_option(option).is_some() {
            policy = Policy::from_option(option);
        } else if is_word(option, "IDS")
            && let Some(count) = args.split_off_first()
        {
            let count = at_least(1, count, "ERR Number of IDs must be a positive integer")?;
            ids = Some(args.split_off(..count as usize).ok_or(Reply::error(
                "ERR The `numids` parameter must match the number of arguments",
            ))?);
        } else {
            return Err(syntax_error());
        }
    }
    let ids = ids.ok_or(Reply::error("ERR IDS option is required"))?;
    Ok((policy.unwrap_or_default(), ids))
}

/// With a group, only its pending entries are deleted.
fn delete(call: &Call<'_>, txn: &mut Txn<'_>, group: Option<&[u8]>) -> Answer {
    let key = call.args[1];
    let mut stream = Stream::open(&txn.view(), key)?;
    let (policy, ids) = parse(&call.args[2 + usize::from(group.is_some())..])?;
    let exists = match group {
        Some(group) => stream.group(group)?.is_some(),
        None => stream.exists(),
    };
    if !exists {
        return Ok(vec![Reply::Int(NOT_FOUND); ids.len()].into());
    }
    let references = (policy != Policy::KeepReferences).then(|| stream.references());
    let (references, len) = (references.transpose()?, stream.len());
    let mut outcomes = Vec::with_capacity(ids.len());
    for id in ids {
        let id = ids::exact(id)?;
        let was_pending = group.map(|group| stream.remove_pending(group, id));
        let was_pending = was_pending.transpose()?;
        outcomes.push(Reply::Int(match (policy, &references) {
            _ if was_pending == Some(false) => NOT_FOUND,
            (Policy::OnlyAcknowledged, Some(references)) if references.include(&stream, id)? => {
                STILL_NEEDED
            }
            (_, references) => {
                if let (Policy::DeleteReferences, Some(references)) = (policy, references) {
                    references.remove(&mut stream, id)?;
                }
                match stream.delete(id)? || was_pending == Some(true) {
                    true => DELETED,
                    false => NOT_FOUND,
                }
            }
        }));
    }
    let event = (stream.len() < len).then_some("xdel");
    txn.save(key, stream.finish(), event.as_slice())?;
    Ok(outcomes.into())
}
