//! Two or three shards of three members, whose slots move all the time under load. A leader
//! crashes at each step of a move, among other [`faults`], and steps are delivered [twice](duplicates).
//! In other runs an operator [changes](changes) members and shards, and [flushes](flushes).

mod changes;
mod duplicates;
mod faults;
mod flushes;
mod states;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::join_all;
use kvd::env::{Net, Random};
use kvd::resp::Reply;
use kvd_tests::sharded::{self, Load, Network};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::duplicates::Duplicates;
pub(crate) use self::faults::crashes;
use self::flushes::Flushes;
use self::states::{States, Step};
use crate::clients::Client;
use crate::net::{Place, Wires};
use crate::run::{ADMIN, EXERCISED};
use crate::world::{World, client_addr, name, raft_addr, say};

/// In a run's report, what follows [`EXERCISED`] in the name of each count.
pub(crate) const PREFIX: &str = "shards:";

const SHARD_SIZE: usize = 3;
const CLIENTS: usize = 7;

/// A client pauses for up to this long, or until a move comes to one of these steps. That puts many
/// calls into the few milliseconds that matter.
const CALL_PAUSE: Duration = Duration::from_millis(250);
const WAKING_STEPS: [Step; 5] = [
    Step::Importing,
    Step::FirstChunk,
    Step::Ready,
    Step::Ready,
    Step::Moved,
];

/// The longest pauses of the movers. The second one makes moves collide now and then.
const MOVE_PAUSES: [Duration; 2] = [Duration::from_millis(150), Duration::from_secs(2)];

/// The shards' clocks differ by up to this much, which still allows moves.
const CLOCK_DISTANCE_US_MAX: u64 = 600_000;

/// How long the shards may take for anything while there is no fault.
const HEAL_TIME: Duration = Duration::from_secs(60);

/// How often the logs are compared.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The operator's place in the network, which stays connected to a shard that is cut off.
const OPERATOR: Place = 29;

/// What disturbs the moves of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    Faults,
    /// A few faults that prolong a handover. Only the histories are checked, to show that a bug is
    /// visible to clients.
    Handovers,
    Changes,
}

struct Run {
    world: Mutex<World>,
    wires: Arc<Wires>,
    random: Random,
    states: States,
    load: Load,
    operator: Host,
    flushes: Mutex<Flushes>,
    shards: usize,
}

/// A client's place in the network.
struct Host {
    net: Arc<dyn Net>,
    random: Random,
    /// They end its pauses early.
    states: Option<States>,
}

impl Network for Host {
    type Connection = Client;

    async fn connect(&self, addr: &str) -> Option<Client> {
        Client::connect(&self.net, addr).await
    }

    async fn call(&self, client: &mut Client, args: &[&str]) -> Option<Reply> {
        client.call(args).await
    }

    async fn sleep(&self, time: Duration) {
        let step = WAKING_STEPS[self.random() as usize % WAKING_STEPS.len()];
        match &self.states {
            Some(states) => drop(timeout(time, states.reach_anew(step)).await),
            None => sleep(time).await,
        }
    }

    fn random(&self) -> u64 {
        self.random.next()
    }
}

fn members(shard: usize) -> Range<usize> {
    shard * SHARD_SIZE..(shard + 1) * SHARD_SIZE
}

fn shard_name(shard: usize) -> String {
    format!("shard{shard}")
}

/// Repeats an attempt for up to [`HEAL_TIME`].
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + HEAL_TIME;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(500)).await,
            done => return done,
        }
    }
}

impl Host {
    /// One call to node `n`, on a new connection.
    async fn ask(&self, n: usize, args: &[&str]) -> Option<Reply> {
        self.connect(&client_addr(n)).await?.call(args).await
    }
}

/// Repeats a command until it succeeds.
async fn administer(admin: &Host, n: usize, args: &[&str]) -> Result<Reply, String> {
    eventually(async || match admin.ask(n, args).await {
        Some(reply) if !reply.is_error() => Ok(reply),
        failed => Err(format!("{args:?} was answered {failed:?}")),
    })
    .await
}

pub(crate) async fn run(seed: u64, plan: Plan) -> Result<String, String> {
    let checks_state = plan != Plan::Handovers;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let host = |place, states| Host {
        states,
        net: wires.at(place),
        random: Random::from_seed(random.next()),
    };
    let shards = 2 + (seed / 4 % 2) as usize;
    let duplicates = Duplicates::tap(&wires, shards, Random::from_seed(random.next()));
    let admin = host(ADMIN, None);
    let run = Run::start(seed, shards, &wires, &admin).await?;

    let clients =
        Vec::from_iter((0..CLIENTS).map(|id| host(ADMIN + 1 + id, Some(run.states.clone()))));
    let calling =
        join_all((clients.iter().enumerate()).map(|(id, it)| run.load.call(it, id, CALL_PAUSE)));
    let moving = join_all(MOVE_PAUSES.map(|pause| run.load.rebalance(&admin, pause)));
    let disturbing = async {
        let struck = run.strike(seed, plan).await;
        say!("all heals");
        run.load.stop.store(true, Relaxed);
        struck
    };
    let whole = async {
        let (struck, ..) = tokio::join!(biased; disturbing, calling, moving);
        let mut counts = struck?;
        counts.extend(duplicates.finish().await);
        eventually(async || run.load.read_all(&admin).await).await?;
        let exercised = run.load.check()?.into_iter();
        counts.extend(exercised.map(|(name, count)| (name.to_owned(), count)));
        if checks_state {
            run.load.check_errors()?;
            eventually(async || run.states.check_settled()).await?;
            let keys = eventually(async || run.load.audit(&admin).await).await?;
            if plan == Plan::Changes {
                counts.extend(run.check_flushes().await?);
                run.replace_with_empty(&keys).await?;
            }
        }
        Ok::<_, String>(counts)
    };
    let counts = tokio::select! {
        biased;
        Err(violation) = run.watch(), if checks_state => return Err(violation),
        counts = whole => counts?,
    };

    let (world, hash) = (run.world.lock().await, *wires.hash.lock().unwrap());
    let mut report = format!(
        "seed={seed} shards={shards} faults={} entries={} hash={hash:016x}",
        world.faults,
        world.applied.len()
    );
    for (name, count) in counts {
        report += &format!(" {EXERCISED}{PREFIX}{name}={count}");
    }
    Ok(report)
}

impl Run {
    /// Forms the clusters, gives the first its data, and adds the others to it as shards.
    async fn start(
        seed: u64,
        shards: usize,
        wires: &Arc<Wires>,
        admin: &Host,
    ) -> Result<Self, String> {
        let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
        let random = Random::from_seed(admin.random());
        let mut world = World::of_clusters(shards, SHARD_SIZE, &random, wires.clone(), temp);
        for shard in 0..shards {
            let offset_us = (random.next() % CLOCK_DISTANCE_US_MAX) as i64;
            members(shard).for_each(|n| world.set_clock(n, offset_us));
        }
        world.start_all().await?;
        for shard in 0..shards {
            for n in members(shard).skip(1) {
                let join = ["JOIN", &name(n), &raft_addr(n)];
                administer(admin, members(shard).start, &join).await?;
            }
        }
        world.look()?;
        sharded::fill(admin, &client_addr(0)).await?;
        let addrs = (0..shards).map(|shard| members(shard).map(client_addr).collect());
        let load = Load::create(admin, addrs.collect(), seed).await?;
        for shard in 1..shards {
            administer(
                admin,
                0,
                &["SHARD", "ADD", &raft_addr(members(shard).start)],
            )
            .await?;
        }
        // The movers expect every member to know of the other shards.
        let states = States::new(shards);
        for n in 0..shards * SHARD_SIZE {
            let node = world.node(n).expect("it has started");
            let knows = || {
                node.routing()
                    .table()
                    .is_some_and(|it| it.state.is_shared())
            };
            eventually(async || knows().then_some(()).ok_or("a node has no map".to_owned()))
                .await?;
            states.follow(n, node);
        }
        Ok(Run {
            world: Mutex::new(world),
            wires: wires.clone(),
            random,
            states,
            load,
            operator: Host {
                net: wires.at(OPERATOR),
                random: Random::from_seed(seed),
                states: None,
            },
            flushes: Mutex::default(),
            shards,
        })
    }

    /// Ends when an invariant is violated.
    async fn watch(&self) -> Result<(), String> {
        loop {
            self.world.lock().await.look()?;
            self.states.check()?;
            sleep(LOOK_EVERY).await;
        }
    }
}
