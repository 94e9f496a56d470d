//! Pushes jobs to workers that are blocked in BRPOP.

use std::rc::Rc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use tokio::sync::{Notify, oneshot};
use tokio::task::{JoinSet, LocalSet};

use super::driver::{self, Caller, Schedule};
use super::multiplexed::{Multiplexed, Packet};
use crate::sample::Load;
use crate::template::Template;

/// Enough that no push waits behind another on its connection.
pub(crate) const PUSHERS: u32 = 50;

/// The workers have this long to block before the first push: about ten of the slowest commits.
const BLOCKING_TIME: Duration = Duration::from_millis(250);

/// What ends the latency of a push.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PushEnd {
    /// A worker has the job.
    Delivery,
    /// LPUSH has replied.
    Reply,
}

/// How the pushers reach the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Producers {
    OwnConnections,
    OneConnection,
    /// They share a connection, and follow each push with LTRIM.
    OneConnectionTrimming,
}

/// Pushes one job for each call of the schedule. A worker blocks again as soon as it has one.
pub(crate) fn run(
    port: u16,
    workers: u32,
    producers: Producers,
    end: PushEnd,
    schedule: Schedule,
) -> Result<Load> {
    // An earlier run may have left a job in its list.
    static RUNS: AtomicU32 = AtomicU32::new(0);
    let jobs = Rc::new(JobList {
        key: format!("jobs:{}", RUNS.fetch_add(1, Ordering::Relaxed)),
        delivered: (0..schedule.calls()).map(|_| Notify::new()).collect(),
    });
    LocalSet::new().block_on(&driver::runtime()?, async {
        let mut working = JoinSet::new();
        for connection in Multiplexed::connect(port, workers).await? {
            working.spawn_local(work(connection, jobs.clone()));
        }
        let count = if producers == Producers::OwnConnections {
            PUSHERS
        } else {
            1
        };
        let connections = Multiplexed::connect(port, count).await?;
        let connections: Vec<_> = connections.into_iter().map(Rc::new).collect();
        let pushers = connections
            .iter()
            .cycle()
            .take(PUSHERS as usize)
            .map(|connection| Pusher {
                connection: connection.clone(),
                trims: producers == Producers::OneConnectionTrimming,
                jobs: jobs.clone(),
                end,
            });
        tokio::time::sleep(BLOCKING_TIME).await;
        tokio::select! {
            load = driver::drive(pushers.collect(), schedule) => load,
            Some(Ok(Err(error))) = working.join_next() => Err(error),
        }
    })
}

/// Runs `work` beside `count` workers that are idle when it begins. Each repeats `pop`.
pub(crate) fn beside_idle<T>(
    port: u16,
    count: u32,
    pop: &str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let (stop, stopped) = oneshot::channel::<()>();
    let serve = || async {
        let mut working = JoinSet::new();
        for connection in Multiplexed::connect(port, count).await? {
            working.spawn_local(repeat(connection, Packet::of(pop)));
        }
        tokio::select! {
            _ = stopped => Ok(()),
            Some(Ok(Err(error))) = working.join_next() => Err(error),
        }
    };
    let workers = || LocalSet::new().block_on(&driver::runtime()?, serve());
    thread::scope(|scope| {
        let workers = scope.spawn(workers);
        thread::sleep(BLOCKING_TIME);
        let result = work();
        drop(stop);
        workers.join().map_err(|_| anyhow!("a worker panicked"))??;
        result
    })
}

async fn repeat(connection: Multiplexed, pop: Packet) -> Result<()> {
    loop {
        connection.call(&pop).await?;
    }
}

/// A list whose jobs are indexes into `delivered`.
struct JobList {
    key: String,
    delivered: Vec<Notify>,
}

async fn work(connection: Multiplexed, jobs: Rc<JobList>) -> Result<()> {
    let pop = Packet::of(&format!("BRPOP {} 0", jobs.key));
    loop {
        let reply = String::from_utf8(connection.call(&pop).await?)?;
        let job = reply.lines().last().and_then(|job| job.parse().ok());
        job.and_then(|job: usize| jobs.delivered.get(job))
            .with_context(|| format!("unexpected reply to BRPOP: {reply:?}"))?
            .notify_one();
    }
}

struct Pusher {
    connection: Rc<Multiplexed>,
    trims: bool,
    jobs: Rc<JobList>,
    end: PushEnd,
}

impl Caller for Pusher {
    async fn call(&mut self, index: u64) -> Result<()> {
        let key = &self.jobs.key;
        let mut commands = vec![Template::new(&format!("LPUSH {key} {index}"), 0)];
        if self.trims {
            commands.push(Template::new(&format!("LTRIM {key} 0 999"), 0));
        }
        let push = Packet::new(&commands, [index]);
        let reply = self.connection.call(&push);
        match self.end {
            PushEnd::Reply => reply.await.map(drop),
            PushEnd::Delivery => tokio::select! {
                () = self.jobs.delivered[index as usize].notified() => Ok(()),
                Err(error) = reply => Err(error),
            },
        }
    }
}
