//! Benchmarks kvd against Redis or Valkey and etcd on this machine, and prints the ratios.
//!
//! `bench/README.md` has the method, and `docs/benchmarks.md` the current result.

mod certificates;
mod cleanup;
mod delays;
mod histogram;
mod load;
mod methods;
mod peer;
mod programs;
mod random;
mod report;
mod resp;
mod rows;
mod run;
mod sample;
mod setup;
mod steal;
mod systems;
mod template;
mod turn;
mod usage;
mod work;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use clap::Parser;

use self::cleanup::RunDir;
use self::delays::syncs::SlowSyncs;
use self::report::{Report, curves, ratios, table};
use self::rows::{Method, Row};
use self::setup::{MANY_KEYS, Setup, Sizes};
use self::systems::Kind;

/// Benchmarks kvd against Redis or Valkey and etcd on this machine, and prints the ratios
#[derive(Debug, Parser)]
struct Args {
    /// Rows and sets of rows: table, capacity, keys, larger, replicated, zones, reads, commits,
    /// operations, shards, costs, cliffs, values, more, sustained, tails, commands, scripts, sizes,
    /// queues, engines, plugin, cold, documents, release, all
    #[arg(long, value_delimiter = ',', default_value = "table")]
    rows: Vec<String>,
    /// In costs, cliffs and values, measure only the commands that begin with one of these
    #[arg(long, value_delimiter = ',', value_name = "PREFIXES")]
    forms: Vec<String>,
    /// Print the names of all rows and exit
    #[arg(long)]
    list: bool,
    /// Storage engine of the rows that name none
    #[arg(long, default_value = "redb", value_name = "NAME")]
    engine: String,
    /// The server to compare with [default: the faster of redis-server and valkey-server]
    #[arg(long, value_name = "PROGRAM")]
    peer: Option<String>,
    /// A folder with another kvd and its plugins, which takes the peer's place
    #[arg(long, value_name = "DIR", conflicts_with_all = ["merge", "ratios", "plot"])]
    baseline: Option<PathBuf>,
    /// Rounds per row; in the release rows, a round is two passes of each build
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Further rounds of pipelined writes, at most, until kvd has completed a checkpoint
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(..=1000))]
    extra_rounds: u32,
    /// Duration of a round of pipelined writes, in seconds; other writes take 0.6 of it, reads half
    #[arg(long, default_value_t = 2.5, value_parser = seconds)]
    seconds: f64,
    /// Duration of a round in the sustained rows, of all rounds of keys-set, and of an engine's
    /// load, in seconds
    #[arg(long, default_value_t = 60.0, value_parser = seconds)]
    long: f64,
    /// Duration of a measurement in the tails rows, in seconds
    #[arg(long, default_value_t = 600.0, value_parser = seconds)]
    tail: f64,
    /// Number of keys in the tail and keys rows; also scales the budget, larger, sizes and queues
    #[arg(long, default_value_t = MANY_KEYS, value_parser = clap::value_parser!(u64).range(1..=1 << 32))]
    keys: u64,
    /// Requests per round in the commands and scripts rows; also scales the TLS and release rows
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1_000..=1_000_000))]
    requests: u64,
    /// Smoke test: one short round with few keys
    #[arg(long)]
    quick: bool,
    /// Data directory, on the disk to measure [default: in the target folder, or in /dev/shm for
    /// zones, reads, commits, costs and most cliffs]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Data directories for the second and third node of a cluster, on disks of their own
    #[arg(long, value_name = "DIR,DIR", value_delimiter = ',')]
    follower_dirs: Vec<PathBuf>,
    /// A folder with kvd and its plugins, instead of building them
    #[arg(long, value_name = "DIR")]
    built: Option<PathBuf>,
    /// Write the results as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Add the rows of an earlier run's JSON that this run lacks
    #[arg(long, value_name = "FILE")]
    merge: Option<PathBuf>,
    /// Draw the main table's ratios as SVG
    #[arg(long, value_name = "FILE")]
    ratios: Option<PathBuf>,
    /// Measure throughput against latency, and draw it as SVG
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

/// Parses a duration in seconds, of at most a day.
fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if seconds > 0.0 && seconds <= 86_400.0 => Ok(seconds),
        _ => Err("not a number of seconds between 0 and 86400".to_owned()),
    }
}

impl Args {
    fn sizes(&self) -> Sizes {
        let time = Duration::from_secs_f64;
        if self.quick {
            return Sizes {
                rounds: 1,
                extra_rounds: 1,
                short: time(0.2),
                long: time(1.0),
                tail: time(1.0),
                requests: 1_000,
                many: 20_000,
                few: 2_000,
                keys: 10_000,
                etcd_keys: 1_000,
                repeats: 0,
            };
        }
        Sizes {
            rounds: self.rounds,
            extra_rounds: self.extra_rounds,
            short: time(self.seconds),
            long: time(self.long),
            tail: time(self.tail),
            requests: self.requests,
            many: self.keys,
            few: (self.keys / 100).max(1),
            keys: 1_000_000,
            etcd_keys: 100_000,
            repeats: 4,
        }
    }
}

fn main() -> ExitCode {
    match benchmark(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("kvd-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether every row could be measured.
fn benchmark(args: &Args) -> Result<bool> {
    if args.list {
        for (set, rows) in rows::SETS {
            for row in *rows {
                println!("{:18} {set:10} {:54} {}", row.id, row.what, row.against);
            }
        }
        return Ok(true);
    }
    let Some(mut rows) = rows::chosen(&args.rows) else {
        bail!("--rows {}: --list shows the names", args.rows.join(","));
    };
    rows.retain(|row| match row.method {
        Method::Costs(costs, _) => costs.is_selected(&args.forms),
        _ => true,
    });
    ensure!(!rows.is_empty(), "--forms matches no form of these rows");
    if args.baseline.is_none() && rows.iter().any(|row| row.method.alternates()) {
        rows.retain(|row| !row.method.alternates());
        ensure!(!rows.is_empty(), "the release rows need --baseline");
        eprintln!("the release rows are skipped: they need --baseline");
    }
    let earlier = match &args.merge {
        Some(file) => read_json(file).with_context(|| file.display().to_string())?,
        None => Report::default(),
    };
    cleanup::on_signals()?;
    let folder = |built: &Path| {
        let built = fs::canonicalize(built).with_context(|| built.display().to_string())?;
        ensure!(
            programs::has_engine(&built, &args.engine),
            "there is no plugin for {} in {}",
            args.engine,
            built.display()
        );
        Ok(built)
    };
    let baseline = args.baseline.as_deref().map(folder).transpose()?;
    let built = folder(&args.built.clone().map_or_else(programs::build, Ok)?)?;
    if baseline.is_some() {
        rows = rows.into_iter().map(Row::against_baseline_build).collect();
    }
    rows.retain(|row| has_plugin(row, &built));
    let parent = args.dir.clone().map_or_else(programs::target, Ok)?;
    fs::create_dir_all(&parent)?;
    let dir = RunDir::new(&fs::canonicalize(parent)?)?;
    let mut follower_dirs = Vec::new();
    for parent in &args.follower_dirs {
        fs::create_dir_all(parent)?;
        follower_dirs.push(RunDir::new(&fs::canonicalize(parent)?)?);
    }
    let mut setup = Setup {
        built,
        baseline,
        dir: dir.path().to_owned(),
        follower_dirs: follower_dirs
            .iter()
            .map(|dir| dir.path().to_owned())
            .collect(),
        engine: args.engine.clone(),
        peer: programs::REDIS.to_owned(),
        control: peer::control(args.peer.as_deref()).to_owned(),
        environment: Vec::new(),
        delays: None,
        delayed_dir: match args.dir {
            Some(_) => dir.path().to_owned(),
            None => PathBuf::from("/dev/shm"),
        },
        slow_syncs: None,
        sizes: args.sizes(),
        forms: args.forms.clone(),
        is_quick: args.quick,
    };
    let mut report = prepare(args, &rows, &mut setup)?;
    let complete = measure(args, &rows, &setup, &mut report);
    report.merge(earlier);
    print!("{}", table::text(&report, &rows));
    save(args, &report)?;
    if let Some(file) = &args.plot {
        report.curves = methods::rates::curves(&setup)?;
        write(file, &curves::svg(&report.curves))?;
        save(args, &report)?;
    }
    Ok(complete)
}

/// Installs what the rows need, chooses the peer, and returns a report without results.
fn prepare(args: &Args, rows: &[Row], setup: &mut Setup) -> Result<Report> {
    let needs = |wanted: fn(Kind) -> bool| {
        args.plot.is_some()
            || rows
                .iter()
                .filter_map(|row| row.method.baseline())
                .any(wanted)
    };
    let etcd = needs(|kind| kind == Kind::Etcd)
        || rows
            .iter()
            .any(|row| matches!(row.method, Method::Distant(distant) if distant.is_plain()));
    let node = rows.iter().any(|row| row.method.runs_node());
    let redis = !rows.iter().all(|row| row.method.alternates());
    programs::install(redis, etcd, node)?;
    if node {
        load::jobs::install(&setup.dir)?;
    }
    let mut report = Report {
        machine: programs::machine(&setup.dir),
        engine: setup.engine.clone(),
        versions: programs::versions(&setup.built, etcd),
        date: programs::first_line("date", &["-u", "+%F %H:%M"]).unwrap_or_default(),
        command: std::env::args()
            .skip(1)
            .fold("kvd-bench".to_owned(), |line, arg| line + " " + &arg),
        ..Report::default()
    };
    if let Some(baseline) = &setup.baseline {
        report.peer = programs::first_line(baseline.join("kvd"), &["--version"])
            .with_context(|| format!("there is no kvd in {}", baseline.display()))?;
        let choice = format!("the peer is {} (set by --baseline)", report.peer);
        report.versions.push(choice);
    } else if needs(Kind::is_peer) {
        let (program, reason) = match args.peer.as_deref() {
            Some(program) => (program, "set by --peer".to_owned()),
            None => peer::choose(setup)?,
        };
        setup.peer = program.to_owned();
        report.peer = programs::server_version(program)
            .with_context(|| format!("{program} is not a Redis or Valkey executable"))?;
        let choice = format!("the peer is {} ({reason})", report.peer);
        eprintln!("{choice}");
        report.versions.push(choice);
    }
    if rows
        .iter()
        .any(|row| matches!(row.method, Method::Distant(_)))
    {
        setup.slow_syncs = Some(SlowSyncs::build(&setup.dir)?);
        let control = programs::server_version(&setup.control)
            .with_context(|| format!("{} is not a Redis or Valkey executable", setup.control))?;
        report.versions.push(format!("the control is {control}"));
    }
    Ok(report)
}

/// Prints and saves each result at once, so that an interrupted run keeps them. Returns whether
/// every row could be measured.
fn measure(args: &Args, rows: &[Row], setup: &Setup, report: &mut Report) -> bool {
    run::rows(rows, setup, |row, outcome| match outcome {
        Ok(mut outcome) => {
            outcome.date.clone_from(&report.date);
            eprint!("{}", table::row_text(&outcome));
            report.outcomes.push(outcome);
            if let Err(error) = save(args, report) {
                eprintln!("kvd-bench: {error:#}");
            }
        }
        Err(error) => eprintln!("{} could not be measured: {error:#}", row.id),
    });
    report.outcomes.len() == rows.len()
}

/// Whether the row's engine is built. Warns if it is not.
fn has_plugin(row: &Row, built: &Path) -> bool {
    let missing = row
        .method
        .engine()
        .filter(|engine| !programs::has_engine(built, engine));
    if let Some(engine) = missing {
        eprintln!("{} is skipped: there is no plugin for {engine}", row.id);
    }
    missing.is_none()
}

fn read_json(file: &Path) -> Result<Report> {
    Ok(serde_json::from_str(&fs::read_to_string(file)?)?)
}

fn save(args: &Args, report: &Report) -> Result<()> {
    if let Some(file) = &args.json {
        write(file, &(serde_json::to_string_pretty(report)? + "\n"))?;
    }
    if let Some(file) = &args.ratios {
        write(file, &ratios::svg(report))?;
    }
    Ok(())
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| file.display().to_string())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn flags_parse_and_validate() {
        Args::command().debug_assert();
        let args = Args::parse_from(["kvd-bench"]);
        assert_eq!(
            (args.rows.join(","), args.sizes().rounds),
            ("table".to_owned(), 3)
        );
        assert!(Args::try_parse_from(["kvd-bench", "--seconds", "0"]).is_err());
        let quick = Args::parse_from(["kvd-bench", "--quick"]).sizes();
        assert!(quick.tail < Duration::from_secs(5));
    }
}
