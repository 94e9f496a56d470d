//! Shards whose members reach each other through proxies, and the faults that strike them.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::{Id, Wires};
use kvd_tests::{Node, QUICK_TIMEOUTS, leader, pause, until};

const ENGINES: [&str; 3] = ["redb", "fjall", "sled"];

/// Logs are purged often, so that members catch up by snapshots as well.
const FLAGS: [&str; 3] = ["--hold=2000", "--max-log-bytes=1000000", QUICK_TIMEOUTS];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    KillLeader,
    KillFollower,
    KillShard,
    PauseLeader,
    IsolateLeader,
    /// The two shards do not reach each other.
    Partition,
    /// Nothing that one shard sends reaches the other.
    OneWay,
}

impl Fault {
    pub(super) const ALL: [Fault; 7] = [
        Fault::KillLeader,
        Fault::KillFollower,
        Fault::KillShard,
        Fault::PauseLeader,
        Fault::IsolateLeader,
        Fault::Partition,
        Fault::OneWay,
    ];
}

struct Shard {
    nodes: Vec<Node>,
    ids: Vec<Id>,
    /// The address of its first member's proxy.
    addr: String,
}

pub(super) struct Cluster {
    shards: [Shard; 2],
    wires: Arc<Wires>,
}

/// Repeats an idempotent command, which a busy machine can make miss its deadline.
fn administer(node: &Node, args: &[&str]) {
    until(&args.join(" "), || {
        let reply: Reply = node.client().call(args);
        !reply.is_error()
    });
}

impl Shard {
    fn start(dir: &Path, wires: &Arc<Wires>) -> Self {
        std::fs::create_dir(dir).unwrap();
        let (mut nodes, mut ids, mut addrs) = (Vec::new(), Vec::new(), Vec::new());
        for (n, engine) in ENGINES.into_iter().enumerate() {
            let (name, id) = (format!("node{n}"), Arc::<Mutex<Id>>::default());
            let node = Node::new(dir, &name, engine).with_deltas().with(&FLAGS);
            let addr = format!(
                "127.0.0.1:{}",
                wires.proxy(node.raft_port, id.clone()).unwrap()
            );
            let mut node = node.with(&["--announce-raft-addr", &addr]);
            node.set_env("KVD_NO_BOOTSTRAP", (n > 0).then_some("true"));
            node.start();
            ids.push(Id::from_str_radix(&node.info("raft_node_id").unwrap(), 16).unwrap());
            *id.lock().unwrap() = ids[n];
            nodes.push(node);
            if n > 0 {
                administer(&nodes[0], &["JOIN", &name, &addr]);
            }
            addrs.push(addr);
        }
        let addr = addrs.swap_remove(0);
        Shard { nodes, ids, addr }
    }
}

impl Cluster {
    pub(super) fn start(root: &Path) -> Self {
        let wires = Arc::default();
        let shards = ["shard0", "shard1"].map(|name| Shard::start(&root.join(name), &wires));
        administer(&shards[0].nodes[0], &["SHARD", "ADD", &shards[1].addr]);
        for node in shards.iter().flat_map(|shard| &shard.nodes) {
            until("it knows both shards", || {
                kvd_tests::shards::status(node).sharded
            });
        }
        Cluster { shards, wires }
    }

    /// The client addresses of each shard.
    pub(super) fn addrs(&self) -> Vec<Vec<String>> {
        let addrs = |shard: &Shard| shard.nodes.iter().map(Node::addr).collect();
        self.shards.iter().map(addrs).collect()
    }

    pub(super) fn leader(&self, shard: usize) -> usize {
        leader(&self.shards[shard].nodes)
    }

    /// Injects a fault into a shard with this leader, and ends it after `time`.
    pub(super) fn strike(&mut self, fault: Fault, shard: usize, leader: usize, time: Duration) {
        self.assert_running();
        let [own, other] = [shard, 1 - shard].map(|shard| self.shards[shard].ids.clone());
        let cut = |from: &[Id], to: &[Id]| {
            for a in from {
                to.iter().for_each(|b| self.wires.cut(*a, *b));
            }
        };
        let nodes = &mut self.shards[shard].nodes;
        match fault {
            Fault::KillLeader => nodes[leader].kill(),
            Fault::KillFollower => nodes[(leader + 1) % ENGINES.len()].kill(),
            Fault::KillShard => nodes.iter_mut().for_each(Node::kill),
            Fault::PauseLeader => nodes[leader].pause(),
            Fault::IsolateLeader => {
                let all = [&own[..], &other].concat();
                cut(&[own[leader]], &all);
                cut(&all, &[own[leader]]);
            }
            Fault::Partition => {
                cut(&own, &other);
                cut(&other, &own);
            }
            Fault::OneWay => cut(&own, &other),
        }
        pause("the duration of the fault", time);
        self.wires.heal();
        for node in nodes {
            match node.pid() {
                Some(_) => node.resume(),
                None => node.start(),
            }
        }
    }

    /// No fault here allows a member to exit.
    pub(super) fn assert_running(&mut self) {
        for node in self.shards.iter_mut().flat_map(|shard| &mut shard.nodes) {
            assert_eq!(node.exited(), None, "{}", node.dir.display());
        }
    }
}
