//! A cache's load on the disk of `--dir`, which is meant to be a cloud volume.

pub(crate) mod load;
mod page_cache;
mod sizes;

use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};

use self::load::{CacheLoad, USUAL_RATE, USUAL_VALUE_BYTES};
use super::engines::HANG_MESSAGE;
use crate::cleanup::RunDir;
use crate::report::Outcome;
use crate::resp::Client;
use crate::rows::Row;
use crate::sample::{Load, Sample};
use crate::setup::Setup;
use crate::systems::{Profile, Spec, System};
use crate::work::Route;

const PEAK_RATE: f64 = 3.0 * USUAL_RATE;

/// A server keeps up if it ends a load within this multiple of the planned time.
const KEEPS_UP_WITHIN: f64 = 1.1;

const BGSAVE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a row measures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CloudFigure {
    /// The median SET over the baseline's, with values of this many bytes.
    Median(u32),
    /// The p99 of SET at three times the rate, in ms.
    Peak,
    /// The p99 of SET in the load of sessions, at this many requests a second, in ms.
    Sessions(f64),
    /// The largest ratio between the p99 of SET at two neighbouring sizes of values.
    Sizes,
    /// The time from a reboot until the peak rate is served, over the time to read the files.
    Reboot,
    /// The reports of a hung disk during the bulk loads.
    BulkLoad,
    /// The p99 of SET during a backup and BGSAVE, in ms.
    Backup,
}

/// A system with its data. It has the disk to itself.
struct Subject {
    system: System,
    load: CacheLoad,
    fill_time: Duration,
    /// The data directories, the first node's first. They are dropped after the servers.
    dirs: Vec<RunDir>,
}

pub(crate) fn measure(
    row: &Row,
    nodes: u8,
    figure: CloudFigure,
    baseline: Spec,
    setup: &Setup,
) -> Result<Outcome> {
    let kvd = Spec::kvd(nodes, Profile::Backups).empty();
    let long = setup.sizes.long;
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    let both = [kvd, baseline];
    let figure = match figure {
        CloudFigure::Median(value_bytes) => {
            let time = long * 5 / 2;
            let load = CacheLoad::new(value_bytes, setup);
            let ours = steady(kvd, load, USUAL_RATE, time, &mut outcome, setup)?;
            let theirs = steady(baseline, load, USUAL_RATE, time, &mut outcome, setup)?;
            ours.p50_ms / theirs.p50_ms
        }
        CloudFigure::Peak => {
            let load = CacheLoad::new(USUAL_VALUE_BYTES, setup);
            p99_beside(both, load, PEAK_RATE, &mut outcome, setup)?
        }
        CloudFigure::Sessions(rate) => {
            p99_beside(both, CacheLoad::sessions(setup), rate, &mut outcome, setup)?
        }
        CloudFigure::Sizes => sizes::sweep(nodes, &mut outcome, setup)?,
        CloudFigure::Reboot => {
            let [ours, theirs] = both.map(|spec| reboot(spec, &mut outcome, setup));
            theirs?;
            ours?
        }
        CloudFigure::BulkLoad => bulk_loads(kvd, &mut outcome, setup)?,
        CloudFigure::Backup => backup(kvd, &mut outcome, setup)?,
    };
    outcome.figures.push(figure);
    Ok(outcome)
}

impl Subject {
    /// Starts the system, sets every key, and waits until it is idle.
    fn start(spec: Spec, load: CacheLoad, setup: &Setup) -> Result<Self> {
        let parents = [&setup.dir].into_iter().chain(&setup.follower_dirs);
        let dirs: Vec<RunDir> = parents
            .map(|parent| RunDir::new(parent))
            .collect::<Result<_>>()?;
        let setup = &Setup {
            dir: dirs[0].path().to_owned(),
            follower_dirs: dirs[1..].iter().map(|dir| dir.path().to_owned()).collect(),
            ..setup.clone()
        };
        let system = System::start(spec, setup)?;
        let began = Instant::now();
        load.fill(system.port(Route::Leader)?)?;
        let fill_time = began.elapsed();
        system.settle()?;
        Ok(Subject {
            system,
            load,
            fill_time,
            dirs,
        })
    }

    fn run(&mut self, rate: f64, time: Duration) -> Result<Load> {
        self.load.run(self.system.port(Route::Leader)?, rate, time)
    }

    fn report(&self, sets: Load, outcome: &mut Outcome) {
        let side = (self.system.name.clone(), Sample::median_of(&[sets]));
        outcome.sides.push(side);
    }
}

fn steady(
    spec: Spec,
    load: CacheLoad,
    rate: f64,
    time: Duration,
    outcome: &mut Outcome,
    setup: &Setup,
) -> Result<Load> {
    let mut subject = Subject::start(spec, load, setup)?;
    let sets = subject.run(rate, time)?;
    subject.report(sets, outcome);
    Ok(sets)
}

/// Measures both systems, and returns the first one's p99 of SET in ms.
fn p99_beside(
    both: [Spec; 2],
    load: CacheLoad,
    rate: f64,
    outcome: &mut Outcome,
    setup: &Setup,
) -> Result<f64> {
    let time = setup.sizes.long * 10 / 3;
    let [ours, theirs] = both.map(|spec| steady(spec, load, rate, time, outcome, setup));
    theirs?;
    Ok(ours?.p99_ms)
}

/// Returns the time until the peak rate is served, over the time to read the files. If the rate is not
/// reached, it counts the time until the row gives up.
fn reboot(spec: Spec, outcome: &mut Outcome, setup: &Setup) -> Result<f64> {
    let mut subject = Subject::start(spec, CacheLoad::new(USUAL_VALUE_BYTES, setup), setup)?;
    subject.run(USUAL_RATE, setup.sizes.long / 6)?;
    subject.system.kill();
    let reading = page_cache::evict_and_time_reading(subject.dirs[0].path())?;
    let began = Instant::now();
    subject.system.restart()?;
    let first_reply = began.elapsed();
    let slice = setup.sizes.short;
    let (waited, end) = loop {
        let waited = began.elapsed();
        if waited > setup.sizes.long * 2 {
            break (waited, "not the full rate");
        }
        if subject.run(PEAK_RATE, slice)?.seconds <= KEEPS_UP_WITHIN * slice.as_secs_f64() {
            break (waited, "the full rate");
        }
    };
    outcome.notes.push(format!(
        "{}: the first reply after {first_reply:.1?}, and {end} after {waited:.1?}; reading the files takes {reading:.1?}",
        subject.system.name
    ));
    Ok(waited.div_duration_f64(reading))
}

/// Returns how often the nodes have reported a hung disk, over one load for each round.
fn bulk_loads(spec: Spec, outcome: &mut Outcome, setup: &Setup) -> Result<f64> {
    let mut hangs = 0;
    for _ in 0..setup.sizes.rounds {
        let mut subject = Subject::start(spec, CacheLoad::new(USUAL_VALUE_BYTES, setup), setup)?;
        for node in subject
            .system
            .kvd()
            .context("only kvd reports hangs")?
            .nodes()
        {
            hangs += node.count_log_lines(HANG_MESSAGE)?;
        }
        let note = format!("a load took {:.1?}", subject.fill_time);
        outcome.notes.push(note);
    }
    Ok(hangs as f64)
}

/// Returns the highest p99 of SET in ms, among the loads beside a backup and BGSAVE on the leader.
fn backup(spec: Spec, outcome: &mut Outcome, setup: &Setup) -> Result<f64> {
    let mut subject = Subject::start(spec, CacheLoad::new(USUAL_VALUE_BYTES, setup), setup)?;
    let term_before = leader_term(&mut subject.system)?;
    let port = subject.system.port(Route::Leader)?;
    let time = setup.sizes.long / 2;
    let (worst, backup_time) = thread::scope(|scope| {
        let backup = scope.spawn(|| save_twice(port, setup));
        let mut worst = subject.run(USUAL_RATE, time)?;
        while !backup.is_finished() {
            let sets = subject.run(USUAL_RATE, time)?;
            if sets.p99_ms > worst.p99_ms {
                worst = sets;
            }
        }
        let backup_time = backup.join().map_err(|_| anyhow!("the backup panicked"))?;
        anyhow::Ok((worst, backup_time?))
    })?;
    ensure!(
        leader_term(&mut subject.system)? == term_before,
        "the leader has changed during its backup"
    );
    subject.report(worst, outcome);
    let note = format!("the backup and BGSAVE took {backup_time:.1?}");
    outcome.notes.push(note);
    Ok(worst.p99_ms)
}

/// Starts BGSAVE, downloads a backup beside it, and returns the time until both have ended.
fn save_twice(port: u16, setup: &Setup) -> Result<Duration> {
    let began = Instant::now();
    let mut client = Client::connect(port)?;
    client.call(&["BGSAVE"])?;
    let status = Command::new(setup.built.join("kvd"))
        .args([
            "snapshot",
            "save",
            "-",
            "--addr",
            &format!("127.0.0.1:{port}"),
        ])
        .stdout(Stdio::null())
        .status()?;
    ensure!(status.success(), "kvd snapshot save exited with {status}");
    loop {
        let info = client.call(&["INFO", "persistence"])?.unwrap_or_default();
        if info.contains("rdb_bgsave_in_progress:0") {
            ensure!(info.contains("rdb_last_bgsave_status:ok"), "BGSAVE failed");
            return Ok(began.elapsed());
        }
        thread::sleep(BGSAVE_POLL_INTERVAL);
    }
}

fn leader_term(system: &mut System) -> Result<u64> {
    let kvd = system.kvd().context("only kvd has terms")?;
    kvd.leader()?.info()?.number("raft_term")
}
