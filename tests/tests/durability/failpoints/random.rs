//! Crashes random members at random failpoints under write load. Takes `KVD_ROUNDS` and `KVD_SEED`.

use std::time::{Duration, Instant};

use kvd_tests::{Client, Node, QUICK_TIMEOUTS, env_number, rounds, shared, until};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::{Cluster, Point, arm, deltas, end_of, first_start, snapshots, writing};

/// The failpoints that members reach without a membership change.
const TABLES: &[&[Point]] = &[
    first_start::BEING_BORN,
    writing::FOLLOWING,
    writing::STORING,
    writing::SYNCING,
    deltas::WRITING,
    deltas::MERGING,
    writing::VOTING,
    snapshots::CUTTING,
    snapshots::KEEPING,
    snapshots::SENDING,
    snapshots::RECEIVING,
    snapshots::STARTING,
    snapshots::INSTALLING,
];

/// How long to wait for members to reach their failpoints. Many are only reached in other states.
const PATIENCE: Duration = Duration::from_secs(1);

impl Cluster {
    /// Makes a few writes through each running member.
    fn write_all_round(&mut self, bulk: &str) {
        for node in &self.nodes {
            let Ok(mut client) = Client::connect(&node.addr()) else {
                continue;
            };
            client.set_patience(PATIENCE);
            for _ in 0..10 {
                if !self.writes.one(&mut client, bulk) {
                    break;
                }
            }
        }
    }
}

#[test]
fn writes_survive_crashes_at_random_failpoints() {
    let _shared = shared();
    let (seed, rounds) = (env_number("KVD_SEED").unwrap_or(1), rounds(3, 200));
    eprintln!("KVD_SEED={seed} KVD_ROUNDS={rounds}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut below = |end: usize| random.next_u64() as usize % end;
    let temp = tempfile::tempdir().unwrap();
    let node = |(n, backend)| {
        Node::new(temp.path(), &format!("node{n}"), backend)
            .with(&[QUICK_TIMEOUTS])
            .with_deltas()
            .with(&["--max-log-bytes", "65536", "--maxmemory", "256kb"])
    };
    let backends = ["redb", "sled", "memory"];
    let mut cluster = Cluster::over(backends.into_iter().enumerate().map(node).collect());
    let points: Vec<Point> = TABLES.iter().copied().flatten().copied().collect();
    let mut ended = Vec::new();
    // Many failpoints are never reached in this scenario, so continue until one has fired.
    for round in 0..rounds + 50 {
        if round >= rounds && !ended.is_empty() {
            break;
        }
        // Arm one member, or two, which is a majority.
        let first = below(3);
        let members = [first, (first + 1) % 3];
        let members = &members[..1 + below(3) / 2];
        let bulk = "x".repeat(below(8000));
        for n in members {
            cluster.nodes[*n].kill();
        }
        if members.len() == 1 {
            // Write enough that the log may be purged meanwhile.
            for _ in 0..below(4) {
                cluster.write_all_round(&bulk);
            }
        }
        for n in members {
            let (name, _) = points[below(points.len())];
            let point = (name, below(4) * below(4));
            arm(&mut cluster.nodes[*n], point);
            cluster.nodes[*n].spawn();
        }
        let began = Instant::now();
        while began.elapsed() < PATIENCE
            && members.iter().any(|n| cluster.nodes[*n].exited().is_none())
        {
            cluster.write_all_round(&bulk);
        }
        for n in members {
            let node = &mut cluster.nodes[*n];
            ended.extend(end_of(node).map(|at| format!("{n}:{at}")));
            node.kill();
            node.set_env("FAILPOINTS", None);
            node.spawn();
        }
        let before = cluster.writes.acknowledged.len();
        let addr = cluster.nodes[first].addr();
        until("writes resume", || {
            cluster.writes.some(&addr);
            cluster.writes.acknowledged.len() > before
        });
        cluster.check(&format!("KVD_SEED={seed}: {ended:?}"));
    }
    eprintln!("{} ends: {}", ended.len(), ended.join(" "));
    assert!(!ended.is_empty());
}
