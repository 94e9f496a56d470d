//! One run: client and administrator workloads under faults, then the final checks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::Random;
use kvd::resp::Reply;
use kvd_tests::history::{Op, Record, keys};
use kvd_tests::workloads::cache::CLIENTS as CACHE_CLIENTS;
use kvd_tests::workloads::pipelines::CLIENTS as PIPELINE_CLIENTS;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::cache::CacheLoad;
use crate::clients::{self, Client};
use crate::collections::Collections;
use crate::net::{MONITOR, Wires};
use crate::pipelines::PipelineLoad;
use crate::world::{HAS_LEASES, MEMBERS, World, client_addr, has_leases, name, raft_addr, say};
use crate::{
    degraded, impatient, leases, liveness, overload, scripts, shards, timeouts, unchanged, upkeep,
};

const CLIENTS: usize = 4;

/// The administrator's place in the network. The clients have the following ones.
pub(crate) const ADMIN: usize = 10;

/// How long faults are injected.
const FAULT_TIME: Duration = Duration::from_secs(20);

/// How long a healed cluster may take to converge.
const HEAL_TIME: Duration = Duration::from_secs(90);

/// How often the invariants are checked.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// In a run's report, the prefix of each workload's count.
pub(crate) const EXERCISED: &str = "exercised:";

pub(crate) type Shared = Arc<tokio::sync::Mutex<World>>;

/// Sends a command to any member. A non-member is avoided, since it may be its own cluster.
pub(crate) async fn command(
    wires: &Arc<Wires>,
    random: &Random,
    outside: Option<usize>,
    args: &[&str],
) -> Option<Reply> {
    let inside: Vec<usize> = (0..MEMBERS).filter(|n| outside != Some(*n)).collect();
    let n = inside[random.next() as usize % inside.len()];
    let mut client = Client::connect(&wires.at(ADMIN), &client_addr(n)).await?;
    client.call(args).await
}

/// Removes and adds members and transfers leadership, until stopped.
async fn administer(
    world: Shared,
    wires: Arc<Wires>,
    random: Random,
    stop: Arc<AtomicBool>,
) -> Result<(), String> {
    loop {
        sleep(Duration::from_millis(300 + random.next() % 3000)).await;
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        if random.next().is_multiple_of(3) {
            let to = name(random.next() as usize % MEMBERS);
            say!("transferring leadership to {to}");
            let outside = world.lock().await.outside;
            drop(command(&wires, &random, outside, &["RAFT.TRANSFER_LEADER", &to]).await);
            continue;
        }
        let outside = world.lock().await.outside;
        let n = outside.unwrap_or(random.next() as usize % MEMBERS);
        let (name, addr) = (name(n), raft_addr(n));
        let args = match outside {
            Some(_) => vec!["JOIN", &name, &addr],
            None => vec!["LEAVE", &name],
        };
        say!("{}", args.join(" "));
        // Retry until the change completes. Another leader may have to finish it.
        loop {
            let reply = command(&wires, &random, outside, &args).await;
            say!("{}: {reply:?}", args.join(" "));
            let said = match &reply {
                Some(Reply::Ok) => break,
                Some(Reply::Error(text)) => text.to_string(),
                _ => String::new(),
            };
            // An earlier attempt succeeded, but its reply was lost.
            if said.contains("no member") {
                break;
            }
            sleep(Duration::from_millis(200)).await;
        }
        let mut world = world.lock().await;
        match outside {
            Some(_) => world.outside = None,
            None => world.renew(n).await?,
        }
    }
}

/// Waits until all members are caught up and alike.
pub(crate) async fn level(
    world: &Shared,
    wires: &Arc<Wires>,
    random: &Random,
) -> Result<(), String> {
    let deadline = Instant::now() + HEAL_TIME;
    let mut last = None;
    while Instant::now() < deadline {
        let outside = world.lock().await.outside;
        let answer = command(wires, random, outside, &["RAFT.COMPARE"]).await;
        if let Some(Reply::Array(parts)) = &answer
            && let [_, Reply::Bulk(verdict), Reply::Array(members)] = &parts[..]
        {
            if &verdict[..] == b"different" {
                return Err(format!("the members' contents differ: {members:?}"));
            }
            let expected = MEMBERS - usize::from(outside.is_some());
            if &verdict[..] == b"equal" && members.len() == expected {
                return Ok(());
            }
        }
        last = answer;
        sleep(Duration::from_millis(200)).await;
    }
    let statuses = world.lock().await.statuses();
    Err(format!(
        "the cluster did not recover: {statuses}; last: {last:?}"
    ))
}

/// Makes a cluster of the first `count` nodes.
pub(crate) async fn form_cluster(wires: &Arc<Wires>, count: usize) -> Result<(), String> {
    for n in 1..count {
        let mut first = Client::connect(&wires.at(ADMIN), &client_addr(0)).await;
        let first = first.as_mut().ok_or("node0 does not answer")?;
        let joined = first.call(&["JOIN", &name(n), &raft_addr(n)]).await;
        if joined != Some(Reply::Ok) {
            return Err(format!("JOIN {}: {joined:?}", name(n)));
        }
    }
    Ok(())
}

/// Unless a random fault has done so, cuts the power of a member whose engine keeps deltas through that.
async fn crash_with_deltas(world: &tokio::sync::Mutex<World>) -> Result<(), String> {
    let until = Instant::now() + FAULT_TIME;
    while Instant::now() < until {
        let mut world = world.lock().await;
        if world.crashes_with_deltas > 0 {
            break;
        }
        world.heal();
        world.start_all().await?;
        if let Some(n) = world.member_with_deltas() {
            world.crash(n).await;
        }
        drop(world);
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn live(seed: u64, scenario: Scenario) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let has_long_links = scenario == Scenario::Pipelines && !seed.is_multiple_of(4);
    if has_long_links {
        wires.lengthen(MEMBERS, Duration::from_millis(10 + random.next() % 15));
    }
    let mut world = World::new(&random, wires.clone(), temp);
    if has_leases() && scenario == Scenario::RandomFaults {
        // With longer timeouts, no election would begin before the promises have run out.
        let short = |n| (n, Duration::from_millis(45 + random.next() % 25));
        world.election_timeouts = (0..MEMBERS).map(short).collect();
    }
    let cache = (scenario == Scenario::Eviction).then(|| CacheLoad::new(seed));
    world.eviction_policy = cache.as_ref().map(CacheLoad::policy);
    world.start_all().await?;
    world.look()?;
    let calm = Random::from_seed(random.next());
    let pipelines = match scenario {
        Scenario::Pipelines => Some(PipelineLoad::create(&wires.at(ADMIN), 0).await?),
        _ => None,
    };
    // Even seeds leave the strings to one client, and run the other workloads instead.
    let (string_clients, collections) = if pipelines.is_some() {
        (1, None)
    } else if seed.is_multiple_of(2) || cache.is_some() {
        (1, Some(Collections::create(&wires.at(ADMIN), 0).await?))
    } else {
        (CLIENTS, None)
    };
    form_cluster(&wires, MEMBERS - 1).await?;
    let world: Shared = Arc::new(tokio::sync::Mutex::new(world));
    let (record, stop) = (
        Arc::<Mutex<Record>>::default(),
        Arc::new(AtomicBool::new(false)),
    );
    let mut clients: Vec<_> = (0..string_clients)
        .map(|id| {
            tokio::spawn(clients::run(
                id,
                wires.at(ADMIN + 1 + id),
                (0..MEMBERS).map(client_addr).collect(),
                record.clone(),
                stop.clone(),
                Random::from_seed(random.next()),
            ))
        })
        .collect();
    if let Some(collections) = &collections {
        clients.extend((0..CLIENTS).map(|id| {
            let (net, random) = (wires.at(ADMIN + 1 + id), Random::from_seed(random.next()));
            tokio::spawn(collections.clone().run(id, net, stop.clone(), random))
        }));
    }
    if let Some(pipelines) = &pipelines {
        let monitor = pipelines.clone().monitor(wires.at(MONITOR), stop.clone());
        clients.push(tokio::spawn(monitor));
        clients.extend((0..PIPELINE_CLIENTS).map(|id| {
            let net = wires.at(ADMIN + 1 + id);
            let random = Random::from_seed(random.next());
            tokio::spawn(pipelines.clone().run(id, net, stop.clone(), random))
        }));
    }
    if let Some(cache) = &cache {
        cache.add_appends(world.lock().await.take_appends());
        clients.extend((0..CACHE_CLIENTS).map(|id| {
            let net = wires.at(ADMIN + 1 + id);
            let random = Random::from_seed(random.next());
            tokio::spawn(cache.clone().run(id, net, stop.clone(), random))
        }));
    }
    let asking = tokio::spawn(clients::ask_who_is_back(
        world.lock().await.back.subscribe(),
        wires.at(ADMIN + 1 + CLIENTS),
        (0..MEMBERS).map(client_addr).collect(),
        record.clone(),
    ));
    let admin = tokio::spawn(administer(
        world.clone(),
        wires.clone(),
        Random::from_seed(random.next()),
        stop.clone(),
    ));
    let (watched, heals) = (world.clone(), stop.clone());
    let logged_cache = cache.clone();
    let mut watch = tokio::spawn(async move {
        loop {
            let mut world = watched.lock().await;
            world.look()?;
            if let Some(cache) = &logged_cache {
                cache.add_appends(world.take_appends());
            }
            if !heals.load(Ordering::Relaxed) {
                world.strike().await;
            }
            drop(world);
            sleep(LOOK_EVERY).await;
        }
        #[expect(unreachable_code, reason = "it says what kind of error ends it")]
        Ok::<(), String>(())
    });
    let faults = async {
        if has_long_links && let Some(pipelines) = &pipelines {
            pipelines.await_overlap().await?;
        }
        let until = Instant::now() + FAULT_TIME;
        while Instant::now() < until {
            sleep(Duration::from_millis(50 + calm.next() % 1200)).await;
            world.lock().await.fault().await?;
        }
        if scenario == Scenario::RandomFaults {
            crash_with_deltas(&world).await?;
        }
        say!("all heals");
        let mut healed = world.lock().await;
        healed.heal();
        healed.start_all().await?;
        stop.store(true, Ordering::Relaxed);
        drop(healed);
        asking.abort();
        for client in clients {
            client.await.map_err(|error| error.to_string())?;
        }
        timeout(2 * HEAL_TIME, admin)
            .await
            .map_err(|_| "a membership change did not finish".to_owned())?
            .map_err(|error| error.to_string())??;
        level(&world, &wires, &calm).await?;
        for n in 0..MEMBERS {
            if world.lock().await.outside == Some(n) {
                continue;
            }
            let mut client = Client::connect(&wires.at(ADMIN), &client_addr(n)).await;
            let client = client.as_mut().ok_or("a healed node does not answer")?;
            for key in keys() {
                clients::call(client, &record, key, Op::Get).await;
            }
        }
        Ok::<(), String>(())
    };
    tokio::select! {
        biased;
        seen = &mut watch => seen.map_err(|error| error.to_string())??,
        done = faults => done?,
    }
    watch.abort();
    let mut world = world.lock().await;
    let mut exercised = format!(
        " {EXERCISED}crash-with-deltas={}",
        world.crashes_with_deltas
    );
    let member = usize::from(world.outside == Some(0));
    let mut counts = Vec::new();
    if has_leases() {
        counts.push(("faults-under-lease", world.faults_under_lease));
    }
    if let Some(cache) = &cache {
        let members: Vec<_> = (0..MEMBERS).filter(|n| world.outside != Some(*n)).collect();
        // The final writes always cause evictions, so they do not count.
        counts.push(("evicted-keys", cache.misses()));
        let counted = cache.check_counts(&wires.at(ADMIN), &members).await;
        cache.add_appends(world.take_appends());
        cache.check()?;
        counted?;
    }
    if let Some(collections) = &collections {
        counts.extend(collections.check(&wires.at(ADMIN), member).await?);
    }
    if let Some(pipelines) = &pipelines {
        counts.extend(pipelines.check(&wires.at(ADMIN), member).await?);
        if has_long_links {
            counts.push(("overlapped-entries", pipelines.overlapped()));
        }
    }
    for (workload, count) in counts {
        exercised += &format!(" {EXERCISED}{workload}={count}");
    }
    world.look()?;
    let record = record.lock().unwrap();
    record.check()?;
    let (done, unknown) = record.counts();
    let hash = *wires.hash.lock().unwrap();
    Ok(format!(
        "seed={seed} done={done} unknown={unknown} refused={} faults={} entries={} terms={} \
         hash={hash:016x}{exercised}",
        record.refused,
        world.faults,
        world.applied.len(),
        world.leaders.len(),
    ))
}

/// What a run does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scenario {
    RandomFaults,
    /// Random faults under mixed pipelines. Three seeds in four have long links between members.
    Pipelines,
    /// Random faults under a full cache, beside the queues and locks.
    Eviction,
    /// See [`scripts`].
    Scripts,
    /// See [`shards`].
    Shards,
    /// A shorter form, which only the clients' histories can fail.
    ShardHistories,
    /// The same load, with changes of members and shards in place of the faults.
    ShardChanges,
    /// See [`liveness`].
    Liveness,
    /// See [`degraded`].
    Degraded,
    /// See [`impatient`].
    Impatient,
    /// See [`overload`].
    Overload,
    /// See [`timeouts`].
    Timeouts,
    /// See [`upkeep`].
    Upkeep,
    /// See [`leases`].
    Leases,
    /// See [`unchanged`].
    Unchanged,
}

impl Scenario {
    /// Each with its command-line option, except the default.
    pub(crate) const OPTIONS: [(Scenario, &str); 14] = [
        (Scenario::Eviction, "--eviction"),
        (Scenario::Unchanged, "--unchanged"),
        (Scenario::Leases, "--leases"),
        (Scenario::Overload, "--overload"),
        (Scenario::Timeouts, "--timeouts"),
        (Scenario::Upkeep, "--upkeep"),
        (Scenario::Impatient, "--impatient"),
        (Scenario::Degraded, "--degraded"),
        (Scenario::Pipelines, "--pipelines"),
        (Scenario::Liveness, "--liveness"),
        (Scenario::Scripts, "--scripts"),
        (Scenario::Shards, "--shards"),
        (Scenario::ShardHistories, "--shard-histories"),
        (Scenario::ShardChanges, "--shard-changes"),
    ];

    pub(crate) fn option(self) -> Option<&'static str> {
        let found = Self::OPTIONS.iter().find(|(scenario, _)| *scenario == self);
        found.map(|(_, option)| *option)
    }
}

/// One run.
pub(crate) fn run(seed: u64, scenario: Scenario) -> Result<String, String> {
    let lines = std::env::var_os("KVD_SIMULATION_QUIET").is_none().then(|| {
        let targets = Targets::new().with_target("kvd", tracing::Level::INFO);
        tracing_subscriber::fmt::layer()
            .with_writer(std::io::stderr)
            .without_time()
            .with_ansi(false)
            .with_filter(targets)
    });
    // Three seeds in five. Other choices depend on a seed's parity, so this one must not.
    let is_leased = (seed % 5).is_multiple_of(2) || scenario == Scenario::Leases;
    HAS_LEASES.store(is_leased, Ordering::Relaxed);
    let discards = scripts::Discards::default();
    let proposer = Targets::new().with_target("kvd::node::write", tracing::Level::DEBUG);
    tracing_subscriber::registry()
        .with(discards.clone().with_filter(proposer))
        .with(lines)
        .init();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .map_err(|error| error.to_string())?;
    match scenario {
        Scenario::RandomFaults | Scenario::Pipelines | Scenario::Eviction => {
            runtime.block_on(live(seed, scenario))
        }
        Scenario::Degraded => runtime.block_on(degraded::run(seed)),
        Scenario::Impatient => runtime.block_on(impatient::run(seed)),
        Scenario::Upkeep => runtime.block_on(upkeep::run(seed)),
        Scenario::Overload => runtime.block_on(overload::run(seed)),
        Scenario::Timeouts => runtime.block_on(timeouts::run(seed)),
        Scenario::Leases => runtime.block_on(leases::run(seed)),
        Scenario::Unchanged => runtime.block_on(unchanged::run(seed)),
        Scenario::Liveness => runtime.block_on(liveness::run(seed)),
        Scenario::Scripts => runtime.block_on(scripts::run(seed, discards)),
        Scenario::Shards => runtime.block_on(shards::run(seed, shards::Plan::Faults)),
        Scenario::ShardHistories => runtime.block_on(shards::run(seed, shards::Plan::Handovers)),
        Scenario::ShardChanges => runtime.block_on(shards::run(seed, shards::Plan::Changes)),
    }
}
