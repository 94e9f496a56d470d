//! Injects faults into two shards of real processes, whose slots move all the time under load.
//!
//! By default each kind of fault is injected once. `tests/soak shards` runs for ten minutes.

mod cluster;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use kvd_tests::sharded::sockets::{Sockets, block_on, eventually};
use kvd_tests::sharded::{Keys, Load, Network, fill};
use kvd_tests::{StopAtEnd, env_number, shared, until};

use self::cluster::{Cluster, Fault};

const CLIENTS: usize = 7;

/// The longest pauses between a client's calls, and between moves.
const CALL_PAUSE: Duration = Duration::from_millis(40);
const MOVE_PAUSE: Duration = Duration::from_millis(20);

/// The moves that must succeed before the next fault.
const MOVES_BETWEEN_FAULTS: usize = 3;

/// Faults last both shorter and longer than an election, and than a source waits for its target.
const FAULT_MS_MAX: u64 = 1600;

/// A round takes no more faults after this long, since longer histories are slow to check.
const ROUND_TIME: Duration = Duration::from_secs(30);

/// On a slow machine a round may be too short for some workload, so up to this many follow.
const EXTRA_ROUNDS_MAX: u64 = 5;

struct Run {
    cluster: Cluster,
    net: Sockets,
    /// How often each fault and each behaviour under test has occurred.
    counts: BTreeMap<String, usize>,
    /// The keys of all rounds so far.
    keys: Keys,
}

impl Run {
    /// Runs the load under every fault once, and then for up to `time`, and checks the outcome.
    fn round(&mut self, seed: u64, time: Duration) {
        let load = &block_on(Load::create(&self.net, self.cluster.addrs(), seed)).unwrap();
        std::thread::scope(|scope| {
            let _stop = StopAtEnd(&load.stop);
            for id in 0..CLIENTS {
                let net = Sockets::new(self.net.random());
                scope.spawn(move || block_on(load.call(&net, id, CALL_PAUSE)));
            }
            let net = Sockets::new(self.net.random());
            scope.spawn(move || block_on(load.rebalance(&net, MOVE_PAUSE)));
            let (began, mut faults) = (Instant::now(), Fault::ALL);
            faults.sort_by_cached_key(|_| self.net.random());
            for (n, fault) in faults.into_iter().cycle().enumerate() {
                await_moves(load);
                if n >= faults.len() && began.elapsed() >= time {
                    break;
                }
                self.strike(fault, load);
            }
        });
        self.cluster.assert_running();
        eventually(async || load.read_all(&self.net).await);
        let counts = load.check().unwrap_or_else(|violation| {
            let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shards-chaos-{seed}"));
            std::fs::write(&file, load.lines()).unwrap();
            panic!("{violation}\nthe histories are in {}", file.display());
        });
        load.check_errors().unwrap();
        let keys = eventually(async || load.audit(&self.net).await);
        let lost = Vec::from_iter(self.keys.difference(&keys));
        assert!(lost.is_empty(), "keys of earlier rounds are lost: {lost:?}");
        self.keys = keys;
        for (name, count) in counts {
            *self.counts.entry(name.to_owned()).or_default() += count;
        }
    }

    /// Injects a fault into either shard, some way into a move.
    fn strike(&mut self, fault: Fault, load: &Load) {
        let shard = (self.net.random() % 2) as usize;
        let leader = self.cluster.leader(shard);
        until("a move is under way", || load.is_moving());
        let time = Duration::from_millis(self.net.random() % FAULT_MS_MAX);
        self.cluster.strike(fault, shard, leader, time);
        *self.counts.entry(format!("{fault:?}")).or_default() += 1;
    }
}

fn await_moves(load: &Load) {
    let wanted = load.moves() + MOVES_BETWEEN_FAULTS;
    until("slots move again", || {
        load.check_errors().unwrap();
        load.moves() >= wanted
    });
}

#[test]
fn nothing_is_lost_or_doubled_while_slots_move_under_faults() {
    let _shared = shared();
    let time = Duration::from_secs(env_number("KVD_CHAOS_SECONDS").unwrap_or(0));
    let seed = env_number("KVD_SEED").unwrap_or(1);
    let temp = tempfile::tempdir().unwrap();
    let mut run = Run {
        cluster: Cluster::start(temp.path()),
        net: Sockets::new(seed),
        counts: BTreeMap::new(),
        keys: Keys::new(),
    };
    block_on(fill(&run.net, &run.cluster.addrs()[0][0])).unwrap();
    let (began, mut extra_rounds) = (Instant::now(), 0);
    for seed in seed.. {
        run.round(seed, time.saturating_sub(began.elapsed()).min(ROUND_TIME));
        println!("after {:.0?}: {:?}", began.elapsed(), run.counts);
        if began.elapsed() >= time {
            if run.counts.values().all(|count| *count > 0) {
                break;
            }
            extra_rounds += 1;
            assert!(
                extra_rounds <= EXTRA_ROUNDS_MAX,
                "a workload was never exercised"
            );
        }
    }
}
