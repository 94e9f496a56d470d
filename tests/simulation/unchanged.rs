//! Writes that change nothing: they need no entry, and a deposed leader must not answer them.
//!
//! With equal timeouts, a leader stops taking writes before its successor is elected, which would hide
//! a wrong round. So the first member has a long election timeout here, and the others short ones.

use std::sync::Mutex;
use std::time::Duration;

use kvd::env::Random;
use kvd::node::Role;
use kvd::resp::Reply;
use kvd_tests::history::{self, Op, PLAIN, Record};
use tokio::time::{Instant, sleep, timeout};

use crate::clients::{Client, succeed};
use crate::disk::STALL_MIN;
use crate::net::Wires;
use crate::run::{ADMIN, EXERCISED, form_cluster};
use crate::world::{World, client_addr, name, say};

const VOTERS: usize = 3;

/// The member that is deposed.
const PATIENT: usize = 0;

const ROUNDS: usize = 8;

const KEY: &str = PLAIN[0];

/// How long a healthy cluster may take to meet a condition.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs the command in its arguments.
const SCRIPT: &str = "return redis.call(unpack(ARGV))";

#[derive(Debug, Clone, Copy)]
enum Form {
    Command,
    Script,
}

struct Trial {
    world: World,
    random: Random,
    record: Mutex<Record>,
}

pub(crate) async fn run(seed: u64) -> Result<String, String> {
    let random = Random::from_seed(seed);
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let wires = Wires::new(Random::from_seed(random.next()));
    let mut world = World::of_clusters(1, VOTERS, &random, wires, temp);
    world.heartbeat_interval = Some(Duration::from_millis(10));
    for n in 0..VOTERS {
        let ms = if n == PATIENT {
            1000
        } else {
            50 + random.next() % 20
        };
        world.election_timeouts.insert(n, Duration::from_millis(ms));
    }
    world.start_all().await?;
    form_cluster(&world.wires, VOTERS).await?;
    let mut trial = Trial {
        world,
        random,
        record: Mutex::default(),
    };
    let mut deposed = 0;
    for round in 0..ROUNDS {
        let form = [Form::Command, Form::Script][round % 2];
        trial.prepare(round).await?;
        trial.check_answers_without_entries(form).await?;
        deposed += u32::from(trial.depose(round, form).await?);
        trial.world.look()?;
        trial.record.lock().unwrap().check()?;
    }
    let answered = trial.world.count(PATIENT, "raft_unchanged_commands");
    Ok(format!(
        "seed={seed} faults={ROUNDS} {EXERCISED}unchanged-writes={answered} \
         {EXERCISED}unchanged-on-deposed={deposed}"
    ))
}

impl Trial {
    /// Makes the patient member the leader, with a new value and the script.
    async fn prepare(&self, round: usize) -> Result<(), String> {
        let net = self.world.wires.at(ADMIN);
        let transfer = ["RAFT.TRANSFER_LEADER", &name(PATIENT)];
        let leads = async || {
            let is_leader = |n| self.is_leader(n);
            if (0..VOTERS).filter(|n| is_leader(*n)).eq([PATIENT]) {
                return true;
            }
            drop(succeed(&net, &client_addr(1), &transfer).await);
            false
        };
        self.until("the transfer", leads).await?;
        succeed(&net, &client_addr(PATIENT), &["SCRIPT", "LOAD", SCRIPT]).await?;
        self.write(PATIENT, &format!("old {round}")).await?;
        // The node's own entries of a new term come meanwhile.
        sleep(Duration::from_secs(2)).await;
        Ok(())
    }

    /// The leader appends an entry whose rehearsal is slow, so a stalled worker excuses one.
    async fn check_answers_without_entries(&self, form: Form) -> Result<(), String> {
        for n in 0..VOTERS {
            let before = self.world.count(PATIENT, "raft_proposed_entries");
            let began = Instant::now();
            let reply = self.try_to_take(n, form).await;
            if !matches!(reply, Some(Reply::Bulk(_))) {
                return Err(format!("{form:?} at {}: {reply:?}", name(n)));
            }
            let entries = self.world.count(PATIENT, "raft_proposed_entries") - before;
            let took = began.elapsed();
            if entries > u64::from(took >= STALL_MIN) {
                return Err(format!(
                    "{form:?}: no change took {entries} entries in {took:?}"
                ));
            }
        }
        Ok(())
    }

    /// Writes through a successor, and then asks the old leader, which hears of its successor a little
    /// later. Returns whether it has still taken itself for the leader.
    async fn depose(&self, round: usize, form: Form) -> Result<bool, String> {
        let world = &self.world;
        say!("{} is partitioned", name(PATIENT));
        world.cut_off(PATIENT);
        let successor = || (0..VOTERS).find(|n| *n != PATIENT && self.is_leader(*n));
        self.until("a successor", async || successor().is_some())
            .await?;
        let successor = successor().expect("no time has passed");
        self.write(successor, &format!("new {round}")).await?;
        let is_unaware = self.is_leader(PATIENT);
        let heal = async {
            sleep(Duration::from_millis(20 + self.random.next() % 200)).await;
            say!("the network heals");
            world.heal();
        };
        let (reply, ()) = tokio::join!(self.try_to_take(PATIENT, form), heal);
        say!("{form:?} at the old leader: {reply:?}");
        Ok(is_unaware)
    }

    fn is_leader(&self, n: usize) -> bool {
        let node = self.world.node(n);
        node.is_some_and(|node| node.status().role == Role::Leader)
    }

    /// Sets the key, until that is acknowledged.
    async fn write(&self, n: usize, value: &str) -> Result<(), String> {
        let mut attempts = 0;
        let is_written = async || {
            attempts += 1;
            let op = Op::Set(format!("{value}.{attempts}"));
            self.call(n, op, Form::Command).await == Some(Reply::Ok)
        };
        self.until("a write", is_written).await
    }

    /// Tries to take the key like a lock, which somebody always holds.
    async fn try_to_take(&self, n: usize, form: Form) -> Option<Reply> {
        self.call(n, Op::SetIfAbsent("late".to_owned()), form).await
    }

    /// Makes one call of the history.
    async fn call(&self, n: usize, op: Op, form: Form) -> Option<Reply> {
        let mut client = Client::connect(&self.world.wires.at(ADMIN), &client_addr(n)).await?;
        let args = match form {
            Form::Command => op.command(KEY),
            Form::Script => [vec!["EVAL", SCRIPT, "1", KEY], op.command(KEY)].concat(),
        };
        let began = self.record.lock().unwrap().begin();
        let reply = client.call(&args).await;
        let fate = history::fate(reply.as_ref());
        let mut record = self.record.lock().unwrap();
        record.end(KEY, op, began, reply.as_ref(), fate);
        reply
    }

    async fn until(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) -> Result<(), String> {
        let began = Instant::now();
        let poll = async {
            while !holds().await {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, poll).await.map_err(|_| {
            let statuses = self.world.statuses();
            format!("waited {:?} for {what}: {statuses}", began.elapsed())
        })
    }
}
