//! Latencies on a link so long that they count the commits which a request waits for.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::KEYS;
use crate::delays::Delays;
use crate::load::driver::Schedule;
use crate::load::multiplexed::Packet;
use crate::load::packets;
use crate::load::workers::{self, PUSHERS, Producers, PushEnd};
use crate::random::Random;
use crate::resp::Client;
use crate::sample::Load;
use crate::systems::System;
use crate::template::Template;
use crate::work::{Route, SET, VALUE_BYTES, Work};

pub(super) const DELAYS: Delays = Delays::REGIONS;

/// Commands that need data. It is stored before each pass.
pub(crate) const GET_STORED: &str = "GET stored";
pub(crate) const POP_STORED: &str = "BRPOP stored-jobs 0";

/// The list of [`Probe::BurstToWorkers`].
const IDLE_QUEUE: &str = "idle-jobs";

/// Bursts vary little, so this many give their median.
const BURSTS_MAX: usize = 11;

/// The mean rate of random arrivals.
const ARRIVALS_PER_COMMIT: f64 = 3.0;

/// The rate at which a lone worker has blocked again before each push.
const LONE_PUSHES_PER_COMMIT: f64 = 0.125;

/// The templates of commands that a caller sends together.
pub(crate) type Call = &'static [&'static str];

/// The requests whose latency is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Probe {
    Burst(Burst),
    /// A burst of pushes to [`IDLE_QUEUE`], for which this many workers wait.
    BurstToWorkers(Burst, u32),
    /// Random ones of these calls, at random times.
    Arrivals {
        calls: &'static [Call],
        connections: u32,
    },
    /// One push at a time, to one blocked worker.
    LonePush(PushEnd),
    /// Pushes at random times, each until a worker has its job.
    Pushes {
        workers: u32,
    },
    /// One push from each caller at once, each until one of as many idle workers has its job.
    PushBurst(Producers),
}

/// Each connection sends one pipeline to an idle system. The latency ends with the last reply.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Burst {
    pub call: Call,
    /// The calls in a pipeline.
    pub depth: u32,
    pub connections: u32,
    pub value_bytes: u32,
}

/// A latency in commits.
pub(super) fn count(latency_ms: f64) -> f64 {
    latency_ms / 1e3 / DELAYS.commit().as_secs_f64()
}

impl Probe {
    pub(super) fn is_plain(self) -> bool {
        match self {
            Probe::Burst(burst) => burst.call == [SET],
            Probe::Arrivals { calls, .. } => calls == [[SET]],
            Probe::BurstToWorkers(..)
            | Probe::LonePush(_)
            | Probe::Pushes { .. }
            | Probe::PushBurst(_) => false,
        }
    }

    /// Sends requests for at most `time`, and waits for all replies. Each burst is a round, and
    /// the other probes have one.
    pub(super) fn run(self, system: &System, route: Route, time: Duration) -> Result<Vec<Load>> {
        let port = system.port(route)?;
        if system.etcd().is_none() {
            store(port)?;
        }
        let commit_seconds = DELAYS.commit().as_secs_f64();
        let random = Schedule::random(ARRIVALS_PER_COMMIT / commit_seconds, time);
        let lone = Schedule::open(LONE_PUSHES_PER_COMMIT / commit_seconds, time);
        let load = match self {
            Probe::Burst(burst) => {
                // A warm-up: a virtual machine is slow to give a process memory that it has never used.
                burst.repeat(time, || burst.send(system, port))?;
                return burst.repeat(time, || burst.send(system, port));
            }
            Probe::BurstToWorkers(burst, count) => {
                let pop = format!("BRPOP {IDLE_QUEUE} 0");
                return burst.repeat(time, || {
                    Client::connect(port)?.call(&["DEL", IDLE_QUEUE])?;
                    workers::beside_idle(port, count, &pop, || burst.send(system, port))
                });
            }
            Probe::Arrivals { calls, connections } => match system.etcd() {
                Some(etcd) => {
                    etcd.run_on(connections, port, &Work::SET, random, |index| index % KEYS)
                }
                None => packets::run(port, connections, random, |index| {
                    let call = calls[Random(index).below(calls.len() as u64) as usize];
                    Packet::new(&templates(call, VALUE_BYTES), [index % KEYS])
                }),
            },
            Probe::LonePush(end) => workers::run(port, 1, Producers::OwnConnections, end, lone),
            Probe::Pushes { workers } => workers::run(
                port,
                workers,
                Producers::OwnConnections,
                PushEnd::Delivery,
                random,
            ),
            Probe::PushBurst(producers) => {
                let burst = Schedule::closed(PUSHERS.into());
                workers::run(port, PUSHERS, producers, PushEnd::Delivery, burst)
            }
        };
        Ok(vec![load?])
    }
}

impl Burst {
    fn repeat(self, time: Duration, send: impl Fn() -> Result<Load>) -> Result<Vec<Load>> {
        let began = Instant::now();
        let mut rounds = Vec::new();
        loop {
            // The messages that follow the previous commit arrive meanwhile.
            thread::sleep(2 * DELAYS.commit());
            let seconds = send()?.seconds;
            rounds.push(Load {
                count: u64::from(self.depth * self.connections),
                seconds,
                p50_ms: seconds * 1e3,
                ..Load::default()
            });
            if rounds.len() == BURSTS_MAX || began.elapsed() >= time {
                return Ok(rounds);
            }
        }
    }

    fn send(self, system: &System, port: u16) -> Result<Load> {
        if let Some(etcd) = system.etcd() {
            // gRPC has concurrent calls in place of a pipeline.
            let calls = self.depth * self.connections;
            let work = Work::SET.clients(calls).values(self.value_bytes);
            let schedule = Schedule::closed(calls.into());
            return etcd.run_on(self.connections, port, &work, schedule, |index| index);
        }
        let templates = templates(self.call, self.value_bytes);
        let depth = u64::from(self.depth);
        let schedule = Schedule::closed(self.connections.into());
        packets::run(port, self.connections, schedule, |index| {
            Packet::new(&templates, index * depth..(index + 1) * depth)
        })
    }
}

fn templates(call: Call, value_bytes: u32) -> Vec<Template> {
    call.iter()
        .map(|command| Template::new(command, value_bytes))
        .collect()
}

/// Stores the data of [`GET_STORED`] and [`POP_STORED`].
fn store(port: u16) -> Result<()> {
    let commands = [
        "SET stored value".to_owned(),
        format!("LPUSH stored-jobs{}", " job".repeat(BURSTS_MAX)),
    ];
    Client::connect(port)?.pipeline(commands.into_iter(), 2)
}
