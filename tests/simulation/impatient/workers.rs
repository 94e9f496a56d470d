//! Which element a blocked worker gets.

use kvd::resp::Reply;
use kvd_tests::history::text;
use tokio::time::{sleep, sleep_until};

use super::findings::{Check, Finding};
use super::round::{Case, Stall};

/// What a worker waits for, and a pipeline that adds `job` and removes it again.
const PIPELINES: [(&str, &str); 5] = [
    ("BRPOP {k} 0", "LPUSH {k} job; LTRIM {k} 1 0"),
    (
        "BRPOP {k} 0",
        "MULTI; LPUSH {k} job; LTRIM {k} 0 0; EXEC; MULTI; LPUSH {k} next; LTRIM {k} 0 0; EXEC",
    ),
    (
        "BRPOP {k} 0",
        "EVAL redis.call('lpush',KEYS[1],'job') 1 {k}; DEL {k}",
    ),
    (
        "BRPOP {k} 0",
        "LPUSH {k} job; LMOVE {k} {k}:other LEFT LEFT",
    ),
    (
        "XREAD BLOCK 0 STREAMS {k}:s $",
        "MULTI; XADD {k}:s 1 f job; EXEC; DEL {k}:s",
    ),
];

/// `c` is never the first element of the worker's keys. `None` if the stall has failed a command.
pub(super) async fn pop_two_keys(case: Case<'_>) -> Option<Finding> {
    let round = case.round;
    let mut worker = case.send("BLPOP {k}:high {k}:low 0").await;
    let producer = case.through(round.leader);
    sleep_until(round.moment()).await;
    producer.call("RPUSH {k}:low a").await?;
    // The next entry should commit between the worker's view of `a` and its attempt.
    sleep(round.millis(0..4)).await;
    producer
        .call("LPOP {k}:low; RPUSH {k}:high b; RPUSH {k}:low c")
        .await?;
    let element = last_text(&worker.receive().await?)?;
    let story = format!("BLPOP high low got {element}, while high had b");
    Some(case.finding(Check::KeyOrder, element != "c", &story))
}

/// `None` if the stall has failed a command.
pub(super) async fn push_and_remove(case: Case<'_>) -> Option<Finding> {
    let round = case.round;
    let (wait, pipeline) = PIPELINES[round.below(PIPELINES.len())];
    let mut worker = case.send(wait).await;
    let sends_at = match round.stall {
        Stall::HungDisks | Stall::ClientPause => round.ends - round.millis(0..3000),
        _ => round.moment(),
    };
    sleep_until(sends_at).await;
    case.call(pipeline).await?;
    // A worker that was passed would otherwise wait for ever.
    case.call("LPUSH {k} late; XADD {k}:s 9 f late").await?;
    let element = last_text(&worker.receive().await?)?;
    let story = format!("{wait} got {element} after {pipeline}");
    Some(case.finding(Check::WorkerFirst, element == "job", &story))
}

fn last_text(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Array(parts) => last_text(parts.last()?),
        _ => text(reply),
    }
}
