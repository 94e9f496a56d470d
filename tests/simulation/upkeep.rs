//! The rules of time of checkpoints, purges and the write throttle, with the default size of the log.

use std::time::Duration;

use futures_util::future::try_join_all;
use kvd::config::Values;
use kvd::env::Random;
use kvd::resp::Reply;
use kvd_tests::request;
use tokio::time::{Instant, sleep};

use crate::clients::{Client, succeed};
use crate::net::Wires;
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, client_addr, name, say};

const VOTERS: usize = 3;

/// The members whose engine is durable.
const DURABLE: [usize; 2] = [0, 1];

const IDLE_CHECKPOINT_TIME: Duration = Duration::from_secs(2);

/// Longer than any timer that could cause a checkpoint.
const LIGHT_LOAD_TIME: Duration = Duration::from_secs(70);

/// A member is down for this long, while many checkpoints run.
const RESTART_TIME: Duration = Duration::from_secs(20);

/// The time of each of a slow engine's jobs. Its checkpoints then take about 8 MiB each.
const ENGINE_TIME: Duration = Duration::from_secs(2);
const BUDGET_BYTES: usize = 64 << 20;

/// The writers that close their connection without waiting, and what they write.
const CLOSING_WRITERS: usize = 1000;
const VALUE_BYTES: usize = 200_000;

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let mut world = World::of_clusters(1, VOTERS, &random, wires.clone(), temp);
    world.write_timeout = Values::default().write_timeout;
    world.max_log_bytes = Values::default().max_log_bytes;
    world.maxmemory = BUDGET_BYTES;
    world.start_all().await?;
    form_cluster(&wires, VOTERS).await?;
    let checked = async {
        checkpoint_only_when_idle(&world).await?;
        restart_without_snapshot(&mut world).await?;
        ignore_one_slow_engine(&world).await?;
        keep_delayed_writes_of_closed_connections(&world).await
    };
    let checked = checked.await;
    checked.map_err(|error| format!("{error}; {}", world.statuses()))?;
    Ok(format!("seed={seed} faults=4"))
}

fn info(world: &World, n: usize, field: &str) -> f64 {
    let node = world.node(n).expect("it runs");
    let mut fields = node.backend_info().into_iter().chain(node.raft_info());
    let (_, value) = fields.find(|(name, _)| name == field).expect("it exists");
    value.parse().expect("it is a number")
}

async fn set(world: &World, n: usize, key: &str, bytes: usize) -> Result<Reply, String> {
    let command = ["SET", key, &"x".repeat(bytes)];
    succeed(&world.wires.at(ADMIN), &client_addr(n), &command).await
}

async fn lead(world: &World, n: usize) -> Result<(), String> {
    let deadline = Instant::now() + Duration::from_secs(30);
    while world.leader() != Some(n) {
        let transfer = ["RAFT.TRANSFER_LEADER", &name(n)];
        let result = succeed(&world.wires.at(ADMIN), &client_addr(n), &transfer).await;
        if Instant::now() > deadline {
            return Err(format!("{} does not lead: {result:?}", name(n)));
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn checkpoint_only_when_idle(world: &World) -> Result<(), String> {
    let durable = || DURABLE.map(|n| info(world, n, "backend_durable_index"));
    set(world, 0, "light", 10).await?;
    sleep(Duration::from_secs(1)).await;
    set(world, 0, "light", 10).await?;
    let before = durable();
    let began = Instant::now();
    while began.elapsed() < LIGHT_LOAD_TIME {
        sleep(Duration::from_millis(500)).await;
        set(world, 0, "light", 10).await?;
    }
    if durable() != before {
        return Err("a light load has caused a checkpoint".to_owned());
    }
    sleep(IDLE_CHECKPOINT_TIME).await;
    let behind = DURABLE.map(|n| info(world, n, "backend_durable_behind"));
    if behind != [0.0; 2] {
        return Err(format!("idle members have no checkpoint: {behind:?}"));
    }
    Ok(())
}

/// The member that catches it up was a follower while it was down.
async fn restart_without_snapshot(world: &mut World) -> Result<(), String> {
    lead(world, 0).await?;
    world.crash(2).await;
    let began = Instant::now();
    while began.elapsed() < RESTART_TIME {
        set(world, 0, "hot", VALUE_BYTES).await?;
        sleep(Duration::from_millis(40)).await;
    }
    if info(world, 1, "backend_durable_behind") > 100.0 {
        return Err("rewriting one key has caused no checkpoint".to_owned());
    }
    world.crash(0).await;
    world.start(2).await?;
    lead(world, 1).await?;
    world.start(0).await?;
    set(world, 1, "hot", 1).await?;
    let last = info(world, 1, "raft_applied_index");
    sleep(Duration::from_secs(10)).await;
    if info(world, 2, "raft_applied_index") < last {
        return Err("the restarted member has not caught up".to_owned());
    }
    if info(world, 2, "raft_snapshots_installed") > 0.0 {
        return Err("the restarted member has needed a snapshot".to_owned());
    }
    if DURABLE
        .iter()
        .any(|n| info(world, *n, "raft_purged_index") < last - 20.0)
    {
        return Err("the log is kept although every member has it".to_owned());
    }
    world.look()
}

async fn ignore_one_slow_engine(world: &World) -> Result<(), String> {
    lead(world, 0).await?;
    let mut times = Vec::new();
    for engine_time in [Duration::ZERO, ENGINE_TIME] {
        world.delay_engine(1, engine_time);
        let began = Instant::now();
        for key in 0..200 {
            set(world, 0, &format!("key:{key}"), VALUE_BYTES).await?;
        }
        times.push(began.elapsed());
    }
    let has_waited = info(world, 1, "backend_throttled_seconds") > 0.0;
    world.heal();
    sleep(Duration::from_secs(10)).await;
    if !has_waited || times[1] > times[0] * 3 / 2 {
        return Err(format!("writes beside a slow follower took {times:?}"));
    }
    Ok(())
}

/// The writes of closed connections queue for many seconds, as they would in an overload.
async fn keep_delayed_writes_of_closed_connections(world: &World) -> Result<(), String> {
    lead(world, 0).await?;
    let net = world.wires.at(ADMIN);
    succeed(&net, &client_addr(0), &["FLUSHALL"]).await?;
    world.delay_engine(0, ENGINE_TIME);
    let value = "x".repeat(VALUE_BYTES);
    let writers = (0..CLOSING_WRITERS).map(async |n| {
        sleep(Duration::from_millis(12) * n as u32).await;
        let mut client = Client::connect(&net, &client_addr(n % 2)).await?;
        client
            .send(&request(&["SET", &n.to_string(), &value]))
            .await?;
        sleep(Duration::from_secs(1)).await;
        Some(())
    });
    try_join_all(writers.map(async |writer| writer.await.ok_or("a writer cannot send"))).await?;
    let throttled = info(world, 0, "backend_throttled_seconds");
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let keys = succeed(&net, &client_addr(0), &["DBSIZE"]).await;
        if keys == Ok(Reply::Int(CLOSING_WRITERS as i64)) {
            break;
        }
        if Instant::now() > deadline {
            return Err(format!("delayed writes were dropped: {keys:?} are there"));
        }
        sleep(Duration::from_millis(500)).await;
    }
    say!("writes were delayed for {throttled} s");
    if throttled < 5.0 {
        return Err(format!("writes were delayed for only {throttled} s"));
    }
    Ok(())
}
