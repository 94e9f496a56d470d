//! One engine under writes that exceed the budget, then its recovery, then its reads while idle.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail};

use super::budget::BUDGET_MIB;
use crate::load::driver::Schedule;
use crate::load::{pipeline, tolerant};
use crate::random::Random;
use crate::report::Outcome;
use crate::report::engines::{EngineFigures, UnderLoad};
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{Kvd, Node};
use crate::template::Template;
use crate::usage::{self, Usage};
use crate::work::{GET, SET, Work};

const VALUE_BYTES: u32 = 400;
const PIPELINE: u32 = 16;

/// The light client's calls per second, for each of its three commands.
const LIGHT_RATE: f64 = 100.0;

/// So few keys that kvd's table holds them all.
const CACHED_KEYS: u64 = 1000;

/// An engine that still refuses writes in the last of these passes fails the row.
const FILL_PASSES_MAX: u32 = 5;

/// What kvd logs about a hung disk.
pub(super) const HANG_MESSAGE: &str = "the disk hangs";

/// The figure is the worst p99 of the light client, in ms.
pub(crate) fn measure(
    row: &Row,
    nodes: u8,
    engine: Option<&str>,
    setup: &Setup,
) -> Result<Outcome> {
    let engine = engine.unwrap_or(&setup.engine);
    // 400,000, except in a smoke test.
    let keys = setup.sizes.keys * 2 / 5;
    let mut kvd = Kvd::start(
        setup,
        nodes,
        engine,
        &[format!("--maxmemory={BUDGET_MIB}mb")],
    )?;
    let under_load = run_load(&mut kvd, keys, setup.sizes.long)?;
    let restart = crash(&mut kvd).context("the restart")?;

    fill_missing(&mut kvd, keys)?;
    kvd.drain()?;
    usage::wait_until_idle(&kvd.processes())?;
    let idle_files_bytes = highest(&mut kvd, "backend_disk_bytes");
    let cached_get_cpu_us = cached_get_cpu_us(&kvd, setup.sizes.short)?;
    let gets = pipeline::run(
        kvd.leader()?.port(),
        &Work::GET.pipeline(PIPELINE),
        Schedule::timed(setup.sizes.short),
        on_random_keys(GET, keys, 4),
    )?;

    let mut outcome = Outcome::new(row, vec![under_load.worst_p99_ms()], Vec::new());
    outcome.engine = Some(EngineFigures {
        name: engine.to_owned(),
        nodes,
        under_load,
        restart_seconds: restart.as_secs_f64(),
        idle_files_bytes,
        cached_get_cpu_us,
        get_rate: gets.rate(),
    });
    Ok(outcome)
}

/// Runs the pipelined SETs and the light client, each command on a thread of its own.
fn run_load(kvd: &mut Kvd, keys: u64, time: Duration) -> Result<UnderLoad> {
    kvd.leader()?.client()?.call(&["SET", "cached", "1"])?;
    let ports = &ports_from_leader(kvd)?;
    let first_term = term(kvd)?;
    let light = Schedule::open(LIGHT_RATE, time);
    let [heavy, cached_get, random_get, set] = thread::scope(|scope| {
        let start = |command, work: Work, schedule, seed| {
            let put = on_random_keys(command, keys, seed);
            scope.spawn(move || tolerant::run(ports, &work, schedule, put))
        };
        let threads = [
            start(SET, Work::SET.pipeline(PIPELINE), Schedule::timed(time), 0),
            start("GET cached", Work::GET, light, 1),
            start(GET, Work::GET, light, 2),
            start(SET, Work::SET, light, 3),
        ];
        threads.map(|thread| thread.join().map_err(|_| anyhow!("a client panicked"))?)
    });
    let loads = [heavy?, cached_get?, random_get?, set?];
    let [heavy, cached_get, random_get, set] = &loads;

    let mut peak_resident_bytes = 0;
    for process in kvd.processes() {
        let peak = usage::peak_resident_bytes(&[process]).context("a node exited under load")?;
        peak_resident_bytes = peak_resident_bytes.max(peak);
    }
    let mut hang_lines = 0;
    for node in kvd.nodes() {
        hang_lines += node.count_log_lines(HANG_MESSAGE)?;
    }
    Ok(UnderLoad {
        set_rate: heavy.load.rate(),
        cached_get_p99_ms: cached_get.load.p99_ms,
        random_get_p99_ms: random_get.load.p99_ms,
        set_p99_ms: set.load.p99_ms,
        error_replies: loads.iter().map(|load| load.error_replies).sum(),
        lost_connections: loads.iter().map(|load| load.lost_connections).sum(),
        hang_lines,
        term_changes: term(kvd)?.saturating_sub(first_term),
        peak_resident_bytes,
        files_bytes: highest(kvd, "backend_disk_bytes"),
    })
}

/// Kills and restarts all nodes, so that no survivor can answer for one that is still recovering.
/// Returns the time until the first node replies to a read.
fn crash(kvd: &mut Kvd) -> Result<Duration> {
    kvd.nodes().iter_mut().for_each(Node::kill);
    let began = Instant::now();
    kvd.nodes().iter_mut().try_for_each(Node::spawn)?;
    kvd.nodes()[0].answers(&["GET", "cached"])?;
    Ok(began.elapsed())
}

/// Sets the keys that the load has missed, so that a slow engine holds as many as a fast one.
fn fill_missing(kvd: &mut Kvd, keys: u64) -> Result<()> {
    let work = Work::SET.pipeline(PIPELINE);
    let schedule = Schedule::closed(keys.div_ceil(PIPELINE.into()));
    for _ in 0..FILL_PASSES_MAX {
        let set = Template::new(&format!("{SET} NX"), VALUE_BYTES);
        let put = move |out: &mut Vec<u8>, index| set.put(out, index);
        let pass = tolerant::run(&ports_from_leader(kvd)?, &work, schedule, put)?;
        if pass.error_replies == 0 && pass.lost_connections == 0 {
            return Ok(());
        }
        kvd.drain()?;
    }
    bail!("writes still fail after the restart")
}

/// The CPU time of all nodes per GET of a key that has been read before.
fn cached_get_cpu_us(kvd: &Kvd, time: Duration) -> Result<f64> {
    let port = kvd.leader()?.port();
    let read = |schedule| {
        let get = Template::new(GET, VALUE_BYTES);
        pipeline::run(port, &Work::GET, schedule, move |out, index| {
            get.put(out, index % CACHED_KEYS);
        })
    };
    // A full cache admits only one miss in eight.
    read(Schedule::closed(60 * CACHED_KEYS))?;
    let before = Usage::of_all(&kvd.processes())?;
    let load = read(Schedule::timed(time))?;
    let used = Usage::of_all(&kvd.processes())? - before;
    Ok(used.cpu.as_secs_f64() * 1e6 / load.count as f64)
}

/// Each load needs its own `seed`, or it would follow the keys that another has just cached.
fn on_random_keys(command: &str, keys: u64, seed: u64) -> impl Fn(&mut Vec<u8>, u64) + use<> {
    let template = Template::new(command, VALUE_BYTES);
    move |out, index| template.put(out, Random((seed << 48) + index).below(keys))
}

/// The client ports of all nodes, with the leader's first.
fn ports_from_leader(kvd: &mut Kvd) -> Result<Vec<u16>> {
    let leader = kvd.leader()?.port();
    let mut ports: Vec<u16> = kvd.nodes().iter().map(Node::port).collect();
    ports.sort_by_key(|port| *port != leader);
    Ok(ports)
}

fn term(kvd: &mut Kvd) -> Result<u64> {
    highest(kvd, "raft_term").context("no node reports its term")
}

/// The highest value of an INFO field among the nodes that report it. A hung node may not answer.
fn highest(kvd: &mut Kvd, field: &str) -> Option<u64> {
    kvd.nodes()
        .iter()
        .filter_map(|node| node.info().ok()?.number(field).ok())
        .max()
}
