//! The servers that programs run on, and the trouble that kvd has meanwhile.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd_tests::{
    Client, Node, assert_equal_replicas, join, leader, pause, transfer_leadership, until,
};
use tempfile::TempDir;

use super::pipeline::{PASSWORD, USERS};
use super::program::{Place, Program, Trouble};
use crate::delays::{HANG, delay, delayable, release};
use crate::programs::Redis;

/// With these flags a stall causes no election and no refusal, even on a busy machine.
const PATIENT: &[&str] = &[
    "--election-timeout=30s",
    "--heartbeat-interval=75ms",
    "--hold=120s",
    "--busy-reply-threshold=0",
];

const SLOW_SYNC: Duration = Duration::from_millis(5);

/// A running server, as one program sees it.
pub(super) enum Server<'s> {
    Redis(&'s Redis),
    /// The first node leads.
    Kvd(&'s [Node], BuildKind),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BuildKind {
    UnderTest,
    Release,
}

impl Server<'_> {
    /// Whether it reads a whole pipeline while its first batch waits. 0.6.0 does not.
    pub(super) fn has_to_read_ahead(&self) -> bool {
        !matches!(self, Server::Kvd(_, BuildKind::Release))
    }

    pub(super) fn addr(&self, place: Place) -> String {
        match self {
            Server::Redis(redis) => redis.addr.clone(),
            Server::Kvd(nodes, _) => nodes[usize::from(place == Place::Follower)].addr(),
        }
    }

    /// The leader's address, if clients use another node.
    pub(super) fn distant_leader(&self, place: Place) -> Option<String> {
        match self {
            Server::Kvd(nodes, _) if place == Place::Follower => Some(nodes[0].addr()),
            _ => None,
        }
    }

    pub(super) fn begin_trouble(&self, program: &Program) {
        let Server::Kvd(nodes, _) = self else {
            return;
        };
        match program.trouble {
            Trouble::QuickDisk => {}
            Trouble::SlowSyncs => {
                // A leader that alone is slow would be replaced.
                for node in *nodes {
                    delay(node, "sync", SLOW_SYNC, "/");
                }
            }
            Trouble::HungSync => delay(&nodes[0], "sync", HANG, "/"),
            Trouble::FrozenFollower => nodes[1].pause(),
        }
    }

    pub(super) fn end_stall(&self, program: &Program) {
        let Server::Kvd(nodes, _) = self else {
            return;
        };
        if !program.trouble.is_stall() {
            return;
        }
        pause("the stall goes on", program.stall_time);
        if program.trouble == Trouble::HungSync {
            release(&nodes[0]);
        } else {
            nodes[1].resume();
        }
    }

    pub(super) fn end_slow_syncs(&self, program: &Program) {
        if let Server::Kvd(nodes, _) = self
            && program.trouble == Trouble::SlowSyncs
        {
            nodes.iter().for_each(release);
        }
    }
}

/// One build of kvd. Its nodes are started on first use, and serve one program after another.
pub(super) struct Build {
    folder: PathBuf,
    kind: BuildKind,
    sole_node: Option<Cluster>,
    pair: Option<Cluster>,
}

struct Cluster {
    nodes: Vec<Node>,
    _root: TempDir,
}

impl Build {
    pub(super) fn new(folder: &Path, kind: BuildKind) -> Self {
        Build {
            folder: folder.to_owned(),
            kind,
            sole_node: None,
            pair: None,
        }
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(super) fn server(&mut self, place: Place) -> Server<'_> {
        let (cluster, count) = if place == Place::SoleNode {
            (&mut self.sole_node, 1)
        } else {
            (&mut self.pair, 2)
        };
        let cluster = cluster.get_or_insert_with(|| Cluster::start(&self.folder, count));
        if leader(&cluster.nodes) != 0 {
            transfer_leadership(&cluster.nodes, 0);
        }
        Server::Kvd(&cluster.nodes, self.kind)
    }

    /// Kills the nodes. The next program gets new ones.
    pub(super) fn discard_nodes(&mut self) {
        self.sole_node = None;
        self.pair = None;
    }
}

impl Cluster {
    fn start(build: &Path, count: usize) -> Self {
        let root = tempfile::tempdir().unwrap();
        let node = |n| {
            let mut node = delayable(Node::new(root.path(), &format!("node{n}"), "redb"));
            node.run_from(build);
            node.with(PATIENT)
        };
        let mut nodes: Vec<Node> = (0..count).map(node).collect();
        join(&mut nodes);
        add_users(&mut nodes[0].client());
        for node in &nodes {
            node.keep_clients_when_cut_off();
        }
        until("the feature level has risen", || {
            let level = nodes[0].info("raft_feature_level");
            level.is_some() && level == nodes[0].info("raft_feature_level_supported")
        });
        assert_equal_replicas(&nodes);
        Cluster { nodes, _root: root }
    }
}

pub(super) fn start_redis(dir: &Path) -> Redis {
    let redis = Redis::start(dir);
    add_users(&mut Client::connect(&redis.addr).unwrap());
    redis
}

/// Each user has one key of its own, so a command that runs as another user fails.
fn add_users(admin: &mut Client) {
    for user in USERS {
        let keys = format!("~q ~n ~lock ~inbox ~guard:* ~hits:{user}");
        admin.run(&format!(
            "ACL SETUSER {user} on >{PASSWORD} {keys} &events +@all"
        ));
    }
}
