//! Acknowledged writes survive `kill -9`, on every node.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd::outcome::{self, Fate};
use kvd::resp::Reply;
use kvd_tests::{
    Client, Node, StopAtEnd, assert_equal_replicas, cluster, is_soak, join, leader, pause, shared,
    until, variants,
};

/// Rounds of each kind of crash.
fn rounds() -> usize {
    kvd_tests::rounds(1, 20)
}

/// The number of writer threads.
const WRITERS: u64 = 4;

/// The writes of one test: each key is written once, so its value is known.
#[derive(Default)]
pub(crate) struct Writes {
    acknowledged: Mutex<BTreeMap<String, String>>,
    /// The writes that were definitely refused.
    refused: Mutex<Vec<String>>,
    next: AtomicU64,
}

impl Writes {
    /// Writes through `addrs` in turn until `stop`.
    fn run(&self, addrs: &[String], stop: &AtomicBool) {
        std::thread::scope(|scope| {
            for writer in 0..WRITERS {
                scope.spawn(move || self.write(writer, addrs, stop));
            }
        });
    }

    fn write(&self, writer: u64, addrs: &[String], stop: &AtomicBool) {
        let mut turn = writer as usize;
        while !stop.load(Ordering::Relaxed) {
            turn += 1;
            let Ok(mut client) = Client::connect(&addrs[turn % addrs.len()]) else {
                pause("the node may be restarting", Duration::from_millis(10));
                continue;
            };
            while !stop.load(Ordering::Relaxed) {
                let n = self.next.fetch_add(1, Ordering::Relaxed);
                let (key, value) = (format!("key:{n}"), format!("value:{n}:{writer}"));
                match client.try_call(&["SET", &key, &value]) {
                    Ok(Reply::Ok) => {
                        self.acknowledged.lock().unwrap().insert(key, value);
                    }
                    // Only a definite refusal guarantees anything.
                    Ok(reply) => match outcome::fate(&reply) {
                        Some(Fate::NotDone | Fate::Refused) => {
                            self.refused.lock().unwrap().push(key);
                        }
                        Some(Fate::Unknown) => {}
                        None => panic!("SET was answered {reply:?}"),
                    },
                    Err(_) => break,
                }
            }
        }
    }

    fn count(&self) -> usize {
        self.acknowledged.lock().unwrap().len()
    }

    /// Checks that this node has every acknowledged write.
    fn check(&self, node: &Node) {
        let mut client = node.client();
        // With a short `--hold`, a read is refused whenever its barrier is slow.
        let mut read = |command: &[&str]| {
            let mut reply = Reply::Null;
            until("the node serves a read", || {
                reply = client.call(command);
                reply.error_prefix() != Some("CLUSTERDOWN")
            });
            reply
        };
        let acknowledged: Vec<(String, String)> = {
            let acknowledged = self.acknowledged.lock().unwrap();
            let pair = |(key, value): (&String, &String)| (key.clone(), value.clone());
            acknowledged.iter().map(pair).collect()
        };
        for some in acknowledged.chunks(500) {
            let keys = some.iter().map(|(key, _)| key.as_str());
            let command: Vec<&str> = std::iter::once("MGET").chain(keys).collect();
            let Reply::Array(found) = read(&command) else {
                panic!("MGET answers an array");
            };
            assert_eq!(found.len(), some.len());
            for ((key, value), found) in some.iter().zip(found) {
                let expected = Reply::bulk(value.clone());
                assert_eq!(found, expected, "{key} on {}", node.dir.display());
            }
        }
        for key in &*self.refused.lock().unwrap() {
            let found = read(&["GET", key]);
            assert_eq!(
                found,
                Reply::Null,
                "{key} exists although its write was refused"
            );
        }
    }
}

/// Runs writers, calls `crash` while they write, and checks everything afterwards.
pub(crate) fn survive(nodes: &mut [Node], writes: &Writes, crash: impl FnOnce(&mut [Node])) {
    let addrs: Vec<String> = nodes.iter().map(Node::addr).collect();
    let stop = AtomicBool::new(false);
    let before = writes.count();
    std::thread::scope(|scope| {
        scope.spawn(|| writes.run(&addrs, &stop));
        let _stop = StopAtEnd(&stop);
        until("some writes are acknowledged", || {
            writes.count() >= before + 100
        });
        crash(nodes);
        let after = writes.count();
        until("writes resume", || writes.count() >= after + 50);
    });
    for node in &*nodes {
        writes.check(node);
    }
    assert_equal_replicas(nodes);
}

fn kill_the_only_node(nodes: &mut [Node]) {
    nodes[0].kill();
    nodes[0].start();
}

fn kill_the_leader(nodes: &mut [Node]) {
    let first = leader(nodes);
    nodes[first].kill();
    leader(nodes);
    nodes[first].start();
}

fn kill_all(nodes: &mut [Node]) {
    for node in nodes.iter_mut() {
        node.kill();
    }
    for node in nodes.iter_mut() {
        node.spawn();
    }
    for node in nodes.iter() {
        until("the node answers again", || {
            node.info("raft_role").is_some()
        });
    }
    leader(nodes);
}

fn crash_one(backend: &str) {
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &[backend]);
    let writes = Writes::default();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, kill_the_only_node);
    }
    report(&format!("the only node, {backend}"), &writes);
}

fn crash_three(backends: &[&str]) {
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), backends);
    let writes = Writes::default();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, kill_the_leader);
        survive(&mut nodes, &writes, kill_all);
    }
    report(
        &format!("the leader and all three, {}", backends.join(" ")),
        &writes,
    );
}

fn report(what: &str, writes: &Writes) {
    eprintln!(
        "{} rounds, {what}: {} acknowledged writes, none lost",
        rounds(),
        writes.count()
    );
}

#[test]
fn acknowledged_writes_survive_crashes_on_redb() {
    let _shared = shared();
    crash_one("redb");
    crash_three(&["redb", "redb", "redb"]);
}

#[test]
fn acknowledged_writes_survive_crashes_on_sled() {
    let _shared = shared();
    crash_one("sled");
    if is_soak() {
        crash_three(&["sled"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_fjall() {
    let _shared = shared();
    crash_one("fjall");
    if is_soak() {
        crash_three(&["fjall"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_a_volatile_engine() {
    let _shared = shared();
    crash_one("memory");
    if is_soak() {
        crash_three(&["memory"; 3]);
    }
}

#[test]
fn acknowledged_writes_survive_crashes_on_mixed_engines() {
    let _shared = shared();
    for backends in variants(
        &[["sled", "fjall", "memory"]],
        &[["redb", "sled", "memory"], ["redb", "sled", "fjall"]],
    ) {
        crash_three(&backends);
    }
}

#[test]
fn a_definitely_refused_write_is_never_applied() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A writer that is disconnected goes on to a paused node, and is never refused there.
    let flags = ["--hold", "50", "--disconnect-when-cut-off", "no"];
    let mut nodes: Vec<Node> = (0..3)
        .map(|n| Node::new(temp.path(), &format!("node{n}"), "redb").with(&flags))
        .collect();
    join(&mut nodes);
    let writes = Writes::default();
    let refusals = || writes.refused.lock().unwrap().len();
    for _ in 0..rounds() {
        survive(&mut nodes, &writes, |nodes| {
            let first = leader(nodes);
            let second = (first + 1) % 3;
            let before = refusals();
            // Only one of three members is left. It has writers but cannot elect a leader.
            nodes[first].pause();
            nodes[second].pause();
            until("writes are refused while nobody leads", || {
                refusals() > before
            });
            nodes[second].resume();
            until("another one leads", || {
                let mut others = [second, (first + 2) % 3].into_iter();
                others.any(|n| nodes[n].info("raft_role").as_deref() == Some("leader"))
            });
            nodes[first].resume();
            let to = format!("node{first}");
            until("leadership moves back", || {
                nodes[second].client().call(&["RAFT.TRANSFER_LEADER", &to]) == Reply::Ok
            });
            nodes[first].kill();
            nodes[first].start();
        });
    }
    report("refused writes did not happen", &writes);
    println!("refused: {}", refusals());
}
