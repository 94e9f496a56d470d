//! Runs one program on one server, and records what its clients see.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::patience::Patience;
use kvd_tests::{pause, until};

use super::pipeline::{PASSWORD, Pipeline, USERS, user_of};
use super::program::{Ending, Login, Program};
use super::servers::Server;
use super::traffic::{Connection, Traffic};
use super::workers::{WorkerPool, items, queued_jobs, unacknowledged_jobs};
use crate::dialogue::shown;

/// How long a sender that times out stays after the server has read its pipeline.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2);

/// How long the run waits for what only makes a program sharper. It goes on afterwards.
const COURTESY: Duration = Duration::from_secs(2);

/// `until` sleeps between two looks, which is too long to do for each sender.
const LOOKS_PER_SLEEP: usize = 20;

/// What the clients of a program have seen.
#[derive(Debug, Clone, Default)]
pub(super) struct Outcome {
    /// Each sender's replies. One that does not read has none.
    pub(super) replies: Vec<Vec<Reply>>,
    /// Each worker's jobs, in their order.
    pub(super) deliveries: Vec<Vec<String>>,
    /// The jobs that are left in the queue, the oldest first.
    pub(super) queued: Vec<String>,
    /// The jobs that are left for the senders' own pops.
    pub(super) inbox: Vec<String>,
    /// The final counters, by [`COUNTER`] and [`hits_of`].
    pub(super) counters: BTreeMap<String, u64>,
    /// The rest of the final data, by a description.
    pub(super) data: BTreeMap<&'static str, String>,
    pub(super) commits: Commits,
}

/// What happened from the last sender's send until all senders were done. The earlier ones had
/// arrived by then, so these counts do not grow with the time between senders.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Commits {
    /// The entries that the leader proposed. Redis has none.
    pub(super) entries: u64,
    /// The pops and acknowledgements that workers began.
    pub(super) worker_writes: u64,
}

pub(super) const COUNTER: &str = "the increment of n";
pub(super) const QUEUE_TTL: &str = "the TTL of q";

pub(super) fn hits_of(sender: &str) -> String {
    format!("the count of sender {sender}")
}

/// Panics if the server hangs, or refuses a command of a worker or of the run itself.
pub(super) fn run(program: &Program, pipelines: &[Pipeline], server: &Server<'_>) -> Outcome {
    let mut run = Run::prepare(program, server);
    let workers = WorkerPool::start(program, &run.traffic, &mut run.admin);
    let mut senders: Vec<Connection> = (0..pipelines.len()).map(|n| run.connect(n)).collect();
    let addrs: Vec<String> = senders.iter().map(Connection::local_addr).collect();

    server.begin_trouble(program);
    run.pause_before(0);
    let mut before = Commits::default();
    for (number, sender) in senders.iter_mut().enumerate() {
        if number + 1 == pipelines.len() {
            before.worker_writes = workers.writes();
            before.entries = run.entries();
        }
        run.send(number, sender, &pipelines[number]);
    }
    server.end_stall(program);
    run.end_pause(&addrs);

    let mut outcome = Outcome::default();
    for (number, mut sender) in senders.into_iter().enumerate() {
        let reads = program.endings[number].reads_replies();
        let requests = pipelines[number].requests.iter().filter(|_| reads);
        let replies = requests.map_while(|_| sender.receive().ok());
        outcome.replies.push(replies.collect());
        sender.shut_down(Shutdown::Both);
    }
    until("the senders are gone", || !run.has_any_of(&addrs));
    outcome.commits.entries = run.entries() - before.entries;
    outcome.commits.worker_writes = workers.writes() - before.worker_writes;

    server.end_slow_syncs(program);
    // A script waits for all writes of closed connections.
    run.admin.run("EVAL return(redis.call('DEL','none')) 0");
    outcome.deliveries = workers.finish(&mut run.admin);
    run.read_data(&mut outcome);
    outcome
}

struct Run<'p> {
    program: &'p Program,
    traffic: Traffic,
    admin: Connection,
    /// A connection to the leader, if that is another node.
    leader: Option<Connection>,
    /// [`Connection::unread_balance`] when the server has read everything.
    settled_balance: i128,
    has_to_read_ahead: bool,
}

impl<'p> Run<'p> {
    fn prepare(program: &'p Program, server: &Server<'_>) -> Self {
        let traffic = Traffic::to(server.addr(program.place));
        let mut admin = traffic.connect();
        until("the last program's clients are gone", || {
            admin.info("clients", "connected_clients") == Some(1)
        });
        admin.run("FLUSHALL");
        if program.pops_first {
            let jobs: Vec<String> = (0..program.endings.len()).map(|n| n.to_string()).collect();
            admin.run(&format!("RPUSH inbox {}", jobs.join(" ")));
        }
        let leader = server.distant_leader(program.place);
        Run {
            program,
            traffic,
            settled_balance: admin.unread_balance(),
            has_to_read_ahead: server.has_to_read_ahead(),
            admin,
            leader: leader.map(|addr| Traffic::to(addr).connect()),
        }
    }

    fn connect(&self, sender: usize) -> Connection {
        let mut connection = self.traffic.connect();
        if self.program.login == Login::BeforePipeline {
            connection.run(&format!("AUTH {} {PASSWORD}", user_of(sender)));
        }
        connection
    }

    /// Returns when the pipeline has arrived, so that the next sender's comes after it.
    fn send(&mut self, number: usize, sender: &mut Connection, pipeline: &Pipeline) {
        let ending = self.program.endings[number];
        sender.send(&pipeline.bytes()).expect("the server reads");
        match ending {
            Ending::Closes => sender.shut_down(Shutdown::Both),
            Ending::HalfCloses => sender.shut_down(Shutdown::Write),
            Ending::Waits | Ending::TimesOut => {}
        }
        if self.has_to_read_ahead {
            until("the server reads a pipeline", || self.has_read_all());
        } else {
            wait_briefly(|| self.has_read_all());
        }
        self.pause_before(number + 1);
        if ending == Ending::TimesOut {
            pause("the client's timeout", CLIENT_TIMEOUT);
            sender.shut_down(Shutdown::Both);
        }
    }

    fn has_read_all(&mut self) -> bool {
        (0..LOOKS_PER_SLEEP).any(|_| self.admin.unread_balance() <= self.settled_balance)
    }

    fn pause_before(&mut self, sender: usize) {
        if self.program.pause_from == Some(sender) {
            self.admin.run("CLIENT PAUSE 3600000 WRITE");
        }
    }

    fn end_pause(&mut self, addrs: &[String]) {
        if self.program.pause_from.is_none() {
            return;
        }
        let senders = (0..addrs.len()).filter(|sender| self.program.leaves_in_pause(*sender));
        let gone: Vec<String> = senders.map(|sender| addrs[sender].clone()).collect();
        // A server that keeps them is judged by what it does with their commands.
        wait_briefly(|| !self.has_any_of(&gone));
        self.admin.run("CLIENT UNPAUSE");
    }

    fn has_any_of(&mut self, addrs: &[String]) -> bool {
        let list = shown(&self.admin.run("CLIENT LIST"));
        let mut listed = list
            .split(' ')
            .filter_map(|field| field.strip_prefix("addr="));
        listed.any(|listed| addrs.iter().any(|addr| addr == listed))
    }

    fn entries(&mut self) -> u64 {
        let leader = self.leader.as_mut().unwrap_or(&mut self.admin);
        leader.info("raft", "raft_proposed_entries").unwrap_or(0)
    }

    fn read_data(&mut self, outcome: &mut Outcome) {
        let admin = &mut self.admin;
        let queue = self.program.shape.queue;
        outcome.queued = queued_jobs(queue, admin);
        let inbox = admin.run("LRANGE inbox 0 -1");
        outcome.inbox = items(&inbox).iter().map(shown).collect();
        let number = |reply: &Reply| shown(reply).parse().unwrap_or(0);
        let counters = &mut outcome.counters;
        counters.insert(COUNTER.to_owned(), number(&admin.run("GET n")));
        for user in USERS {
            let hits = admin.run(&format!("HGETALL hits:{user}"));
            for pair in items(&hits).chunks(2) {
                counters.insert(hits_of(&shown(&pair[0])), number(&pair[1]));
            }
        }
        let data = &mut outcome.data;
        data.insert("the unacknowledged jobs", unacknowledged_jobs(queue, admin));
        data.insert("the lock", shown(&admin.run("GET lock")));
        for (name, key) in [
            (QUEUE_TTL, "q"),
            ("the TTL of n", "n"),
            ("the TTL of the lock", "lock"),
        ] {
            data.insert(name, shown_ttl(&admin.run(&format!("TTL {key}"))));
        }
    }
}

/// A TTL without its seconds, which depend on the run's speed.
pub(super) fn shown_ttl(reply: &Reply) -> String {
    match reply {
        Reply::Int(1..) => "some seconds".to_owned(),
        other => shown(other),
    }
}

/// Polls `done` for at most [`COURTESY`]. Time spent waiting for a CPU does not count.
fn wait_briefly(mut done: impl FnMut() -> bool) {
    let mut patience = Patience::new(COURTESY);
    until("a brief wait ends", || done() || patience.is_over());
}
