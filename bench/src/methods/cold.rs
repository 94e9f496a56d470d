//! Data far beyond the budget, on a disk whose every read takes 0.5 ms more, beside Kvrocks.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::budget::BUDGET_MIB;
use crate::histogram::Histogram;
use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::{Random, Zipf};
use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp::Client;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{Kvd, Redis};
use crate::template::Template;
use crate::usage;
use crate::work::{GET, SET, Work};

const VALUE_BYTES: u32 = 400;
const HSET: &str = "HSET hash __rand_int__ <value>";
const ZADD: &str = "ZADD zset INCR __rand_int__ __rand_int__";

/// Each has a name and its commands, and uses `--keys` divided by a number. Several commands
/// alternate, on keys of a Zipf distribution.
const LOADS: [(&str, &[&str], u64); 6] = [
    ("GET", &[GET], 5),
    ("SET", &[SET], 5),
    ("APPEND", &["APPEND key:__rand_int__ x"], 5),
    ("Zipf mix", &[GET, SET], 5),
    ("HSET", &[HSET], 20),
    ("ZADD", &[ZADD], 10),
];

/// The pause between the reads of a cached key.
const PAUSE: Duration = Duration::from_millis(5);

/// The figure is the lowest ratio of kvd's rate to that of Kvrocks.
pub(crate) fn measure(row: &Row, nodes: u8, engine: &str, setup: &Setup) -> Result<Outcome> {
    let folder = tempfile::tempdir_in(&setup.dir)?;
    let (library, armed) = (folder.path().join("slow_io.so"), folder.path().join("slow"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/preload/slow_io.c");
    succeed(
        Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", source, "-o"])
            .arg(&library),
    )?;
    let setup = &Setup {
        environment: vec![("LD_PRELOAD", library), ("KVD_SLOW_READS", armed.clone())],
        dir: folder.path().to_owned(),
        ..setup.clone()
    };
    let (theirs, their_restart) = measure_kvrocks(&armed, setup)?;
    let mut kvd = Kvd::start(
        setup,
        nodes,
        engine,
        &[format!("--maxmemory={BUDGET_MIB}mb")],
    )?;
    fill(kvd.leader()?.port(), setup)?;
    kvd.drain()?;
    let ours = run_loads(kvd.leader()?.port(), &armed, setup)?;
    let (mut outcome, mut lowest) = (Outcome::new(row, Vec::new(), Vec::new()), f64::MAX);
    for ((name, ..), ([rate, p99], [their_rate, their_p99])) in
        LOADS.iter().zip(ours.into_iter().zip(theirs))
    {
        lowest = lowest.min(rate / their_rate);
        outcome.notes.push(format!(
            "{name}: {} a second against {}; p99 of a cached key {p99:.1} ms against {their_p99:.1}",
            grouped(rate),
            grouped(*their_rate)
        ));
    }
    outcome.figures = vec![lowest];
    let peak_mib = usage::peak_resident_bytes(&kvd.processes())? >> 20;
    let (node, began) = (&mut kvd.nodes()[0], Instant::now());
    node.kill();
    node.spawn()?;
    node.answers(&["GET", "cached"])?;
    let (restart, addr) = (began.elapsed(), format!("127.0.0.1:{}", node.port()));
    succeed(
        Command::new(setup.built.join("kvd")).args(["snapshot", "save", "-", "--addr", &addr]),
    )?;
    Ok(outcome.with_note(format!(
        "a restart {restart:.1?} against {their_restart:.1?}; a backup {:.1?}; {peak_mib} MiB at the peak",
        began.elapsed() - restart
    )))
}

/// Its loads and its restart. The rows of a run share one measurement.
fn measure_kvrocks(armed: &Path, setup: &Setup) -> Result<&'static (Vec<[f64; 2]>, Duration)> {
    static MEASURED: OnceLock<(Vec<[f64; 2]>, Duration)> = OnceLock::new();
    if let Some(measured) = MEASURED.get() {
        return Ok(measured);
    }
    let mut kvrocks = Redis::start_kvrocks(BUDGET_MIB, setup)?;
    fill(kvrocks.port(), setup)?;
    usage::wait_until_idle(&kvrocks.processes())?;
    kvrocks.restart_with(&["--rocksdb.write_options.sync", "yes"])?;
    let loads = run_loads(kvrocks.port(), armed, setup)?;
    let restart = kvrocks.crash()?;
    drop(kvrocks);
    fs::remove_file(armed)?;
    Ok(MEASURED.get_or_init(|| (loads, restart)))
}

fn succeed(command: &mut Command) -> Result<()> {
    ensure!(
        command.stdout(Stdio::null()).status()?.success(),
        "{command:?} failed"
    );
    Ok(())
}

fn fill(port: u16, setup: &Setup) -> Result<()> {
    for (_, commands, part) in LOADS {
        if let [command @ (SET | HSET | ZADD)] = *commands {
            Client::connect(port)?.fill(
                &Template::new(command, VALUE_BYTES),
                0..setup.sizes.many / part,
            )?;
        }
    }
    Ok(())
}

/// For each load, its rate and the p99 of another client's GET in ms. No pause lets a system catch
/// up with its background work.
fn run_loads(port: u16, armed: &Path, setup: &Setup) -> Result<Vec<[f64; 2]>> {
    fs::write(armed, "")?;
    let mut light = Client::connect(port)?;
    light.call(&["SET", "cached", "1"])?;
    let mut figures = Vec::new();
    for (seed, (_, commands, part)) in (0_u64..).zip(LOADS) {
        let templates: Vec<_> = commands
            .iter()
            .map(|it| Template::new(it, VALUE_BYTES))
            .collect();
        let keys = setup.sizes.many / part;
        let zipf = (commands.len() > 1).then(|| Zipf::new(keys));
        let put = move |out: &mut Vec<u8>, index: u64| {
            let random = &mut Random((seed << 48) + index);
            let key = match &zipf {
                Some(zipf) => zipf.sample(random),
                None => random.below(keys),
            };
            templates[index as usize % templates.len()].put(out, key);
        };
        let mut latencies = Histogram::default();
        let load = thread::scope(|scope| {
            let load = scope
                .spawn(|| pipeline::run(port, &Work::SET, Schedule::timed(setup.sizes.long), put));
            while !load.is_finished() {
                let asked = Instant::now();
                light.call(&["GET", "cached"])?;
                latencies.note(asked.elapsed());
                thread::sleep(PAUSE);
            }
            load.join().map_err(|_| anyhow!("the load panicked"))?
        })?;
        figures.push([load.rate(), latencies.percentile_ms(0.99)]);
    }
    Ok(figures)
}
