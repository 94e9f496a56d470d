//! The writes of clients that close without their replies.

use std::time::Duration;

use futures_util::future::join_all;
use kvd::resp::Reply;
use kvd_tests::history::text;
use tokio::time::{sleep_until, timeout};

use super::findings::{Check, Finding};
use super::round::{Case, Stall, last_reply};

/// Each replaces or removes the value `first`.
const OLDER_WRITES: [&str; 8] = [
    "SET {k} older",
    "SET {k} {large}",
    "DEL {k}",
    "MSET {k}:other 1 {k} older",
    "MULTI; SET {k} older; EXEC",
    "INCR {k}:other; GET {k}; SET {k} older",
    "EVAL redis.call('set','{k}','older') 0",
    "FLUSHDB",
];

const RETRIED_WRITES: [&str; 3] = [
    "INCR {k}",
    "MULTI; INCR {k}; EXEC",
    "GET {k}; INCR {k}; INCR {k}",
];

/// A write of this size is long work, which short writes may pass.
const LARGE_BYTES: usize = 260 << 10;

/// More clients than the queue of short writes needs for an overload, but with little work.
const BURST_CLIENTS: u32 = 320;

/// A client writes a key, times out, and sets the key on a new connection to the same member.
pub(super) struct OverwriteCase<'r> {
    case: Case<'r>,
    older: &'static str,
    /// The value that the newer write has replaced.
    replaced: Reply,
}

impl<'r> OverwriteCase<'r> {
    /// `None` unless the client has abandoned a write that its member had read.
    pub(super) async fn play(case: Case<'r>) -> Result<Option<Self>, String> {
        if case.is_frozen() {
            return Ok(None);
        }
        let round = case.round;
        case.answered(&in_own_database(case, "SET {k} first"))
            .await?;
        let older = OLDER_WRITES[round.below(OLDER_WRITES.len())];
        let pipeline = in_own_database(case, older).replace("{large}", &"o".repeat(LARGE_BYTES));
        let patience = round.millis(400..1400);
        // A queue prefers newer writes just after a client has given up.
        let before_end = round.ends - patience - round.millis(0..300);
        sleep_until([round.moment(), before_end][round.below(2)]).await;
        let mut client = case.send(&pipeline).await;
        if timeout(patience, last_reply(&mut client, &pipeline))
            .await
            .is_ok()
        {
            return Ok(None);
        }
        drop(client);
        let replaced = case
            .answered(&in_own_database(case, "SET {k} newer GET"))
            .await?;
        Ok(Some(OverwriteCase {
            case,
            older,
            replaced,
        }))
    }

    pub(super) async fn judge(self, has_kept_leader: bool) -> Result<Vec<Finding>, String> {
        let case = self.case;
        let shown = |reply| text(reply).unwrap_or_else(|| "nil".to_owned());
        let stored = case.answered(&in_own_database(case, "GET {k}")).await?;
        let last = shown(&stored);
        let replaced = shown(&self.replaced);
        let story = format!(
            "after the abandoned {}, the newer SET replaced {replaced:.5}, and the key has {last:.5}",
            self.older
        );
        let mut findings = vec![case.finding(Check::WriteOrder, last == "newer", &story)];
        let may_be_dropped = !has_kept_leader
            || case.round.lacks_quorum(case.n)
            || case.round.stall == Stall::ClientPause;
        if last == "newer" && !may_be_dropped {
            findings.push(case.finding(Check::WriteKept, replaced != "first", &story));
        }
        Ok(findings)
    }
}

/// A flush must not reach the keys of other cases. A round has fewer overwrites than databases.
fn in_own_database(case: Case<'_>, pipeline: &str) -> String {
    format!("SELECT {}; {pipeline}", 1 + case.id % 15)
}

/// Throughout a long hang of the disks, clients send INCR and close.
pub(super) struct BurstCase<'r>(Case<'r>);

impl<'r> BurstCase<'r> {
    pub(super) async fn play(case: Case<'r>) -> Option<Self> {
        let round = case.round;
        if round.stall != Stall::HungDisks {
            return None;
        }
        let patience = [Duration::ZERO, round.millis(100..1000)][round.below(2)];
        let clients = (0..BURST_CLIENTS).map(|n| async move {
            sleep_until(round.begins + (round.ends - round.begins) * n / BURST_CLIENTS).await;
            let mut client = case.send("INCR {k}").await;
            drop(timeout(patience, client.receive()).await);
        });
        join_all(clients).await;
        Some(BurstCase(case))
    }

    pub(super) async fn judge(self) -> Result<Finding, String> {
        let count = self.0.answered("INCRBY {k} 0").await?;
        let story = format!("{BURST_CLIENTS} increments gave {count:?}");
        let has_all = count == Reply::Int(BURST_CLIENTS.into());
        Ok(self.0.finding(Check::WriteKept, has_all, &story))
    }
}

/// In a pause, a client gives up on a write several times, and then waits for it.
pub(super) async fn retry_in_pause(case: Case<'_>) -> Option<Finding> {
    let round = case.round;
    if round.stall != Stall::ClientPause {
        return None;
    }
    // By then the pause has reached every member.
    sleep_until(round.begins + round.millis(1000..2000)).await;
    let pipeline = RETRIED_WRITES[round.below(RETRIED_WRITES.len())];
    for _ in 0..3 {
        let mut client = case.send(pipeline).await;
        drop(timeout(round.millis(0..1000), last_reply(&mut client, pipeline)).await);
    }
    let count = case.call("INCR {k}").await?;
    let story = format!("after three abandoned tries of {pipeline}, INCR gave {count:?}");
    Some(case.finding(Check::WriteGivenUp, count == Reply::Int(1), &story))
}
