//! Scripts that run on the result of an entry that is not committed yet, while that entry is
//! displaced by a membership entry, loses its leader or is truncated.
//!
//! Each script appends the counter that it has read to a ledger. A result that took effect without an
//! entry that it was computed on leaves a gap there. Each fault is repeated until the leader has had
//! to discard results because of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use kvd::env::Random;
use kvd::outcome::Fate;
use kvd::resp::Reply;
use kvd_tests::history::fate;
use tokio::time::sleep;
use tracing::field::{Field, Visit};
use tracing_subscriber::layer::{Context, Layer};

use crate::clients::Client;
use crate::net::Wires;
use crate::run::{ADMIN, Shared, command, form_cluster, level};
use crate::world::{MEMBERS, World, client_addr, name, raft_addr, say};

const SCRIPT: &str = "local n = redis.call('INCR', 'n') \
                      redis.call('RPUSH', 'ledger', n .. ' ' .. ARGV[1]) return n";

const CLIENTS: usize = 8;
const CALLS_PER_ROUND: usize = 10;
const PAUSE_US_MAX: u64 = 10_000;

/// Only some membership changes displace an entry that other scripts already run on. The injected
/// bug needs that case, so its detection shows that the case occurs.
const MEMBERSHIP_ROUNDS: usize = 8;

/// A fault that has not had its effect after this many rounds fails the run.
const ROUNDS_MAX: usize = 60;

/// Longer than a commit, so that the leader overlaps the two.
const SCRIPT_TIME: Duration = Duration::from_millis(8);

/// Long enough for an election.
const PARTITION_TIME: Duration = Duration::from_millis(1500);

/// The member that joins and leaves.
const SPARE: usize = MEMBERS - 1;

/// The leader's reasons for discarding results.
const NO_EFFECT: &str = "the previous entry did not take effect";
const INTERVENED: &str = "another entry was appended";
const UNCOMMITTED: &str = "the previous entry is not committed";

/// Collects those reasons from the traces.
#[derive(Clone, Default)]
pub(crate) struct Discards(Arc<Mutex<BTreeSet<String>>>);

impl Visit for Discards {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "reason" {
            self.0.lock().unwrap().insert(value.to_owned());
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

impl<S: tracing::Subscriber> Layer<S> for Discards {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut self.clone());
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    MembershipChange,
    LeaderChange,
    Truncation,
}

struct Run {
    world: Shared,
    wires: Arc<Wires>,
    random: Random,
    /// The reply to each call, by its id.
    replies: Mutex<Vec<Option<Reply>>>,
}

pub(crate) async fn run(seed: u64, discards: Discards) -> Result<String, String> {
    let temp = tempfile::tempdir().map_err(|error| error.to_string())?;
    let random = Random::from_seed(seed);
    let wires = Wires::new(Random::from_seed(random.next()));
    let mut world = World::new(&random, wires.clone(), temp);
    world.job_time = SCRIPT_TIME;
    world.start_all().await?;
    form_cluster(&wires, MEMBERS - 1).await?;
    let run = Run {
        world: Arc::new(tokio::sync::Mutex::new(world)),
        wires,
        random,
        replies: Mutex::default(),
    };
    for _ in 0..MEMBERSHIP_ROUNDS {
        run.round(Fault::MembershipChange).await?;
    }
    let mut report = format!("seed={seed}");
    for (fault, reasons) in [
        (Fault::MembershipChange, &[NO_EFFECT, INTERVENED][..]),
        (Fault::LeaderChange, &[NO_EFFECT, INTERVENED, UNCOMMITTED]),
        (Fault::Truncation, &[NO_EFFECT, UNCOMMITTED]),
    ] {
        for round in 1.. {
            discards.0.lock().unwrap().clear();
            let has_struck = run.round(fault).await?;
            let seen = discards.0.lock().unwrap().clone();
            say!("{fault:?}: struck {has_struck}, discarded for {seen:?}");
            if has_struck && reasons.iter().any(|reason| seen.contains(*reason)) {
                report += &format!(" {fault:?}={round}");
                break;
            }
            if round == ROUNDS_MAX {
                return Err(format!("{fault:?} never caused any of {reasons:?}"));
            }
        }
    }
    Ok(report)
}

impl Run {
    /// Injects the fault while clients call the leader, and checks the outcome. Returns whether the
    /// fault has occurred.
    async fn round(&self, fault: Fault) -> Result<bool, String> {
        level(&self.world, &self.wires, &self.random).await?;
        let Some(leader) = self.world.lock().await.leader() else {
            return Ok(false);
        };
        let truncations = self.world.lock().await.truncations(leader);
        let clients = join_all((0..CLIENTS).map(|client| self.call(client, leader)));
        let (_, injected) = tokio::join!(biased; clients, self.inject(fault, leader));
        injected?;
        level(&self.world, &self.wires, &self.random).await?;
        self.check().await?;
        let mut world = self.world.lock().await;
        world.look()?;
        Ok(match fault {
            Fault::MembershipChange => world.leader() == Some(leader),
            Fault::LeaderChange => world.leader() != Some(leader),
            Fault::Truncation => world.truncations(leader) > truncations,
        })
    }

    async fn call(&self, client: usize, member: usize) {
        let net = self.wires.at(ADMIN + 1 + client);
        let Some(mut client) = Client::connect(&net, &client_addr(member)).await else {
            return;
        };
        for _ in 0..CALLS_PER_ROUND {
            sleep(Duration::from_micros(self.random.next() % PAUSE_US_MAX)).await;
            let id = {
                let mut replies = self.replies.lock().unwrap();
                replies.push(None);
                replies.len() - 1
            };
            let reply = client.call(&["EVAL", SCRIPT, "0", &id.to_string()]).await;
            let has_succeeded = matches!(reply, Some(Reply::Int(_)));
            self.replies.lock().unwrap()[id] = reply;
            if !has_succeeded {
                return;
            }
        }
    }

    async fn inject(&self, fault: Fault, leader: usize) -> Result<(), String> {
        sleep(Duration::from_millis(30 + self.random.next() % 80)).await;
        match fault {
            Fault::MembershipChange => {
                let (name, addr) = (name(SPARE), raft_addr(SPARE));
                if self.world.lock().await.outside.is_some() {
                    self.administer(&["JOIN", &name, &addr]).await?;
                    self.world.lock().await.outside = None;
                } else {
                    self.administer(&["LEAVE", &name]).await?;
                    let mut world = self.world.lock().await;
                    world.faults += 1;
                    world.renew(SPARE).await?;
                }
            }
            Fault::LeaderChange => {
                let next = name((leader + 1) % SPARE);
                drop(self.ask(&["RAFT.TRANSFER_LEADER", &next]).await);
            }
            Fault::Truncation => {
                self.world.lock().await.cut_off(leader);
                sleep(PARTITION_TIME).await;
                self.wires.heal();
            }
        }
        Ok(())
    }

    async fn ask(&self, args: &[&str]) -> Option<Reply> {
        command(&self.wires, &self.random, Some(SPARE), args).await
    }

    /// Repeats a change of membership until it is done.
    async fn administer(&self, args: &[&str]) -> Result<(), String> {
        for _ in 0..ROUNDS_MAX {
            match self.ask(args).await {
                Some(Reply::Ok) => return Ok(()),
                Some(Reply::Error(text)) if text.contains("no member") => return Ok(()),
                _ => sleep(Duration::from_millis(200)).await,
            }
        }
        Err(format!("{args:?} does not succeed"))
    }

    async fn check(&self) -> Result<(), String> {
        let mut ledger = None;
        for _ in 0..ROUNDS_MAX {
            if let Some(Reply::Array(rows)) = self.ask(&["LRANGE", "ledger", "0", "-1"]).await {
                ledger = Some(rows);
                break;
            }
        }
        let mut positions = BTreeMap::new();
        for (row, n) in ledger.ok_or("the ledger cannot be read")?.iter().zip(1..) {
            let id = match row {
                Reply::Bulk(text) => String::from_utf8_lossy(text)
                    .strip_prefix(&format!("{n} "))
                    .and_then(|id| id.parse::<usize>().ok()),
                _ => None,
            };
            let id = id.ok_or_else(|| format!("row {n} of the ledger is {row:?}"))?;
            if positions.insert(id, n).is_some() {
                return Err(format!("call {id} took effect twice"));
            }
        }
        for (id, reply) in self.replies.lock().unwrap().iter().enumerate() {
            let position = positions.get(&id);
            let is_explained = match reply {
                Some(Reply::Int(n)) => position == Some(n),
                other => fate(other.as_ref()) == Some(Fate::Unknown) || position.is_none(),
            };
            if !is_explained {
                return Err(format!("call {id} got {reply:?}, but is at {position:?}"));
            }
        }
        Ok(())
    }
}
