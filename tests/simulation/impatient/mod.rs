//! Clients that time out, close and reconnect during stalls.
//!
//! Each round has one stall, and many cases on every member. A case has its own keys, so its outcome
//! can be judged exactly, including the commands that its clients have abandoned.

mod findings;
mod jobs;
mod log_times;
mod round;
mod workers;
mod writes;

use std::time::Duration;

use futures_util::future::join_all;
use kvd::config::Values;
use kvd::env::Random;
use tokio::time::sleep;

use self::findings::Findings;
use self::jobs::JobCase;
use self::log_times::LogTimes;
use self::round::{Round, Stall, VOTERS, answered};
use self::writes::{BurstCase, OverwriteCase};
use crate::net::Wires;
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, name, say};

/// Abandoned commands get this long to take effect, before the outcomes are read.
const SETTLE_TIME: Duration = Duration::from_secs(2);

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let mut world = World::of_clusters(1, VOTERS, &random, wires.clone(), temp);
    // No stall outlasts the deadline of a write, and no snapshot replaces a traced entry.
    world.write_timeout = Values::default().write_timeout;
    world.max_log_bytes = 1 << 30;
    world.start_all().await?;
    form_cluster(&wires, VOTERS).await?;
    world.take_appends();
    let mut findings = Findings::default();
    for stall in Stall::ALL {
        let played = play(&mut world, stall, &random, &mut findings).await;
        played.map_err(|error| format!("{stall:?}: {error}; {}", world.statuses()))?;
    }
    let counts = findings.report()?;
    let faults = Stall::ALL.len();
    let hash = *wires.hash.lock().unwrap();
    Ok(format!(
        "seed={seed} faults={faults} hash={hash:016x} {counts}"
    ))
}

async fn play(
    world: &mut World,
    stall: Stall,
    random: &Random,
    findings: &mut Findings,
) -> Result<(), String> {
    // The members' engines differ, and only one fetches ahead.
    let chosen = random.next() as usize % VOTERS;
    let net = world.wires.at(ADMIN);
    if world.leader() != Some(chosen) {
        answered(
            &net,
            chosen,
            &format!("RAFT.TRANSFER_LEADER {}", name(chosen)),
        )
        .await?;
    }
    answered(&net, chosen, "FLUSHALL").await?;
    let leader = world.leader().ok_or("no member leads")?;
    let term_before = highest_term(world);
    let round = &Round::new(stall, leader, net, random.clone());
    say!("{stall:?}, while {} leads", name(leader));

    let on_members = |count| (0..count * VOTERS).map(|n| round.case(n % VOTERS));
    let (stalled, jobs, key_orders, pipelines, overwrites, retries, burst) = tokio::join!(
        round.stall(world),
        join_all(on_members(8).map(JobCase::play)),
        join_all(on_members(2).map(workers::pop_two_keys)),
        join_all(on_members(2).map(workers::push_and_remove)),
        join_all(on_members(3).map(OverwriteCase::play)),
        join_all(on_members(2).map(writes::retry_in_pause)),
        BurstCase::play(round.case(random.next() as usize % VOTERS)),
    );
    stalled?;
    sleep(SETTLE_TIME).await;
    for n in 0..VOTERS {
        round.case(n).answered("SET {k} settled").await?;
    }

    world.look()?;
    let has_kept_leader = highest_term(world) == term_before;
    let log = LogTimes::of(world.take_appends());
    for job in jobs {
        findings.extend(job?.judge(&log).await?);
    }
    for finding in key_orders.into_iter().chain(pipelines).chain(retries) {
        findings.extend(finding);
    }
    for overwrite in overwrites.into_iter().filter_map(Result::transpose) {
        findings.extend(overwrite?.judge(has_kept_leader).await?);
    }
    if let Some(burst) = burst.filter(|_| has_kept_leader) {
        findings.extend([burst.judge().await?]);
    }
    Ok(())
}

fn highest_term(world: &World) -> Option<u64> {
    (0..VOTERS)
        .filter_map(|n| world.node(n))
        .map(|node| node.status().term)
        .max()
}
