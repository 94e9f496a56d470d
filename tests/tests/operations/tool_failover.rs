//! The tools go on when the leader that they were given dies before its reply has reached them.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use kvd_tests::shards::{even, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, done, join, leader, shared, text, until};

use super::archive::{archived, archiving};
use crate::dialogue::Dialogue as _;

/// Forwards connections to a node, and loses the replies of the first one that sends `trigger`.
#[derive(Default)]
struct Relay {
    trigger: &'static str,
    /// How many bytes of those replies still arrive.
    passing: usize,
    /// How many other connections must end after the trigger, before the node is killed.
    awaited: usize,
    is_triggered: AtomicBool,
    has_lost: AtomicBool,
    ended: AtomicUsize,
}

impl Relay {
    fn at(trigger: &'static str) -> Self {
        Relay {
            trigger,
            ..Relay::default()
        }
    }

    /// Runs a tool through the leader, which is killed once it has replied in vain, and returns what
    /// it has printed. The address follows `args`. The node starts again afterwards, or at once if it
    /// is the only one.
    fn run(self, nodes: &mut [Node], args: &[&str]) -> String {
        let (relay, old) = (Arc::new(self), leader(nodes));
        let is_sole = nodes.len() == 1;
        let node = &mut nodes[old];
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (acceptor, target) = (relay.clone(), node.addr());
        thread::spawn(move || {
            for tool in listener.incoming().map_while(Result::ok) {
                if let Ok(node) = TcpStream::connect(&target) {
                    let relay = acceptor.clone();
                    thread::spawn(move || relay.carry(&tool, &node));
                }
            }
        });
        let said = thread::scope(|scope| {
            let tool = scope.spawn(|| done(&[args, &[&addr]].concat()));
            until("a reply is lost", || {
                tool.is_finished()
                    || relay.has_lost.load(SeqCst) && relay.ended.load(SeqCst) >= relay.awaited
            });
            node.kill();
            if !is_sole {
                until("the tool ends", || tool.is_finished());
            }
            node.start();
            tool.join().unwrap()
        });
        assert!(relay.has_lost.load(SeqCst), "{said}");
        said
    }

    fn carry(&self, mut tool: &TcpStream, mut node: &TcpStream) {
        let is_lossy = AtomicBool::new(false);
        thread::scope(|scope| {
            let is_lossy = &is_lossy;
            scope.spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(count @ 1..) = tool.read(&mut buffer) {
                    if String::from_utf8_lossy(&buffer[..count]).contains(self.trigger)
                        && !self.is_triggered.swap(true, SeqCst)
                    {
                        is_lossy.store(true, SeqCst);
                    }
                    drop(node.write_all(&buffer[..count]));
                }
                drop(node.shutdown(Shutdown::Write));
            });
            let (mut buffer, mut passing) = (vec![0; 1 << 16], self.passing);
            while let Ok(count @ 1..) = node.read(&mut buffer) {
                let mut passed = count;
                if is_lossy.load(SeqCst) {
                    passed = count.min(passing);
                    passing -= passed;
                }
                drop(tool.write_all(&buffer[..passed]));
                self.has_lost.fetch_or(passed < count, SeqCst);
            }
            drop(tool.shutdown(Shutdown::Both));
        });
        if self.is_triggered.load(SeqCst) && !is_lossy.load(SeqCst) {
            self.ended.fetch_add(1, SeqCst);
        }
    }
}

/// Three members with the keys `a`, `b` and `c`.
fn filled(root: &Path, flags: &[&str]) -> [Node; 3] {
    let mut nodes =
        [0, 1, 2].map(|n| archiving(root, &format!("node{n}"), flags).with(&[QUICK_TIMEOUTS]));
    join(&mut nodes);
    nodes[0].client().asks("MSET a 1 b 2 c 3", "OK");
    nodes
}

#[test]
fn a_snapshot_load_does_not_take_its_own_keys_for_existing_ones() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = filled(temp.path(), &[]);
    let (file, addr) = (temp.path().join("backup"), nodes[0].addr());
    done(&["snapshot", "save", text(&file), "--addr", &addr]);
    nodes[0].client().asks("DEL a c; SET b new", "2; OK");
    let said = Relay::at("RESTORE").run(&mut nodes, &["snapshot", "load", text(&file), "--addr"]);
    assert!(
        said.contains("added: 2, left because they exist: 1"),
        "{said}"
    );
    nodes[leader(&nodes)]
        .client()
        .asks("MGET a b c", "[1 new 3]");
}

#[test]
fn an_archive_load_finds_the_other_members_without_cluster_mode() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = filled(temp.path(), &["--cluster-enabled=no"]);
    let index = format!("--index={}", archived(&nodes[leader(&nodes)]));
    nodes[0].client().asks("DEL a; SET b new", "1; OK");
    let archive = temp.path().join("archive");
    let load = [
        "archive",
        "load",
        text(&archive),
        &index,
        "--replace",
        "--addr",
    ];
    let said = Relay::at("RESTORE").run(&mut nodes, &load);
    assert!(said.contains("keys added or replaced: 3"), "{said}");
    nodes[leader(&nodes)].client().asks("MGET a b c", "[1 2 3]");
}

#[test]
fn a_load_does_not_turn_to_another_cluster_at_an_announced_address() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let other = start(temp.path(), 0, 1, &[]).remove(0);
    let mut nodes = start(temp.path(), 1, 1, &["--announce-addr", &other.addr()]);
    nodes[0].client().asks("SET a 1", "OK");
    let (file, addr) = (temp.path().join("backup"), nodes[0].addr());
    done(&["snapshot", "save", text(&file), "--addr", &addr]);
    nodes[0].client().asks("DEL a", "1");
    Relay::at("RESTORE").run(&mut nodes, &["snapshot", "load", text(&file), "--addr"]);
    nodes[0].client().asks("GET a", "1");
    other.client().asks("DBSIZE", "0");
}

#[test]
fn an_export_starts_again_on_another_member() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = filled(temp.path(), &[]);
    let numbers = String::from_iter((0..2000).map(|n| n.to_string()));
    nodes[0].client().asks(&format!("SET d {numbers}"), "OK");
    let file = temp.path().join("dump.rdb");
    let relay = Relay {
        passing: 1000,
        // The export asks for the members.
        awaited: 1,
        ..Relay::at("SYNC")
    };
    let said = relay.run(&mut nodes, &["export", text(&file), "--addr"]);
    assert!(said.contains("keys: 4 "), "{said}");
    let addr = nodes[leader(&nodes)].addr();
    let said = done(&["import", text(&file), "--verify", "--addr", &addr]);
    assert!(said.contains("no differences"), "{said}");
}

#[test]
fn a_shard_is_added_and_removed_once() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut nodes, new) = (
        start(temp.path(), 0, 3, &[QUICK_TIMEOUTS]),
        start(temp.path(), 1, 1, &[QUICK_TIMEOUTS]),
    );
    let count = |nodes: &[Node]| status(&nodes[leader(nodes)]).shards.len();
    // The check before it has four words.
    let relay = Relay::at("*3\r\n$5\r\nSHARD\r\n$3\r\nADD");
    let said = relay.run(&mut nodes, &["shard", "add", &new[0].addr(), "--addr"]);
    assert!(said.contains("added shard1,"), "{said}");
    assert_eq!(count(&nodes), 2);
    let said = Relay::at("REMOVE").run(&mut nodes, &["shard", "remove", "shard1", "--addr"]);
    assert!(said.contains("removed shard1;"), "{said}");
    assert_eq!(count(&nodes), 1);
}

#[test]
fn a_replacement_goes_on_with_another_member_of_the_new_cluster() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = even(temp.path(), 2, 1, &[QUICK_TIMEOUTS]);
    shards[1][0].kill();
    let (mut new, seed) = (
        start(temp.path(), 2, 3, &[QUICK_TIMEOUTS]),
        shards[0][0].addr(),
    );
    // The checks before it have three and six words.
    let relay = Relay::at("*5\r\n$5\r\nSHARD\r\n$7\r\nREPLACE");
    let said = relay.run(
        &mut new,
        &["shard", "replace", "--addr", &seed, "--name=shard1"],
    );
    assert!(said.contains("has replaced shard1"), "{said}");
    assert!(said.contains("has lost 8192 slots"), "{said}");
}
