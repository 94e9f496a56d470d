//! The log gets flush marks at feature level 13, and no earlier.

use std::fs;
use std::path::PathBuf;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, join, leader, refused, shared, text, until,
};

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";

fn format_version(node: &Node) -> u64 {
    let format = fs::read(node.dir.join("groups/0/log/FORMAT")).unwrap();
    let format: serde_json::Value = serde_json::from_slice(&format).unwrap();
    format["version"].as_u64().unwrap()
}

fn chunks(node: &Node) -> Vec<PathBuf> {
    let files = fs::read_dir(node.dir.join("groups/0/log/chunks")).unwrap();
    let mut files: Vec<PathBuf> = files.map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "wal"));
    files.sort();
    files
}

fn have_marks(node: &Node) -> Vec<bool> {
    let has_marks = |file| fs::read(file).unwrap().starts_with(b"kvdF");
    chunks(node).into_iter().map(has_marks).collect()
}

#[test]
fn each_member_begins_a_chunk_with_marks_once_the_level_has_risen() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1", "node2"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&[QUICK_TIMEOUTS]));
    nodes[0].set_env(HOLD, Some("12"));
    // The others have had clusters of their own, at the newest level.
    join(&mut nodes);
    let set = nodes[leader(&nodes)].client().call(&["SET", "old", "1"]);
    assert_eq!(set, Reply::Ok);
    assert_equal_replicas(&nodes);
    for node in &nodes {
        assert_eq!((format_version(node), have_marks(node)), (1, vec![false]));
    }

    nodes[0].kill();
    nodes[0].set_env(HOLD, None);
    nodes[0].start();
    for node in &nodes {
        until("a chunk has marks", || have_marks(node) == [false, true]);
        assert_eq!(format_version(node), 2);
    }
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::spawn);
    until("the cluster serves", || {
        let client = kvd_tests::Client::connect(&nodes[0].addr());
        let reply = client.and_then(|mut client| client.try_call(&["GET", "old"]));
        reply.is_ok_and(|reply| reply == Reply::bulk("1"))
    });
    assert_eq!(have_marks(&nodes[0]), [false, true]);
}

#[test]
fn a_lost_sector_of_an_acknowledged_write_is_refused_if_one_more_write_follows() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // Without a durable engine, only the log can show the loss.
    let mut node = Node::new(temp.path(), "node0", "memory");
    node.start();
    until("a chunk has marks", || have_marks(&node) == [false, true]);
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "a", &"x".repeat(2000)]), Reply::Ok);
    assert_eq!(client.call(&["SET", "b", "1"]), Reply::Ok);
    node.kill();
    let file = chunks(&node).pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let mut sectors = bytes.chunks_mut(512);
    let sector = sectors.find(|sector| **sector == [b'x'; 512]).unwrap();
    sector.fill(0);
    fs::write(&file, &bytes).unwrap();

    let verify = ["log", "verify", text(&node.dir)];
    refused(&verify, exit::CONFIG, "is damaged at byte");
    node.spawn();
    until("the node exits", || node.exited().is_some());
    assert_eq!(node.exited().unwrap().code(), Some(exit::CONFIG));
    assert!(fs::read(&file).unwrap() == bytes);
}

#[test]
fn a_lost_sector_of_the_last_flush_is_refused_unchanged_if_the_engine_has_its_write() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    until("a chunk has marks", || have_marks(&node) == [false, true]);
    let set = node.client().call(&["SET", "a", &"x".repeat(60_000)]);
    assert_eq!(set, Reply::Ok);
    assert_eq!(node.terminate(), Some(exit::OK));
    let file = chunks(&node).pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    // The stop has added a flush, which a kill would not have.
    let last_mark = bytes.windows(4).rposition(|bytes| bytes == b"kvdF");
    bytes.truncate(last_mark.unwrap());
    let mut sectors = bytes.chunks_mut(512);
    let sector = sectors.find(|sector| **sector == [b'x'; 512]).unwrap();
    sector.fill(0);
    fs::write(&file, &bytes).unwrap();

    node.spawn();
    until("the node exits", || node.exited().is_some());
    assert_eq!(node.exited().unwrap().code(), Some(exit::CONFIG));
    assert!(node.log().contains("but the log ends at"), "{}", node.log());
    assert!(fs::read(&file).unwrap() == bytes);
}

/// Damages the flush with a value of `x`, which a killed node has written last.
fn lose_a_sector_of_the_value(node: &Node) {
    let file = chunks(node).pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    let is_value = |sector: &[u8]| *sector == [b'x'; 512];
    let lost = 512 * bytes.chunks(512).position(is_value).unwrap();
    bytes[lost..lost + 512].fill(0);
    // The kill may have come after a later flush, which would prove the damage.
    if let Some(later) = bytes[lost..].windows(4).position(|bytes| bytes == b"kvdF") {
        bytes[lost + later..].fill(0);
    }
    fs::write(&file, &bytes).unwrap();
}

#[test]
fn a_follower_that_has_lost_its_last_flush_gets_it_again_in_the_same_term() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // A durable engine could have the write already, and the start would then refuse the log.
    let mut nodes = ["node0", "node1"].map(|name| Node::new(temp.path(), name, "memory"));
    join(&mut nodes);
    let first = leader(&nodes);
    nodes.swap(0, first);
    let [leader, follower] = &mut nodes;
    until("a chunk has marks", || {
        have_marks(follower).last() == Some(&true)
    });
    let term = leader.info_number("raft_current_term");
    let value = "x".repeat(3000);
    // Of two members, both have a write that is acknowledged.
    assert_eq!(leader.client().call(&["SET", "a", &value]), Reply::Ok);
    follower.kill();
    lose_a_sector_of_the_value(follower);

    follower.start();
    follower.await_log("an unfinished write at the end of the log was truncated");
    leader.await_log("has lost an entry that it had acknowledged");
    assert_equal_replicas(&nodes);
    assert_eq!(nodes[1].client().call(&["GET", "a"]), Reply::bulk(value));
    assert_eq!(nodes[0].info_number("raft_current_term"), term);
}

#[test]
fn a_member_that_has_applied_a_write_which_its_cluster_has_lost_stops() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [("node0", "redb"), ("node1", "memory"), ("node2", "redb")]
        .map(|(name, backend)| Node::new(temp.path(), name, backend));
    join(&mut nodes);
    assert_equal_replicas(&nodes);
    let [first, damaged, absent] = &mut nodes;
    until("a chunk has marks", || {
        have_marks(damaged).last() == Some(&true)
    });
    absent.kill();
    let set = first.client().call(&["SET", "a", &"x".repeat(3000)]);
    assert_eq!(set, Reply::Ok);
    damaged.kill();
    assert_eq!(first.terminate(), Some(exit::OK));
    lose_a_sector_of_the_value(damaged);

    for node in [damaged, absent] {
        node.set_env("KVD_ELECTION_TIMEOUT", Some("250ms"));
        node.spawn();
    }
    leader(&nodes);
    let first = &mut nodes[0];
    first.spawn();
    until("the member exits", || first.exited().is_some());
    assert_eq!(first.exited().unwrap().code(), Some(exit::CONFIG));
    assert!(first.log().contains("its leader has another entry"));
}
