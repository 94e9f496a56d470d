//! The stream commands that a source replicates and kvd's clients cannot send. See `replica`.

use bytes::Bytes;

use super::Args;
use crate::command::Failure;
use crate::command::args::{count, is_word, syntax_error, take};
use crate::command::data::stream::ids;
use crate::keyspace::Txn;
use crate::keyspace::types::stream::{Group, Id, Pending, Stream};
use crate::rdb::RELEASED;
use crate::resp::Reply;

/// How deleting an entry treats consumer groups, since Redis 8.2.
#[derive(Clone, Copy, Default)]
enum Policy {
    #[default]
    KeepPending,
    RemovePending,
    /// It is deleted only if every group has read and acknowledged it.
    OnlyAcknowledged,
}

#[derive(Default)]
struct Options {
    ids: Vec<Id>,
    policy: Policy,
    deliveries: Option<u64>,
    force: bool,
}

impl Options {
    fn parse(mut args: Args<'_>) -> Result<Self, Reply> {
        let mut options = Options::default();
        while let Some(option) = args.split_off_first() {
            let mut number = || count(take::<1>(&mut args)?[0]);
            match &*option.to_ascii_uppercase() {
                b"KEEPREF" => options.policy = Policy::KeepPending,
                b"DELREF" => options.policy = Policy::RemovePending,
                b"ACKED" => options.policy = Policy::OnlyAcknowledged,
                b"FORCE" => options.force = true,
                b"RETRYCOUNT" => options.deliveries = Some(number()?),
                b"IDS" => {
                    let len = number()? as usize;
                    let listed = args.split_off(..len).ok_or_else(syntax_error)?;
                    options.ids = listed
                        .iter()
                        .map(|id| ids::exact(id))
                        .collect::<Result<_, _>>()?;
                }
                _ => return Err(syntax_error()),
            }
        }
        Ok(options)
    }
}

impl Policy {
    fn delete(self, stream: &mut Stream<'_>, id: Id) -> Result<(), Failure> {
        for (name, group) in stream
            .groups()
            .collect::<Result<Vec<(Bytes, Group)>, _>>()?
        {
            match self {
                Policy::RemovePending => _ = stream.remove_pending(&name, id)?,
                Policy::OnlyAcknowledged
                    if id > group.last_delivered_id || stream.pending(&name, id)?.is_some() =>
                {
                    return Ok(());
                }
                _ => {}
            }
        }
        stream.delete(id)?;
        Ok(())
    }
}

/// Changes the stream at `key`, if it exists.
fn edit(
    key: &[u8],
    events: &[&'static str],
    txn: &mut Txn<'_>,
    change: impl FnOnce(&mut Stream<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut stream = Stream::open(&txn.view(), key)?;
    if stream.exists() {
        change(&mut stream)?;
        txn.save(key, stream.finish(), events)?;
    }
    Ok(())
}

/// Counts an entry as read. Redis 7.0 and older replicate XREADGROUP only as XCLAIM, which would leave
/// the group's lag wrong.
pub(super) fn advance_group(
    key: &[u8],
    name: &[u8],
    id: &[u8],
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let id = ids::exact(id)?;
    edit(key, &[], txn, |stream| {
        if let Some(mut group) = stream
            .group(name)?
            .filter(|group| id > group.last_delivered_id)
        {
            stream.extent()?.advance(&mut group, id);
            stream.put_group(name, group)?;
        }
        Ok(())
    })
}

/// XDELEX, or with a group XACKDEL.
pub(super) fn delete(
    key: &[u8],
    group: Option<&[u8]>,
    args: Args<'_>,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let options = Options::parse(args)?;
    edit(key, &["xdel"], txn, |stream| {
        for id in options.ids {
            if group.map_or(Ok(true), |group| stream.remove_pending(group, id))? {
                options.policy.delete(stream, id)?;
            }
        }
        Ok(())
    })
}

/// XTRIM with a policy.
pub(super) fn trim(
    key: &[u8],
    [strategy, threshold]: [&[u8]; 2],
    policy: &[u8],
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let policy = Options::parse(&[policy])?.policy;
    let (len_max, end) = match is_word(strategy, "MAXLEN") {
        true => (count(threshold)?, None),
        false => (0, Some(ids::exact(threshold)?)),
    };
    edit(key, &["xtrim"], txn, |stream| {
        let (history, mut last) = (stream.history, Id::ZERO);
        while stream.len() > len_max {
            let next = stream.range(ids::after(last), false)?.next().transpose()?;
            let Some(entry) = next.filter(|entry| end.is_none_or(|end| entry.id < end)) else {
                break;
            };
            last = entry.id;
            policy.delete(stream, last)?;
        }
        // Trimming does not count as a deletion.
        stream.history = history;
        Ok(())
    })
}

/// XNACK. See [`RELEASED`].
pub(super) fn release(
    key: &[u8],
    group: &[u8],
    mode: &[u8],
    args: Args<'_>,
    txn: &mut Txn<'_>,
) -> Result<(), Failure> {
    let options = Options::parse(args)?;
    let recount: fn(u64) -> u64 = match &*mode.to_ascii_uppercase() {
        b"SILENT" => |deliveries| deliveries.saturating_sub(1),
        b"FAIL" => |deliveries| deliveries,
        b"FATAL" => |_| i64::MAX as u64,
        _ => return Err(syntax_error().into()),
    };
    edit(key, &[], txn, |stream| {
        stream
            .group(group)?
            .ok_or(Reply::error("NOGROUP No such consumer group"))?;
        for id in options.ids {
            let before = match stream.pending(group, id)? {
                Some(pending) => pending.deliveries,
                None if options.force && stream.count(id..=id)? == 1 => 0,
                None => continue,
            };
            let deliveries = options.deliveries.unwrap_or(recount(before));
            stream.put_consumer(group, b"", RELEASED)?;
            stream.put_pending(
                group,
                &Pending {
                    id,
                    consumer: Bytes::new(),
                    delivered_ms: 0,
                    deliveries,
                },
            )?;
        }
        Ok(())
    })
}
