//! More writes than the cluster can apply, on the leader and on a follower.
//!
//! While clients time out and reconnect, the status must name the overload. Once they have left, their
//! backlog must be dropped instead of executed. The same load from patient clients is never refused.
//! Neither load causes an election.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use kvd::config::Values;
use kvd::env::{Net, Random};
use kvd::metrics::status::Health;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::clients::succeed;
use crate::net::Wires;
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, client_addr, name, say};

const VOTERS: usize = 3;
const CLIENTS: usize = 100;

/// An entry has room for about eight copies of the value.
const HEAVY_WRITE: [&str; 4] = ["COPY", "big", "copy", "REPLACE"];
const VALUE_BYTES: usize = 1_000_000;

/// Each member takes this long for a batch of entries. The clients then bring several times the work
/// that fits.
const APPLY_TIME: Duration = Duration::from_millis(400);

const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Long enough for a queue to count as overloaded.
const STORM_TIME: Duration = Duration::from_secs(12);

/// The backlog of a storm would take several times as long to execute.
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// How long the status may still name the overload afterwards.
const RECOVERY_TIME: Duration = Duration::from_secs(10);

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let mut world = World::of_clusters(1, VOTERS, &random, wires.clone(), temp);
    world.write_timeout = Values::default().write_timeout;
    world.max_log_bytes = 1 << 30;
    world.start_all().await?;
    form_cluster(&wires, VOTERS).await?;
    let set = ["SET", "big", &"x".repeat(VALUE_BYTES)];
    succeed(&wires.at(ADMIN), &client_addr(0), &set).await?;
    for n in 0..VOTERS {
        world.delay_apply(n, APPLY_TIME);
    }

    let leader = world.leader().ok_or("no member leads")?;
    let term = world.status(leader).await?.term;
    for n in [leader, (leader + 1) % VOTERS] {
        let checked = async {
            storm(&world, n, &random).await?;
            serve_patient_clients(&world, n).await
        };
        let checked = checked.await;
        checked.map_err(|error| format!("on {}: {error}; {}", name(n), world.statuses()))?;
        world.look()?;
    }
    if world.status(leader).await?.term != term {
        return Err("the overload has caused an election".to_owned());
    }
    Ok(format!("seed={seed} faults=2"))
}

async fn storm(world: &World, n: usize, random: &Random) -> Result<(), String> {
    let net = world.wires.at(ADMIN);
    let began = Instant::now();
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let offset_us = random.next() % CLIENT_TIMEOUT.as_micros() as u64;
        let arrival = began + Duration::from_micros(offset_us);
        clients.spawn(write_impatiently(net.clone(), n, arrival));
    }
    sleep(STORM_TIME).await;
    let summary = world.status(n).await?.summary;
    if !summary.contains("is overloaded: its queue for") {
        return Err(format!("during the storm the status is '{summary}'"));
    }
    drop(clients);

    // This write waits for the closed connections' writes to its key.
    let ended = Instant::now();
    let addr = client_addr(n);
    match timeout(DRAIN_TIME, succeed(&net, &addr, &HEAVY_WRITE)).await {
        Ok(reply) => reply?,
        Err(_) => return Err("the backlog of the closed connections is executed".to_owned()),
    };
    say!("the backlog has ended after {:?}", ended.elapsed());
    loop {
        let status = world.status(n).await?;
        if status.health == Health::Healthy {
            return Ok(());
        }
        if ended.elapsed() > RECOVERY_TIME {
            return Err(format!("the status stays '{}'", status.summary));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

async fn write_impatiently(net: Arc<dyn Net>, n: usize, mut arrival: Instant) {
    let addr = client_addr(n);
    loop {
        sleep_until(arrival).await;
        arrival += CLIENT_TIMEOUT;
        // A reply, a refusal and a timeout all end the connection.
        drop(timeout(CLIENT_TIMEOUT, succeed(&net, &addr, &HEAVY_WRITE)).await);
    }
}

async fn serve_patient_clients(world: &World, n: usize) -> Result<(), String> {
    let net = world.wires.at(ADMIN);
    let addr = client_addr(n);
    let began = Instant::now();
    let clients = (0..CLIENTS).map(|_| async {
        while began.elapsed() < STORM_TIME / 2 {
            succeed(&net, &addr, &HEAVY_WRITE).await?;
        }
        Ok::<(), String>(())
    });
    let served = try_join_all(clients).await;
    served.map_err(|error| format!("a patient client fails: {error}"))?;
    say!("the patient clients are served after {:?}", began.elapsed());
    Ok(())
}
