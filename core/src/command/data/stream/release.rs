//! XNACK: gives pending entries back to their group, for any consumer to claim at once.

use super::{Answer, ids, number, open_group};
use crate::command::args::{at_least, error, integer, is_word, printable};
use crate::command::data::wait_queue::Serves;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Spec};
use crate::keyspace::Txn;
use crate::keyspace::types::stream::{Id, Stream};
use crate::level::REDIS_8_LEVEL;
use crate::resp::Reply;
use crate::result_limit::ResultSize;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([Spec::write("xnack", -7, xnack)
    .serves(Serves::ByReleasing)
    .level(REDIS_8_LEVEL)
    .access(KeyFlags::UPDATE)
    .keys(1, 1, 1)
    .flags(FAST)
    .complexity("O(log N) per id, with N pending entries")
    .about(
        "8.8.0",
        "key group (SILENT | FAIL | FATAL) IDS numids id [id ...] [RETRYCOUNT count] [FORCE]",
        "Releases pending entries, so that any consumer can claim them at once",
    )]);

/// The arguments of XNACK after the group.
pub(in crate::command) struct Release {
    pub(in crate::command) ids: Vec<Id>,
    /// What the mode does to a delivery count.
    recount: fn(u64) -> u64,
    /// The count to record instead.
    deliveries: Option<u64>,
    /// Also releases entries that are not pending.
    force: bool,
}

impl Release {
    pub(in crate::command) fn parse(mode: &[u8], mut args: &[&[u8]]) -> Result<Self, Reply> {
        let recount: fn(u64) -> u64 = match &*mode.to_ascii_uppercase() {
            b"SILENT" => |deliveries| deliveries.saturating_sub(1),
            b"FAIL" => |deliveries| deliveries,
            b"FATAL" => |_| i64::MAX as u64,
            _ => return error("ERR mode must be SILENT, FAIL, or FATAL"),
        };
        let (mut ids, mut deliveries, mut force) = (None, None, false);
        while let Some(option) = args.split_off_first() {
            if is_word(option, "FORCE") {
                force = true;
            } else if is_word(option, "IDS")
                && let Some(count) = args.split_off_first()
            {
                let count = at_least(1, count, "ERR numids must be a positive integer")?;
                let listed = args.split_off(..count as usize);
                ids = Some(listed.ok_or(Reply::error("ERR number of IDs doesn't match numids"))?);
            } else if is_word(option, "RETRYCOUNT")
                && let Some(count) = args.split_off_first()
            {
                let count = u64::try_from(integer(count)?);
                deliveries = Some(count.or(error("ERR Invalid RETRYCOUNT value, must be >= 0"))?);
            } else {
                return error(format!(
                    "ERR Unrecognized XNACK option '{}'",
                    printable(option)
                ));
            }
        }
        let ids = ids.ok_or(Reply::error("ERR syntax error, expected IDS keyword"))?;
        Ok(Release {
            ids: ids
                .iter()
                .map(|id| ids::exact(id))
                .collect::<Result<_, _>>()?,
            recount,
            deliveries,
            force,
        })
    }

    /// The delivery count of an entry after its release; `None` if it is left alone.
    pub(in crate::command) fn deliveries(
        &self,
        stream: &Stream<'_>,
        group: &[u8],
        id: Id,
    ) -> Result<Option<u64>, crate::keyspace::Failure> {
        let before = match stream.pending(group, id)? {
            Some(pending) => pending.deliveries,
            None if self.force && stream.count(id..=id)? == 1 => 0,
            None => return Ok(None),
        };
        Ok(Some(self.deliveries.unwrap_or((self.recount)(before))))
    }
}

fn xnack(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (key, group) = (call.args[1], call.args[2]);
    let (mut stream, _) = open_group(&txn.view(), key, group, "")?;
    let release = Release::parse(call.args[3], &call.args[4..])?;
    let (mut released, mut size) = (0, ResultSize::default());
    for &id in &release.ids {
        if let Some(deliveries) = release.deliveries(&stream, group, id)? {
            // Two rows repeat the group's name.
            size.add(2 * group.len())?;
            stream.release(group, id, deliveries)?;
            released += 1;
        }
    }
    let edit = stream.finish();
    size.charge(txn)?;
    txn.save(key, edit, &[])?;
    Ok(number(released))
}
