//! Crashes kvd at each failpoint and restarts it. Acknowledged writes must survive, the replicas
//! must be equal, and the interrupted operation must be complete or have no effect.

mod deltas;
mod first_start;
mod membership;
mod migrating;
mod random;
mod restoring;
mod snapshots;
mod writing;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;

use kvd::failpoints::POINTS;
use kvd::resp::Reply;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, in_pairs, join, until};

/// A failpoint, and how often it is passed before the process exits there.
type Point = (&'static str, usize);

/// The next start of the node exits there.
fn arm(node: &mut Node, (name, passed): Point) {
    node.set_env("FAILPOINTS", Some(&format!("{name}={passed}*off->return")));
}

/// The failpoint at which the node exited, if it has. Any other exit fails the test.
fn end_of(node: &mut Node) -> Option<String> {
    let status = node.exited()?;
    let log = node.log();
    let last = log.lines().last().unwrap_or_default();
    let at = last.strip_prefix("kvd: ends at the failpoint ");
    assert_eq!(status.signal(), Some(9), "{log}");
    Some(at.unwrap_or_else(|| panic!("{log}")).to_owned())
}

/// Runs `go_on` until the node exits at this failpoint and no other, then disarms it for the next
/// start.
fn ends_at(node: &mut Node, (name, _): Point, mut go_on: impl FnMut()) {
    until(&format!("a node crashes at {name}"), || {
        let ended = node.exited().is_some();
        if !ended {
            go_on();
        }
        ended
    });
    assert_eq!(end_of(node).as_deref(), Some(name));
    node.kill();
    node.set_env("FAILPOINTS", None);
}

/// The writes that were acknowledged.
#[derive(Default)]
struct Writes {
    /// Each key is written once, so its value is known.
    acknowledged: BTreeMap<String, String>,
    next: usize,
}

impl Writes {
    /// Makes a few writes through one node, which may crash meanwhile.
    fn some(&mut self, addr: &str) {
        let Ok(mut client) = Client::connect(addr) else {
            return;
        };
        for _ in 0..4 {
            if !self.one(&mut client, "") {
                return;
            }
        }
    }

    /// Makes one write, and returns whether the connection is still usable.
    fn one(&mut self, client: &mut Client, bulk: &str) -> bool {
        self.next += 1;
        let (key, value) = (
            format!("key:{}", self.next),
            format!("{}:{bulk}", self.next),
        );
        match client.try_call(&["SET", &key, &value]) {
            Ok(Reply::Ok) => {
                self.acknowledged.insert(key, value);
                true
            }
            Ok(Reply::Error(_)) => true,
            Ok(other) => panic!("SET was answered {other:?}"),
            Err(_) => false,
        }
    }

    /// Checks that the node has every acknowledged write.
    fn look_for(&self, node: &Node, what: &str) {
        let mut client = node.client();
        let all: Vec<(&String, &String)> = self.acknowledged.iter().collect();
        for some in all.chunks(100) {
            let keys = some.iter().map(|(key, _)| key.as_str());
            let command: Vec<&str> = std::iter::once("MGET").chain(keys).collect();
            let expected = some.iter().map(|(_, value)| Reply::bulk((*value).clone()));
            let found = client.call(&command);
            assert!(
                found == Reply::Array(expected.collect()),
                "{what}: a write is lost on {}",
                node.dir.display()
            );
        }
    }
}

/// Steps of a test that need no other steps before them.
type Part = fn(&mut Cluster);

/// Runs the parts two at a time, each on a new cluster. Most of their time goes into waiting for
/// elections and checkpoints.
fn run_parts(start: fn(&Path) -> Cluster, parts: &[Part]) {
    in_pairs(parts, |part| {
        let temp = tempfile::tempdir().unwrap();
        part(&mut start(temp.path()));
    });
}

/// A cluster, and what it has acknowledged.
struct Cluster {
    /// Three members, and possibly one that is joining or leaving.
    nodes: Vec<Node>,
    id: String,
    writes: Writes,
}

impl Cluster {
    fn over(mut nodes: Vec<Node>) -> Self {
        join(&mut nodes);
        Cluster {
            id: nodes[0].info("raft_cluster_id").expect("a founded cluster"),
            nodes,
            writes: Writes::default(),
        }
    }

    fn of_redb(root: &Path) -> Self {
        let node = |n| Node::new(root, &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]);
        Self::over((0..3).map(node).collect())
    }

    /// Waits for a leader and returns its index. A newcomer may lead its own cluster.
    fn leader(&self) -> usize {
        let mut found = None;
        until("a leader is elected", || {
            found = self.nodes.iter().position(|node| {
                node.pid().is_some()
                    && node.info("raft_role").as_deref() == Some("leader")
                    && node.info("raft_cluster_id").as_ref() == Some(&self.id)
            });
            found.is_some()
        });
        found.expect("a leader was found")
    }

    /// A follower.
    fn follower(&self) -> usize {
        (self.leader() + 1) % 3
    }

    /// The client address of a running member other than `n`.
    fn beside(&self, n: usize) -> String {
        let mut others = [(n + 1) % 3, (n + 2) % 3].into_iter();
        let other = others.find(|other| self.nodes[*other].pid().is_some());
        self.nodes[other.expect("a member beside it runs")].addr()
    }

    /// Stops a node gracefully, so that it has nothing to replay, and restarts it with the
    /// failpoint armed.
    fn restart_armed(&mut self, n: usize, point: Point) {
        let code = self.nodes[n].terminate();
        assert_eq!(code, Some(0), "{}", self.nodes[n].log());
        arm(&mut self.nodes[n], point);
        self.nodes[n].start();
    }

    /// Transfers leadership to `n`.
    fn let_lead(&self, n: usize) {
        let command = ["RAFT.TRANSFER_LEADER", &format!("node{n}")];
        until("leadership moves", || {
            let asked = Client::connect(&self.beside(n));
            let moved = asked.and_then(|mut asked| asked.try_call(&command));
            moved.is_ok_and(|reply| reply == Reply::Ok) && self.leader() == n
        });
    }

    /// Checks that all members run, have equal contents, and have every acknowledged write.
    fn check(&self, what: &str) {
        until("the members' contents are compared", || {
            let asked = Client::connect(&self.nodes[self.leader()].addr());
            match asked.and_then(|mut asked| asked.try_call(&["RAFT.COMPARE"])) {
                Ok(Reply::Array(found)) => match &found[..] {
                    [_, verdict, Reply::Array(members)] if *verdict == Reply::bulk("equal") => {
                        assert_eq!(members.len(), self.nodes.len(), "{what}");
                        true
                    }
                    [_, verdict, _] if *verdict == Reply::bulk("incomplete") => false,
                    _ => panic!("{what}: {found:?}"),
                },
                _ => false,
            }
        });
        for node in &self.nodes {
            self.writes.look_for(node, what);
        }
    }
}

#[test]
fn every_failpoint_has_a_crash_test() {
    let tables = [
        first_start::BEING_BORN,
        writing::FOLLOWING,
        writing::STORING,
        writing::SYNCING,
        writing::LEADING,
        writing::VOTING,
        writing::SWEEPING,
        deltas::WRITING,
        deltas::MERGING,
        writing::CHUNK_CLOSED,
        writing::TRUNCATING,
        writing::STOPPING,
        snapshots::CUTTING,
        snapshots::KEEPING,
        snapshots::SENDING,
        snapshots::RECEIVING,
        snapshots::STARTING,
        snapshots::INSTALLING,
        membership::JOINING,
        membership::JOINED,
        membership::REPLACING,
        membership::LEAVING,
        membership::LEFT,
        membership::MOVING,
        membership::HANDING_OVER,
        migrating::MIGRATING,
        restoring::RESTORING,
    ];
    let tested = tables.into_iter().flatten();
    let tested: BTreeSet<&str> = tested.map(|(name, _)| *name).collect();
    let listed: BTreeSet<&str> = POINTS.iter().copied().collect();
    assert_eq!(listed.len(), POINTS.len(), "a failpoint is listed twice");
    assert_eq!(tested, listed);
}

/// The dependencies of a build, as cargo resolves them.
fn crates_of_a_build(flags: &[&str]) -> String {
    let tree = kvd_tests::cargo()
        .args(["tree", "--locked", "--workspace", "--edges", "no-dev"])
        .args(["--prefix", "none"])
        .args(flags)
        .output()
        .expect("cargo runs");
    let errors = String::from_utf8_lossy(&tree.stderr);
    assert!(tree.status.success(), "{errors}");
    String::from_utf8(tree.stdout).expect("crates have names")
}

/// This covers the README's build and every other non-test build.
#[test]
fn a_build_of_the_server_has_no_failpoints() {
    let takes_fail = |crates: &str| crates.lines().any(|line| line.starts_with("fail v"));
    assert!(!takes_fail(&crates_of_a_build(&[])));
    let told = ["--features", "kvd/failpoints"];
    assert!(takes_fail(&crates_of_a_build(&told)));
}
