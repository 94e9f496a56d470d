//! The benchmark rows: workload, baseline and target.

mod capacity;
mod cloud;
mod costs;
mod data_types;
mod distant;
mod documents;
mod engines;
mod eviction;
mod release;
mod shards;
mod strings;
mod table;

use serde::{Deserialize, Serialize};

use crate::methods::cloud::CloudFigure;
use crate::methods::costs::Costs;
use crate::methods::distant::Distant;
use crate::methods::heavy::Heavy;
use crate::methods::shards::Figure;
use crate::methods::{self, size};
use crate::systems::{Kind, Profile, Spec};
use crate::work::{Requests, Work};

/// The main table.
pub(crate) const TABLE: &[Row] = table::ROWS;

/// The rates of members in three zones.
pub(crate) const ZONES: &[Row] = distant::ZONES;

/// The latencies of one reader in three zones.
pub(crate) const READS: &[Row] = distant::READS;

/// The latencies that are counted in commits.
pub(crate) const COMMITS: &[Row] = distant::COMMITS;

/// The walk of the command table.
pub(crate) const COSTS: &[Row] = costs::COSTS;

/// The sets by name, in the order in which they run.
pub(crate) const SETS: &[(&str, &[Row])] = &[
    ("table", TABLE),
    ("capacity", capacity::ROWS),
    ("keys", capacity::KEYS),
    ("larger", capacity::LARGER),
    ("cold", capacity::COLD),
    ("cloud", cloud::ROWS),
    ("engines", engines::SHIPPED),
    ("plugin", engines::PLUGIN),
    ("replicated", strings::REPLICATED),
    ("zones", ZONES),
    ("reads", READS),
    ("commits", COMMITS),
    ("operations", strings::OPERATIONS),
    ("shards", shards::ROWS),
    ("documents", documents::ROWS),
    ("eviction", eviction::ROWS),
    ("costs", COSTS),
    ("cliffs", costs::CLIFFS),
    ("values", costs::VALUES),
    ("more", strings::MORE),
    ("sustained", strings::SUSTAINED),
    ("tails", strings::TAILS),
    ("commands", data_types::COMMANDS),
    ("scripts", data_types::SCRIPTS),
    ("sizes", data_types::SIZES),
    ("queues", data_types::QUEUES),
    ("release", release::ROWS),
];

/// One line of the report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    /// Its name on the command line.
    pub id: &'static str,
    /// The workload's description.
    pub what: &'static str,
    /// The baseline's description.
    pub against: &'static str,
    pub goal: Option<Goal>,
    pub method: Method,
}

/// The bound that a row's figure should keep.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Goal {
    /// Whether less is better.
    pub less: bool,
    #[serde(rename = "floor")]
    pub target: f64,
}

/// How a row is measured. A string names an engine.
#[derive(Clone, Copy, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "rows are constants, which cannot box"
)]
pub(crate) enum Method {
    /// Throughput against a baseline's.
    Rates(Comparison),
    /// Tail latency against etcd's.
    Latency,
    /// The same for minutes, on a large data set.
    Tail(Option<&'static str>),
    /// Sustained write throughput against the bare engine's.
    EngineShare(&'static str),
    /// Resident memory against Redis's.
    Memory,
    /// The same with default flags and after writes, against this baseline's.
    Resident(Spec),
    /// A figure of one node with the large data set, beside this baseline.
    Many(Many, Spec),
    /// One node with far more data than its budget.
    Larger(&'static str),
    /// Peak memory during a reply that exceeds the budget.
    LargeReply,
    /// This many nodes whose reads wait for the disk, beside Kvrocks.
    Cold(u8, &'static str),
    /// This many nodes under a cache's load, beside this baseline.
    Cloud(u8, CloudFigure, Spec),
    /// This many nodes under writes that exceed their budget, for the table of engines.
    Engine(u8, Option<&'static str>),
    /// Three distant members, beside the control and etcd.
    Distant(Distant),
    /// A light client's latency beside this load.
    Heavy(Heavy),
    /// The useful rate of this command at twice its peak load.
    Overload(&'static str),
    /// Peak memory under `--maxmemory`, with values of this many bytes.
    Budget(u32),
    /// The time from a start after `kill -9` to the first reply.
    Ready,
    /// Memory and latencies with one huge collection.
    Size(&'static size::Collection),
    /// A queue's final rate against its first.
    Queue(&'static str),
    /// `kvd import` against `redis-cli --pipe`.
    Import,
    /// The rate and the memory of `kvd archive restore`.
    Restore,
    /// `kvd shard rebalance` between shards of this many members.
    Rebalance(u8, Figure),
    /// CPU time per command with several shards against one.
    ShardsCpu,
    /// The CPU time of single commands, over this baseline's.
    Costs(Costs, Spec),
    /// A figure of search indexes.
    Documents(methods::documents::Figure),
    /// A figure of a cache that evicts.
    Eviction(methods::eviction::Figure),
}

/// What is measured on the large data set, besides rates.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Many {
    /// The rate of loading it.
    Load,
    /// The load's slowest second against its mean.
    WorstSecond,
    /// The time from a start after `kill -9` to the first reply.
    Ready,
}

/// The two sides of a throughput row. Sides with equal specs use one server.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Comparison {
    pub ours: (Spec, Work),
    pub theirs: (Spec, Work),
    pub round: Round,
    /// Whether the previous row's servers are replaced even if they would fit.
    new_servers: bool,
}

/// The length of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Round {
    /// `--seconds`.
    Short,
    /// `--seconds`, and as many further rounds as even a light load needs for a checkpoint.
    UntilCheckpoint,
    /// `--long`.
    Sustained,
    /// All rounds together take `--long`.
    Long,
    /// This multiple of `--requests`.
    Requests(f64),
    /// This multiple of `--requests`, in each of the many turns that two builds take.
    Alternating(f64),
}

impl Row {
    const fn new(
        id: &'static str,
        what: &'static str,
        against: &'static str,
        method: Method,
    ) -> Self {
        Row {
            id,
            what,
            against,
            goal: None,
            method,
        }
    }

    const fn against(self, against: &'static str) -> Self {
        Row { against, ..self }
    }

    /// The row with the kvd of `--baseline` in the peer's place, set up and driven like the other.
    /// A target that refers to the peer is dropped.
    pub(crate) fn against_baseline_build(mut self) -> Self {
        match &mut self.method {
            Method::Rates(rates) if rates.theirs.0.kind.is_peer() => {
                rates.theirs = (rates.ours.0.of_baseline_build(), rates.ours.1);
            }
            Method::Resident(baseline) => *baseline = Spec::KVD.of_baseline_build(),
            Method::Many(_, baseline) => *baseline = Spec::KVD_MANY.of_baseline_build(),
            Method::Cloud(nodes, _, baseline) => {
                *baseline = Spec::kvd(*nodes, Profile::Backups)
                    .empty()
                    .of_baseline_build();
            }
            Method::Costs(_, baseline) => *baseline = Spec::KVD.empty().of_baseline_build(),
            _ => return self,
        }
        if !matches!(
            self.method,
            Method::Many(Many::WorstSecond | Many::Ready, _)
        ) {
            self.goal = None;
        }
        self
    }

    const fn at_least(mut self, target: f64) -> Self {
        self.goal = Some(Goal {
            less: false,
            target,
        });
        self
    }

    const fn at_most(mut self, target: f64) -> Self {
        self.goal = Some(Goal { less: true, target });
        self
    }
}

impl Goal {
    pub(crate) fn is_met_by(&self, figure: f64) -> bool {
        match self.less {
            true => figure <= self.target,
            false => figure >= self.target,
        }
    }
}

impl Comparison {
    const fn new(kvd: Spec, baseline: Spec, work: Work) -> Self {
        Comparison {
            ours: (kvd, work),
            theirs: (baseline, work),
            round: Round::Short,
            new_servers: false,
        }
    }

    const fn baseline_runs(mut self, work: Work) -> Self {
        self.theirs.1 = work;
        self
    }

    const fn round(self, round: Round) -> Self {
        Comparison { round, ..self }
    }

    const fn row(self, id: &'static str, what: &'static str) -> Row {
        let against = match self.theirs.0.kind {
            Kind::Kvd(..) => "kvd",
            Kind::Peer => "peer",
            Kind::ReplicatedPeer => "peer, 2 replicas",
            Kind::Control => "control",
            Kind::Etcd => "etcd",
        };
        Row::new(id, what, against, Method::Rates(self))
    }
}

impl Method {
    /// The systems that it may take over from the previous row, kvd first.
    pub(crate) fn shared(&self) -> Vec<Spec> {
        match self {
            Method::Rates(rates) if !rates.new_servers => vec![rates.ours.0, rates.theirs.0],
            Method::Latency => vec![Spec::KVD3, Spec::ETCD3],
            Method::Many(_, baseline) => vec![Spec::KVD_MANY, *baseline],
            Method::Distant(distant) => distant.systems().to_vec(),
            _ => Vec::new(),
        }
    }

    /// Its engine, if that is not the run's.
    pub(crate) fn engine(&self) -> Option<&'static str> {
        match *self {
            Method::Rates(rates) => rates.ours.0.engine,
            Method::Tail(engine) | Method::Engine(_, engine) => engine,
            Method::EngineShare(engine)
            | Method::Queue(engine)
            | Method::Larger(engine)
            | Method::Cold(_, engine) => Some(engine),
            _ => None,
        }
    }

    /// The system that it compares kvd with.
    pub(crate) fn baseline(&self) -> Option<Kind> {
        match self {
            Method::Rates(rates) => Some(rates.theirs.0.kind),
            Method::Latency | Method::Tail(_) => Some(Spec::ETCD3.kind),
            Method::Memory => Some(Spec::PEER.kind),
            Method::Eviction(figure) => figure.needs_peer().then_some(Spec::PEER.kind),
            Method::Resident(baseline)
            | Method::Many(_, baseline)
            | Method::Cloud(_, _, baseline)
            | Method::Costs(_, baseline) => Some(baseline.kind),
            _ => None,
        }
    }

    /// Whether it alternates between two builds, and so needs `--baseline`.
    pub(crate) fn alternates(&self) -> bool {
        matches!(self, Method::Rates(rates) if matches!(rates.round, Round::Alternating(_)))
    }

    /// Whether it needs Node.js, with ioredis and BullMQ.
    pub(crate) fn runs_node(&self) -> bool {
        matches!(self, Method::Rates(rates) if rates.ours.1.requests == Requests::Jobs)
            || matches!(self, Method::Distant(Distant::Zones(_)))
    }
}

/// Every row, in order.
pub(crate) fn all() -> impl Iterator<Item = &'static Row> {
    SETS.iter().flat_map(|(_, rows)| *rows)
}

/// The rows that these names of rows and sets select, in order; `None` if a name is unknown.
pub(crate) fn chosen(names: &[String]) -> Option<Vec<Row>> {
    let named = SETS
        .iter()
        .flat_map(|(set, rows)| rows.iter().map(|row| (["all", *set, row.id], *row)));
    let known = |name: &String| named.clone().any(|(own, _)| own.contains(&name.as_str()));
    let wanted = named
        .clone()
        .filter(|(own, _)| names.iter().any(|name| own.contains(&name.as_str())));
    names
        .iter()
        .all(known)
        .then(|| wanted.map(|(_, row)| row).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn row_ids_are_unique() {
        let ids: BTreeSet<_> = all().map(|row| row.id).collect();
        assert_eq!(ids.len(), all().count());
    }

    #[test]
    fn benchmark_docs_list_every_row() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/README.md");
        let page = std::fs::read_to_string(page).unwrap();
        for row in all() {
            assert!(
                page.contains(&format!("`{}`", row.id)),
                "{} is not there",
                row.id
            );
        }
    }

    #[test]
    fn rows_are_chosen_by_name_and_by_set() {
        let ids = |names: &[&str]| -> Option<Vec<&str>> {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            Some(chosen(&names)?.iter().map(|row| row.id).collect())
        };
        assert_eq!(ids(&["set-c1", "ready"]).unwrap(), ["ready", "set-c1"]);
        assert_eq!(ids(&["tail", "tail"]).unwrap(), ["tail"]);
        assert_eq!(ids(&["tails"]).unwrap(), ["tail", "tail-fjall"]);
        assert_eq!(ids(&["engine"]).unwrap(), ["engine"]);
        assert!(!ids(&["engines"]).unwrap().contains(&"engine"));
        assert_eq!(ids(&["all"]).unwrap().len(), all().count());
        assert_eq!(ids(&["set-c1", "set-c2"]), None);
        let table = ids(&["table"]).unwrap();
        assert!(
            table.contains(&"get-p16") && !table.contains(&"tail") && !table.contains(&"set-c1")
        );
    }

    #[test]
    fn a_baseline_build_replaces_the_peer_with_the_same_settings() {
        for row in all() {
            let changed = row.against_baseline_build();
            let peer_is_left = changed.method.baseline().is_some_and(Kind::is_peer);
            let keeps_peer = row.id == "memory" || row.against == "peer's LRU";
            assert_eq!(peer_is_left, keeps_peer, "{}", row.id);
            if let (Method::Rates(before), Method::Rates(after)) = (row.method, changed.method) {
                let expected = match before.theirs.0.kind.is_peer() {
                    true => (before.ours.0.of_baseline_build(), before.ours.1.requests),
                    false => (before.theirs.0, before.theirs.1.requests),
                };
                assert_eq!((after.theirs.0, after.theirs.1.requests), expected);
            }
        }
    }

    #[test]
    fn a_target_is_an_inclusive_bound() {
        let met = |less| [0.6, 0.7, 0.8].map(|figure| Goal { less, target: 0.7 }.is_met_by(figure));
        assert_eq!(met(false), [false, true, true]);
        assert_eq!(met(true), [true, true, false]);
    }
}
