//! The sixteen databases, through a follower and across a failover.

use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, cluster_with, leader, shared,
};

use crate::dialogue::{Dialogue as _, shown};

#[test]
fn databases_are_replicated_and_survive_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let old = leader(&nodes);
    let mut client = nodes[(old + 1) % 3].client();
    client.asks("SET k 0; SELECT 1; GET k; SET k 1", "OK; OK; nil; OK");
    client.asks(
        "MULTI; GET k; SELECT 2; SET k 2; SELECT 16; KEYS *; EXEC; GET k",
        "OK; QUEUED; QUEUED; QUEUED; QUEUED; QUEUED; [1 OK OK -ERR [k]]; 2",
    );
    client.asks(
        "MULTI; GET k; SELECT 1; GET k; EXEC",
        "OK; QUEUED; QUEUED; QUEUED; [2 OK 1]",
    );
    client.asks("MULTI; SELECT 5; DISCARD; GET k", "OK; QUEUED; OK; 1");
    let once = format!("ONCE {} 1 MOVE k 3", shown(&client.call(&["ONCE.TOKEN"])));
    client.asks(&format!("{once}; SWAPDB 1 2"), "1; OK");
    assert!(shown(&client.call(&["CLIENT", "INFO"])).contains(" db=1 "));

    nodes[old].kill();
    nodes[old].start();
    nodes[old].client().asks("SELECT 3; GET k", "OK; 1");
    client.asks(&format!("{once}; GET k; RESET; GET k"), "1; 2; RESET; 0");
    assert_equal_replicas(&nodes);
    assert_eq!(
        nodes[old].info("db3").unwrap(),
        "keys=1,expires=0,avg_ttl=0"
    );
    assert_eq!(nodes[old].info("db2"), None);
}

#[test]
fn watch_and_monitor_know_the_database() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    let (mut client, mut other) = (nodes[0].client(), nodes[0].client());
    for (change, outcome) in [
        ("SELECT 3; SET k v", "[OK]"),
        ("SELECT 1; SET k v", "*nil"),
        ("SELECT 0; SWAPDB 2 3", "*nil"),
    ] {
        client.asks("SELECT 1; WATCH k; SELECT 2; WATCH k", "OK; OK; OK; OK");
        other.asks(change, "OK; OK");
        client.asks("MULTI; SET x y; EXEC", &format!("OK; QUEUED; {outcome}"));
    }
    other.asks("MONITOR", "OK");
    client.asks("GET k", "v");
    assert!(shown(&other.receive().unwrap()).contains(" [2 "));
}

#[test]
fn a_feature_level_refusal_fails_only_its_command() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--max-feature-level", "2"]);
    node.start();
    let mut client = node.client();
    client.asks(
        "INCR k; MOVE k 1; SELECT 1; COPY k k DB 1; INCR k",
        "1; -ERR; -ERR; -ERR; 2",
    );
    client.asks(
        "MULTI; SELECT 1; INCR k; EXEC",
        "OK; -ERR; QUEUED; -EXECABORT",
    );
}
