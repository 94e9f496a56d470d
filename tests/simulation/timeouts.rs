//! What the election timeout allows: how far apart members may be, and how slowly a successor may sync.

use std::time::Duration;

use kvd::env::Random;
use kvd::resp::Reply;
use tokio::time::{Instant, sleep};

use crate::clients::succeed;
use crate::net::Wires;
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, client_addr, name, say};

const VOTERS: usize = 3;

/// Round trips that the manual promises, each with its election timeout. `None` is the default.
const DISTANCES: [(Duration, Option<Duration>); 2] = [
    (Duration::from_millis(150), None),
    (Duration::from_millis(400), Some(Duration::from_millis(800))),
];

/// Only heartbeats keep the leader in office for this long.
const READ_TIME: Duration = Duration::from_secs(10);

/// At such a distance about every second vote is split.
const FAILOVER_TIME: Duration = Duration::from_secs(60);

const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// Longer than the default election timeout, after which openraft lets a transfer expire.
const SLOW_SYNC: Duration = Duration::from_millis(600);

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let random = Random::from_seed(seed);
    for (round_trip, election_timeout) in DISTANCES {
        say!("a round trip of {round_trip:?}");
        let mut world = new_world(&random)?;
        world.wires.lengthen(VOTERS, round_trip / 2);
        if let Some(election_timeout) = election_timeout {
            world.election_timeouts = (0..VOTERS).map(|n| (n, election_timeout)).collect();
        }
        let checked = keep_and_replace_leader(&mut world).await;
        checked.map_err(|error| format!("at {round_trip:?}: {error}; {}", world.statuses()))?;
        for n in 0..VOTERS {
            world.crash(n).await;
        }
    }
    hand_over_to_slow_successor(&mut new_world(&random)?).await?;
    Ok(format!("seed={seed} faults={}", DISTANCES.len() + 1))
}

fn new_world(random: &Random) -> Result<World, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let wires = Wires::new(Random::from_seed(random.next()));
    Ok(World::of_clusters(1, VOTERS, random, wires, temp))
}

/// Forms the cluster, which the first member leads.
async fn start(world: &mut World) -> Result<(), String> {
    world.start_all().await?;
    form_cluster(&world.wires, VOTERS).await
}

async fn keep_and_replace_leader(world: &mut World) -> Result<(), String> {
    start(world).await?;
    let net = world.wires.at(ADMIN);
    let term = world.status(0).await?.term;
    let began = Instant::now();
    while began.elapsed() < READ_TIME {
        for n in 0..VOTERS {
            succeed(&net, &client_addr(n), &["GET", "n"]).await?;
        }
    }
    for n in 0..VOTERS {
        succeed(&net, &client_addr(n), &["INCR", "n"]).await?;
    }
    if world.status(0).await?.term != term {
        return Err("there was an election".to_owned());
    }

    world.crash(0).await;
    let crashed = Instant::now();
    loop {
        match succeed(&net, &client_addr(1), &["GET", "n"]).await {
            Ok(count) if count == Reply::bulk(VOTERS.to_string()) => return world.look(),
            Ok(count) => return Err(format!("the next leader has {count:?}")),
            Err(error) if crashed.elapsed() > FAILOVER_TIME => return Err(error),
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// The old leader must not campaign against its successor when the transfer has expired.
async fn hand_over_to_slow_successor(world: &mut World) -> Result<(), String> {
    say!("a handover to a slow disk");
    // This member votes for the first candidate, and does not campaign itself.
    world.election_timeouts.insert(2, Duration::from_secs(30));
    start(world).await?;
    // A successor ignores the transfer unless it has synced the whole log within its election timeout.
    until_all_have_the_log(world).await?;
    world.delay_syncs(1, SLOW_SYNC);
    let transfer = ["RAFT.TRANSFER_LEADER", &name(1)];
    succeed(&world.wires.at(ADMIN), &client_addr(0), &transfer).await?;
    world.look()
}

async fn until_all_have_the_log(world: &World) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let status = world.node(0).ok_or("the leader is down")?.status();
        let mut followers = status.members.iter().filter(|member| !member.leader);
        if followers.all(|member| member.matched == Some(status.last_log)) {
            return Ok(());
        }
        if began.elapsed() > CATCH_UP_TIME {
            return Err(format!("a follower lags: {}", world.statuses()));
        }
        sleep(Duration::from_millis(10)).await;
    }
}
