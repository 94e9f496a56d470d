//! The steps of a pipeline: their commands, and what their replies mean.

use std::fmt;

use kvd::outcome::Fate;
use kvd::resp::Reply;

use crate::history;
use crate::workloads::exchange::{Command, command, script};
use crate::workloads::is_script_timeout;

/// The jobs that wait, and those that a worker has taken.
pub(super) const JOBS: &str = "pipeline:jobs";
pub(super) const DONE: &str = "pipeline:done";

/// A set that one command reads many times: enough work to cut a batch, yet little to snapshot.
pub(super) const WIDE: &str = "w";
pub(super) const WIDE_BYTES: usize = 8 << 10;
const WIDE_READS: usize = 160;

const SCRIPT: &str =
    "redis.call('RPUSH', KEYS[2], ARGV[1]) return redis.call('RPUSH', KEYS[1], ARGV[1])";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Append,
    /// Appends twice, and in between pushes a job and publishes.
    Transaction,
    /// A [`Kind::Transaction`] that fails if another client appends first.
    WatchedTransaction,
    /// Appends and pushes a job.
    Script,
    Read,
    ReadTransaction,
    HeavyRead,
    Publish,
    TakeJob,
}

impl Kind {
    /// The kinds that end a batch or keep entries from overlapping are rare.
    pub(super) fn pick(chance: u64) -> Self {
        match chance % 32 {
            0 => Kind::Script,
            1 => Kind::WatchedTransaction,
            2 => Kind::HeavyRead,
            3..=4 => Kind::ReadTransaction,
            5..=9 => Kind::Transaction,
            10..=15 => Kind::Read,
            16..=19 => Kind::Publish,
            _ => Kind::Append,
        }
    }

    /// How many times the step appends its id to the list.
    pub(super) fn appends(self) -> usize {
        match self {
            Kind::Append | Kind::Script => 1,
            Kind::Transaction | Kind::WatchedTransaction => 2,
            _ => 0,
        }
    }

    pub(super) fn pushes_job(self) -> bool {
        matches!(
            self,
            Kind::Transaction | Kind::WatchedTransaction | Kind::Script
        )
    }

    pub(super) fn publishes(self) -> bool {
        matches!(
            self,
            Kind::Transaction | Kind::WatchedTransaction | Kind::Publish
        )
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Outcome<'a> {
    Answered(&'a Reply),
    NotDone,
    Unknown,
}

pub(super) struct Step {
    pub(super) kind: Kind,
    pub(super) id: u64,
    pub(super) commands: Vec<Command>,
}

impl Step {
    pub(super) fn new(kind: Kind, id: u64, list: &str, channel: &str) -> Self {
        let append = format!("RPUSH {list} {id}");
        let read = format!("LRANGE {list} 0 -1");
        let publish = format!("PUBLISH {channel} {id}");
        let transaction = format!("MULTI; {append}; RPUSH {JOBS} {id}; {publish}; {append}; EXEC");
        let split = |text: &str| text.split("; ").map(command).collect();
        let commands = match kind {
            Kind::Append => split(&append),
            Kind::Transaction => split(&transaction),
            Kind::WatchedTransaction => split(&format!("WATCH {list}; {transaction}")),
            Kind::Script => vec![script("EVAL", SCRIPT, &format!("2 {list} {JOBS} {id}"))],
            Kind::Read => split(&read),
            Kind::ReadTransaction => split(&format!("MULTI; {read}; EXEC")),
            Kind::HeavyRead => split(&format!(
                "ZUNION {WIDE_READS} {}",
                [WIDE; WIDE_READS].join(" ")
            )),
            Kind::Publish => split(&publish),
            Kind::TakeJob => split(&format!("BLMOVE {JOBS} {DONE} LEFT RIGHT 0.5")),
        };
        Step { kind, id, commands }
    }

    /// An error that no fault explains counts as an answer, which the checks then reject.
    pub(super) fn outcome<'a>(&self, reply: Option<&'a Reply>) -> Outcome<'a> {
        let Some(reply) = reply else {
            return Outcome::Unknown;
        };
        let may_be_nil = matches!(self.kind, Kind::WatchedTransaction | Kind::TakeJob);
        match history::fate(Some(reply)) {
            Some(Fate::Unknown) => Outcome::Unknown,
            Some(Fate::NotDone) => Outcome::NotDone,
            _ if is_script_timeout(reply) => Outcome::NotDone,
            _ if may_be_nil && matches!(reply, Reply::Null | Reply::NullArray) => Outcome::NotDone,
            _ => Outcome::Answered(reply),
        }
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.id)
    }
}

/// The numbers in a reply, with nested arrays flattened.
pub(super) fn ids(reply: &Reply) -> Vec<u64> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(ids).collect(),
        other => history::text(other)
            .iter()
            .flat_map(|text| text.parse())
            .collect(),
    }
}
