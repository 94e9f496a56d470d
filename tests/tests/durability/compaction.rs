//! Dead space is returned to the file system, and a volume that ran full recovers.

use std::path::Path;

use kvd::resp::Reply;
use kvd_plugin_api::space::allocated_bytes;
use kvd_tests::{Node, assert_equal_replicas, cluster, done, join, refused, shared, text, until};

use crate::preload::preload;
use crate::slow::delays::{HANG, delay, delayable, release};

const MIB: u64 = 1 << 20;

/// The size of a data set of about 12 MB.
const KEYS: usize = 100;
const VALUE_BYTES: usize = 120_000;

/// An incompressible value.
fn value() -> Vec<u8> {
    let mut state = 1_u64;
    let next = |_| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 56) as u8
    };
    (0..VALUE_BYTES).map(next).collect()
}

/// Runs `command KEY args...` for each key.
fn for_keys(node: &Node, keys: impl Iterator<Item = usize>, command: &str, args: &[&[u8]]) {
    let mut client = node.client();
    for key in keys {
        let reply =
            client.call(&[&[command.as_bytes(), key.to_string().as_bytes()], args].concat());
        assert!(!reply.is_error(), "{command} {key}: {reply:?}");
    }
}

fn engine_bytes(node: &Node) -> u64 {
    node.info_number("backend_disk_bytes")
}

fn load(nodes: &[Node]) {
    for_keys(&nodes[0], 0..KEYS, "SET", &[&value()]);
    until("the data is on disk", || {
        nodes.iter().all(|node| engine_bytes(node) > 11 * MIB)
    });
}

fn assert_has_key_0(node: &Node) {
    until("the value is intact", || {
        node.client().call(&["GET", "0"]) == Reply::bulk(value())
    });
}

#[test]
fn space_is_reclaimed_after_delete_expiry_or_overwrite() {
    let _shared = shared();
    let remove_by = |backend, command, args: &[&[u8]]| {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes = cluster(temp.path(), &[backend]);
        load(&nodes);
        let node = &mut nodes[0];
        for_keys(node, 1..KEYS, command, args);
        until("the engine shrinks", || engine_bytes(node) < 5 * MIB);
        node.kill();
        node.start();
        assert_has_key_0(node);
    };
    std::thread::scope(|scope| {
        for backend in ["redb", "fjall"] {
            scope.spawn(move || remove_by(backend, "DEL", &[]));
            scope.spawn(move || remove_by(backend, "PEXPIRE", &[b"1"]));
            scope.spawn(move || remove_by(backend, "SET", &[b"small"]));
        }
        scope.spawn(move || remove_by("files", "DEL", &[]));
    });
}

#[test]
fn members_compact_in_turn_under_traffic_and_lose_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "fjall", "files"]);
    load(&nodes);
    let mut client = nodes[0].client();
    assert_eq!(client.call(&["FLUSHALL"]), Reply::Ok);
    let mut count = 0;
    until("only the ballast is left", || {
        count += 1;
        assert_eq!(client.call(&["INCR", "count"]), Reply::Int(count));
        nodes
            .iter()
            .all(|node| allocated_bytes(&node.dir) < 13 * MIB)
    });
    assert_equal_replicas(&nodes);
    assert_no_overlap(&nodes);
}

#[test]
fn without_auto_compact_space_is_returned_on_demand_online_and_offline() {
    let _shared = shared();
    for (backend, online) in [
        ("redb", true),
        ("redb", false),
        ("fjall", true),
        ("fjall", false),
        ("memory", false),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", backend).env("KVD_AUTO_COMPACT", "no");
        node.start();
        for_keys(&node, 0..KEYS, "SET", &[&value()]);
        assert_eq!(node.client().call(&["COMPACT"]), Reply::Ok);
        assert!(engine_bytes(&node) > 11 * MIB);
        assert_eq!(node.client().call(&["FLUSHALL"]), Reply::Ok);
        for_keys(&node, 0..1, "SET", &[&value()]);
        let dir = node.dir.clone();
        let offline = ["data", "compact", text(&dir)];
        if online {
            refused(&offline, 75, "");
            assert_eq!(node.client().call(&["COMPACT"]), Reply::Ok);
            assert_eq!(node.info_number("backend_compactions"), 2);
            node.kill();
        } else {
            assert_eq!(node.terminate(), Some(0));
            done(&offline);
            assert!(allocated_bytes(&dir) < 11 * MIB, "{backend}");
        }
        done(&["data", "verify", text(&dir)]);
        node.start();
        assert_has_key_0(&node);
        assert!(engine_bytes(&node) < 2 * MIB, "{backend}");
    }
}

#[test]
fn a_kill_during_a_compaction_loses_nothing() {
    let _shared = shared();
    for backend in ["redb", "fjall"] {
        let temp = tempfile::tempdir().unwrap();
        let mut nodes = [delayable(Node::new(temp.path(), "node0", backend))];
        nodes[0].start();
        load(&nodes);
        let node = &mut nodes[0];
        let (digest, mut client) = (node.digest(), node.client());
        until("the data is durable", || {
            node.info_number("backend_durable_behind") == 0
        });
        // The compaction can write its new files, but cannot finish.
        delay(node, "sync", HANG, "groups/0/engine");
        client.send(&["COMPACT"]).unwrap();
        until("a compaction runs", || {
            node.info_number("backend_compacting") == 1
        });
        node.kill();
        release(node);
        node.start();
        assert_has_key_0(node);
        assert_eq!(node.digest(), digest);
    }
}

/// Log lines begin with their time, so in sorted order starts and ends must alternate.
fn assert_no_overlap(nodes: &[Node]) {
    let logs: String = nodes.iter().map(Node::log).collect();
    let mut events: Vec<_> = logs
        .lines()
        .filter(|line| line.contains("compaction started") || line.contains("compaction finished"))
        .collect();
    events.sort_unstable();
    assert!(events.len() >= 4, "{events:#?}");
    assert!(
        events
            .iter()
            .step_by(2)
            .all(|line| line.contains("started")),
        "{events:#?}"
    );
}

fn on_small_volume(root: &Path, name: &str, backend: &str) -> Node {
    Node::new(root, name, backend)
        .env("LD_PRELOAD", text(&preload("small_volume")))
        .env("SMALL_VOLUME_DIR", text(&root.join(name)))
        .env("SMALL_VOLUME_BYTES", &(64 * MIB).to_string())
}

#[test]
fn a_cluster_filled_by_short_commands_recovers_after_flushall() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [("node0", "redb"), ("node1", "fjall"), ("node2", "redb")]
        .map(|(name, backend)| on_small_volume(temp.path(), name, backend));
    join(&mut nodes);
    let (mut client, mut key) = (nodes[0].client(), 0);
    assert_eq!(client.call(&["SET", "0", &"\0".repeat(500_000)]), Reply::Ok);
    until("the volumes are full", || {
        key += 1;
        client.call(&["COPY", "0", &key.to_string()]).error_prefix() == Some("MISCONF")
    });
    until("FLUSHALL is accepted", || {
        client.call(&["FLUSHALL"]) == Reply::Ok
    });
    until("all engines shrink", || {
        nodes.iter().all(|node| engine_bytes(node) < 5 * MIB)
    });
    until("writes resume", || {
        client.call(&[&b"SET"[..], b"0", &value()]) == Reply::Ok
    });
    nodes.iter().for_each(assert_has_key_0);
}

/// Fills a simulated volume; returns the node and the number of its keys.
fn filled_volume(root: &Path, backend: &str) -> (Node, usize) {
    let mut node = on_small_volume(root, "node0", backend);
    node.start();
    let (mut client, value, mut keys) = (node.client(), value(), 0);
    until("the volume is full", || {
        loop {
            let settled = node.info_number("backend_durable_behind") == 0;
            match client.call(&[b"SET", keys.to_string().as_bytes(), &value]) {
                Reply::Ok => keys += 1,
                refusal => {
                    assert_eq!(refusal.error_prefix(), Some("MISCONF"));
                    return settled;
                }
            }
        }
    });
    assert_has_key_0(&node);
    (node, keys)
}

#[test]
fn a_full_volume_refuses_writes_and_takes_them_again_after_deletes() {
    let _shared = shared();
    let fill_and_delete = |backend, flush_all| {
        let temp = tempfile::tempdir().unwrap();
        let (node, keys) = filled_volume(temp.path(), backend);
        match flush_all {
            true => assert_eq!(node.client().call(&["FLUSHALL"]), Reply::Ok),
            false => for_keys(&node, (0..keys).step_by(2), "DEL", &[]),
        }
        for key in 0..keys / 4 {
            until("writes resume", || {
                node.client()
                    .call(&[b"SET", format!("new{key}").as_bytes(), &value()])
                    == Reply::Ok
            });
        }
    };
    std::thread::scope(|scope| {
        for (backend, flush_all) in [
            ("redb", true),
            ("redb", false),
            ("fjall", true),
            ("fjall", false),
            ("sled", true),
        ] {
            scope.spawn(move || fill_and_delete(backend, flush_all));
        }
    });
}
