//! Commands about the node whose replies a golden script cannot show.

use kvd::resp::Reply;
use kvd_tests::{cluster, shared, until};

use crate::dialogue::{Dialogue as _, shown};

#[test]
fn all_members_report_synced_writes_and_one_shard() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let shard = shown(&nodes[0].client().call(&["CLUSTER", "MYSHARDID"]));
    assert_eq!(shard.len(), 40);
    for node in &nodes {
        let mut client = node.client();
        client.asks("SET k v; WAITAOF 1 1 0; WAITAOF 0 2 1", "OK; [1 1]; [1 1]");
        client.asks("MULTI; WAITAOF 1 2 0; EXEC", "OK; QUEUED; [[1 1]]");
        client.asks("CLUSTER MYSHARDID", &shard);
    }
}

#[test]
fn memory_stats_counts_the_keys_of_all_databases() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    let mut client = nodes[0].client();
    client.asks("SET k v; COPY k k DB 1", "OK; 1");
    let stats = shown(&client.call(&["MEMORY", "STATS"]));
    assert!(
        stats.contains("keys.count 2 ") && !stats.contains("allocated 0"),
        "{stats}"
    );
}

#[test]
fn every_setting_accepts_its_current_value() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    let mut client = nodes[0].client();
    let Reply::Array(settings) = client.call(&["CONFIG", "GET", "*"]) else {
        panic!("CONFIG GET answers with an array");
    };
    for [name, value] in settings.as_chunks().0 {
        assert_eq!(
            client.call(&["CONFIG", "SET", &shown(name), &shown(value)]),
            Reply::Ok
        );
    }
}

#[test]
fn client_kill_spares_connections_younger_than_maxage() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["memory"]);
    let (mut client, mut other) = (nodes[0].client(), nodes[0].client());
    client.asks("CLIENT KILL MAXAGE 9000", "0");
    other.asks("PING", "PONG");
    until("the other client is old enough to be closed", || {
        client.call(&["CLIENT", "KILL", "MAXAGE", "1", "USER", "default"]);
        other.try_call(&["PING"]).is_err()
    });
}
