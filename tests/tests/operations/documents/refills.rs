//! The refill of an index of feature level 10, when disk space is short.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, assert_equal_replicas, join, shared, transfer_leadership, until};
use serde_json::Value;

use super::indexes::write_long_texts;
use crate::dialogue::{Dialogue as _, shown};
use crate::durability::disk::{fill, on_volume};
use crate::slow::delays::{delay, delayable, release};

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";
const MIB: u64 = 1 << 20;

fn create_old_index(node: &Node, documents: usize) {
    let mut client = node.client();
    client.asks("FT.CREATE old PREFIX 1 long: SCHEMA text TEXT", "OK");
    write_long_texts(&mut client, documents);
}

fn restart_at_level(node: &mut Node, level: &str) {
    assert_eq!(node.terminate(), Some(0));
    node.set_env(HOLD, Some(level));
    node.start();
}

fn is_refilled(node: &Node) -> bool {
    shown(&node.client().run("FT.INFO old")).contains("index_format 2")
}

fn status(node: &Node) -> Value {
    serde_json::from_str(&shown(&node.client().run("RAFT.STATUS"))).unwrap()
}

/// What the leader says of the refill.
fn refill(node: &Node) -> Value {
    let status = status(node);
    let members = status["members"].as_array().unwrap();
    let leader = members.iter().find(|member| member["role"] == "leader");
    leader.map_or(Value::Null, |leader| leader["index_refill"].clone())
}

fn await_wait_for(node: &Node, member: &str) {
    until("the refill waits", || {
        assert!(!is_refilled(node), "the refill has run without room");
        refill(node)["waits_for"] == member
    });
}

fn await_end(node: &Node) {
    until("the index is refilled", || is_refilled(node));
    node.client().asks("DEBUG CHECK-INDEX old", "OK");
    until("the status is healthy", || {
        status(node)["health"] == "healthy"
    });
}

#[test]
fn a_refill_without_room_waits_while_writes_and_fills_go_on() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = on_volume(temp.path(), "node", 48 * MIB).env(HOLD, "10");
    node.start();
    create_old_index(&node, 200);
    let filler = temp.path().join("filler");
    fill(&filler);
    for level in ["11", "12"] {
        restart_at_level(&mut node, level);
        await_wait_for(&node, "node");
        let summary = status(&node)["summary"].to_string();
        assert!(
            summary.contains("Degraded: the refill of the search index 'old' waits for"),
            "{summary}"
        );
        node.client()
            .asks("SET a 1; FT.SEARCH old w7 LIMIT 0 0", "OK; [200]");
    }
    node.client().asks(
        "FT.CREATE new SCHEMA text TEXT; FT.SEARCH new w7 LIMIT 0 0",
        "OK; [200]",
    );
    assert_eq!(refill(&node)["has_begun"], false);
    std::fs::remove_file(filler).unwrap();
    await_end(&node);
}

#[test]
fn a_refill_pauses_for_a_follower_and_gives_its_space_back_from_level_12() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let volume = tempfile::tempdir().unwrap();
    let mut nodes = [
        delayable(Node::new(temp.path(), "node0", "redb")).env(HOLD, "10"),
        on_volume(volume.path(), "node1", 72 * MIB),
    ];
    join(&mut nodes);
    create_old_index(&nodes[0], 1000);
    let filler = volume.path().join("filler");
    fill(&filler);
    restart_at_level(&mut nodes[0], "11");
    transfer_leadership(&nodes, 0);
    await_wait_for(&nodes[0], "node1");

    // Each of about fifty steps waits for a sync, so the disk fills up long before the last.
    delay(&nodes[0], "sync", Duration::from_millis(200), "/log");
    std::fs::remove_file(&filler).unwrap();
    until("the refill has begun", || {
        refill(&nodes[0])["has_begun"] == true
    });
    fill(&filler);
    await_wait_for(&nodes[0], "node1");
    release(&nodes[0]);
    assert_eq!(nodes[0].client().run("SET a 1"), Reply::Ok);

    restart_at_level(&mut nodes[0], "12");
    until("the refill is discarded", || {
        refill(&nodes[0])["has_begun"] == false
    });
    nodes[1]
        .client()
        .asks("FT.SEARCH old w7 LIMIT 0 0", "[1000]");
    std::fs::remove_file(&filler).unwrap();
    await_end(&nodes[1]);
    assert_equal_replicas(&nodes);
}
