//! The load on a cluster with shards, shared by the simulation and the chaos test: clients that follow
//! redirects, and an administrator who keeps moving the slots that they use.
//!
//! A driver supplies the [`Network`]. It [fills](fill) the cluster once and [creates](Load::create)
//! the data of a load, runs [clients](Load::call) and [movers](Load::rebalance) under faults, and
//! then repeats the [final reads](Load::read_all) and the [audit](Load::audit) until they pass, and
//! [checks](Load::check) the histories.

mod audit;
mod ballast;
mod caller;
mod marks;
mod mover;
mod router;
pub mod sockets;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Mutex, MutexGuard};

use kvd::outcome::Fate;
use kvd::resp::Reply;

pub use self::audit::Keys;
pub use self::ballast::fill;
pub use self::marks::FLUSHED_DATABASE;
pub use self::router::Network;
use self::router::Router;
use crate::history::{self, PAIR, Record};
use crate::workloads::{Request, Workloads, is_script_timeout};

/// The keys of a group share a slot. The [`Workloads`] are the first groups, and these the others.
const STRINGS: &str = "strings";
const TRANSACTIONS: &str = "transactions";
const LEASES: &str = "leases";
const ONCE: &str = "once";

fn groups() -> Vec<&'static str> {
    Vec::from_iter(Workloads::names().chain([STRINGS, TRANSACTIONS, LEASES, ONCE]))
}

/// What the clients and movers of one round share.
pub struct Load {
    /// The client addresses of each shard's members.
    shards: Vec<Vec<String>>,
    /// Part of every hash tag, so that each round has keys and slots of its own.
    round: u64,
    /// The group that was last picked for a move. Clients prefer it.
    focus: AtomicUsize,
    /// The SHARD MOVE commands that have no reply yet.
    moving: AtomicUsize,
    /// Odd while a shard is being removed or replaced, when a move may be refused for any reason.
    set_changes: AtomicUsize,
    /// Makes the movers take the slot that needs several chunks.
    pub prefers_large: AtomicBool,
    /// Ends the clients and movers.
    pub stop: AtomicBool,
    observed: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    record: Record,
    workloads: Workloads,
    /// For each ONCE counter, the increments that were acknowledged, and those that were sent.
    counters: BTreeMap<String, [u64; 2]>,
    counts: BTreeMap<&'static str, usize>,
    /// The first reply that no fault explains.
    unexpected: Option<String>,
}

/// What is counted besides the [`Workloads`].
const COUNTED: [&str; 8] = [
    "moves",
    "redirects",
    "transactions",
    "compare-and-sets",
    "undeclared-keys",
    "live-leases",
    "once-increments",
    "once-repeats",
];

impl Load {
    /// Creates the data of a round. `shards` has the client addresses of each shard's members; the
    /// first shard must be among those in use.
    ///
    /// # Errors
    ///
    /// The cluster does not serve.
    pub async fn create(
        net: &impl Network,
        shards: Vec<Vec<String>>,
        round: u64,
    ) -> Result<Self, String> {
        let load = Load {
            shards,
            round,
            focus: AtomicUsize::new(0),
            moving: AtomicUsize::new(0),
            set_changes: AtomicUsize::new(0),
            prefers_large: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            observed: Mutex::default(),
        };
        let mut router = Router::new(net, load.shards[0].clone());
        for request in Workloads::setup() {
            let (tag, began) = (
                load.tag(request.workload()),
                load.observed().workloads.begin(),
            );
            let [_, db] = request.select();
            let reply = router.once(db, &tag, &request.tagged(&tag)).await?;
            load.observed().workloads.end(&request, began, Some(&reply));
        }
        Ok(load)
    }

    /// Whether a SHARD MOVE is under way.
    pub fn is_moving(&self) -> bool {
        self.moving.load(Relaxed) > 0
    }

    /// The number of moves that were acknowledged.
    pub fn moves(&self) -> usize {
        self.count_of("moves")
    }

    /// The number of transactions that were acknowledged.
    pub fn transactions(&self) -> usize {
        self.count_of("transactions")
    }

    /// Runs the removal or the replacement of a shard. It must not end before all maps are current.
    pub async fn change_set<T>(&self, change: impl Future<Output = T>) -> T {
        self.set_changes.fetch_add(1, Relaxed);
        let outcome = change.await;
        self.set_changes.fetch_add(1, Relaxed);
        outcome
    }

    /// Checks every history, after the [final reads](Self::read_all). Returns how often each behaviour under
    /// test occurred.
    ///
    /// # Errors
    ///
    /// A history is not linearizable, or breaks its workload's rules.
    pub fn check(&self) -> Result<Vec<(&'static str, usize)>, String> {
        let observed = self.observed();
        observed.record.check()?;
        let mut counts = observed.workloads.check()?;
        let count = |name| (name, observed.counts.get(name).copied().unwrap_or(0));
        counts.extend(COUNTED.map(count));
        Ok(counts)
    }

    /// Checks that every error was one that a fault or a move explains.
    ///
    /// # Errors
    ///
    /// The first other one.
    pub fn check_errors(&self) -> Result<(), String> {
        self.observed().unexpected.clone().map_or(Ok(()), Err)
    }

    /// The histories as text, one call per line.
    pub fn lines(&self) -> String {
        let observed = self.observed();
        observed.record.lines() + &observed.workloads.lines()
    }

    fn observed(&self) -> MutexGuard<'_, Observed> {
        self.observed.lock().unwrap()
    }

    fn count(&self, name: &'static str, times: usize) {
        assert!(COUNTED.contains(&name));
        *self.observed().counts.entry(name).or_default() += times;
    }

    fn count_of(&self, name: &str) -> usize {
        self.observed().counts.get(name).copied().unwrap_or(0)
    }

    fn router<'n, N: Network>(&self, net: &'n N) -> Router<'n, N> {
        Router::new(net, self.shards.concat())
    }

    fn tag(&self, group: &str) -> String {
        format!("{{{group}:{}}}", self.round)
    }

    /// The stored name of one of [`history::keys`].
    fn string_key(&self, key: &str) -> String {
        let is_pair = PAIR.contains(&key);
        self.tag(if is_pair { TRANSACTIONS } else { STRINGS }) + key
    }

    /// The outcome that a reply implies. The commands are valid, so none may be rejected.
    fn fate(&self, what: &str, reply: Option<&Reply>) -> Option<Fate> {
        let fate = history::fate(reply);
        let is_rejected = |reply: &&Reply| {
            reply.is_error()
                && !matches!(fate, Some(Fate::NotDone | Fate::Unknown))
                && !is_script_timeout(reply)
        };
        if let Some(reply) = reply.filter(is_rejected) {
            self.unexpected(format!("{what} was answered {reply:?}"));
        }
        fate
    }

    fn unexpected(&self, what: String) {
        self.observed().unexpected.get_or_insert(what);
    }

    /// Sends and records a request of the [`Workloads`]. Returns whether it succeeded.
    async fn request(&self, router: &mut Router<'_, impl Network>, request: &Request) -> bool {
        let ([_, db], command) = (
            request.select(),
            request.tagged(&self.tag(request.workload())),
        );
        let began = self.observed().workloads.begin();
        let reply = router.send(db, &[&words(&command)]).await;
        self.observed()
            .workloads
            .end(request, began, reply.as_ref());
        reply.is_some_and(|reply| !reply.is_error())
    }

    /// Sends and records an operation on a string. Returns its reply, unless it failed.
    async fn operate(
        &self,
        router: &mut Router<'_, impl Network>,
        key: &'static str,
        op: history::Op,
    ) -> Option<Reply> {
        let (name, began) = (self.string_key(key), self.observed().record.begin());
        let reply = router.send("0", &[&op.command(&name)]).await;
        let fate = self.fate(key, reply.as_ref());
        self.observed()
            .record
            .end(key, op, began, reply.as_ref(), fate);
        reply.filter(|reply| !reply.is_error())
    }
}

fn words(command: &[String]) -> Vec<&str> {
    command.iter().map(String::as_str).collect()
}

fn has_error(reply: Option<&Reply>, part: &str) -> bool {
    matches!(reply, Some(Reply::Error(text)) if text.contains(part))
}
