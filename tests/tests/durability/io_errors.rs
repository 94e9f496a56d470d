//! After an I/O error a node exits with one error line, the other members continue, and no
//! acknowledged write is lost.

use std::fs;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::writes::{Writes, survive};
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, join, leader, shared, until, variants};

use crate::preload::preload;

/// A node whose disk can be made to fail.
fn fallible(root: &Path, name: &str, backend: &str) -> Node {
    let mut node = Node::new(root, name, backend);
    node.set_env("LD_PRELOAD", preload("fail_io").to_str());
    let dir = node.dir.clone();
    node.set_env("KVD_FAIL_DIR", dir.to_str());
    node.set_env("KVD_FAIL_ARMED", armed(&node).to_str());
    // While clients write, the engine is synced to purge the log, or a minute later.
    node.set_env("KVD_MAX_LOG_BYTES", Some("262144"));
    node
}

fn armed(node: &Node) -> PathBuf {
    node.dir.with_extension("fails")
}

/// Makes the disk fail until the node has stopped, and heals it for the restart.
fn fail(node: &mut Node, what: &str) {
    let lines = node.log().lines().count();
    let mut client = node.client();
    fs::write(armed(node), what).unwrap();
    until("the node stops", || {
        // Fills the log, so that the engine is soon written and synced. The node may exit meanwhile.
        drop(client.try_call(&["SET", "filler", &"x".repeat(30_000)]));
        node.exited().is_some()
    });
    let code = node.exited().unwrap().code();
    let log = node.log();
    let errors: Vec<&str> = log
        .lines()
        .skip(lines)
        .filter(|line| line.contains("ERROR") || line.starts_with("kvd: "))
        // Ignore the error lines that an engine's own library logs next to kvd's.
        .filter(|line| !line.contains(" ERROR sled::") && !line.contains(" ERROR lsm_tree::"))
        .collect();
    assert_eq!(code, Some(exit::IO), "{what}: {log}");
    assert_eq!(errors.len(), 1, "{what}: {errors:#?}");
    assert!(
        errors[0].contains("kvd cannot continue"),
        "{what}: {errors:?}"
    );
    assert!(
        errors[0].contains("Input/output error"),
        "{what}: {errors:?}"
    );
    fs::remove_file(armed(node)).unwrap();
    node.kill();
    node.start();
}

const LOG: [&str; 2] = ["sync /log/", "write /log/"];

#[test]
fn a_single_node_stops_on_a_log_error_and_loses_nothing() {
    let _shared = shared();
    for backend in variants(&["redb"], &["memory"]) {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes = [fallible(temp.path(), "node0", backend)];
        nodes[0].start();
        let writes = Writes::default();
        for what in LOG {
            survive(&mut nodes, &writes, |nodes| fail(&mut nodes[0], what));
        }
    }
}

/// A cluster on these engines, whose disks can fail.
fn cluster(root: &Path, backends: [&str; 3]) -> Vec<Node> {
    let nodes = backends.iter().enumerate();
    let node = |(n, backend): (usize, &&str)| {
        fallible(root, &format!("node{n}"), backend).with(&[QUICK_TIMEOUTS])
    };
    let mut nodes: Vec<Node> = nodes.map(node).collect();
    join(&mut nodes);
    nodes
}

#[test]
fn the_cluster_survives_a_members_log_or_engine_error() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), ["redb", "redb", "redb"]);
    let writes = Writes::default();
    for what in [LOG[0], LOG[1], "sync /engine/", "write /engine/"] {
        let on_leader = what.starts_with("sync");
        for leads in variants(&[on_leader], &[!on_leader]) {
            survive(&mut nodes, &writes, |nodes| {
                let first = leader(nodes);
                let n = if leads { first } else { (first + 1) % 3 };
                fail(&mut nodes[n], what);
            });
        }
    }
}

/// Linux reports a failed writeback to the first sync after it, which may be that of the next start.
#[test]
fn a_start_goes_on_if_only_its_first_sync_of_the_log_fails() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [fallible(temp.path(), "node0", "memory")];
    nodes[0].start();
    survive(&mut nodes, &Writes::default(), |nodes| {
        let node = &mut nodes[0];
        node.kill();
        fs::write(armed(node), "sync-once /log/").unwrap();
        node.start();
        assert!(!armed(node).exists(), "no sync has failed");
    });
}

/// A read error says nothing about the data, so the message must not advise a wipe.
#[test]
fn a_disk_error_at_startup_exits_with_the_io_code() {
    let _shared = shared();
    for backend in ["redb", "sled"] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = fallible(temp.path(), "node0", backend);
        node.start();
        assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
        for what in [
            "read /log/",
            "write /engine/",
            "sync /log/",
            "read /engine/",
        ] {
            node.kill();
            let lines = node.log().lines().count();
            fs::write(armed(&node), what).unwrap();
            node.spawn();
            // Not every engine reads or writes when it is opened. Every start writes the log,
            // though the node may reply before that.
            let may_answer = what.ends_with("/engine/");
            until("the node stops, or answers", || {
                let answers = || {
                    let client = Client::connect(&node.addr()).ok();
                    let reply = client.and_then(|mut client| client.try_call(&["PING"]).ok());
                    reply.is_some_and(|reply| reply.error_prefix() != Some("LOADING"))
                };
                (may_answer && answers()) || node.exited().is_some()
            });
            let log = node.log();
            let said: Vec<&str> = log.lines().skip(lines).collect();
            let said = said.join("\n");
            if let Some(status) = node.exited() {
                assert_eq!(status.code(), Some(exit::IO), "{backend}, {what}: {said}");
                assert!(said.contains("Input/output error"), "{what}: {said}");
                assert!(!said.contains("JOIN it again"), "{what}: {said}");
            }
            fs::remove_file(armed(&node)).unwrap();
        }
        node.kill();
        node.start();
        assert_eq!(node.client().call(&["GET", "a"]), Reply::bulk("1"));
    }
}

#[test]
fn a_node_stops_on_an_engine_read_error() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A small cache, so that reads go to the disk.
    let node = fallible(temp.path(), "node0", "redb");
    let mut node = node.with(&["--backend-opt", "cache_size=1MiB"]);
    node.start();
    let mut client = node.client();
    let (keys, value) = (300, "v".repeat(10_000));
    for n in 0..keys {
        assert_eq!(client.call(&["SET", &format!("key{n}"), &value]), Reply::Ok);
    }
    // Restart, so that kvd's own caches are empty too.
    node.kill();
    node.start();
    let mut client = node.client();
    fs::write(armed(&node), "read /engine/").unwrap();
    let mut reads = 0;
    until("the node stops", || {
        let key = format!("key{}", reads % keys);
        reads += 1;
        // The client may be disconnected.
        drop(client.try_call(&["GET", &key]));
        node.exited().is_some()
    });
    let log = node.log();
    assert_eq!(node.exited().unwrap().code(), Some(exit::IO), "{log}");
    assert!(log.contains("kvd cannot continue"), "{log}");
    assert!(log.contains("reason=engine"), "{log}");
    fs::remove_file(armed(&node)).unwrap();
    node.kill();
    node.start();
    assert_eq!(node.client().call(&["GET", "key0"]), Reply::bulk(value));
}

#[test]
fn the_cluster_survives_a_sled_or_fjall_io_error() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), ["redb", "sled", "fjall"]);
    let writes = Writes::default();
    for what in ["sync /engine/", "write /engine/"] {
        for n in 1..3 {
            survive(&mut nodes, &writes, |nodes| fail(&mut nodes[n], what));
        }
    }
}
