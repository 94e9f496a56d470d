//! The systems that are measured: each is one or three processes on this machine.

mod etcd;
mod kvd;
mod pool;
mod ports;
mod redis;
mod spec;

use std::collections::HashMap;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

use self::etcd::Etcd;
pub(crate) use self::kvd::{Kvd, Node};
pub(crate) use self::pool::Pool;
pub(crate) use self::redis::Redis;
pub(crate) use self::spec::{CacheLimits, Kind, Profile, Spec};
use crate::cleanup::RunDir;
use crate::load::driver::Schedule;
use crate::load::pace::Pace;
use crate::load::{self, pipeline};
use crate::random::Random;
use crate::resp::{Client, PIPELINE};
use crate::sample::{Load, Loading, LogCounters, Sample};
use crate::setup::Setup;
use crate::template::Template;
use crate::usage::{self, Usage};
use crate::work::{Fill, Requests, Route, SET, Work};

/// The time limit for a start, an election or a sync.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A running system.
pub(crate) struct System {
    pub name: String,
    server: Server,
    /// How many requests of each kind it has had.
    sent: HashMap<Requests, u64>,
    /// The measurement of loading its initial keys.
    pub loading: Loading,
    /// The data of a system with delays. It is declared after the servers, so it outlives them.
    _delayed_dir: Option<RunDir>,
}

enum Server {
    Kvd { kvd: Kvd, tls_port: u16 },
    Redis(Redis),
    Etcd(Etcd),
}

impl System {
    /// Starts it in new directories, loads its keys, and waits until it is idle.
    pub(crate) fn start(spec: Spec, setup: &Setup) -> Result<Self> {
        let name = spec.name(setup);
        eprintln!("  starting {name}");
        let delayed_dir = spec
            .delays
            .map(|_| RunDir::new(&setup.delayed_dir))
            .transpose()?;
        let dir = delayed_dir.as_ref().map_or(&*setup.dir, RunDir::path);
        let setup = &Setup {
            delays: spec.delays,
            dir: dir.to_owned(),
            ..setup.clone()
        };
        let server = match spec.kind {
            Kind::Kvd(nodes, profile) => {
                let (engine, tls_port) =
                    (spec.engine.unwrap_or(&setup.engine), ports::free_port()?);
                let mut setup = setup.clone();
                if spec.is_baseline_build {
                    setup.built = setup.baseline.clone().context("there is no --baseline")?;
                }
                let kvd = Kvd::start(
                    &setup,
                    nodes,
                    engine,
                    &profile.flags(engine, tls_port, &setup)?,
                )?;
                Server::Kvd { kvd, tls_port }
            }
            Kind::Peer => Server::Redis(Redis::start(&setup.peer, Some("always"), &setup.dir)?),
            Kind::ReplicatedPeer => {
                Server::Redis(Redis::start_replicated(&setup.peer, &setup.dir)?)
            }
            Kind::Control => Server::Redis(Redis::start_control(setup)?),
            Kind::Etcd => Server::Etcd(Etcd::start(setup)?),
        };
        let mut system = System {
            name,
            server,
            sent: HashMap::new(),
            loading: Loading::default(),
            _delayed_dir: delayed_dir,
        };
        match (&mut system.server, spec.value_bytes) {
            (_, None) => {}
            (Server::Etcd(etcd), Some(bytes)) => etcd.fill(setup.sizes.etcd_keys, bytes)?,
            (_, Some(bytes)) => system.loading = system.load(SET, bytes, 0..spec.keys(setup))?,
        }
        Ok(system)
    }

    /// Loads the workload's data up to `wanted` keys or elements, and returns how many there are.
    pub(crate) fn fill(&mut self, work: &Work, wanted: u64) -> Result<u64> {
        match work.fill {
            Some(Fill::Elements(add, length)) => {
                let present = Client::connect(self.port(Route::Leader)?)?.number(length)?;
                self.load(add, work.value_bytes, present..wanted)?;
                Ok(present.max(wanted))
            }
            Some(Fill::Keys(command)) if !self.sent.contains_key(&Requests::Command(command)) => {
                self.load(command, work.value_bytes, 0..wanted)?;
                self.sent.insert(Requests::Command(command), wanted);
                Ok(wanted)
            }
            _ => Ok(wanted),
        }
    }

    /// The name and the measurement of loading its initial keys.
    pub(crate) fn loading_side(&self) -> (String, Sample) {
        (format!("{}: load", self.name), self.loading.sample.clone())
    }

    /// Sends the command once for each number. The rate counts until the last reply, and the cost
    /// until the system has settled.
    pub(crate) fn load(
        &self,
        command: &str,
        value_bytes: u32,
        numbers: Range<u64>,
    ) -> Result<Loading> {
        self.load_within(command, value_bytes, numbers, Duration::MAX)
    }

    /// The same, but stops after `limit`.
    pub(crate) fn load_within(
        &self,
        command: &str,
        value_bytes: u32,
        numbers: Range<u64>,
        limit: Duration,
    ) -> Result<Loading> {
        if numbers.is_empty() {
            return Ok(Loading::default());
        }
        let (template, processes) = (Template::new(command, value_bytes), self.processes());
        let mut client = Client::connect(self.port(Route::Leader)?)?;
        let (before, began) = (Usage::of_all(&processes)?, Instant::now());
        let (mut at, mut pace) = (numbers.start, Pace::default());
        while at < numbers.end && began.elapsed() < limit {
            let end = numbers.end.min(at + PIPELINE);
            client.fill(&template, at..end)?;
            pace.note(began.elapsed(), end - at);
            at = end;
        }
        let count = at - numbers.start;
        let mut sample = Sample::of_rate(count as f64 / began.elapsed().as_secs_f64());
        sample.set_memory(&processes)?;
        let ended = Instant::now();
        self.settle()?;
        sample.settle_seconds = ended.elapsed().as_secs_f64();
        sample.set_cost(Usage::of_all(&processes)? - before, count);
        Ok(Loading {
            count,
            worst_rate: pace
                .worst_second()
                .map_or(sample.rate, |worst| worst as f64),
            sample,
        })
    }

    /// The port for a route. Sets the read level of a kvd follower to match.
    pub(crate) fn port(&self, route: Route) -> Result<u16> {
        match (&self.server, route) {
            (Server::Kvd { kvd, .. }, Route::Leader) => Ok(kvd.leader()?.port()),
            (Server::Kvd { tls_port, .. }, Route::LeaderTls) => Ok(*tls_port),
            (Server::Kvd { kvd, .. }, Route::Follower | Route::FollowerLocal) => {
                let (follower, local) = (kvd.follower()?, route == Route::FollowerLocal);
                follower.set("read-level", if local { "local" } else { "linearizable" })?;
                Ok(follower.port())
            }
            (Server::Redis(redis), _) => Ok(redis.port()),
            (Server::Etcd(etcd), _) => etcd.port(route),
        }
    }

    /// Sends `count` requests in a closed loop.
    pub(crate) fn send(
        &mut self,
        port: u16,
        work: &Work,
        count: u64,
        setup: &Setup,
    ) -> Result<Load> {
        let sent = self.sent.entry(work.requests).or_default();
        let load = match &self.server {
            Server::Etcd(etcd) => {
                let keys = if work.writes() {
                    setup.sizes.keys
                } else {
                    setup.sizes.etcd_keys
                };
                etcd.run(port, work, Schedule::closed(count), uniform(keys, *sent))?
            }
            _ => load::send(port, work, *sent, count, setup)?,
        };
        *sent += load.count;
        Ok(load)
    }

    /// Sets random keys on the leader, with the same driver for every system.
    pub(crate) fn set_on_schedule(&mut self, schedule: Schedule, setup: &Setup) -> Result<Load> {
        let (work, port) = (Work::SET, self.port(Route::Leader)?);
        let sent = self.sent.entry(work.requests).or_default();
        let (key, set) = (
            uniform(setup.sizes.keys, *sent),
            Template::new(SET, work.value_bytes),
        );
        let load = match &self.server {
            Server::Etcd(etcd) => etcd.run(port, &work, schedule, key)?,
            _ => pipeline::run(port, &work, schedule, move |out, n| set.put(out, key(n)))?,
        };
        *sent += load.count;
        Ok(load)
    }

    /// Waits until its background work has ended: flushes, syncs, compactions, AOF rewrites.
    pub(crate) fn settle(&self) -> Result<()> {
        match &self.server {
            Server::Kvd { kvd, .. } => kvd.drain()?,
            Server::Redis(redis) => redis.settle()?,
            Server::Etcd(_) => {}
        }
        usage::wait_until_idle(&self.processes())
    }

    /// `kill -9` of every node of kvd, or of the peer.
    pub(crate) fn kill(&mut self) {
        match &mut self.server {
            Server::Kvd { kvd, .. } => kvd.nodes().iter_mut().for_each(Node::kill),
            Server::Redis(redis) => redis.kill(),
            Server::Etcd(_) => unreachable!("no row kills etcd"),
        }
    }

    /// Starts the killed servers again, and waits until they answer a read.
    pub(crate) fn restart(&mut self) -> Result<()> {
        match &mut self.server {
            Server::Kvd { kvd, .. } => {
                kvd.nodes().iter_mut().try_for_each(Node::spawn)?;
                kvd.nodes()
                    .iter_mut()
                    .try_for_each(|node| node.answers(&["GET", "key"]))
            }
            Server::Redis(redis) => redis.restart().map(drop),
            Server::Etcd(_) => unreachable!("no row kills etcd"),
        }
    }

    /// The process ids of its servers.
    pub(crate) fn processes(&self) -> Vec<u32> {
        match &self.server {
            Server::Kvd { kvd, .. } => kvd.processes(),
            Server::Redis(redis) => redis.processes(),
            Server::Etcd(etcd) => etcd.processes(),
        }
    }

    pub(crate) fn kvd(&mut self) -> Option<&mut Kvd> {
        match &mut self.server {
            Server::Kvd { kvd, .. } => Some(kvd),
            _ => None,
        }
    }

    pub(crate) fn redis(&mut self) -> Option<&mut Redis> {
        match &mut self.server {
            Server::Redis(redis) => Some(redis),
            _ => None,
        }
    }

    pub(crate) fn etcd(&self) -> Option<&Etcd> {
        match &self.server {
            Server::Etcd(etcd) => Some(etcd),
            _ => None,
        }
    }

    /// The index of the leader's last applied entry; 0 unless it is kvd.
    pub(crate) fn applied_index(&self) -> Result<u64> {
        match &self.server {
            Server::Kvd { kvd, .. } => kvd.leader()?.info()?.number("raft_applied_index"),
            _ => Ok(0),
        }
    }

    /// The index of the leader's last checkpoint; `None` unless it is kvd on a durable engine.
    pub(crate) fn durable_index(&self) -> Result<Option<u64>> {
        match &self.server {
            Server::Kvd { kvd, .. } => kvd.leader()?.info()?.durable_index(),
            _ => Ok(None),
        }
    }

    pub(crate) fn log_counters(&mut self) -> Result<Option<LogCounters>> {
        self.kvd().map(|kvd| kvd.log_counters()).transpose()
    }
}

/// Maps a request's index to a random key, without repeating the `earlier` requests' sequence.
fn uniform(keys: u64, earlier: u64) -> impl Fn(u64) -> u64 + Copy {
    move |index| Random(earlier + index).below(keys)
}

/// Polls until `ask` returns a value, for at most [`TIMEOUT`].
fn until<T>(what: &str, pause: Duration, ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    until_within(TIMEOUT, what, pause, ask)
}

fn until_within<T>(
    limit: Duration,
    what: &str,
    pause: Duration,
    mut ask: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        let last = ask();
        if let Ok(Some(answer)) = last {
            return Ok(answer);
        }
        if Instant::now() > deadline {
            return match last {
                Err(error) => Err(error.context(format!("timed out waiting until {what}"))),
                Ok(_) => bail!("timed out waiting until {what}"),
            };
        }
        thread::sleep(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_returns_the_first_value() {
        let mut asked = 0;
        let answer = until("it", Duration::ZERO, || {
            asked += 1;
            match asked {
                1 => bail!("not yet there"),
                2 => Ok(None),
                _ => Ok(Some("there")),
            }
        });
        assert_eq!((answer.unwrap(), asked), ("there", 3));
    }
}
