//! Three members with a delayed link and delayed syncs, beside the control and etcd.

pub(crate) mod commits;
pub(crate) mod reads;
mod zones;

use anyhow::{Context as _, Result};

use self::commits::Probe;
use self::reads::Reader;
use crate::delays::Delays;
use crate::report::Outcome;
use crate::rows::Row;
use crate::sample::{Load, Sample};
use crate::setup::Setup;
use crate::systems::{Kind, Pool, Profile, Spec, System};
use crate::usage::{self, Usage};
use crate::work::Route;

/// The systems' columns in the report, in the order of [`Distant::systems`].
pub(crate) const COLUMNS: [&str; 4] = ["kvd", "control", "baseline", "etcd"];

/// The keys that the calls choose from, as in `callers.mjs`.
const KEYS: u64 = 1000;

/// What a row measures.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Distant {
    /// The rate of this call of `callers.mjs`, over the control's.
    Zones(&'static str),
    /// A median latency in three zones, over the control's.
    Reads(Reader),
    /// A median latency, in commits.
    Commits(Probe, Route),
}

impl Distant {
    /// The systems that the rows of its table share. Each starts when a row first needs it.
    pub(crate) fn systems(self) -> [Spec; 4] {
        let (delays, profile) = match self {
            Distant::Zones(_) => (Delays::ZONES, Profile::Default),
            Distant::Reads(reader) => (Delays::ZONES, reader.profile),
            Distant::Commits(..) => (commits::DELAYS, Profile::Default),
        };
        let kvd = Spec::kvd(3, profile).delayed(delays);
        [
            kvd,
            Spec::new(Kind::Control).delayed(delays.of_control()),
            kvd.of_baseline_build(),
            Spec::ETCD3.delayed(delays),
        ]
        .map(Spec::empty)
    }

    /// Whether it sends only SET, for which etcd has put.
    pub(crate) fn is_plain(self) -> bool {
        match self {
            Distant::Zones(call) => call == "set",
            Distant::Reads(_) => false,
            Distant::Commits(probe, _) => probe.is_plain(),
        }
    }
}

/// Each system runs one pass.
pub(crate) fn measure(
    row: &Row,
    distant: Distant,
    pool: &mut Pool,
    setup: &Setup,
) -> Result<Outcome> {
    let mut outcome = Outcome::new(row, Vec::new(), Vec::new());
    let mut rounds = Vec::new();
    for (column, spec) in COLUMNS.into_iter().zip(distant.systems()) {
        if spec.is_baseline_build && setup.baseline.is_none()
            || spec.kind == Kind::Etcd && !distant.is_plain()
        {
            continue;
        }
        let system = pool.get(spec, setup)?;
        let (loads, sample) = pass(distant, system, setup).context(column)?;
        let figure = match distant {
            Distant::Zones(_) => sample.rate,
            Distant::Reads(_) => sample.p50_ms,
            Distant::Commits(..) => commits::count(sample.p50_ms),
        };
        outcome.columns.insert(column.to_owned(), figure);
        outcome.sides.push((system.name.clone(), sample));
        if column == "kvd" {
            rounds = loads;
        }
    }
    let control = outcome.columns["control"];
    match distant {
        Distant::Zones(_) => {
            outcome.figures = rounds.iter().map(|load| load.rate() / control).collect();
            outcome.overall = Some(outcome.columns["kvd"] / control);
        }
        Distant::Reads(_) => {
            outcome.figures = rounds.iter().map(|load| load.p50_ms / control).collect();
        }
        Distant::Commits(..) => {
            outcome.figures = rounds
                .iter()
                .map(|load| commits::count(load.p50_ms))
                .collect();
        }
    }
    Ok(outcome)
}

/// Returns the rounds and their summary, and leaves the system idle.
fn pass(distant: Distant, system: &mut System, setup: &Setup) -> Result<(Vec<Load>, Sample)> {
    let processes = system.processes();
    if let Distant::Reads(_) = distant {
        reads::store(system)?;
    }
    let log = system.log_counters()?;
    let (rounds, mut sample) = match distant {
        Distant::Zones(call) => {
            let before = Usage::of_all(&processes)?;
            let mut loads = zones::run(call, system, setup)?;
            let calls = loads.iter().map(|load| load.count).sum();
            let rounds = loads.split_off(1);
            let mut sample = Sample::total_of(&rounds);
            sample.set_cost(Usage::of_all(&processes)? - before, calls);
            (rounds, sample)
        }
        Distant::Reads(reader) => {
            let rounds = reader.run(system, setup)?;
            let sample = Sample::total_of(&rounds);
            (rounds, sample)
        }
        Distant::Commits(probe, route) => {
            let rounds = probe.run(system, route, setup.sizes.short)?;
            let sample = Sample::total_of(&rounds);
            (rounds, sample)
        }
    };
    if let (Some(before), Some(after)) = (log, system.log_counters()?) {
        sample.set_batching(before, after);
    }
    usage::wait_until_idle(&processes)?;
    Ok((rounds, sample))
}
