//! Leases: what they save ([`savings`]), and that a deposed leader has none ([`hazards`]).

mod hazards;
mod savings;

use std::time::Duration;

use kvd::env::Random;
use kvd::resp::Reply;
use tokio::time::{Instant, sleep};

use crate::clients::succeed;
use crate::net::Wires;
use crate::run::{ADMIN, EXERCISED};
use crate::world::{World, client_addr};

/// How long a healthy cluster may take to meet a condition.
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let random = Random::from_seed(seed);
    let deposed = hazards::run(&random).await?;
    savings::run(&random).await?;
    Ok(format!(
        "seed={seed} faults={deposed} {EXERCISED}deposed-leaders={deposed}"
    ))
}

fn new_world(random: &Random, nodes: usize) -> Result<World, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let wires = Wires::new(Random::from_seed(random.next()));
    Ok(World::of_clusters(1, nodes, random, wires, temp))
}

/// One call to member `n`, which must not fail.
async fn call(world: &World, n: usize, args: &[&str]) -> Result<Reply, String> {
    succeed(&world.wires.at(ADMIN), &client_addr(n), args).await
}

/// Polls until `find` has a result.
async fn until<T>(
    world: &World,
    what: &str,
    mut find: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        if let Some(found) = find().await {
            return Ok(found);
        }
        sleep(Duration::from_millis(2)).await;
    }
    Err(format!("waited in vain for {what}: {}", world.statuses()))
}

/// Waits until all members have the log of a leader that holds a lease, and returns that leader.
async fn until_leased(world: &World) -> Result<usize, String> {
    let find = async || {
        let leader = world.leader()?;
        let status = world.node(leader)?.status();
        let mut followers = status.members.iter().filter(|member| !member.leader);
        if !followers.all(|member| member.matched == Some(status.last_log)) {
            return None;
        }
        if world.is_set(leader, "raft_has_lease") {
            return Some(leader);
        }
        drop(call(world, leader, &["CONFIG", "SET", "read-level", "lease"]).await);
        sleep(Duration::from_millis(10)).await;
        None
    };
    until(world, "a lease", find).await
}
