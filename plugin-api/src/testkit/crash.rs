//! Crash testing: a writer process is killed repeatedly, and the recovered contents are compared
//! with its [`history`](super::history).
//!
//! Each process writes distinct values, so that resurrected writes are detected. Every second
//! process is killed soon after opening, before a faulty recovery is overwritten.
//!
//! A kill keeps the page cache, so it tests atomicity and not syncing. [`check_power`] tests that.

#![expect(
    clippy::disallowed_methods,
    reason = "kills real processes at random moments"
)]

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::Backend;

use super::history::{Change, Lives, Model, ModelFeed, Random, mark};
use super::power::{self, Disk, Shim};
use super::subject::{Verdict, compare, during, ensure, same_mark};
use super::{Candidate, Kit};

const DIR_VARIABLE: &str = "KVD_TESTKIT_CRASH_DIR";

/// The environment variables for the history's [`Lives`] and, optionally, the call to be killed in.
const LIVES_VARIABLE: &str = "KVD_TESTKIT_CRASH_LIVES";
const CALL_VARIABLE: &str = "KVD_TESTKIT_CRASH_CALL";

/// The same number on every Unix.
const SIGKILL: i32 = 9;

/// A process that is not killed exits after this time.
const LIFE: Duration = Duration::from_secs(60);

/// The longest delay between a process's first durable mark and its kill.
pub const DELAY_MAX: Duration = Duration::from_millis(250);

/// Log2 of the highest call number in a [`Moment::In`].
const CALL_MAX_BITS: u64 = 8;

/// When a process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// This long after it reports its first durable mark.
    After(Duration),
    /// During this engine call, counted from 1, when little has been written or synced since
    /// opening. Faulty recovery is only detectable until the data is overwritten or replaced.
    In(u64),
}

impl Moment {
    /// A random moment for this round, counted from 0. The two kinds alternate.
    pub fn of(round: u32, random: &mut Random) -> Moment {
        match round % 2 {
            0 => Moment::After(Duration::from_millis(
                random.below(DELAY_MAX.as_millis() as u64),
            )),
            _ => Moment::In(few(random)),
        }
    }
}

/// A random positive number, roughly log-uniform.
fn few(random: &mut Random) -> u64 {
    let bits = random.below(CALL_MAX_BITS + 1);
    1 + random.below(1 << bits)
}

/// A progress report from the writer process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Told {
    /// The call of the engine with this number begins.
    Call(u64),
    /// This mark is durable.
    Promise(u64),
}

/// A seed taken from the clock.
pub fn seed() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| u64::from(since.subsec_nanos()))
}

/// Opens the engine in `dir` and continues the history, as the last one of `lives`: writes, syncs,
/// replacements. `tell` is notified before each of these calls, and immediately after each mark
/// becomes durable.
///
/// Returns why it stopped: an error, or not being killed within a minute.
pub fn write_until_killed(
    kit: &Kit<'_>,
    dir: &Path,
    lives: &Lives,
    tell: &mut dyn FnMut(Told),
) -> String {
    match try_writing(kit, dir, lives, tell) {
        Ok(()) => "this process was not killed".to_owned(),
        Err(how) => how,
    }
}

fn try_writing(kit: &Kit<'_>, dir: &Path, lives: &Lives, tell: &mut dyn FnMut(Told)) -> Verdict {
    let start = Instant::now();
    let engine = kit.open_in(dir).map_err(during("open"))?;
    let mut index = engine.mark().map_err(during("mark"))?.index;
    let mut model = Model::after(lives, index);
    let mut random = Random::new(seed());
    let mut calls = 0;
    while start.elapsed() < LIFE {
        // Often a single write, so that much of the synced data is only a few calls old.
        for _ in 0..few(&mut random) {
            index += 1;
            let changes = lives.batch(index);
            let ops: Vec<_> = changes.iter().map(Change::op).collect();
            calls += 1;
            tell(Told::Call(calls));
            engine.write(&ops, &mark(index)).map_err(during("write"))?;
            model.add(&changes);
        }
        let durable = if kit.is_durable() { index } else { 0 };
        calls += 1;
        tell(Told::Call(calls));
        let synced = engine.sync().map_err(during("sync"))?;
        same_mark("the result of sync", &synced, &mark(durable))?;
        tell(Told::Promise(durable));
        if index.is_multiple_of(11) {
            // The same contents that the batches alone would give, so the model needs no case.
            index += 1;
            model.add(&lives.batch(index));
            let entries = model.entries.clone().into_iter();
            calls += 1;
            tell(Told::Call(calls));
            engine
                .replace(&mut ModelFeed(entries), &mark(index))
                .map_err(during("replace"))?;
            tell(Told::Promise(if kit.is_durable() { index } else { 0 }));
        }
    }
    Ok(())
}

/// Opens the engine that the last process of `lives` left in `dir` when it was killed. Its mark
/// must be at least `promised`, and its contents must match the history at that mark. Returns the
/// mark's index.
///
/// # Errors
///
/// A description of the mismatch.
pub fn verify(kit: &Kit<'_>, dir: &Path, promised: u64, lives: &Lives) -> Result<u64, String> {
    let engine = kit.open_in(dir).map_err(during("open after a crash"))?;
    let found = engine.mark().map_err(during("mark"))?;
    let index = found.index;
    same_mark("after a crash", &found, &mark(index))?;
    ensure!(
        index >= promised,
        "after a crash the mark is {index}, but {promised} was promised by sync or replace"
    );
    let what = format!("after a crash with the mark {index}");
    compare(&what, &engine, &Model::after(lives, index).entries)?;
    Ok(index)
}

/// Kills a writer process `rounds` times, and verifies the recovered state each time.
///
/// `name` is the path of the calling test, such as `tests::survives_crashes`. The writer is the
/// test binary itself, run with only this test.
///
/// # Panics
///
/// The recovered state is wrong, or the writer made almost no progress.
pub fn check<B: Backend>(name: &str, rounds: u32, options: &[(&str, &str)]) {
    let candidate = Candidate::of::<B>();
    let kit = Kit::new(&candidate, options);
    write_if_asked(&kit);
    let dir = must("temporary directory", tempfile::tempdir());
    let mut trial = Trial::new(name, &kit);
    for round in 0..rounds {
        let synced = trial.kill_one(round, dir.path(), &[]);
        trial.verify(round, dir.path(), synced);
    }
    assert!(
        trial.at > u64::from(rounds) || !kit.is_durable(),
        "the process wrote too little for a crash test"
    );
}

/// As [`check`], with a simulated power loss after each kill: some or all unsynced data is
/// discarded ([`power`]). Repeats until some data has been lost.
///
/// # Panics
///
/// The recovered state is wrong, no round had unsynced data, or there is no C compiler.
pub fn check_power<B: Backend>(name: &str, rounds: u32, options: &[(&str, &str)]) {
    let candidate = Candidate::of::<B>();
    let kit = Kit::new(&candidate, options);
    write_if_asked(&kit);
    let shim = match Shim::build() {
        Ok(shim) => shim,
        Err(how) => panic!("{how}"),
    };
    let root = must("temporary directory", tempfile::tempdir());
    let mut trial = Trial::new(name, &kit);
    let mut disk = must("disk", Disk::new(root.path(), trial.seed));
    let mut lost = 0;
    for round in 0.. {
        let mut environment = disk.environment(&shim).to_vec();
        // An engine that writes only during a sync has unsynced data only then, so cut one short.
        if round % 4 == 2 {
            let sync = few(&mut trial.random).to_string();
            environment.push((power::CUT_VARIABLE, sync.into()));
        }
        let synced = trial.kill_one(round, disk.engine(), &environment);
        lost += must("loss of power", disk.lose_power());
        trial.verify(round, disk.engine(), synced);
        must("disk", disk.settle());
        if round + 1 >= rounds && lost > 0 {
            return;
        }
        assert!(round < 10 * rounds, "nothing was ever unsynced");
    }
}

/// In the child process, writes until killed. In the parent, does nothing.
fn write_if_asked(kit: &Kit<'_>) {
    if let Some(dir) = std::env::var_os(DIR_VARIABLE) {
        println!();
        let number = |variable| std::env::var(variable).ok()?.parse().ok();
        let lives = std::env::var(LIVES_VARIABLE).unwrap_or_default();
        let lives = lives.parse().expect("the parent passes a list of numbers");
        let last: Option<u64> = number(CALL_VARIABLE);
        let how = write_until_killed(kit, Path::new(&dir), &lives, &mut |told| {
            match told {
                Told::Promise(index) => println!("synced {index}"),
                Told::Call(call) if Some(call) == last => println!("called {call}"),
                Told::Call(_) => return,
            }
            // The parent can only check a sync whose report it has received.
            let _ = std::io::stdout().flush();
        });
        panic!("{how}");
    }
}

fn must<T>(what: &str, result: std::io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{what}: {error}"),
    }
}

/// The state of a crash test across its rounds.
struct Trial<'a> {
    name: &'a str,
    kit: &'a Kit<'a>,
    seed: u64,
    random: Random,
    /// The mark index that was recovered last.
    at: u64,
    lives: Lives,
}

impl<'a> Trial<'a> {
    fn new(name: &'a str, kit: &'a Kit<'a>) -> Self {
        let seed = seed();
        println!("seed {seed}");
        Trial {
            name,
            kit,
            seed,
            random: Random::new(seed),
            at: 0,
            lives: Lives::default(),
        }
    }

    fn verify(&mut self, round: u32, dir: &Path, synced: u64) {
        let promised = if self.kit.is_durable() {
            synced.max(self.at)
        } else {
            0
        };
        let found = match verify(self.kit, dir, promised, &self.lives) {
            Ok(found) => found,
            Err(how) => panic!("round {round}: {how}"),
        };
        println!("round {round}: {} -> {found}, promised {synced}", self.at);
        self.at = found;
    }

    /// Starts the process, kills it at some moment, and returns the last mark that it said was
    /// durable.
    fn kill_one(&mut self, round: u32, dir: &Path, environment: &[(&str, OsString)]) -> u64 {
        let moment = Moment::of(round, &mut self.random);
        self.lives.begin(self.at);
        let call = match moment {
            Moment::After(_) => None,
            Moment::In(call) => Some(call.to_string()),
        };
        let exe = std::env::current_exe().expect("a running program has a path");
        let mut child = Command::new(exe)
            .args(["--exact", self.name, "--nocapture", "--test-threads=1"])
            .env(DIR_VARIABLE, dir)
            .env(LIVES_VARIABLE, self.lives.to_string())
            .envs(call.map(|call| (CALL_VARIABLE, call)))
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .stdout(Stdio::piped())
            .spawn()
            .expect("the test's own binary runs");
        let stdout = child.stdout.take().expect("stdout is piped");
        let (come, moment_came) = mpsc::channel();
        let reader = thread::spawn(move || {
            let mut synced = 0;
            // Read to the end of the pipe: syncs reported just before the kill count too.
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let promise = line.strip_prefix("synced ");
                if let Some(index) = promise.and_then(|index| index.parse().ok()) {
                    synced = index;
                }
                let is_moment = match moment {
                    Moment::After(_) => promise.is_some(),
                    Moment::In(_) => line.starts_with("called "),
                };
                if is_moment {
                    // The receiver only waits for the first message.
                    let _ = come.send(());
                }
            }
            synced
        });
        // An error means that the process has already ended, possibly killed by the shim.
        let came = moment_came.recv();
        if let (Ok(()), Moment::After(delay)) = (came, moment) {
            thread::sleep(delay);
        }
        let _ = child.kill();
        let ended = child.wait().expect("a child can be waited for");
        let synced = reader.join().expect("the reader does not panic");
        assert_eq!(
            ended.signal(),
            Some(SIGKILL),
            "the process ended before it was to be killed: {ended}"
        );
        synced
    }
}
