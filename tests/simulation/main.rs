//! Deterministic simulation of a cluster in one process. Network, disks, clocks and randomness
//! derive from one seed, so a failing run can be repeated exactly.
//!
//! ```text
//! cargo test --workspace --test simulation                  two seeds of random faults
//! cargo test --workspace --test simulation -- --long        the rest of six seeds
//! KVD_SEEDS=1000 cargo test --workspace --test simulation   all scenarios, starting at KVD_SEED
//! cargo test --workspace --test simulation -- --seed 42     one seed, with its events
//! KVD_PLANT=early-sync cargo test ... -- --seed 42          the same with an injected bug
//! cargo test ... -- --seed 42 --scripts                     one seed of the scripts scenario
//! cargo test ... -- --seed 42 --pipelines                   one seed of mixed pipelines
//! cargo test ... -- --seed 42 --eviction                    one seed of a full cache beside queues
//! cargo test ... -- --seed 42 --shards                      one seed of the shards scenario
//! cargo test ... -- --seed 42 --shard-changes               the same with an operator's changes
//! cargo test ... -- --seed 42 --liveness                    one seed of slow and hung calls
//! cargo test ... -- --seed 42 --degraded                    one seed of degraded members
//! cargo test ... -- --seed 42 --impatient                   one seed of clients that leave in stalls
//! cargo test ... -- --seed 42 --overload                    one seed of more writes than fit
//! cargo test ... -- --seed 42 --timeouts                    one seed of distant and slow members
//! cargo test ... -- --seed 42 --upkeep                      one seed of checkpoints and delays
//! cargo test ... -- --seed 42 --leases                      one seed of leaders that lose a lease
//! cargo test ... -- --seed 42 --unchanged                   one seed of writes that change nothing
//! ```
//!
//! With `--long` or `KVD_SEEDS` it also checks that it detects the injected [`bugs`].
//!
//! Each seed runs in its own process, because tokio's scheduling (which task a `watch` wakes first)
//! depends on a process-wide counter and on the system's randomness. [`getrandom`] supplies the
//! latter.

#![allow(
    clippy::disallowed_methods,
    reason = "the simulated world stands where the operating system does"
)]

mod bugs;
mod cache;
mod clients;
mod clock;
mod collections;
mod degraded;
mod disk;
mod engine;
mod impatient;
mod leases;
mod liveness;
mod net;
mod overload;
mod pipelines;
mod run;
mod scripts;
mod shards;
mod timeouts;
mod unchanged;
mod upkeep;
mod world;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvd_tests::patience::{self, Patience};
use kvd_tests::{env_number, is_soak, pause, repetitions};

use self::run::Scenario;

/// One seed in this many also runs the scripts scenario.
const SCRIPTS_EVERY: u64 = 6;

/// The same for the scenarios with shards. It is odd, since a seed's parity sets the sides that crash.
const SHARDS_EVERY: u64 = 3;

/// The same for the liveness scenario, in which a seed's parity sets the number of voters.
const LIVENESS_EVERY: u64 = 7;

/// One seed in this many also degrades members.
const DEGRADED_EVERY: u64 = 5;

/// One seed in this many also runs mixed pipelines. It is odd, so that both kinds of link occur.
const PIPELINES_EVERY: u64 = 3;

/// One seed in this many also fills a cache. It is odd, since a seed's parity sets the policy.
const EVICTION_EVERY: u64 = 3;

/// One seed in this many also runs impatient clients.
const IMPATIENT_EVERY: u64 = 6;

/// One seed in this many also overloads the cluster, and checks its timeouts and its upkeep.
const RULES_OF_TIME_EVERY: u64 = 6;

/// One seed in this many also deposes leaders that hold a lease, or that answer writes without a commit.
const LEASES_EVERY: u64 = 3;

/// Seeds of which one must show an injected bug.
const PLANTED_SEEDS: u64 = 200;

/// A run takes seconds, so one that takes this long has hung.
const RUN_TIME: Duration = Duration::from_secs(300);

/// How the report of such a run begins.
const HANGS: &str = "it hangs";

/// An odd and an even seed, which run different workloads.
const SHORT_SEEDS: u64 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// The random faults of the first [`SHORT_SEEDS`].
    Short,
    /// All other runs, and the injected bugs.
    Long,
    Both,
}

static SEEDED: AtomicBool = AtomicBool::new(false);
static RANDOM: AtomicU64 = AtomicU64::new(0);

/// Replaces the operating system's randomness with numbers from the seed (SplitMix64).
///
/// # Safety
///
/// As for getrandom(2): `buf` has room for `len` bytes.
#[expect(
    unsafe_code,
    reason = "it takes the place of a function of the C library"
)]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buf: *mut u8, len: usize, flags: u32) -> isize {
    if !SEEDED.load(Ordering::Relaxed) {
        // SAFETY: the caller's promise is passed on.
        return unsafe { libc::syscall(libc::SYS_getrandom, buf, len, flags) as isize };
    }
    for at in 0..len {
        let mut z = RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        // SAFETY: the caller has room for `len` bytes.
        unsafe { *buf.add(at) = (z ^ (z >> 31)) as u8 };
    }
    len as isize
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Some(at) = args.iter().position(|arg| arg == "--seed") {
        let seed = args.get(at + 1).and_then(|seed| seed.parse().ok());
        let mut options = Scenario::OPTIONS.into_iter();
        let named = options.find(|(_, option)| args.iter().any(|arg| arg == option));
        let scenario = named.map_or(Scenario::RandomFaults, |(scenario, _)| scenario);
        return one(seed.expect("--seed wants a number"), scenario);
    }
    if args.iter().any(|arg| arg == "--list") {
        println!("simulation: test");
        return ExitCode::SUCCESS;
    }
    let part = if is_soak() || env_number("KVD_SEEDS").is_some() {
        Part::Both
    } else if args.iter().any(|arg| arg == "--long") {
        Part::Long
    } else {
        Part::Short
    };
    // Detect a filter that selects other tests.
    let options_with_values = ["--test-threads", "--skip", "--format", "--color"];
    let mut filters = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if options_with_values.contains(&arg.as_str()) {
            args.next();
        } else if !arg.starts_with('-') {
            filters.push(arg);
        }
    }
    if !filters.is_empty()
        && !filters
            .iter()
            .any(|filter| "simulation".contains(&**filter))
    {
        return ExitCode::SUCCESS;
    }
    all(part)
}

/// One run, in a fresh thread of a fresh process.
fn one(seed: u64, scenario: Scenario) -> ExitCode {
    RANDOM.store(seed, Ordering::Relaxed);
    SEEDED.store(true, Ordering::Relaxed);
    // By default, a panic in a task would end only that task.
    std::panic::set_hook(Box::new(|info| {
        if !kvd::command::panic_is_contained() {
            eprintln!("panic: {info}");
            eprintln!("{}", std::backtrace::Backtrace::force_capture());
            std::process::exit(1);
        }
    }));
    bugs::sow();
    let run = std::thread::spawn(move || run::run(seed, scenario));
    match run.join() {
        Ok(Ok(report)) => {
            println!("{report}");
            ExitCode::SUCCESS
        }
        Ok(Err(violation)) => {
            eprintln!("violation: {violation}");
            ExitCode::FAILURE
        }
        Err(_) => ExitCode::FAILURE,
    }
}

/// Runs the seeds, as many at a time as there are processors.
fn all(part: Part) -> ExitCode {
    let first = env_number("KVD_SEED").unwrap_or(1);
    let count = match part {
        Part::Short => SHORT_SEEDS,
        Part::Long | Part::Both => repetitions("KVD_SEEDS", 6, 500),
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicU64::new(first);
    let failed = Mutex::new(Vec::new());
    let totals = Mutex::new(BTreeMap::new());
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return;
                    }
                    for (scenario, runs) in scenarios(seed, first) {
                        let is_short = matches!(scenario, Scenario::RandomFaults)
                            && seed < first + SHORT_SEEDS;
                        if part != Part::Both && is_short != (part == Part::Short) {
                            continue;
                        }
                        let run = |_| child(seed, scenario, None);
                        let reports: Vec<_> = (0..runs).map(run).collect();
                        for report in &reports {
                            match report {
                                Ok(report) => add_counts(&mut totals.lock().unwrap(), report),
                                Err(said) => fail(&failed, seed, scenario, said),
                            }
                        }
                        if let [Ok(once), Ok(again)] = &reports[..]
                            && once != again
                        {
                            let said = format!("the run is not deterministic: {once} and {again}");
                            fail(&failed, seed, scenario, &said);
                        }
                    }
                }
            });
        }
    });
    let missed = match part {
        Part::Short => Vec::new(),
        Part::Long | Part::Both => find_planted(threads),
    };
    let failed = failed.into_inner().unwrap();
    let mut totals = totals.into_inner().unwrap();
    if count > SHARDS_EVERY {
        for crash in shards::crashes() {
            let name = [run::EXERCISED, shards::PREFIX, &crash].concat();
            totals.entry(name).or_default();
        }
    }
    let [done, faults] = ["done", "faults"].map(|name| totals.remove(name).unwrap_or(0));
    println!(
        "simulation: {count} seeds from {first} in {:.0} s, {done} calls done, {faults} faults, {} \
         failed",
        began.elapsed().as_secs_f64(),
        failed.len()
    );
    for name in &missed {
        println!("the injected bug {name} was not detected");
    }
    for (name, count) in &totals {
        println!("{name} {count}");
    }
    let idle = totals.values().any(|count| *count == 0);
    if idle {
        println!("a workload or a fault was never exercised");
    }
    if failed.is_empty() && missed.is_empty() && !idle {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// The scenarios of a seed, and how often each runs: a second run checks determinism.
fn scenarios(seed: u64, first: u64) -> [(Scenario, usize); 14] {
    let every = |seeds: u64| usize::from((seed - first).is_multiple_of(seeds));
    // Only even seeds run all workloads, and have five voters in the liveness scenario.
    let is_first_even = seed == first.next_multiple_of(2);
    [
        (
            Scenario::Shards,
            every(SHARDS_EVERY) + usize::from(seed == first),
        ),
        (Scenario::ShardChanges, every(SHARDS_EVERY)),
        (
            Scenario::Liveness,
            every(LIVENESS_EVERY).max(usize::from(is_first_even)),
        ),
        (Scenario::Degraded, every(DEGRADED_EVERY)),
        (
            Scenario::Impatient,
            every(IMPATIENT_EVERY) + usize::from(seed == first),
        ),
        (Scenario::Overload, every(RULES_OF_TIME_EVERY)),
        (Scenario::Timeouts, every(RULES_OF_TIME_EVERY)),
        (Scenario::Upkeep, every(RULES_OF_TIME_EVERY)),
        (Scenario::Leases, every(LEASES_EVERY)),
        (Scenario::Unchanged, every(LEASES_EVERY)),
        (Scenario::Pipelines, every(PIPELINES_EVERY)),
        (Scenario::Eviction, every(EVICTION_EVERY)),
        (Scenario::Scripts, every(SCRIPTS_EVERY)),
        (Scenario::RandomFaults, 1 + usize::from(is_first_even)),
    ]
}

/// Adds the calls, faults and workload counts of a run's report to `totals`.
fn add_counts(totals: &mut BTreeMap<String, u64>, report: &str) {
    for (name, count) in report.split(' ').filter_map(|word| word.split_once('=')) {
        if matches!(name, "done" | "faults") || name.starts_with(run::EXERCISED) {
            *totals.entry(name.to_owned()).or_default() += count.parse::<u64>().expect("a count");
        }
    }
}

/// Reports a failure at once, so that it is visible before a long run ends.
fn fail(failed: &Mutex<Vec<u64>>, seed: u64, scenario: Scenario, said: &str) {
    let option = scenario.option().unwrap_or_default();
    println!("seed {seed}: {said}");
    println!("to repeat: cargo test --workspace --test simulation -- --seed {seed} {option}");
    failed.lock().unwrap().push(seed);
}

/// Runs each injected bug until a seed detects it, and returns the undetected ones.
fn find_planted(threads: usize) -> Vec<&'static str> {
    let next = AtomicUsize::new(0);
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((name, plant, rarity)) =
                    bugs::ALL.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    if *rarity == bugs::Rarity::Rare && !is_soak() {
                        continue;
                    }
                    let scenario = plant.scenario();
                    let shown = (1..=PLANTED_SEEDS)
                        .find_map(|seed| Some((seed, child(seed, scenario, Some(name)).err()?)));
                    match shown {
                        None => missed.lock().unwrap().push(*name),
                        // No injected bug stops the simulated clock, so this is a real one.
                        Some((seed, said)) if said.starts_with(HANGS) => {
                            println!("seed {seed}, with the injected bug {name}: {said}");
                            missed.lock().unwrap().push(*name);
                        }
                        Some((seed, said)) => {
                            let line = said.lines().next().unwrap_or("it fails");
                            let line: String = line.chars().take(120).collect();
                            println!("injected bug {name}: detected by seed {seed}: {line}");
                        }
                    }
                }
            });
        }
    });
    missed.into_inner().unwrap()
}

/// Runs one seed in a process of its own.
fn child(seed: u64, scenario: Scenario, plant: Option<&str>) -> Result<String, String> {
    let mut child = Command::new(std::env::current_exe().expect("this program"))
        .args(["--seed", &seed.to_string()])
        .args(scenario.option())
        .envs(plant.map(|plant| (bugs::VARIABLE, plant)))
        .env("KVD_SIMULATION_QUIET", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("this program runs again");
    patience::started(child.id());
    let mut patience = Patience::new(RUN_TIME);
    let read = |pipe: Option<Box<dyn std::io::Read + Send>>| {
        std::thread::spawn(move || {
            let mut text = String::new();
            if let Some(mut pipe) = pipe {
                drop(pipe.read_to_string(&mut text));
            }
            text
        })
    };
    let out = read(child.stdout.take().map(|pipe| Box::new(pipe) as _));
    let err = read(child.stderr.take().map(|pipe| Box::new(pipe) as _));
    let status = loop {
        match child.try_wait().expect("a child can be waited for") {
            Some(status) => break Some(status),
            None if patience.is_over() => {
                give_up(&mut child);
                break None;
            }
            None => pause("polling", Duration::from_millis(5)),
        }
    };
    patience::ended(child.id());
    let (out, err) = (out.join().unwrap(), err.join().unwrap());
    match status {
        Some(status) if status.success() => Ok(out.trim().to_owned()),
        Some(_) => Err(err.trim().to_owned()),
        None => Err(format!("{HANGS}: {}", err.trim())),
    }
}

fn give_up(child: &mut Child) {
    drop(child.kill());
    drop(child.wait());
}
