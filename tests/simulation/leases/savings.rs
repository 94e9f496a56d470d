//! When a lease begins, what it saves, and which elections it must not delay.

use std::time::Duration;

use kvd::config::Consistency;
use kvd::env::Random;
use tokio::time::{Instant, sleep};

use super::{call, new_world, until, until_leased};
use crate::run::form_cluster;
use crate::world::{World, name};

const VOTERS: usize = 3;

const ROUND_TRIP: Duration = Duration::from_millis(20);

/// A slow sync, which is yet no hang.
const SYNC_TIME: Duration = Duration::from_millis(100);

/// A promise has at least this long to run while it is being renewed.
const PROMISE_LEFT: Duration = Duration::from_millis(250);

/// Any link has a spike now and then, so the quickest of these counts.
const ATTEMPTS: usize = 4;

pub(super) async fn run(random: &Random) -> Result<(), String> {
    let mut world = new_world(random, VOTERS)?;
    world.wires.lengthen(VOTERS, ROUND_TRIP / 2);
    world.read_level = Consistency::Linearizable;
    world.start_all().await?;
    form_cluster(&world.wires, VOTERS).await?;
    let leader = lease_after_restarts(&mut world).await?;
    let follower = (leader + 1) % VOTERS;
    let reads: [(usize, &[&str], bool); 5] = [
        (leader, &["GET", "key"], true),
        (leader, &["WATCH", "key"], true),
        (leader, &["SCAN", "0"], true),
        (leader, &["BLPOP", "key", "0.001"], false),
        (follower, &["GET", "key"], false),
    ];
    for (n, read, is_leased) in reads {
        let mut quickest = Duration::MAX;
        for _ in 0..ATTEMPTS {
            quickest = quickest.min(timed(&world, n, read).await?);
        }
        if is_leased != (quickest < ROUND_TRIP) {
            return Err(format!("{read:?} took {quickest:?} on {}", name(n)));
        }
    }
    read_beside_writes(&world, leader).await?;
    transfer(&world).await?;
    world.look()?;
    for n in 0..VOTERS {
        world.crash(n).await;
    }
    restart_without_leases(random).await
}

/// Followers that have restarted make their first promises without an election. Returns the leader.
async fn lease_after_restarts(world: &mut World) -> Result<usize, String> {
    let leader = until(world, "a leader", async || world.leader()).await?;
    for n in (0..VOTERS).filter(|n| *n != leader) {
        world.crash(n).await;
        world.start(n).await?;
        let read = async || call(world, n, &["GET", "key"]).await.ok();
        until(world, "a read on the restarted follower", read).await?;
    }
    until_leased(world).await
}

async fn timed(world: &World, n: usize, args: &[&str]) -> Result<Duration, String> {
    let began = Instant::now();
    call(world, n, args).await?;
    Ok(began.elapsed())
}

/// A read does not wait for the uncommitted write of another client, not even one to its key.
async fn read_beside_writes(world: &World, leader: usize) -> Result<(), String> {
    for n in 0..VOTERS {
        world.delay_syncs(n, SYNC_TIME);
    }
    let mut quickest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        let read = async {
            sleep(ROUND_TRIP).await;
            timed(world, leader, &["GET", "key"]).await
        };
        let (written, time) = tokio::join!(call(world, leader, &["INCR", "key"]), read);
        written?;
        quickest = quickest.min(time?);
    }
    world.heal();
    if quickest >= ROUND_TRIP {
        return Err(format!("a read beside a write took {quickest:?}"));
    }
    Ok(())
}

/// A transfer does not wait for the promises to run out, and the successor gets a lease.
async fn transfer(world: &World) -> Result<(), String> {
    let mut quickest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        let leader = until_leased(world).await?;
        let transfer = ["RAFT.TRANSFER_LEADER", &name((leader + 1) % VOTERS)];
        quickest = quickest.min(timed(world, leader, &transfer).await?);
    }
    if quickest >= PROMISE_LEFT {
        return Err(format!("a transfer took {quickest:?}"));
    }
    Ok(())
}

/// In a cluster that has never had a lease, a restarted voter holds back no vote.
async fn restart_without_leases(random: &Random) -> Result<(), String> {
    let mut world = new_world(random, VOTERS)?;
    world.read_level = Consistency::Linearizable;
    let timeouts = (0..VOTERS).map(|n| (n, Duration::from_millis(25 + 10 * n as u64)));
    world.election_timeouts = timeouts.collect();
    world.start_all().await?;
    form_cluster(&world.wires, VOTERS).await?;
    let mut quickest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        for n in 0..VOTERS {
            world.crash(n).await;
        }
        let began = Instant::now();
        world.start_all().await?;
        let write = async || call(&world, world.leader()?, &["INCR", "key"]).await.ok();
        until(&world, "a write after the restart", write).await?;
        quickest = quickest.min(began.elapsed());
    }
    if quickest >= PROMISE_LEFT {
        return Err(format!("an election without leases took {quickest:?}"));
    }
    world.look()
}
