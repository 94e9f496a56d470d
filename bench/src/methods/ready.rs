//! Restart time of a node that was killed under write load, just before a checkpoint completed.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::Random;
use crate::report::Outcome;
use crate::resp;
use crate::rows::Row;
use crate::setup::Setup;
use crate::systems::{Kvd, Node, Pool, Spec};
use crate::template::Template;
use crate::work::{SET, VALUE_BYTES, Work};

/// Each kill takes a cycle of checkpoints and a replay, so there are few.
const KILLS_MAX: u32 = 2;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The node is killed at this share of the backlog with which the last checkpoint completed.
const SHARE_OF_PEAK: f64 = 0.97;

/// A peak may not recur, so the share falls by this much during each `--long`.
const SHARE_DECAY: f64 = 0.2;

/// Recognizes the end of a cycle of checkpoints by the backlog of the cycle before.
#[derive(Default)]
struct Cycle {
    durable_index: Option<u64>,
    peak: u64,
    last_peak: Option<u64>,
}

impl Cycle {
    /// Takes a reading, and returns whether a checkpoint is about to complete.
    fn is_ending(&mut self, durable_index: u64, backlog: u64) -> bool {
        let before = self.durable_index.replace(durable_index);
        if before.is_some_and(|before| before != durable_index) {
            self.last_peak = Some(std::mem::take(&mut self.peak)).filter(|peak| *peak > 0);
            // This reading's backlog may still be the last cycle's.
            return false;
        }
        self.peak = self.peak.max(backlog);
        self.last_peak
            .is_some_and(|peak| backlog as f64 >= SHARE_OF_PEAK * peak as f64)
    }

    /// Keeps only the last peak.
    fn restart(&mut self) {
        (self.durable_index, self.peak) = (None, 0);
    }
}

/// The result is the longest restart.
pub(crate) fn measure(row: &Row, setup: &Setup) -> Result<Outcome> {
    let keys = setup.sizes.keys;
    let mut kvd = Kvd::start(setup, 1, &setup.engine, &[])?;
    kvd.fill(0..keys)?;
    let (mut outcome, mut cycle) = (Outcome::new(row, Vec::new(), Vec::new()), Cycle::default());
    for _ in 0..setup.sizes.rounds.min(KILLS_MAX) {
        kvd.drain()?;
        let node = &mut kvd.nodes()[0];
        let mut writer = node.client()?;
        let moment = thread::scope(|scope| {
            scope.spawn(move || {
                let set = Template::new(SET, VALUE_BYTES);
                // Until the node is killed.
                while writer.fill(&set, 0..keys).is_ok() {}
            });
            let moment = await_worst_moment(node, &mut cycle, 3 * setup.sizes.long);
            node.kill();
            moment
        })?;
        let took = restart(node)?;
        outcome.notes.push(format!("{took:.2} s after {moment}"));
        outcome.figures.push(took);
    }
    outcome.overall = outcome.figures.iter().copied().reduce(f64::max);
    Ok(outcome)
}

/// The restart of the node with the large data set. The baseline's is noted.
pub(crate) fn measure_many(
    row: &Row,
    baseline: Spec,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    for spec in [Spec::KVD_MANY, baseline] {
        let system = pool.get(spec, setup)?;
        let (took, moment) = match system.redis() {
            Some(redis) => (redis.crash()?.as_secs_f64(), "a kill while idle".to_owned()),
            None => {
                let node = &mut system.kvd().expect("kvd or the peer").nodes()[0];
                let moment = kill_at_peak(node, setup)?;
                (restart(node)?, moment)
            }
        };
        system.settle()?;
        outcome
            .notes
            .push(format!("{}: {took:.2} s after {moment}", system.name));
        if spec == Spec::KVD_MANY {
            outcome.figures.push(took);
        }
    }
    Ok(outcome)
}

/// Sets random keys, and kills the node near the highest backlog of the first half of `--long`. That
/// spans several checkpoints, which may not be alike.
fn kill_at_peak(node: &mut Node, setup: &Setup) -> Result<String> {
    let (port, keys, long) = (node.port(), setup.sizes.many, setup.sizes.long);
    let set = Template::new(SET, VALUE_BYTES);
    let put = move |out: &mut Vec<u8>, index| set.put(out, Random(index).below(keys));
    thread::scope(|scope| {
        let until_killed = Schedule::closed(u64::MAX);
        let writer =
            scope.spawn(move || pipeline::run(port, &Work::SET.pipeline(16), until_killed, put));
        let moment = await_peak(node, long);
        let was_writing = !writer.is_finished();
        node.kill();
        ensure!(was_writing, "the writes failed: {:?}", writer.join());
        moment
    })
}

fn await_peak(node: &Node, long: Duration) -> Result<String> {
    let (began, mut peak) = (Instant::now(), 0);
    loop {
        let (_, backlog, unit) = reading(node)?;
        peak = backlog.max(peak);
        if let Some(waited) = began.elapsed().checked_sub(long / 2) {
            let share = SHARE_OF_PEAK - SHARE_DECAY * waited.div_duration_f64(long);
            // A new peak is still rising.
            if backlog as f64 >= share * peak as f64 && (backlog < peak || waited > long / 2) {
                return Ok(format!("a kill at {backlog} {unit}; the peak was {peak}"));
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Starts a killed node, and returns the seconds until its first reply.
fn restart(node: &mut Node) -> Result<f64> {
    let began = Instant::now();
    node.spawn()?;
    node.answers(&["GET", &resp::key(0)])?;
    let took = began.elapsed().as_secs_f64();
    ensure!(
        node.client()?.call(&["GET", &resp::key(0)])?.is_some(),
        "the key is gone"
    );
    Ok(took)
}

/// The index of the last checkpoint, what a restart would have to do, and the unit of that.
fn reading(node: &Node) -> Result<(u64, u64, &'static str)> {
    let info = node.info()?;
    let durable_index = info.number("backend_durable_index")?;
    Ok(match info.number("backend_replay_estimate_ms") {
        Ok(ms) => (durable_index, ms, "ms of estimated replay"),
        // Earlier releases have no estimate.
        Err(_) => {
            let behind = (info.number("raft_last_log_index")?).saturating_sub(durable_index);
            (durable_index, behind, "entries to replay")
        }
    })
}

/// Waits until a checkpoint is about to complete, at most for `limit`, and describes the moment.
fn await_worst_moment(node: &Node, cycle: &mut Cycle, limit: Duration) -> Result<String> {
    let began = Instant::now();
    cycle.restart();
    loop {
        let (durable_index, backlog, unit) = reading(node)?;
        if cycle.is_ending(durable_index, backlog) || began.elapsed() > limit {
            return Ok(match cycle.last_peak {
                Some(peak) => format!("a kill at {backlog} {unit}; the last peak was {peak}"),
                None => format!("a kill at {backlog} {unit}; no checkpoint had completed"),
            });
        }
        thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_point_is_near_the_previous_backlog_peak() {
        let mut cycle = Cycle::default();
        // The second cycle ends early, and so lowers the expected peak.
        let readings = [
            (1, 50),
            (1, 100),
            (2, 100),
            (2, 80),
            (3, 5),
            (3, 70),
            (3, 79),
        ];
        let ending = readings.map(|(index, backlog)| cycle.is_ending(index, backlog));
        assert_eq!(ending, [false, false, false, false, false, false, true]);
        cycle.restart();
        assert!(!cycle.is_ending(9, 10) && cycle.is_ending(9, 80));
    }
}
