//! A rolling upgrade from the last release, under load. The script `upgrade` builds the release and
//! runs this.

#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvd::raft::entry::FEATURE_LEVEL;
use kvd::resp::Reply;
use kvd_tests::{Client, Node, built, join, leader, until};

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";

/// Writes that the release cannot apply.
const NEW_WRITES: [&str; 14] = [
    "HSET new:HSET field value",
    "HSETEX new:HSETEX EX 86400 FIELDS 1 field value",
    "RPUSH new:RPUSH element",
    "BLPOP new:BLPOP 0.01",
    "SADD new:SADD member",
    "ZADD new:ZADD 1 member",
    "GEOADD new:GEOADD 13 38 member",
    "XADD new:XADD * field value",
    "SETBIT new:SETBIT 100000 1",
    "PFADD new:PFADD element",
    "SET new:SET new IFEQ old",
    "COPY transactions new:COPY DB 1",
    "SWAPDB 2 3",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 new:EVAL",
];

/// A client that writes through one node and notes the keys that were acknowledged.
struct Writer {
    count: Arc<AtomicU64>,
    thread: JoinHandle<Vec<String>>,
}

impl Writer {
    fn start(node: &Node, stop: &Arc<AtomicBool>) -> Self {
        let count = Arc::<AtomicU64>::default();
        let (addr, stop, counted) = (node.addr(), stop.clone(), count.clone());
        let thread = thread::spawn(move || {
            let (mut acknowledged, mut client) = (Vec::new(), None);
            for n in (0_u64..).take_while(|_| !stop.load(SeqCst)) {
                let key = format!("{addr}:{n}");
                if client
                    .as_mut()
                    .and_then(|client| write(client, &key))
                    .is_some()
                {
                    acknowledged.push(key);
                    counted.fetch_add(1, SeqCst);
                } else {
                    thread::park_timeout(Duration::from_millis(20));
                    client = Client::connect(&addr).ok();
                }
            }
            acknowledged
        });
        Writer { count, thread }
    }
}

/// Sets `key`, after a transaction whose outcome depends on the feature level.
fn write(client: &mut Client, key: &str) -> Option<()> {
    for request in [
        &["WATCH", "{t}absent"][..],
        &["SET", "{t}other", "1"],
        &["DEL", "{t}other"],
        &["MULTI"],
        &["INCR", "transactions"],
        &["EXEC"],
        &["SET", "short", "1", "PX", "2"],
        &["SET", key, key, "EX", "86400"],
    ] {
        client
            .try_call(request)
            .ok()
            .filter(|reply| !reply.is_error())?;
    }
    Some(())
}

/// Lets each member lead while every writer makes progress, then compares the replicas.
fn exercise(nodes: &[Node], writers: &[Writer], step: &str) {
    for (n, node) in nodes.iter().enumerate() {
        until("leadership has moved", || {
            node.client()
                .call(&["RAFT.TRANSFER_LEADER", &format!("node{n}")]);
            leader(nodes) == n
        });
        for Writer { count, .. } in writers {
            let wanted = count.load(SeqCst) + 10;
            until("writes are acknowledged", || count.load(SeqCst) >= wanted);
        }
    }
    let verdict = format!("{:?}", nodes[0].client().call(&["RAFT.COMPARE"]));
    assert!(verdict.contains("equal"), "{step}: {verdict}");
    println!("{step}: replicas are equal");
}

/// Sends each new write through each node, alone and in a transaction.
fn expect_new_writes(nodes: &[Node], accepted: bool) {
    for node in nodes {
        let mut client = node.client();
        for line in NEW_WRITES {
            let args: Vec<&str> = line.split(' ').collect();
            let alone = client.call(&args);
            client.call(&["MULTI"]);
            client.call(&args);
            let in_transaction = match client.call(&["EXEC"]) {
                Reply::Array(mut replies) => replies.remove(0),
                aborted => aborted,
            };
            for reply in [alone, in_transaction] {
                let expected = match reply.error_prefix() {
                    None => accepted,
                    Some(prefix) => !accepted && matches!(prefix, "ERR" | "EXECABORT"),
                };
                assert!(expected, "{line} on {}: {reply:?}", node.addr());
            }
        }
        if !accepted {
            assert_eq!(client.call(&["KEYS", "new:*"]), Reply::Array(Vec::new()));
        }
    }
}

fn restart(node: &mut Node, build: &Path) {
    assert_eq!(node.terminate(), Some(0));
    node.run_from(build);
    node.start();
}

#[test]
fn three_nodes_upgrade_under_load_and_can_roll_back_until_the_level_rises() {
    let old = PathBuf::from(std::env::var_os("KVD_RELEASE_BUILT").expect("run tests/upgrade"));
    let new = built();
    let temp = tempfile::tempdir().unwrap();
    let old_node = |name, backend| {
        let mut node = Node::new(temp.path(), name, backend).with(&["--max-log-bytes", "100000"]);
        node.run_from(&old);
        node
    };
    let mut nodes = [
        old_node("node0", "redb"),
        old_node("node1", "fjall"),
        old_node("node2", "sled"),
    ];
    join(&mut nodes);
    let stop = Arc::default();
    let writers = nodes.each_ref().map(|node| Writer::start(node, &stop));
    exercise(&nodes, &writers, "all on the release");

    for (n, old_members) in [(0, ": node1, node2"), (1, ": node2")] {
        restart(&mut nodes[n], new);
        exercise(&nodes, &writers, &format!("node{n} upgraded"));
        until(
            "a new command names the old members",
            || matches!(nodes[0].client().call(&["RAFT.RESETTIME"]), Reply::Error(text) if text.ends_with(old_members)),
        );
        expect_new_writes(&nodes, false);
        until("the status counts old members as reachable", || {
            format!("{:?}", nodes[0].client().call(&["RAFT.STATUS"])).contains("Healthy")
        });
    }
    nodes[2].set_env(HOLD, Some("1"));
    restart(&mut nodes[2], new);
    exercise(&nodes, &writers, "node2 upgraded, level held");
    expect_new_writes(&nodes, false);

    // Each is killed, misses part of the log, and comes back on the release with a snapshot.
    for n in 0..3 {
        let missed = nodes[n].info_number("raft_last_log_index") + 100;
        nodes[n].kill();
        until("the log is purged", || {
            nodes[leader(&nodes)].info_number("raft_purged_index") > missed
        });
        nodes[n].run_from(&old);
        nodes[n].start();
        exercise(&nodes, &writers, &format!("node{n} rolled back"));
    }

    nodes[2].set_env(HOLD, None);
    for n in 0..3 {
        restart(&mut nodes[n], new);
        exercise(&nodes, &writers, &format!("node{n} upgraded again"));
    }
    until("the level has risen", || {
        nodes
            .iter()
            .all(|node| node.info_number("raft_feature_level") == u64::from(FEATURE_LEVEL))
    });
    expect_new_writes(&nodes, true);
    exercise(&nodes, &writers, "level raised");

    let mut latecomer = old_node("node3", "redb");
    latecomer.start();
    let refusal = nodes[0]
        .client()
        .call(&["JOIN", "node3", &latecomer.raft_addr()]);
    assert!(format!("{refusal:?}").contains("upgrade it"), "{refusal:?}");
    assert_eq!(nodes[0].terminate(), Some(0));
    nodes[0].run_from(&old);
    nodes[0].spawn();
    until("the release refuses the directory", || {
        nodes[0].exited().is_some_and(|status| !status.success())
    });
    nodes[0].kill();
    nodes[0].run_from(new);
    nodes[0].start();
    exercise(&nodes, &writers, "rollback refused");

    stop.store(true, SeqCst);
    let keys = writers.map(|writer| writer.thread.join().unwrap()).concat();
    for node in &nodes {
        // RPUSH and EVAL ran twice through each node.
        assert_eq!(node.client().call(&["LLEN", "new:RPUSH"]), Reply::Int(6));
        assert_eq!(node.client().call(&["GET", "new:EVAL"]), Reply::bulk("6"));
        let expected = keys.iter().cloned().map(Reply::bulk).collect();
        let found = node
            .client()
            .call(&[&["MGET".to_owned()], &keys[..]].concat());
        assert!(
            found == Reply::Array(expected),
            "an acknowledged write is lost"
        );
    }
    println!("{} acknowledged keys are on every node", keys.len());
}

#[test]
fn a_member_on_the_release_takes_part_while_the_others_prefer_tls() {
    let old = PathBuf::from(std::env::var_os("KVD_RELEASE_BUILT").expect("run tests/upgrade"));
    let temp = tempfile::tempdir().unwrap();
    let node = |name| Node::new(temp.path(), name, "redb");
    let secure = |name| node(name).with_tls().with(&["--tls-raft", "prefer"]);
    let mut nodes = [node("node0"), secure("node1"), secure("node2")];
    nodes[0].run_from(&old);
    join(&mut nodes);
    let stop = Arc::default();
    let writers = nodes.each_ref().map(|node| Writer::start(node, &stop));
    exercise(&nodes, &writers, "two members prefer TLS");
    stop.store(true, SeqCst);
}
