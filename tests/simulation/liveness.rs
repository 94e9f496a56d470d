//! Slow and hung calls, one fault at a time. While a majority is healthy and connected, a write must
//! succeed within a bound, and the leader must change only if that helps.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::Random;
use kvd::resp::Reply;
use kvd_tests::history::Record;
use tokio::time::{Instant, sleep, timeout};

use crate::clients::{self, Client};
use crate::net::Wires;
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, client_addr, name, say};

const HANG: Duration = Duration::from_secs(3600);

/// The longest wait for a write while a majority has quick disks.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Fault {
    HungLeader,
    DeadLeaderAmongSlowDisks,
    SlowLeader,
    HungFollower,
    SlowDisks,
    HungLeaderAmongSlowDisks,
    HungDisks,
    HungEngine,
    SlowEngines,
    HungLeaderWithCutLinks,
}

const FAULTS: [Fault; 10] = [
    Fault::HungLeader,
    Fault::DeadLeaderAmongSlowDisks,
    Fault::SlowLeader,
    Fault::HungFollower,
    Fault::SlowDisks,
    Fault::HungLeaderAmongSlowDisks,
    Fault::HungDisks,
    Fault::HungEngine,
    Fault::SlowEngines,
    Fault::HungLeaderWithCutLinks,
];

struct Trial {
    world: World,
    voters: usize,
    random: Random,
    writes: usize,
}

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let voters = if seed.is_multiple_of(2) { 5 } else { 3 };
    let mut world = World::of_clusters(1, voters, &random, wires.clone(), temp);
    world.start_all().await?;
    form_cluster(&wires, voters).await?;
    let record = Arc::<Mutex<Record>>::default();
    let stop = Arc::new(AtomicBool::new(false));
    let client = tokio::spawn(clients::run(
        0,
        wires.at(ADMIN + 1),
        (0..voters).map(client_addr).collect(),
        record.clone(),
        stop.clone(),
        Random::from_seed(random.next()),
    ));
    let mut trial = Trial {
        world,
        voters,
        random,
        writes: 0,
    };
    let mut faults = FAULTS;
    faults.rotate_left(seed as usize / 2 % FAULTS.len());
    for fault in faults {
        if let Err(violation) = trial.survive(fault).await {
            return Err(format!(
                "{fault:?}: {violation}; {}",
                trial.world.statuses()
            ));
        }
    }
    stop.store(true, Ordering::Relaxed);
    client.await.map_err(|error| error.to_string())?;
    record.lock().unwrap().check()?;
    let (done, faults) = (trial.writes, FAULTS.len());
    Ok(format!("seed={seed} done={done} faults={faults}"))
}

impl Trial {
    async fn survive(&mut self, fault: Fault) -> Result<(), String> {
        say!("{fault:?}");
        let leader = self.world.leader().ok_or("no member leads")?;
        self.world.look()?;
        let leaders_before = self.world.leaders.len();
        let (follower, healthy) = ((leader + 1) % self.voters, (leader + 2) % self.voters);
        let slow = Duration::from_millis(300 + self.random.next() % 1700);
        let delay_all = |world: &World, delay| {
            for n in 0..self.voters {
                world.delay_syncs(n, delay);
            }
        };
        // The longest pause, the seconds to watch, and the changes of leader.
        let (pause_max, seconds, changes) = match fault {
            Fault::HungLeader => {
                self.world.delay_syncs(leader, HANG);
                (PAUSE_MAX, 6, 1)
            }
            Fault::DeadLeaderAmongSlowDisks => {
                delay_all(&self.world, slow);
                self.world.crash(leader).await;
                // An election and a write take up to eight syncs, and a split vote adds some.
                (PAUSE_MAX + 12 * slow, 15, 1)
            }
            Fault::HungLeaderWithCutLinks => {
                // Followers connect to each other when they greet.
                sleep(Duration::from_secs(2)).await;
                // The leader keeps a majority only with itself.
                for n in (1..self.voters)
                    .step_by(2)
                    .map(|n| (leader + n) % self.voters)
                {
                    self.world.wires.cut(leader, n);
                    self.world.wires.cut(n, leader);
                }
                self.world.delay_syncs(leader, HANG);
                (PAUSE_MAX, 2, 1)
            }
            Fault::SlowLeader => {
                self.world.delay_syncs(leader, Duration::from_millis(500));
                (PAUSE_MAX, 15, 1)
            }
            Fault::HungFollower => {
                self.world.delay_syncs(follower, HANG);
                (PAUSE_MAX, 5, 0)
            }
            Fault::SlowDisks => {
                delay_all(&self.world, slow);
                (PAUSE_MAX + 3 * slow, 20, 0)
            }
            Fault::HungLeaderAmongSlowDisks => {
                delay_all(&self.world, slow);
                self.world.delay_syncs(leader, HANG);
                (PAUSE_MAX + 16 * slow, 15, 1)
            }
            Fault::HungDisks => {
                delay_all(&self.world, HANG);
                sleep(Duration::from_secs(10)).await;
                self.world.heal();
                (PAUSE_MAX, 2, 0)
            }
            Fault::HungEngine => {
                self.world.delay_engine(leader, HANG);
                // Writes go on until the leader's table is full.
                while self.world.leader() == Some(leader) {
                    self.write(healthy, 50_000, 2 * PAUSE_MAX).await?;
                }
                (PAUSE_MAX, 2, 1)
            }
            Fault::SlowEngines => {
                for n in 0..self.voters {
                    self.world.delay_engine(n, 5 * slow);
                }
                // A bulk load, which the engines throttle.
                let began = Instant::now();
                while began.elapsed() < 12 * slow {
                    self.write(healthy, 100_000, PAUSE_MAX + 10 * slow).await?;
                }
                (PAUSE_MAX, 0, 0)
            }
        };
        let began = Instant::now();
        while began.elapsed().as_secs() < seconds {
            self.write(healthy, 1, pause_max).await?;
        }
        let changed = self.world.leaders.len() - leaders_before;
        if changed != changes {
            return Err(format!("the leader changed {changed} times, not {changes}"));
        }
        self.world.heal();
        self.world.start_all().await?;
        sleep(Duration::from_secs(3)).await;
        for n in 0..self.voters {
            self.write(n, 1, PAUSE_MAX).await?;
        }
        Ok(())
    }

    /// Repeats a write through member `n` until it succeeds.
    async fn write(&mut self, n: usize, bytes: usize, pause_max: Duration) -> Result<(), String> {
        let net = self.world.wires.at(ADMIN);
        let (key, value) = (format!("liveness:{}", self.writes), "x".repeat(bytes));
        let attempts = async {
            loop {
                sleep(Duration::from_millis(100)).await;
                if let Some(mut client) = Client::connect(&net, &client_addr(n)).await
                    && client.call(&["SET", &key, &value]).await == Some(Reply::Ok)
                {
                    return;
                }
            }
        };
        let written = timeout(pause_max, attempts).await;
        written.map_err(|_| format!("no write through {} in {pause_max:?}", name(n)))?;
        self.writes += 1;
        self.world.look()
    }
}
