//! Workloads on collections and scripts, shared by the simulation and the chaos test.
//!
//! Nothing here does I/O. A driver sends the [setup](Workloads::setup), then
//! [random](Workloads::next) requests from several clients under faults, and the
//! [final reads](Workloads::final_reads) once the cluster has recovered. It brackets each request
//! with [`Workloads::begin`] and [`Workloads::end`].

mod bank;
pub mod cache;
mod delivery;
mod exchange;
mod lock;
pub mod pipelines;
mod queues;
mod registers;
mod stream;
#[cfg(test)]
mod tests;

use kvd::outcome::Fate;
use kvd::resp::Reply;

use self::exchange::{Command, Exchange};
use crate::history;

/// Elements in a collection at the start, and the length of each.
const BACKLOG: u64 = 48;
const ELEMENT_BYTES: usize = 64;
const _: () = assert!(
    BACKLOG as usize * ELEMENT_BYTES > 2048,
    "collections must be too large to be stored inline"
);

/// The client that only waits in blocking pops.
pub(crate) const WAITER: usize = 0;

/// The keys of all workloads.
const KEYS: &str = "inbox archive jobs events members account1 account2 account3 ledger lock fence";

/// Each workload with its name and database. The waiter uses the first.
const ALL: [(&str, &str, &dyn Workload); 8] = [
    ("mailbox", "1", &queues::Mailbox),
    ("list-queue", "0", &queues::List),
    ("priority-queue", "1", &queues::SortedSet),
    ("consumer-group", "0", &stream::Group),
    ("hash-fields", "1", &registers::Registers::Hash),
    ("scores", "0", &registers::Registers::SortedSet),
    ("scripted-transfer", "1", &bank::Bank),
    ("scripted-lock", "0", &lock::Lock),
];

/// A source of commands, and the checker of their history.
trait Workload {
    fn setup(&self) -> Vec<Command>;

    fn next(&self, draw: Draw, history: &[Exchange]) -> Command;

    fn final_reads(&self) -> Vec<Command>;

    /// Returns how often the behaviour under test occurred, or the violation.
    fn check(&self, history: &[Exchange]) -> Result<usize, String>;
}

/// The inputs from which a workload picks a command.
#[derive(Clone, Copy)]
struct Draw {
    client: usize,
    /// Unique in a run, and above the numbers of the initial elements.
    id: u64,
    chance: u64,
}

impl Draw {
    fn below(&mut self, end: u64) -> u64 {
        let drawn = self.chance % end;
        self.chance /= end;
        drawn
    }
}

fn element(id: u64) -> String {
    format!("{id:.<ELEMENT_BYTES$}")
}

/// A command for a driver to send.
#[derive(Debug, Clone)]
pub struct Request {
    workload: usize,
    command: Command,
}

impl Request {
    /// The name of its workload.
    pub fn workload(&self) -> &'static str {
        ALL[self.workload].0
    }

    /// The command that selects its database, which must succeed first.
    pub fn select(&self) -> [&'static str; 2] {
        ["SELECT", ALL[self.workload].1]
    }

    /// The command.
    pub fn args(&self) -> Vec<&str> {
        self.command.iter().map(String::as_str).collect()
    }

    /// The command with a hash tag before each key.
    pub(crate) fn tagged(&self, tag: &str) -> Vec<String> {
        let tagged = |arg: &String| match KEYS.split(' ').any(|key| key == arg) {
            true => format!("{tag}{arg}"),
            false => arg.clone(),
        };
        self.command.iter().map(tagged).collect()
    }
}

/// The histories of all workloads in one run.
#[derive(Default)]
pub struct Workloads {
    clock: u64,
    histories: [Vec<Exchange>; ALL.len()],
}

impl Workloads {
    /// The requests that create the data. Each must succeed.
    pub fn setup() -> Vec<Request> {
        requests(|workload| workload.setup())
    }

    /// The requests that read what is left. Each may be repeated until it succeeds.
    pub fn final_reads() -> Vec<Request> {
        requests(|workload| workload.final_reads())
    }

    /// Picks a client's next request from a random number. Client 0 only waits in blocking pops.
    pub fn next(&mut self, client: usize, chance: u64) -> Request {
        let count = ALL.len() as u64;
        match client {
            WAITER => self.next_of(0, client, chance),
            _ => self.next_of((chance % count) as usize, client, chance / count),
        }
    }

    pub(crate) fn names() -> impl Iterator<Item = &'static str> {
        ALL.into_iter().map(|(name, ..)| name)
    }

    /// The next request of the workload at this position in [`Self::names`].
    pub(crate) fn next_of(&mut self, workload: usize, client: usize, chance: u64) -> Request {
        let id = BACKLOG + self.begin();
        let draw = Draw { client, id, chance };
        let command = ALL[workload].2.next(draw, &self.histories[workload]);
        Request { workload, command }
    }

    /// Returns the start time of a request that is about to be sent.
    pub fn begin(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Records a request's reply; `None` means that the connection was lost.
    pub fn end(&mut self, request: &Request, began: u64, reply: Option<&Reply>) {
        self.clock += 1;
        let ended = match history::fate(reply) {
            // Left out, so that any effect of it is a violation.
            Some(Fate::NotDone) => return,
            Some(Fate::Refused) if reply.is_some_and(is_script_timeout) => return,
            Some(Fate::Unknown) => None,
            Some(Fate::Refused) | None => reply.map(|reply| (self.clock, reply.clone())),
        };
        self.histories[request.workload].push(Exchange {
            command: request.command.clone(),
            began,
            ended,
        });
    }

    /// Checks every history. Returns each workload's name, and how often the behaviour that it
    /// tests occurred: a check that passes with a count of zero has shown nothing.
    ///
    /// # Errors
    ///
    /// A history breaks its workload's rules, or the server rejected a command as invalid.
    pub fn check(&self) -> Result<Vec<(&'static str, usize)>, String> {
        let mut counts = Vec::new();
        for ((name, _, workload), history) in ALL.into_iter().zip(&self.histories) {
            let failed = |exchange: &&Exchange| exchange.reply().is_some_and(Reply::is_error);
            let checked = match history.iter().find(failed) {
                Some(exchange) => Err(exchange.unexpected()),
                None => workload.check(history),
            };
            counts.push((name, checked.map_err(|error| format!("{name}: {error}"))?));
        }
        Ok(counts)
    }

    /// The histories as text, one request per line.
    pub fn lines(&self) -> String {
        let exchanges = self.histories.iter().flatten();
        exchanges
            .map(|exchange| format!("{exchange:?}\n"))
            .collect()
    }
}

/// A script exceeds its time limit when a fault pauses its node. It then writes nothing.
pub(crate) fn is_script_timeout(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.contains("time limit"))
}

fn requests(commands: fn(&dyn Workload) -> Vec<Command>) -> Vec<Request> {
    let of = |workload: usize| {
        let commands = commands(ALL[workload].2).into_iter();
        commands.map(move |command| Request { workload, command })
    };
    (0..ALL.len()).flat_map(of).collect()
}
