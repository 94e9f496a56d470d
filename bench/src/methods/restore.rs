//! `kvd archive restore` of a log of SET commands, and of one that is ten times as long.

use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cleanup::{Process, RUN_TIMEOUT};
use crate::report::Outcome;
use crate::rows::Row;
use crate::sample::Sample;
use crate::setup::Setup;
use crate::systems::Kvd;
use crate::template::Template;
use crate::usage::peak_resident_bytes;
use crate::work::{SET, VALUE_BYTES};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The figure is the longer log's rate against this many commands a second.
const RATE: f64 = 200_000.0;

pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let folder = tempfile::tempdir_in(&setup.dir)?;
    let archive = folder.path().join("archive");
    let flags = [format!("--archive={}", archive.display())];
    let mut kvd = Kvd::start(setup, 1, &setup.engine, &flags)?;
    let (node, set) = (&mut kvd.nodes()[0], Template::new(SET, VALUE_BYTES));
    let mut ends = Vec::new();
    for _ in 0..10 {
        node.client()?.fill(&set, 0..setup.sizes.keys)?;
        ends.push(node.info()?.number("raft_applied_index")?);
    }
    // A graceful stop archives the last entries.
    node.stop()?;
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    for passes in [1, 10] {
        let mut restore = Command::new(setup.built.join("kvd"));
        restore.args(["archive", "restore", "--backend", &setup.engine]);
        restore
            .arg(&archive)
            .arg(folder.path().join(format!("{passes}")));
        restore.arg(format!("--index={}", ends[passes - 1]));
        let (seconds, peak_bytes) = run(restore.stdout(Stdio::null()))?;
        let commands = passes as u64 * setup.sizes.keys;
        let (rate, mib) = (commands as f64 / seconds, peak_bytes >> 20);
        let note = format!("{commands} commands: {rate:.0} a second, {mib} MiB at the peak");
        outcome.notes.push(note);
        outcome.figures = vec![rate / RATE];
        outcome.sides = vec![("kvd archive restore".to_owned(), Sample::of_rate(rate))];
    }
    Ok(outcome)
}

/// The seconds that a program takes, and its peak resident memory.
fn run(command: &mut Command) -> Result<(f64, u64)> {
    let (began, mut peak_bytes) = (Instant::now(), 0);
    let mut process = Process::start(command)?;
    loop {
        if let Some(status) = process.ended()? {
            ensure!(status.success(), "the restore exited with {status}");
            return Ok((began.elapsed().as_secs_f64(), peak_bytes));
        }
        ensure!(began.elapsed() < RUN_TIMEOUT, "the restore takes too long");
        // A process that is exiting no longer reports its memory.
        peak_bytes = peak_resident_bytes(&[process.id()]).unwrap_or(peak_bytes);
        thread::sleep(POLL_INTERVAL);
    }
}
