//! Degrades the CPU, the disk or the links of one member, in a random way and to a random degree.
//!
//! Within 15 s, writes must reach half the rate that they have with that member dead, and the status
//! must name the member. If all members are equally degraded, leadership must not circle. If the
//! followers apply slowly, their lag must settle and stay low, however quick the writers are. A leader
//! that loses a tenth of its packets must be named and replaced.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Net, Random};
use kvd::metrics::status::Health;
use kvd::resp::Reply;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::clients::Client;
use crate::net::{LinkFault, Wires};
use crate::run::{ADMIN, form_cluster};
use crate::world::{World, client_addr, name, say};

const RECOVERY_TIME: Duration = Duration::from_secs(15);

/// A rate is the number of writes in this time.
const RATE_TIME: Duration = Duration::from_secs(3);

/// The longest pause after a fault that stops all writes.
const PAUSE_MAX: Duration = Duration::from_secs(5);

const WRITERS: usize = 4;
const THINK_TIME: Duration = Duration::from_millis(80);
const VALUE_BYTES: usize = 2000;

/// Such a writer brings many times the entries that a slow follower applies.
const EAGER_THINK_TIME: Duration = Duration::from_millis(1);

/// The followers get this time for the entries that such a writer brought before it was paced.
const SETTLING_TIME: Duration = Duration::from_secs(30);

/// From then on, a majority must be within this time of the leader in nine samples of ten.
const USUAL_LAG_MAX: Duration = Duration::from_secs(2);

/// No sample may reach the lag at which a member counts as behind.
const BEHIND: Duration = Duration::from_secs(5);

/// Pacing must end within this time after the followers have become quick.
const PACING_END_TIME: Duration = Duration::from_secs(12);

/// The kinds that [`Degradation::random`] knows. Members can share the first four and still serve.
const KINDS: u64 = 10;
const SHARED_KINDS: u64 = 4;

/// The kinds that one seed gives to a leader. Any odd and even seed together cover all.
const KINDS_PER_SEED: u64 = KINDS / 2;

/// Most round trips stay quick under it.
const LIGHT_LOSS: LinkFault = LinkFault::Loss(10);

/// Losses are counted, so finding them takes a time that depends on chance.
const LOSS_RECOVERY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
enum Degradation {
    SlowSyncs(Duration),
    /// Each entry takes this long to apply.
    SlowApply(Duration),
    /// The process stops for this long, and runs for a quarter of it, in turn.
    Pauses(Duration),
    /// The disk stalls for this long, and works for 0.1 s, in turn.
    Stalls(Duration),
    Outbound(LinkFault),
    Inbound(LinkFault),
    ClosedPort,
    HangWithoutNewConnections,
}

impl Degradation {
    fn random(kind: u64, random: &Random) -> Self {
        let between = |low: u64, high: u64| low + random.next() % (high - low);
        let time = |low_ms, high_ms| Duration::from_millis(between(low_ms, high_ms));
        let either_way = if random.next().is_multiple_of(2) {
            Self::Outbound
        } else {
            Self::Inbound
        };
        match kind {
            0 => Self::SlowSyncs(time(100, 1200)),
            1 => Self::SlowApply(time(250, 1200)),
            2 => Self::Pauses(time(100, 350)),
            3 => either_way(LinkFault::Latency(time(50, 90))),
            4 => Self::Stalls(time(400, 1400)),
            5 => either_way(LinkFault::LosesFrom(between(1200, 1500) as usize)),
            6 => either_way(LinkFault::Bandwidth(between(5, 30) as u32)),
            7 => either_way(LinkFault::Loss(between(50, 70))),
            8 => Self::ClosedPort,
            _ => Self::HangWithoutNewConnections,
        }
    }

    fn stops_writes(self) -> bool {
        match self {
            Self::Outbound(fault) | Self::Inbound(fault) => {
                matches!(fault, LinkFault::LosesFrom(_))
            }
            Self::ClosedPort | Self::HangWithoutNewConnections => true,
            _ => false,
        }
    }
}

/// Clients that write until this is dropped.
struct Writers {
    /// The start, and the time of each acknowledgement.
    times: Arc<Mutex<Vec<Instant>>>,
    _tasks: JoinSet<()>,
}

impl Writers {
    fn through(members: &[usize], wires: &Arc<Wires>) -> Self {
        Self::with_think_time(THINK_TIME, members, wires)
    }

    fn with_think_time(think_time: Duration, members: &[usize], wires: &Arc<Wires>) -> Self {
        let times = Arc::new(Mutex::new(vec![Instant::now()]));
        let mut tasks = JoinSet::new();
        for n in members.iter().cycle().take(WRITERS) {
            tasks.spawn(write(wires.at(ADMIN), *n, think_time, times.clone()));
        }
        Writers {
            times,
            _tasks: tasks,
        }
    }

    fn rate(&self) -> usize {
        let times = self.times.lock().unwrap();
        times.iter().filter(|at| at.elapsed() < RATE_TIME).count()
    }

    fn longest_pause(&self) -> Duration {
        let mut times = self.times.lock().unwrap().clone();
        times.push(Instant::now());
        times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or_default()
    }
}

async fn write(net: Arc<dyn Net>, n: usize, think_time: Duration, times: Arc<Mutex<Vec<Instant>>>) {
    let value = "x".repeat(VALUE_BYTES);
    loop {
        if let Some(mut client) = Client::connect(&net, &client_addr(n)).await {
            while client.call(&["SET", "key", &value]).await == Some(Reply::Ok) {
                times.lock().unwrap().push(Instant::now());
                sleep(think_time).await;
            }
        }
        sleep(THINK_TIME).await;
    }
}

struct Experiment {
    world: World,
    voters: usize,
}

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let voters = if seed.is_multiple_of(7) { 5 } else { 3 };
    let mut world = World::of_clusters(1, voters, &random, wires.clone(), temp);
    world.max_log_bytes = 4 << 20;
    world.start_all().await?;
    form_cluster(&wires, voters).await?;
    let mut experiment = Experiment { world, voters };

    let dead_rate = experiment.rate_with_dead_leader().await?;
    let mut cases: Vec<_> = (0..KINDS_PER_SEED)
        .map(|n| ((seed + 2 * n) % KINDS, 0))
        .collect();
    cases.push((random.next() % KINDS, 1));
    let mut violations = Vec::new();
    for (kind, after_leader) in &cases {
        let degradation = Degradation::random(*kind, &random);
        let victim = (experiment.recover().await? + after_leader) % voters;
        if let Err(violation) = experiment.degrade_one(victim, degradation, dead_rate).await {
            violations.push(format!("{degradation:?} on {}: {violation}", name(victim)));
        }
    }
    let shared = Degradation::random(random.next() % SHARED_KINDS, &random);
    violations.extend(experiment.degrade_all(shared).await.err());
    violations.extend(experiment.slow_down_followers().await.err());
    let loss = if random.next().is_multiple_of(2) {
        Degradation::Outbound(LIGHT_LOSS)
    } else {
        Degradation::Inbound(LIGHT_LOSS)
    };
    violations.extend(experiment.replace_lossy_leader(loss).await.err());
    violations.extend(experiment.outrun_followers().await.err());
    if !violations.is_empty() {
        return Err(violations.join("\n"));
    }
    Ok(format!("seed={seed} faults={}", cases.len() + 4))
}

impl Experiment {
    fn others(&self, n: usize) -> Vec<usize> {
        (0..self.voters).filter(|other| *other != n).collect()
    }

    async fn rate_with_dead_leader(&mut self) -> Result<usize, String> {
        let leader = self.recover().await?;
        self.world.crash(leader).await;
        sleep(Duration::from_secs(2)).await;
        let writers = Writers::through(&self.others(leader), &self.world.wires);
        sleep(RATE_TIME).await;
        Ok(writers.rate())
    }

    async fn degrade_one(
        &mut self,
        victim: usize,
        degradation: Degradation,
        dead_rate: usize,
    ) -> Result<(), String> {
        let others = self.others(victim);
        let writers = Writers::through(&others, &self.world.wires);
        let checks = async {
            let began = Instant::now();
            let mut is_named = false;
            let mut summary = String::new();
            while !is_named && began.elapsed() < RECOVERY_TIME {
                sleep(Duration::from_secs(1)).await;
                summary = self.world.status(others[0]).await?.summary;
                let has_bad_links = matches!(
                    degradation,
                    Degradation::Outbound(_) | Degradation::Inbound(_)
                );
                if summary.contains("loses packets") && !has_bad_links {
                    return Err(summary);
                }
                is_named = summary.starts_with("Degraded") && summary.contains(&name(victim));
            }
            tokio::time::sleep_until(began + RECOVERY_TIME).await;
            let rate = writers.rate();
            let pause = writers.longest_pause();
            let outcome =
                format!("rate {rate} of {dead_rate}, pause {pause:?}, status '{summary}'");
            say!("{outcome}");
            if !is_named || 2 * rate < dead_rate || degradation.stops_writes() && pause > PAUSE_MAX
            {
                return Err(outcome);
            }
            Ok(())
        };
        self.during(degradation, &[victim], checks).await
    }

    async fn replace_lossy_leader(&mut self, loss: Degradation) -> Result<(), String> {
        let victim = self.recover().await?;
        let others = self.others(victim);
        let _writers = Writers::through(&others, &self.world.wires);
        let checks = async {
            let began = Instant::now();
            let mut summary = String::new();
            while began.elapsed() < LOSS_RECOVERY_TIME {
                sleep(Duration::from_secs(1)).await;
                summary = self.world.status(others[0]).await?.summary;
                if summary.contains(&format!("{} loses packets", name(victim)))
                    && self.world.leader().is_some_and(|leader| leader != victim)
                {
                    say!("replaced after {:?}: '{summary}'", began.elapsed());
                    return Ok(());
                }
            }
            Err(format!(
                "{loss:?} on the leader {}: '{summary}'",
                name(victim)
            ))
        };
        self.during(loss, &[victim], checks).await
    }

    async fn degrade_all(&mut self, degradation: Degradation) -> Result<(), String> {
        let leader = self.recover().await?;
        let term = self.world.status(leader).await?.term;
        let all: Vec<_> = (0..self.voters).collect();
        let _writers = Writers::through(&all, &self.world.wires);
        self.during(degradation, &all, sleep(RECOVERY_TIME)).await;
        self.recover().await?;
        if self.world.status(leader).await?.term != term {
            return Err(format!("{degradation:?} on all members changed the leader"));
        }
        Ok(())
    }

    async fn slow_down_followers(&mut self) -> Result<(), String> {
        let leader = self.recover().await?;
        let followers = self.others(leader);
        let writers = Writers::through(&[leader], &self.world.wires);
        let applied = |n| self.world.node(n).map_or(0, |node| node.status().applied);
        let checks = async {
            sleep(Duration::from_secs(8)).await;
            let index = applied(leader);
            sleep(Duration::from_secs(2)).await;
            let current = followers.iter().filter(|n| applied(**n) >= index).count();
            let pause = writers.longest_pause();
            if current < self.voters / 2 || pause > Duration::from_secs(1) {
                return Err(format!(
                    "{current} slow followers are within 2 s, and writes paused for {pause:?}"
                ));
            }
            Ok(())
        };
        self.during(
            Degradation::SlowApply(Duration::from_millis(80)),
            &followers,
            checks,
        )
        .await
    }

    /// Followers that catch up for a moment must not fall far behind again, while writes get at
    /// least half their speed. Once they are quick, pacing must end.
    async fn outrun_followers(&mut self) -> Result<(), String> {
        let leader = self.recover().await?;
        let followers = self.others(leader);
        let _writers = Writers::with_think_time(EAGER_THINK_TIME, &[leader], &self.world.wires);
        let applied = |n| self.world.node(n).map_or(0, |node| node.status().applied);
        let measure = async {
            sleep(SETTLING_TIME).await;
            let first = applied(leader);
            let mut indexes = VecDeque::new();
            let mut lags = Vec::new();
            let began = Instant::now();
            while began.elapsed() < 2 * SETTLING_TIME {
                indexes.push_back((applied(leader), Instant::now()));
                sleep(Duration::from_millis(100)).await;
                indexes.retain(|(index, _)| {
                    followers.iter().filter(|n| applied(**n) >= *index).count() < self.voters / 2
                });
                let oldest = indexes.front();
                lags.push(oldest.map_or(Duration::ZERO, |(_, at)| at.elapsed()));
            }
            let spacing = began.elapsed() / (applied(leader) - first).max(1) as u32;
            (lags, spacing)
        };
        let apply_time = Duration::from_millis(80);
        let degradation = Degradation::SlowApply(apply_time);
        let (mut lags, spacing) = self.during(degradation, &followers, measure).await;
        lags.sort();
        let (usual, worst) = (lags[lags.len() * 9 / 10], lags[lags.len() - 1]);
        let outcome = format!(
            "entries are {spacing:?} apart; the lag is usually within {usual:?}, and at most {worst:?}"
        );
        say!("{outcome}");
        if usual > USUAL_LAG_MAX || worst >= BEHIND || spacing > 2 * apply_time {
            return Err(outcome);
        }
        self.world.heal();
        sleep(PACING_END_TIME).await;
        let info = self.world.node(leader).expect("it runs").raft_info();
        match info.iter().find(|(name, _)| name == "raft_pacing_seconds") {
            Some((_, seconds)) if seconds == "0.000" => Ok(()),
            other => Err(format!("the followers are quick, but pacing is {other:?}")),
        }
    }

    /// Runs `work` while the `victims` are degraded.
    async fn during<T>(
        &self,
        degradation: Degradation,
        victims: &[usize],
        work: impl Future<Output = T>,
    ) -> T {
        say!("{degradation:?} on {victims:?}");
        let faults = victims.iter().map(|n| self.inflict(degradation, *n));
        let mut work = std::pin::pin!(work);
        tokio::select! {
            biased;
            _ = futures_util::future::join_all(faults) => work.await,
            done = &mut work => done,
        }
    }

    /// Does not return for a fault that comes and goes.
    async fn inflict(&self, degradation: Degradation, n: usize) {
        let world = &self.world;
        let outbound = |fault| {
            for other in self.others(n) {
                world.wires.impair(n, other, fault);
            }
        };
        let inbound = |fault| {
            for other in self.others(n) {
                world.wires.impair(other, n, fault);
            }
        };
        match degradation {
            Degradation::SlowSyncs(delay) => world.delay_syncs(n, delay),
            Degradation::SlowApply(delay) => loop {
                // The next batch takes all committed entries.
                let node = world.node(n).expect("it runs");
                let before = node.status();
                let entries = before.committed.saturating_sub(before.applied).max(1);
                world.delay_apply(n, delay * entries as u32);
                while node.status().applied == before.applied {
                    sleep(Duration::from_millis(20)).await;
                }
            },
            Degradation::Pauses(time) => loop {
                world.pause(n, time);
                sleep(time + time / 4).await;
            },
            Degradation::Stalls(time) => loop {
                world.delay_syncs(n, time);
                sleep(time).await;
                world.delay_syncs(n, Duration::ZERO);
                sleep(Duration::from_millis(100)).await;
            },
            Degradation::Outbound(fault) => outbound(fault),
            Degradation::Inbound(fault) => inbound(fault),
            Degradation::ClosedPort => {
                inbound(LinkFault::NoNewConnections);
                for other in self.others(n) {
                    world.wires.reset(other, n);
                }
            }
            Degradation::HangWithoutNewConnections => {
                outbound(LinkFault::NoNewConnections);
                world.delay_syncs(n, Duration::from_secs(3600));
            }
        }
    }

    /// Ends all faults, waits until the cluster is healthy, and returns its leader.
    async fn recover(&mut self) -> Result<usize, String> {
        self.world.heal();
        self.world.start_all().await?;
        let mut summary = String::new();
        for _ in 0..20 {
            sleep(Duration::from_secs(3)).await;
            self.world.look()?;
            let status = self.world.status(0).await?;
            if status.health == Health::Healthy
                && let Some(leader) = self.world.leader()
            {
                return Ok(leader);
            }
            summary = status.summary;
        }
        Err(format!("without a fault, the status stays '{summary}'"))
    }
}
