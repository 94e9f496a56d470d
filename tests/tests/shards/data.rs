//! The data tools on a cluster with shards.

mod all_shards;
mod backups;
mod export;
mod import;
mod shared_archive;

use std::path::Path;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::shards::{Follower, add, even, start, status};
use kvd_tests::{Node, assert_says, done, kvd, shared, text, until};

use crate::dialogue::{Dialogue as _, shown};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";

/// More than one batch of a load or of a comparison.
const KEYS: usize = 300;

/// Two shards of one node each.
fn two(root: &Path, flags: &[&str]) -> Vec<Node> {
    even(root, 2, 1, flags).into_iter().flatten().collect()
}

/// Those, and a third without slots.
fn three(root: &Path) -> Vec<Node> {
    let mut nodes = two(root, &[]);
    nodes.extend(start(root, 2, 1, &[]));
    add(&nodes[0], &nodes[2]);
    nodes
}

/// Sets each of the keys `key0` and so on to its number.
fn fill(nodes: &[Node]) {
    let requests = Vec::from_iter((0..KEYS).map(|n| format!("SET key{n} {n}")));
    for node in nodes {
        // Each shard takes its own, and redirects the others.
        let mut client = node.client();
        client.say(&requests.join("; "));
        (0..KEYS).for_each(|_| drop(client.receive().unwrap()));
    }
}

#[track_caller]
fn assert_filled(node: &Node) {
    let mut client = Follower::new(node);
    for n in 0..KEYS {
        let value = client.call(&["GET", &format!("key{n}")]);
        assert_eq!(value, Reply::bulk(n.to_string()));
    }
}

/// The number of keys in database 0.
fn size(node: &Node) -> usize {
    shown(&node.client().call(&["DBSIZE"])).parse().unwrap()
}

/// Runs kvd against `node`, and expects an exit code and these parts of the output.
#[track_caller]
fn run(node: &Node, args: &[&str], code: i32, parts: &[&str]) -> String {
    let output = kvd(&[args, &["--addr", &node.addr()]].concat());
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
    assert_says(&said, parts);
    said
}

/// Replaces the second of two shards, which has stopped, by an empty cluster.
fn replace_by_empty(root: &Path, first: &Node) -> Node {
    let empty = start(root, 9, 1, &[]).remove(0);
    empty.client().asks(
        &format!("SHARD REPLACE NAME shard1 {}", first.raft_addr()),
        "[name shard1 slots [] lost [8192-16383]]",
    );
    until("the first shard knows", || {
        let second = &status(first).shards[1];
        second.reachable && !second.lost_slots.is_empty()
    });
    empty
}

#[test]
fn users_reach_every_shard_or_the_missed_one_is_named() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = three(temp.path());
    let file = temp.path().join("users.acl");
    std::fs::write(&file, "user app on >one ~* +@all\n").unwrap();
    done(&["acl", "import", text(&file), "--addr", &nodes[1].addr()]);
    for node in &nodes {
        node.client().asks("AUTH app one", "OK");
    }
    nodes[1].kill();
    std::fs::write(&file, "user default on >two ~* &* +@all\n").unwrap();
    let said = ["shard2: user 'default' imported", "not all reached shard1"];
    run(&nodes[0], &["acl", "import", text(&file)], exit::IO, &said);
    for node in [&nodes[0], &nodes[2]] {
        node.client().asks("PING; AUTH two", "-NOAUTH; OK");
    }
}
