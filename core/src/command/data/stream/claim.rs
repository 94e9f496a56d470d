//! XCLAIM and XAUTOCLAIM: transfer pending entries to another consumer.

use super::delivery::Delivery;
use super::{Answer, ids};
use crate::command::args::{error, integer, is_word, printable, syntax_error};
use crate::command::reply::bounded_array::BoundedArray;
use crate::command::table::columns::Family;
use crate::command::table::flag_sets::FAST;
use crate::command::table::key_flags::KeyFlags;
use crate::command::{Call, Failure, Spec};
use crate::command_limit::CommandLimit;
use crate::keyspace::Txn;
use crate::keyspace::collection::damaged;
use crate::keyspace::types::stream::{Id, Pending, increment};
use crate::resp::Reply;

pub(crate) const ROWS: &[Spec] = &Family::Stream.rows([
    Spec::write("xclaim", -6, xclaim)
        .access(KeyFlags::UPDATE)
        .keys(1, 1, 1)
        .flags(FAST)
        .complexity("O(log N) per id, with N entries")
        .about(
            "5.0.0",
            "key group consumer min-idle-time id [id ...] [IDLE milliseconds] \
             [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
            "Transfers pending entries that are idle to a consumer",
        ),
    Spec::write("xautoclaim", -6, xautoclaim)
        .access(KeyFlags::TRIM)
        .keys(1, 1, 1)
        .flags(FAST)
        .check(|args| AutoClaim::parse(args).map(drop))
        .complexity("O(M log N) with N entries and a count of M")
        .about(
            "6.2.0",
            "key group consumer min-idle-time start-id [COUNT count] [JUSTID]",
            "Scans the pending entries and transfers idle ones to a consumer",
        ),
]);

/// XAUTOCLAIM's default and greatest COUNT, as in Redis.
const DEFAULT_COUNT: u64 = 100;
const COUNT_MAX: i64 = i64::MAX / 16;

/// XAUTOCLAIM visits at most this many pending entries for each that it may return.
const VISITS_PER_RESULT: u64 = 10;

/// The conditions and effects of a claim.
#[derive(Default)]
struct Claim {
    idle_ms_min: u64,
    /// The delivery time to record instead of the present.
    delivered_ms: Option<u64>,
    /// The delivery count to record instead of counting.
    deliveries: Option<u64>,
    /// Also claims entries that are not pending.
    force: bool,
    /// Returns only ids, which does not count as a delivery.
    just_id: bool,
}

enum Outcome {
    Claimed(Reply),
    /// The stream no longer has the entry, so it is no longer pending.
    Deleted,
    Skipped,
}

impl Claim {
    fn new(idle_ms_min: &[u8], command: &str) -> Result<Self, Reply> {
        Ok(Claim {
            idle_ms_min: argument(idle_ms_min, "min-idle-time", command)?.max(0) as u64,
            ..Claim::default()
        })
    }

    /// Parses the options of XCLAIM, and returns its LASTID or zero.
    fn parse_options(&mut self, args: &[&[u8]], now_ms: u64) -> Result<Id, Reply> {
        // A value that is out of range is ignored, since it may come from a client's skewed clock.
        let unsigned = |arg, what| argument(arg, what, "XCLAIM").map(|n| u64::try_from(n).ok());
        let (mut last_id, mut rest) = (Id::ZERO, args.iter());
        while let Some(option) = rest.next() {
            let unknown = || {
                Reply::error(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    printable(option)
                ))
            };
            let mut value = || rest.next().copied().ok_or_else(unknown);
            match option.to_ascii_uppercase().as_slice() {
                b"FORCE" => self.force = true,
                b"JUSTID" => self.just_id = true,
                b"IDLE" => {
                    self.delivered_ms =
                        unsigned(value()?, "IDLE option")?.and_then(|ms| now_ms.checked_sub(ms))
                }
                b"TIME" => {
                    self.delivered_ms =
                        unsigned(value()?, "TIME option")?.filter(|ms| *ms <= now_ms)
                }
                b"RETRYCOUNT" => self.deliveries = unsigned(value()?, "RETRYCOUNT option")?,
                b"LASTID" => last_id = ids::exact(value()?)?,
                _ => return Err(unknown()),
            }
        }
        Ok(last_id)
    }

    fn apply(
        &self,
        delivery: &mut Delivery<'_>,
        id: Id,
        pending: Option<Pending>,
    ) -> Result<Outcome, Failure> {
        if delivery.stream.count(id..=id)? == 0 {
            delivery.stream.remove_pending(delivery.group_name, id)?;
            return Ok(Outcome::Deleted);
        }
        let before = match pending {
            Some(pending) if pending.idle_ms(delivery.now_ms) >= self.idle_ms_min => {
                pending.deliveries
            }
            None if self.force => 1,
            _ => return Ok(Outcome::Skipped),
        };
        let (reply, counted) = match self.just_id {
            true => (id.into(), before),
            false => (
                delivery.stream.get(id)?.ok_or_else(damaged)?.into(),
                increment(before),
            ),
        };
        delivery.assign(
            id,
            self.delivered_ms.unwrap_or(delivery.now_ms),
            self.deliveries.unwrap_or(counted),
        )?;
        Ok(Outcome::Claimed(reply))
    }
}

fn argument(arg: &[u8], what: &str, command: &str) -> Result<i64, Reply> {
    integer(arg).or_else(|_| error(format!("ERR Invalid {what} argument for {command}")))
}

fn xclaim(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let (args, key) = (call.args, call.args[1]);
    let mut delivery = Delivery::open(&txn.view(), key, [args[2], args[3]], "")?;
    let mut claim = Claim::new(args[4], "XCLAIM")?;
    let ids: Vec<Id> = args[5..]
        .iter()
        .map_while(|arg| ids::exact(arg).ok())
        .collect();
    let last_id = claim.parse_options(&args[5 + ids.len()..], delivery.now_ms)?;
    delivery.group.last_delivered_id = delivery.group.last_delivered_id.max(last_id);
    let mut claimed = BoundedArray::new(call);
    for id in ids {
        let pending = delivery.stream.pending(delivery.group_name, id)?;
        if let Outcome::Claimed(reply) = claim.apply(&mut delivery, id, pending)? {
            claimed.add(reply)?;
        }
    }
    delivery.finish(false)?.save(txn, key)?;
    Ok(claimed.finish())
}

/// The arguments of XAUTOCLAIM.
struct AutoClaim {
    claim: Claim,
    start: Id,
    count: u64,
}

impl AutoClaim {
    fn parse(args: &[&[u8]]) -> Result<Self, Reply> {
        let mut claim = Claim::new(args[4], "XAUTOCLAIM")?;
        let start = *ids::range(args[5], b"+")?.start();
        let (mut count, mut rest) = (DEFAULT_COUNT, args[6..].iter());
        while let Some(option) = rest.next() {
            if is_word(option, "JUSTID") {
                claim.just_id = true;
            } else if is_word(option, "COUNT")
                && let Some(value) = rest.next()
            {
                count = match integer(value) {
                    Ok(count @ 1..=COUNT_MAX) => count as u64,
                    _ => return error("ERR COUNT must be > 0"),
                };
            } else {
                return Err(syntax_error());
            }
        }
        Ok(AutoClaim {
            claim,
            start,
            count,
        })
    }
}

fn xautoclaim(call: &Call<'_>, txn: &mut Txn<'_>) -> Answer {
    let AutoClaim {
        claim,
        start,
        mut count,
    } = AutoClaim::parse(call.args)?;
    let (key, group) = (call.args[1], call.args[2]);
    let mut delivery = Delivery::open(&txn.view(), key, [group, call.args[3]], "")?;
    let (mut claimed, mut deleted) = (BoundedArray::new(call), BoundedArray::new(call));
    let mut next = delivery
        .stream
        .pending_range(group, None, start.., false)?
        .next()
        .transpose()?;
    for _ in 0..CommandLimit::current()
        .elements()
        .min(count * VISITS_PER_RESULT)
    {
        let Some(pending) = next.take_if(|_| count > 0) else {
            break;
        };
        let id = pending.id;
        next = delivery
            .stream
            .pending_range(group, None, ids::after(id), false)?
            .next()
            .transpose()?;
        match claim.apply(&mut delivery, id, Some(pending))? {
            Outcome::Claimed(reply) => claimed.add(reply)?,
            Outcome::Deleted => deleted.add(id)?,
            Outcome::Skipped => continue,
        }
        count -= 1;
    }
    delivery.finish(false)?.save(txn, key)?;
    let cursor = next.map_or(Id::ZERO, |pending| pending.id);
    Ok(vec![cursor.into(), claimed.finish(), deleted.finish()].into())
}
