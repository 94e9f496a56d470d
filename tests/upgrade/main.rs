//! A rolling upgrade from an earlier release, under load. The script `run` builds each release
//! and runs this.

#![expect(clippy::disallowed_methods, reason = "real processes run in real time")]

mod deltas;
mod load;
mod shards;

use std::path::{Path, PathBuf};

use kvd::raft::entry::FEATURE_LEVEL;
use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, built, join, leader, shared, transfer_leadership, until};

use self::load::Load;

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";

/// The feature level from which a release has collections, scripts and users.
const USERS_LEVEL: u64 = 4;

/// Writes that feature level 1 does not have.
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

fn release() -> PathBuf {
    PathBuf::from(std::env::var_os("KVD_RELEASE_BUILT").expect("run tests/upgrade/run"))
}

/// The cluster's feature level. Release 0.1.0 does not report it.
fn level_of(node: &Node) -> u64 {
    let level = node.info("raft_feature_level");
    level.map_or(1, |level| level.parse().unwrap())
}

/// Lets each member lead while every client makes progress, then compares the replicas.
fn exercise(nodes: &[Node], load: &Load, step: &str) {
    for n in 0..nodes.len() {
        transfer_leadership(nodes, n);
        load.advance();
        if load.level >= USERS_LEVEL {
            expect_users(nodes);
        }
    }
    let verdict = format!("{:?}", nodes[0].client().call(&["RAFT.COMPARE"]));
    assert!(verdict.contains("equal"), "{step}: {verdict}");
    println!("{step}: replicas are equal");
}

/// Creates and deletes a user through each node, and checks its permissions on all of them.
fn expect_users(nodes: &[Node]) {
    for admin in nodes {
        let mut admin = admin.client();
        let rules = ["on", ">secret", "~guest:*", "+set", "+eval"];
        let created = admin.call(&[&["ACL", "SETUSER", "guest"][..], &rules].concat());
        assert_eq!(created, Reply::Ok);
        let login = ["AUTH", "guest", "secret"];
        for node in nodes {
            let mut guest = node.client();
            assert_eq!(guest.call(&login), Reply::Ok);
            // The leader checks a script's commands, whichever version forwards it.
            let script = |key| ["EVAL", "return redis.call('SET', ARGV[1], 1)", "0", key];
            assert_eq!(guest.call(&["SET", "guest:key", "1"]), Reply::Ok);
            assert_eq!(guest.call(&script("guest:key")), Reply::Ok);
            assert!(guest.call(&["SET", "denied", "1"]).is_error());
            assert!(guest.call(&script("denied")).is_error());
        }
        assert_eq!(admin.call(&["EXISTS", "denied"]), Reply::Int(0));
        assert_eq!(admin.call(&["ACL", "DELUSER", "guest"]), Reply::Int(1));
        for node in nodes {
            assert_eq!(node.client().call(&login).error_prefix(), Some("WRONGPASS"));
        }
    }
}

/// Sends each new write through each node, alone and in a transaction.
fn expect_new_writes(nodes: &[Node], accepted: bool) {
    for node in nodes {
        let mut client = node.client();
        client.call(&["DEL", "new:RPUSH", "new:EVAL"]);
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
        if accepted {
            assert_eq!(client.call(&["LLEN", "new:RPUSH"]), Reply::Int(2));
            assert_eq!(client.call(&["GET", "new:EVAL"]), Reply::bulk("2"));
        } else {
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
    let _shared = shared();
    let old = release();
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
    let old_level = level_of(&nodes[0]);
    println!("the release has feature level {old_level}");
    let load = Load::start(&nodes, old_level);
    exercise(&nodes, &load, "all on the release");

    for (n, old_members) in [(0, ": node1, node2"), (1, ": node2")] {
        restart(&mut nodes[n], new);
        exercise(&nodes, &load, &format!("node{n} upgraded"));
        assert_eq!(level_of(&nodes[0]), old_level);
        if old_level == 1 {
            until("a new command names the old members", || {
                let reply = nodes[0].client().call(&["RAFT.RESETTIME"]);
                matches!(reply, Reply::Error(text) if text.ends_with(old_members))
            });
        }
        expect_new_writes(&nodes, old_level > 1);
        until("the status counts old members as reachable", || {
            format!("{:?}", nodes[0].client().call(&["RAFT.STATUS"])).contains("Healthy")
        });
    }
    nodes[2].set_env(HOLD, Some(&old_level.to_string()));
    restart(&mut nodes[2], new);
    exercise(&nodes, &load, "node2 upgraded, level held");
    expect_new_writes(&nodes, old_level > 1);

    // Each is killed, misses part of the log, and comes back on the release with a snapshot.
    for n in 0..3 {
        let missed = nodes[n].info_number("raft_last_log_index") + 100;
        nodes[n].kill();
        until("the log is purged", || {
            nodes[leader(&nodes)].info_number("raft_purged_index") > missed
        });
        nodes[n].run_from(&old);
        nodes[n].start();
        exercise(&nodes, &load, &format!("node{n} rolled back"));
    }

    nodes[2].set_env(HOLD, None);
    for n in 0..3 {
        restart(&mut nodes[n], new);
        exercise(&nodes, &load, &format!("node{n} upgraded again"));
    }
    let new_level = u64::from(FEATURE_LEVEL);
    until("the cluster has the newest level", || {
        nodes.iter().all(|node| level_of(node) == new_level)
    });
    expect_new_writes(&nodes, true);
    exercise(&nodes, &load, "at the newest level");

    if new_level > old_level {
        expect_release_refused(&mut nodes, old_node("node3", "redb"));
        exercise(&nodes, &load, "rollback refused");
    } else {
        restart(&mut nodes[0], &old);
        exercise(&nodes, &load, "node0 rolled back at the same level");
    }
    load.finish(&nodes);
}

/// After the level has risen, the release can neither join nor open a member's directory.
fn expect_release_refused(nodes: &mut [Node], mut latecomer: Node) {
    latecomer.start();
    let refusal = nodes[0]
        .client()
        .call(&["JOIN", "node3", &latecomer.raft_addr()]);
    assert!(format!("{refusal:?}").contains("upgrade it"), "{refusal:?}");
    assert_eq!(nodes[0].terminate(), Some(0));
    nodes[0].run_from(&release());
    nodes[0].spawn();
    until("the release refuses the directory", || {
        nodes[0].exited().is_some_and(|status| !status.success())
    });
    nodes[0].kill();
    nodes[0].run_from(built());
    nodes[0].start();
}

#[test]
fn a_member_on_the_release_takes_part_while_the_others_prefer_tls() {
    let _shared = shared();
    let old = release();
    let temp = tempfile::tempdir().unwrap();
    let node = |name| Node::new(temp.path(), name, "redb");
    let secure = |name| {
        node(name)
            .with_tls()
            .with(&["--tls-raft", "prefer", QUICK_TIMEOUTS])
    };
    let mut nodes = [node("node0"), secure("node1"), secure("node2")];
    nodes[0].run_from(&old);
    join(&mut nodes);
    let load = Load::start(&nodes, level_of(&nodes[0]));
    exercise(&nodes, &load, "two members prefer TLS");
    load.finish(&nodes);
}

#[test]
fn a_member_on_the_release_takes_part_with_either_secret_of_a_rotation() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| {
        let file = temp.path().join(name);
        std::fs::write(&file, name.repeat(8)).unwrap();
        kvd_tests::text(&file).to_owned()
    });
    let own = format!("{old}-copy");
    std::fs::copy(&old, &own).unwrap();
    let node =
        |name, file| Node::new(temp.path(), name, "redb").with(&["--cluster-secret-file", file]);
    let both = |name| node(name, &new).with(&["--old-cluster-secret-file", &old, QUICK_TIMEOUTS]);
    let mut nodes = [node("node0", &own), both("node1"), both("node2")];
    nodes[0].run_from(&release());
    join(&mut nodes);
    let load = Load::start(&nodes, level_of(&nodes[0]));
    exercise(&nodes, &load, "the release has the old secret");
    std::fs::copy(&new, &own).unwrap();
    restart(&mut nodes[0], &release());
    exercise(&nodes, &load, "the release has the new secret");
    load.finish(&nodes);
}
