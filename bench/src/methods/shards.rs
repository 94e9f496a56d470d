//! A rebalance under a writer, and the CPU time per command with several shards.

use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use crate::cleanup::{self, RUN_TIMEOUT};
use crate::histogram::Histogram;
use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::Random;
use crate::report::Outcome;
use crate::resp::{self, Client};
use crate::rows::Row;
use crate::sample::{Sample, median};
use crate::setup::Setup;
use crate::systems::Kvd;
use crate::template::Template;
use crate::usage::Usage;
use crate::work::{SET, VALUE_BYTES, Work};

const SLOTS: usize = 16384;

/// Each shard of the CPU row has the run's number of keys divided by this.
const SHARDS_MAX: u64 = 4;

/// What a rebalance row reports.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Figure {
    KeysPerSecond,
    HeldP99,
}

/// The slot of a key without a hash tag: CRC-16/XMODEM.
fn slot(key: &str) -> usize {
    let shift = |crc: u16, _| (crc << 1) ^ (0x1021 * (crc >> 15));
    let add = |crc: u16, byte: u8| (0..8).fold(crc ^ u16::from(byte) << 8, shift);
    usize::from(key.bytes().fold(0, add)) % SLOTS
}

fn start(setup: &Setup, members: u8) -> Result<Kvd> {
    Kvd::start(
        setup,
        members,
        &setup.engine,
        &["--auto-compact=no".to_owned()],
    )
}

fn shard_command(setup: &Setup, first: &Kvd, args: &[&str]) -> Result<()> {
    let mut kvd = Command::new(setup.built.join("kvd"));
    let addr = format!("127.0.0.1:{}", first.leader()?.port());
    kvd.arg("shard").args(args).args(["--addr", &addr]);
    cleanup::run(&mut kvd, &setup.dir, RUN_TIMEOUT).map(drop)
}

fn add(setup: &Setup, first: &Kvd, new: &Kvd) -> Result<()> {
    shard_command(setup, first, &["add", &new.leader()?.raft_addr(), "--yes"])
}

/// The slots that a leader lists as its own.
fn own_slots(client: &mut Client) -> Result<Vec<(usize, usize)>> {
    let nodes = client.call(&["CLUSTER", "NODES"])?.unwrap_or_default();
    let own = nodes.lines().find(|line| line.contains("myself"));
    let ranges = own.context("a node lists itself")?.split(' ').skip(8);
    let bounds = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Ok((first.parse()?, last.parse()?))
    };
    ranges.map(bounds).collect()
}

/// From one shard with twice the run's keys to two, so that about that many move.
pub(crate) fn rebalance(row: &Row, members: u8, figure: Figure, setup: &Setup) -> Result<Outcome> {
    let (source, target) = (start(setup, members)?, start(setup, members)?);
    let keys = 2 * setup.sizes.keys;
    source.fill(0..keys)?;
    add(setup, &source, &target)?;
    let (is_done, ports) = (
        AtomicBool::new(false),
        [source.leader()?.port(), target.leader()?.port()],
    );
    let (seconds, held) = thread::scope(|scope| {
        let writer = scope.spawn(|| write_ahead_of_moves(ports, keys, &is_done));
        let began = Instant::now();
        let rebalanced = shard_command(setup, &source, &["rebalance"]);
        let seconds = began.elapsed().as_secs_f64();
        is_done.store(true, SeqCst);
        let held = writer.join().expect("the writer does not panic")?;
        rebalanced.map(|()| (seconds, held))
    })?;
    let [left, moved] = ports.map(|port| Client::connect(port)?.number("DBSIZE"));
    let (left, moved) = (left?, moved?);
    ensure!(
        left + moved == keys,
        "{left} and {moved} of {keys} keys are left"
    );
    let sample = Sample {
        p50_ms: held.percentile_ms(0.5),
        p99_ms: held.percentile_ms(0.99),
        max_ms: held.max_ms(),
        ..Sample::of_rate(moved as f64 / seconds)
    };
    let figure = match figure {
        Figure::KeysPerSecond => sample.rate,
        Figure::HeldP99 => sample.p99_ms,
    };
    let note = format!(
        "{moved} keys in {seconds:.1} s; {} held writes: p50 {:.0} ms, p99 {:.0} ms",
        held.count(),
        sample.p50_ms,
        sample.p99_ms
    );
    let sides = vec![("kvd shard rebalance".to_owned(), sample)];
    Ok(Outcome::new(row, vec![figure], sides).with_note(note))
}

/// Keeps writing to the slot that moves next. So one write meets each move at its start, and waits
/// for all of it. Returns the times of those, until the target has acknowledged them.
fn write_ahead_of_moves(ports: [u16; 2], keys: u64, is_done: &AtomicBool) -> Result<Histogram> {
    let [source, target] = ports.map(Client::connect);
    let (mut source, mut target, mut held) = (source?, target?, Histogram::default());
    let mut by_slot = vec![None; SLOTS];
    for key in (0..keys.min(20 * SLOTS as u64)).map(resp::key) {
        let at = slot(&key);
        by_slot[at] = Some(key);
    }
    while !is_done.load(SeqCst) {
        let next = own_slots(&mut target)?.last().map(|(_, last)| last + 1);
        let Some(key) = next.and_then(|next| by_slot[next..].iter().flatten().next()) else {
            thread::sleep(std::time::Duration::from_millis(1));
            continue;
        };
        while !is_done.load(SeqCst) {
            let began = Instant::now();
            if let Err(error) = source.call(&["SET", key, "written"]) {
                ensure!(error.root_cause().to_string().starts_with("MOVED"), error);
                target.call(&["SET", key, "written"])?;
                held.note(began.elapsed());
                break;
            }
        }
    }
    Ok(held)
}

/// A cluster of the CPU row.
struct Side {
    /// Each with the numbers of its keys.
    shards: Vec<(Kvd, Vec<u64>)>,
    turns: Vec<Sample>,
}

impl Side {
    fn start(setup: &Setup, count: u64) -> Result<Side> {
        let nodes = (0..count)
            .map(|_| start(setup, 1))
            .collect::<Result<Vec<_>>>()?;
        for new in &nodes[1..] {
            add(setup, &nodes[0], new)?;
            shard_command(setup, &nodes[0], &["rebalance"])?;
        }
        let mut shards = Vec::new();
        for shard in nodes {
            let ranges = own_slots(&mut shard.leader()?.client()?)?;
            let is_own = |slot| {
                ranges
                    .iter()
                    .any(|(first, last)| (*first..=*last).contains(&slot))
            };
            let own = (0..).filter(|number| is_own(slot(&resp::key(*number))));
            let numbers = Vec::from_iter(own.take((setup.sizes.keys / SHARDS_MAX) as usize));
            // This creates the keys.
            set_keys(&shard, numbers.clone(), 0, 2 * setup.sizes.keys)?;
            shards.push((shard, numbers));
        }
        let turns = Vec::new();
        Ok(Side { shards, turns })
    }

    /// Loads the next shard.
    fn take_turn(&mut self, commands: u64) -> Result<()> {
        let turn = self.turns.len();
        let (shard, numbers) = &self.shards[turn % self.shards.len()];
        let processes = shard.processes();
        let before = Usage::of_all(&processes)?;
        let mut sample = set_keys(shard, numbers.clone(), 1 + turn as u32, commands)?;
        sample.set_cost(Usage::of_all(&processes)? - before, commands);
        self.turns.push(sample);
        Ok(())
    }

    fn summary(&self) -> (String, Sample) {
        let each =
            |figure: fn(&Sample) -> f64| median(&Vec::from_iter(self.turns.iter().map(figure)));
        let sample = Sample {
            cpu_us: each(|sample| sample.cpu_us),
            ..Sample::of_rate(each(|sample| sample.rate))
        };
        (format!("kvd, {} shards", self.shards.len()), sample)
    }
}

/// Each shard gets the data and the clients that the lone one has. The shards take turns, as if
/// each had this machine to itself, and the loaded one's CPU time counts. The clusters take turns
/// too, because the machine's speed drifts.
pub(crate) fn cpu(row: &Row, setup: &Setup) -> Result<Outcome> {
    let sides = [1, 2, SHARDS_MAX].map(|count| Side::start(setup, count));
    let mut sides = sides.into_iter().collect::<Result<Vec<_>>>()?;
    for _ in 0..u64::from(setup.sizes.rounds) * SHARDS_MAX {
        for side in &mut sides {
            side.take_turn(setup.sizes.keys)?;
        }
    }
    let sides = Vec::from_iter(sides.iter().map(Side::summary));
    let cpu_us = Vec::from_iter(sides.iter().map(|(_, sample)| sample.cpu_us));
    let figure = cpu_us[1].max(cpu_us[2]) / cpu_us[0];
    let note = format!("µs per command with 1, 2 and 4 shards: {cpu_us:.2?}");
    Ok(Outcome::new(row, vec![figure], sides).with_note(note))
}

/// Pipelined SETs of random keys among `numbers`, until the engine has them.
fn set_keys(shard: &Kvd, numbers: Vec<u64>, round: u32, commands: u64) -> Result<Sample> {
    let (work, set) = (Work::SET.pipeline(16), Template::new(SET, VALUE_BYTES));
    let put = move |out: &mut Vec<u8>, index: u64| {
        let pick = Random(u64::from(round) * commands + index).below(numbers.len() as u64);
        set.put(out, numbers[pick as usize]);
    };
    let schedule = Schedule::closed(commands / u64::from(work.pipeline));
    let load = pipeline::run(shard.leader()?.port(), &work, schedule, put)?;
    shard.drain()?;
    Ok(Sample::of_rate(load.rate()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        assert_eq!([slot("foo"), slot("bar")], [12182, 5061]);
    }
}
