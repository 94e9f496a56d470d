//! Reads that execute only while their work is small. In apply, the outcome is replicated behaviour.

use super::{Call, Spec, run_read, too_long};
use crate::keyspace::{Txn, View};
use crate::resp::Reply;
use crate::storage;
use crate::work::{self, LOGGED_READ_WORK};

/// The work of a few hundred elements, which takes about as long as a change of thread.
const BRIEF_READ_WORK: u64 = 8 << 10;

/// Tries a costly read on a thread that must stay responsive. `None` if it fails or is not brief.
pub fn try_brief_read(
    spec: &Spec,
    call: &Call<'_>,
    view: &View<'_>,
) -> storage::Result<Option<Reply>> {
    let call = Call {
        room: call.room.min(BRIEF_READ_WORK as usize),
        ..*call
    };
    let ended = work::stopping_above(BRIEF_READ_WORK, || run_read(spec, &call, view));
    Ok(ended.ok().transpose()?.filter(|reply| !reply.is_error()))
}

/// The work so far of one read, or of a transaction without writes.
#[derive(Default)]
pub struct BoundedRead {
    units: u64,
}

impl BoundedRead {
    /// Runs the next command by `execute`. Returns `None` if the work exceeds [`LOGGED_READ_WORK`].
    pub fn run<E>(
        &mut self,
        call: &Call<'_>,
        txn: &mut Txn<'_>,
        execute: impl FnOnce(&Call<'_>, &mut Txn<'_>) -> Result<Reply, E>,
    ) -> Result<Option<Reply>, E> {
        let left = LOGGED_READ_WORK - self.units;
        let call = Call {
            room: left as usize,
            ..*call
        };
        let measured = work::stopping_above(left, || txn.uncharged(|txn| execute(&call, txn)));
        if let Ok((reply, units)) = measured {
            let reply = reply?;
            // Short replies count no work of their own, but a transaction can have many.
            let units = units.max(reply.bytes() as u64);
            if units <= left && !(reply.is_error() && reply == too_long()) {
                self.units += units;
                txn.spend(units);
                return Ok(Some(reply));
            }
        }
        // Members may have stopped at different points, so all charge the limit.
        txn.spend(left);
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_client::{TestClient, words};
    use crate::command::{INLINE_RANGE_BYTES_MAX, lookup, run_write};
    use crate::level::STEPS_LEVEL;

    /// The work that a read is charged, if it stays in its entry.
    fn work_in_entry(client: &mut TestClient, line: &str) -> Option<u64> {
        let args = words(line);
        let spec = lookup(&args).unwrap();
        let mut read = BoundedRead::default();
        let reply = client.transact(|txn| {
            read.run(&Call::new(&args, 0), txn, |call, txn| {
                run_write(spec, call, txn)
            })
        });
        reply.unwrap().map(|_| read.units)
    }

    /// A log must replay alike, so these figures can change only with a feature level.
    #[test]
    fn the_bound_and_the_work_of_reads_are_those_of_level_12() {
        assert_eq!(LOGGED_READ_WORK, 262_144);
        assert_eq!(INLINE_RANGE_BYTES_MAX, 131_072);
        let mut client = TestClient::at_level(STEPS_LEVEL);
        client.fill("RPUSH l", 1000, |n| n.to_string());
        client.fill("SADD s", 1000, |n| format!("member{n}"));
        client.run("HSET h f v");
        client.run("JSON.SET j $ [[1],[2]]");
        let lines = [
            "HGETALL h",
            "LRANGE l 0 -1",
            "SORT_RO l LIMIT 0 1",
            "SSCAN s 0 MATCH *7 COUNT 100",
            "SRANDMEMBER s -10",
            "JSON.GET j $..*",
        ];
        let expected = [122, 60_162, 65_264, 4391, 1689, 53].map(Some);
        assert_eq!(lines.map(|line| work_in_entry(&mut client, line)), expected);
        client.reload_from_snapshot();
        assert_eq!(lines.map(|line| work_in_entry(&mut client, line)), expected);
    }

    #[test]
    fn a_costly_read_is_brief_only_on_little_data() {
        let mut client = TestClient::at_level(STEPS_LEVEL);
        client.fill("SADD few", 10, |n| n.to_string());
        client.fill("SADD many", 2000, |n| n.to_string());
        client.fill("PFADD dense", 5000, |n| n.to_string());
        for (line, is_brief) in [
            ("PFCOUNT dense", true),
            ("SINTER few many", true),
            ("SINTERCARD 1 many", false),
            ("SRANDMEMBER few -9999", false),
        ] {
            let args = words(line);
            let tried = client.transact(|txn| {
                try_brief_read(lookup(&args).unwrap(), &Call::new(&args, 0), &txn.view())
            });
            assert_eq!(tried.unwrap(), is_brief.then(|| client.run(line)), "{line}");
        }
    }

    #[test]
    fn a_read_with_a_short_reply_stops_near_the_limit() {
        let mut client = TestClient::new();
        client.fill("SADD s", 60_000, |n| format!("member{n}"));
        client.run("COPY s t");
        for line in [
            "SINTERCARD 2 s t",
            "SDIFF s t",
            "ZINTERCARD 2 s t",
            "SSCAN s 0 MATCH x COUNT 99999",
        ] {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let spec = lookup(&args).unwrap();
            let mut counted = 0;
            let reply = client.transact(|txn| {
                BoundedRead::default().run(&Call::new(&args, 0), txn, |call, txn| {
                    let (reply, units) = txn.uncharged(|txn| run_write(spec, call, txn));
                    counted = units;
                    txn.spend(units);
                    reply
                })
            });
            assert_eq!(reply.unwrap(), None, "{line}");
            assert!(counted < 2 * LOGGED_READ_WORK, "{line}: {counted}");
        }
    }
}
