//! A large data set: load time, throughput, memory, disk use and restart time.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::report::Outcome;
use crate::report::table::grouped;
use crate::resp;
use crate::rows::Row;
use crate::sample::median;
use crate::setup::Setup;
use crate::systems::{Kvd, Pool, Spec, System};
use crate::turn::{self, Extent};
use crate::usage;
use crate::work::{VALUE_BYTES, Work};

/// The workloads that run on both data sets.
const WORKS: [Work; 4] = [
    Work::SET,
    Work::SET.pipeline(16),
    Work::GET,
    Work::GET.pipeline(16),
];

/// Compares how fast a node and the baseline were loaded. The next rows use them.
pub(crate) fn measure_load(
    row: &Row,
    baseline: Spec,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    // A repetition of this row must load again.
    pool.clear();
    let mut load = |spec| {
        let system = pool.get(spec, setup)?;
        let note = format!("{}: {}", system.name, system.loading);
        anyhow::Ok((system.loading_side(), note))
    };
    let ((ours, our_note), (theirs, their_note)) = (load(Spec::KVD_MANY)?, load(baseline)?);
    let outcome = Outcome::of_rates(row, &[ours.1.rate], ours, theirs);
    Ok(outcome.with_note(our_note).with_note(their_note))
}

/// The rate in the worst second of kvd's load, over its mean.
pub(crate) fn measure_worst_second(row: &Row, pool: &mut Pool, setup: &Setup) -> Result<Outcome> {
    let loading = &pool.get(Spec::KVD_MANY, setup)?.loading;
    let figure = loading.worst_rate / loading.sample.rate;
    Ok(Outcome::new(row, vec![figure], Vec::new()))
}

/// Fills three nodes with few keys and measures, fills them with many and measures again.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let sizes = setup.sizes;
    let (small, large) = (setup.with_keys(sizes.few), setup.with_keys(sizes.many));
    let mut system = System::start(Spec::KVD3, &small)?;
    let few = rates(&mut system, &small)?;
    let filling = Instant::now();
    system
        .kvd()
        .expect("started as kvd")
        .fill(sizes.few..sizes.many)?;
    let filled = filling.elapsed().as_secs_f64();
    let many = rates(&mut system, &large)?;
    let kvd = system.kvd().expect("started as kvd");
    let resident = usage::resident_bytes(&kvd.processes())? / 3;
    let disk = bytes_of(kvd.leader()?.dir())?;
    let mut notes = vec![format!(
        "{} keys of {VALUE_BYTES} bytes: filled with {}/s by one client, acknowledged by a \
         majority and stored by all three; {} MiB resident a node, {} a key; {} MiB of disk a \
         node, {} a key",
        sizes.many,
        grouped((sizes.many - sizes.few) as f64 / filled),
        resident >> 20,
        resident / sizes.many,
        disk >> 20,
        disk / sizes.many
    )];
    for (n, work) in WORKS.iter().enumerate() {
        let [few, many] = [&few, &many].map(|rates| median(&rates[n]));
        notes.push(format!(
            "{work}: {}/s, with few keys {}/s",
            grouped(many),
            grouped(few)
        ));
    }
    let began = Instant::now();
    // In parallel, because the last node would have no majority to transfer leadership to.
    thread::scope(|scope| -> Result<()> {
        let stops: Vec<_> = kvd
            .nodes()
            .iter_mut()
            .map(|node| scope.spawn(|| node.stop()))
            .collect();
        for stop in stops {
            stop.join().ok().context("a stop panicked")??;
        }
        Ok(())
    })?;
    let stopped = began.elapsed().as_secs_f64();
    notes.push(format!(
        "all three shut down in {stopped:.2} s, {}",
        restart(kvd)?
    ));
    for node in kvd.nodes() {
        node.kill();
    }
    notes.push(format!("`kill -9` of all three, {}", restart(kvd)?));
    let figures = many[0]
        .iter()
        .zip(&few[0])
        .map(|(many, few)| many / few)
        .collect();
    let outcome = Outcome::new(row, figures, Vec::new());
    Ok(notes.into_iter().fold(outcome, Outcome::with_note))
}

/// The rates of each of [`WORKS`], round by round.
fn rates(system: &mut System, setup: &Setup) -> Result<Vec<Vec<f64>>> {
    let extent = Extent::Time(setup.sizes.short);
    WORKS
        .iter()
        .map(|work| Ok(turn::take(system, work, &extent, setup)?.rates))
        .collect()
}

/// Starts all nodes, and reports the time to the first linearizable reply.
fn restart(kvd: &mut Kvd) -> Result<String> {
    let began = Instant::now();
    for node in kvd.nodes() {
        node.spawn()?;
    }
    kvd.nodes()[0].answers(&["GET", &resp::key(0)])?;
    let answered = began.elapsed().as_secs_f64();
    kvd.drain()?;
    Ok(format!(
        "restarted: first reply after {answered:.2} s, all caught up after {:.2} s",
        began.elapsed().as_secs_f64()
    ))
}

/// The disk space of a directory's files.
fn bytes_of(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += match metadata.is_dir() {
            true => bytes_of(&entry.path())?,
            false => metadata.blocks() * 512,
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_usage_includes_subdirectories() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("inner")).unwrap();
        std::fs::write(dir.path().join("one"), [1; 5000]).unwrap();
        std::fs::write(dir.path().join("inner/two"), [1; 5000]).unwrap();
        assert!((10_000..100_000).contains(&bytes_of(dir.path()).unwrap()));
    }
}
