//! The requests that a sender of a program sends.

use kvd::resp::Reply;
use kvd_tests::request;

use super::program::{Login, Program};
use super::shape::{Operation, Queue, Wrapper};

/// The users that senders have in turn.
pub(super) const USERS: [&str; 3] = ["ann", "bob", "cat"];
pub(super) const PASSWORD: &str = "secret";

/// In one round of this many, a sender changes the key that it watches.
const CONFLICT_EVERY: usize = 5;

/// The jobs of later senders and rounds have higher scores, and all are above the backlog's.
const SCORES_PER_SENDER: usize = 1000;

pub(super) struct Pipeline {
    pub(super) requests: Vec<Request>,
}

pub(super) struct Request {
    pub(super) words: Vec<String>,
    pub(super) round: usize,
    pub(super) expects: Expects,
}

/// What the reply to a request holds.
pub(super) enum Expects {
    /// A reply that is always the same, such as `QUEUED`.
    Constant,
    /// A job from the list `inbox`.
    Job,
    One(Operation),
    /// The replies of a transaction or a script.
    Several(Vec<Expects>),
}

impl Expects {
    pub(super) fn operations(&self) -> Vec<Operation> {
        match self {
            Expects::Constant | Expects::Job => Vec::new(),
            Expects::One(operation) => vec![*operation],
            Expects::Several(parts) => parts.iter().flat_map(Expects::operations).collect(),
        }
    }

    /// Takes a reply apart. One of another form than expected stays whole.
    pub(super) fn parts<'r>(&'r self, reply: &'r Reply) -> Vec<(&'r Expects, &'r Reply)> {
        match (self, reply) {
            (Expects::Several(parts), Reply::Array(replies)) if parts.len() == replies.len() => {
                let pairs = parts.iter().zip(replies);
                pairs.flat_map(|(part, reply)| part.parts(reply)).collect()
            }
            _ => vec![(self, reply)],
        }
    }
}

/// The name of a job, and the token of a lock.
pub(super) fn job_name(sender: usize, round: usize) -> String {
    format!("{sender}.{round}")
}

/// The sender and the round of a job. `None` for one of the backlog.
pub(super) fn job_origin(name: &str) -> Option<(usize, usize)> {
    let (sender, round) = name.split_once('.')?;
    Some((sender.parse().ok()?, round.parse().ok()?))
}

pub(super) fn user_of(sender: usize) -> &'static str {
    USERS[sender % USERS.len()]
}

/// The command that adds a job to the queue.
pub(super) fn push_command(queue: Queue, job: &str, score: &str) -> String {
    match queue {
        Queue::List => format!("LPUSH q {job}"),
        Queue::SortedSet => format!("ZADD q {score} {job}"),
        Queue::Stream => format!("XADD q * job {job}"),
    }
}

impl Pipeline {
    /// The pipeline of each sender.
    pub(super) fn all_of(program: &Program) -> Vec<Self> {
        let senders = 0..program.endings.len();
        senders
            .map(|sender| Pipeline::of(program, sender))
            .collect()
    }

    fn of(program: &Program, sender: usize) -> Self {
        let mut writer = Writer {
            program,
            sender,
            round: 0,
            requests: Vec::new(),
        };
        if program.login == Login::InPipeline {
            writer.constant(&format!("AUTH {} {PASSWORD}", user_of(sender)));
        }
        if program.uses_tracking {
            writer.constant("CLIENT TRACKING ON");
        }
        if program.pops_first {
            writer.add(split("BLPOP inbox 0"), Expects::Job);
        }
        for round in 0..program.rounds {
            writer.round = round;
            writer.add_round();
        }
        Pipeline {
            requests: writer.requests,
        }
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let requests = self.requests.iter();
        requests.flat_map(|one| request(&one.words)).collect()
    }

    /// The requests up to the end of the first round.
    pub(super) fn beginning(&self) -> String {
        let first = self.requests.iter().filter(|request| request.round == 0);
        let lines: Vec<String> = first.map(|request| request.words.join(" ")).collect();
        lines.join("; ")
    }
}

fn split(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

struct Writer<'p> {
    program: &'p Program,
    sender: usize,
    round: usize,
    requests: Vec<Request>,
}

impl Writer<'_> {
    fn add(&mut self, words: Vec<String>, expects: Expects) {
        self.requests.push(Request {
            words,
            round: self.round,
            expects,
        });
    }

    fn constant(&mut self, line: &str) {
        self.add(split(line), Expects::Constant);
    }

    fn add_round(&mut self) {
        let shape = &self.program.shape;
        let commands = shape.wrapped.iter().map(|wrapped| self.command(*wrapped));
        let commands: Vec<_> = commands.collect();
        match shape.wrapper {
            Wrapper::Pipeline => {
                for (words, expects) in commands {
                    self.add(words, expects);
                }
            }
            Wrapper::Transaction => self.add_transaction(commands, false),
            Wrapper::WatchedTransaction => {
                let has_conflict = (self.sender + self.round + 1).is_multiple_of(CONFLICT_EVERY);
                self.constant(&format!("WATCH guard:{}", self.sender));
                if has_conflict {
                    self.constant(&format!("SET guard:{} changed", self.sender));
                }
                self.add_transaction(commands, has_conflict);
            }
            Wrapper::Script => {
                let (words, expects) = self.script(&shape.wrapped);
                self.add(words, expects);
            }
            Wrapper::ScriptInTransaction => {
                self.add_transaction(vec![self.script(&shape.wrapped)], false);
            }
        }
        for operation in &shape.plain {
            let (words, expects) = self.command(*operation);
            self.add(words, expects);
        }
    }

    fn add_transaction(&mut self, commands: Vec<(Vec<String>, Expects)>, aborts: bool) {
        self.constant("MULTI");
        let mut parts = Vec::new();
        for (words, expects) in commands {
            self.add(words, Expects::Constant);
            parts.push(expects);
        }
        if aborts {
            self.constant("EXEC");
        } else {
            self.add(split("EXEC"), Expects::Several(parts));
        }
    }

    fn job(&self) -> String {
        job_name(self.sender, self.round)
    }

    fn score(&self) -> String {
        ((self.sender + 1) * SCORES_PER_SENDER + self.round).to_string()
    }

    fn command(&self, operation: Operation) -> (Vec<String>, Expects) {
        if operation == Operation::Unlock {
            return self.script(&[operation]);
        }
        let line = self.line(operation, &self.job(), &self.score());
        (split(&line), Expects::One(operation))
    }

    /// A script has the same text in every round.
    fn script(&self, operations: &[Operation]) -> (Vec<String>, Expects) {
        let mut keys = Vec::new();
        if self.program.shape.scripts_name_queue {
            keys.push("q".to_owned());
        }
        let mut calls = Vec::new();
        for operation in operations {
            let mut words = split(&self.line(*operation, "ARGV[1]", "ARGV[2]"));
            if *operation != Operation::Publish {
                let key = std::mem::take(&mut words[1]);
                let known = keys.iter().position(|known| *known == key);
                words[1] = format!("KEYS[{}]", known.unwrap_or(keys.len()) + 1);
                keys.extend(known.is_none().then_some(key));
            }
            for word in words.iter_mut().filter(|word| !word.ends_with(']')) {
                *word = format!("'{word}'");
            }
            let mut call = format!("redis.call({})", words.join(","));
            if *operation == Operation::Unlock {
                call = format!("redis.call('GET',{})==ARGV[1] and {call} or 0", words[1]);
            }
            calls.push(call);
        }
        let body = format!("return {{{}}}", calls.join(","));
        let mut words = vec!["EVAL".to_owned(), body, keys.len().to_string()];
        words.extend(keys);
        words.extend([self.job(), self.score()]);
        let parts = operations.iter().copied().map(Expects::One).collect();
        (words, Expects::Several(parts))
    }

    /// The command of an operation. Its second word is its key, if it has one.
    fn line(&self, operation: Operation, job: &str, score: &str) -> String {
        let queue = self.program.shape.queue;
        match (operation, queue) {
            (Operation::Push, _) => push_command(queue, job, score),
            (Operation::CappedPush(keep), _) if self.program.shape.trims_jobs_away() => {
                format!("XADD q MAXLEN {keep} * job {job}")
            }
            (Operation::CappedPush(keep), _) => format!("XADD q MAXLEN ~ {keep} * job {job}"),
            (Operation::Trim(keep), Queue::List) => format!("LTRIM q 0 {}", keep - 1),
            (Operation::Trim(keep), Queue::SortedSet) => {
                format!("ZREMRANGEBYRANK q 0 -{}", keep + 1)
            }
            (Operation::Trim(keep), Queue::Stream) => format!("XTRIM q MAXLEN {keep}"),
            (Operation::ExpireQueue, _) => "EXPIRE q 9000".to_owned(),
            (Operation::QueueLength, Queue::List) => "LLEN q".to_owned(),
            (Operation::QueueLength, Queue::SortedSet) => "ZCARD q".to_owned(),
            (Operation::QueueLength, Queue::Stream) => "XLEN q".to_owned(),
            (Operation::QueueTtl, _) => "TTL q".to_owned(),
            (Operation::Increment, _) => "INCR n".to_owned(),
            (Operation::CountForUser, _) => {
                format!("HINCRBY hits:{} {} 1", user_of(self.sender), self.sender)
            }
            (Operation::ExpireCounter, _) => "EXPIRE n 9000".to_owned(),
            (Operation::ReadCounter, _) => "GET n".to_owned(),
            (Operation::Lock, _) => format!("SET lock {job} NX EX 9000"),
            (Operation::RenewLock, _) => "EXPIRE lock 9000".to_owned(),
            (Operation::Unlock, _) => "DEL lock".to_owned(),
            (Operation::Publish, _) => format!("PUBLISH events {job}"),
            (Operation::Wait, _) => "WAIT 0 0".to_owned(),
            (Operation::KeyCount, _) => "DBSIZE".to_owned(),
            (Operation::Keys, _) => "KEYS n*".to_owned(),
        }
    }
}
