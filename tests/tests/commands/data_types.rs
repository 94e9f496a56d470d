//! Every data type survives crashes, snapshots and backups on any engine, and returns its space.

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, done, join, leader, shared, text, until,
    words,
};

use crate::dialogue::Dialogue as _;

/// Enough elements for several pages.
const ELEMENTS: i64 = 300;

/// For each type: a write that adds element `#`, and the command that counts elements.
const TYPES: [(&str, &str); 6] = [
    ("RPUSH list element-#", "LLEN list"),
    ("HSETEX hash EX 9000 FIELDS 1 field-# value", "HLEN hash"),
    ("SADD set member-#", "SCARD set"),
    ("ZADD zset # member-#", "ZCOUNT zset -inf +inf"),
    ("XADD stream * field #", "XLEN stream"),
    ("SETBIT bitmap #000 1", "BITCOUNT bitmap"),
];

/// Writes one key of each type to database 3.
pub(crate) fn write_every_type(node: &Node) {
    let mut client = node.client();
    client.run("SELECT 3");
    for (write, _) in TYPES {
        for n in 1..=ELEMENTS {
            client
                .send(&words(&write.replace('#', &n.to_string())))
                .unwrap();
        }
        (0..ELEMENTS).for_each(|_| assert!(!client.receive().unwrap().is_error(), "{write}"));
    }
    client.run("XGROUP CREATE stream group 0");
    client.run("XREADGROUP GROUP group worker STREAMS stream >");
}

pub(crate) fn assert_has_every_type(node: &Node) {
    let mut client = node.client();
    client.run("SELECT 3");
    assert_eq!(client.run("DBSIZE"), Reply::Int(TYPES.len() as i64));
    for (_, count) in TYPES {
        assert_eq!(client.run(count), Reply::Int(ELEMENTS), "{count}");
    }
    assert_eq!(client.run("LINDEX list 149"), Reply::bulk("element-150"));
    assert_eq!(client.run("ZRANK zset member-150"), Reply::Int(149));
    let pending = client.run("XPENDING stream group");
    assert!(
        matches!(&pending, Reply::Array(summary) if summary[0] == Reply::Int(ELEMENTS)),
        "{pending:?}"
    );
}

#[test]
fn every_type_survives_a_snapshot_a_crash_and_a_backup_on_mixed_engines() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["redb", "fjall", "sled"]
        .into_iter()
        .enumerate()
        .map(|(n, engine)| {
            Node::new(temp.path(), &format!("node{n}"), engine).with(&[
                "--max-log-bytes",
                "100000",
                QUICK_TIMEOUTS,
            ])
        })
        .collect::<Vec<_>>();
    join(&mut nodes);
    nodes[2].kill();
    write_every_type(&nodes[1]);
    let (written, mut client) = (
        nodes[1].info_number("raft_applied_index"),
        nodes[0].client(),
    );
    until("the log is purged", || {
        client.run(&format!("RPUSH garbage {}", "x".repeat(40_000)));
        client.run("DEL garbage");
        nodes[leader(&nodes[..2])].info_number("raft_purged_index") > written
    });
    nodes[2].start();
    let digest = assert_equal_replicas(&nodes);
    assert!(nodes[2].info_number("raft_snapshots_installed") > 0);

    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    leader(&nodes);
    nodes.iter().for_each(assert_has_every_type);
    assert_eq!(assert_equal_replicas(&nodes), digest);

    let (file, mut restored) = (
        temp.path().join("backup"),
        Node::new(temp.path(), "restored", "memory").with(&[QUICK_TIMEOUTS]),
    );
    done(&["snapshot", "save", text(&file), "--addr", &nodes[2].addr()]);
    done(&[
        "snapshot",
        "restore",
        text(&file),
        text(&restored.dir),
        "--backend",
        "memory",
    ]);
    restored.start();
    assert_has_every_type(&restored);
    assert_eq!(restored.digest(), digest);
}

#[test]
fn collection_space_is_reclaimed_after_any_kind_of_removal() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb"]);
    let (mut client, element) = (nodes[0].client(), "x".repeat(3 << 20));
    write_every_type(&nodes[0]);
    for key in ["deleted", "overwritten", "replaced", "expired", "flushed"] {
        assert_eq!(client.call(&["RPUSH", key, &element]), Reply::Int(1));
    }
    let disk_bytes = |node: &Node| node.info_number("backend_disk_bytes");
    until("the lists are on disk", || disk_bytes(&nodes[0]) > 15 << 20);
    for command in [
        "DEL deleted",
        "SET overwritten 1",
        "RENAME overwritten replaced",
        "PEXPIRE expired 1",
        "MOVE flushed 1",
        "SELECT 1",
        "FLUSHDB",
    ] {
        client.run(command);
    }
    nodes[0].kill();
    nodes[0].start();
    until("less than one list is left", || {
        nodes[0].client().call(&["COMPACT"]);
        disk_bytes(&nodes[0]) < 3 << 20
    });
    assert_eq!(
        nodes[0].info_number("backend_deleted_collections_pending"),
        0
    );
    assert_has_every_type(&nodes[0]);
}

#[test]
fn hash_fields_expire_on_an_idle_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "memory"]);
    let (mut client, mut subscriber) = (nodes[1].client(), nodes[1].client());
    subscriber.run("SUBSCRIBE __keyevent@7__:hexpired");
    for command in [
        "CONFIG SET notify-keyspace-events EA",
        "SELECT 7",
        "HSET hash kept 1 gone 2",
        "HPEXPIRE hash 50 FIELDS 1 gone",
    ] {
        client.run(command);
    }
    let message = ["message", "__keyevent@7__:hexpired", "hash"].map(Reply::bulk);
    assert_eq!(subscriber.receive().unwrap(), Reply::Array(message.into()));
    assert_eq!(
        client.run("HKEYS hash"),
        Reply::Array(vec![Reply::bulk("kept")])
    );
}

#[test]
fn short_and_long_range_reads_keep_their_order_in_a_pipeline() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    let (mut client, element) = (nodes[0].client(), "e".repeat(50_000));
    client.run(&format!("RPUSH list{}", format!(" {element}").repeat(4)));
    let hits = nodes[0].info_number("keyspace_hits");
    client
        .send_raw(b"LRANGE list 0 0\r\nLLEN\r\nLRANGE list 0 -1\r\nLLEN list\r\n")
        .unwrap();
    let elements = |count| Reply::Array(vec![Reply::bulk(element.clone()); count]);
    assert!(client.receive().unwrap() == elements(1));
    assert!(client.receive().unwrap().is_error());
    assert!(client.receive().unwrap() == elements(4));
    assert_eq!(client.receive().unwrap(), Reply::Int(4));
    assert_eq!(nodes[0].info_number("keyspace_hits"), hits + 3);
}

#[test]
fn reads_among_writes_count_as_hits_and_misses_once_on_the_node_of_their_client() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb"]);
    let mut client = nodes[0].client();
    client.asks("RPUSH short a", "1");
    client.call(&["RPUSH", "long", &"x".repeat(300_000)]);
    let counts =
        |node: &Node| ["keyspace_hits", "keyspace_misses"].map(|name| node.info_number(name));
    for (pipeline, expected) in [
        ("SET k 1; GET k; GET none; INCR k; MGET k none k", [3, 2]),
        ("SET k 1; LRANGE short 0 -1; HGETALL none; SET k 2", [1, 1]),
        ("MULTI; SET k 1; GET k; EXEC; MULTI; GET none; EXEC", [1, 1]),
        ("GET k; EVAL return 0; GET none", [1, 1]),
        // Apply begins this transaction, and then leaves it to the client's node.
        ("SET k 1; MULTI; GET k; LRANGE long 0 -1; EXEC", [2, 0]),
    ] {
        for node in &nodes {
            node.client().asks("CONFIG RESETSTAT", "OK");
        }
        for node in &nodes {
            let mut client = node.client();
            client.say(pipeline);
            for _ in pipeline.split("; ") {
                assert!(!client.receive().unwrap().is_error());
            }
        }
        for node in &nodes {
            // A read waits until its node has applied all writes.
            node.client().asks("DBSIZE", "3");
            assert_eq!(counts(node), expected, "{pipeline}");
        }
    }
}
