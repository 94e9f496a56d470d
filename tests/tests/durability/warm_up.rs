//! A start reads the engine's files ahead.

use std::fs;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Node, shared, until};

use crate::slow::delays::{HANG, delay, delayable, release};

const DONE: &str = "read the engine's files ahead";

fn stopped_with_data(mut node: Node) -> Node {
    node.start();
    let mut client = node.client();
    for n in 0..20 {
        let set = client.call(&["SET", &n.to_string(), &"x".repeat(1_000_000)]);
        assert_eq!(set, Reply::Ok);
    }
    assert_eq!(node.terminate(), Some(exit::OK));
    node
}

#[test]
fn the_files_are_read_ahead_only_if_they_fit_beside_the_budget() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = stopped_with_data(Node::new(temp.path(), "node0", "redb"));
    node.set_env("KVD_MAXMEMORY", Some("8000gb"));
    node.start();
    node.await_log("too large to read ahead");
    node.kill();
    assert!(!node.log().contains(DONE));
    node.set_env("KVD_MAXMEMORY", Some("64mb"));
    node.start();
    node.await_log(DONE);
}

#[test]
fn a_warm_up_that_hangs_delays_neither_the_start_nor_the_stop() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = Node::new(temp.path(), "node0", "redb").with(&["--maxmemory", "64mb"]);
    let mut node = stopped_with_data(delayable(node));
    // The engine never reads this file.
    fs::write(node.dir.join("groups/0/engine/other"), "1").unwrap();
    delay(&node, "read", HANG, "engine/other");
    node.start();
    until("the warm-up has reached the file", || {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", node.pid().unwrap())).unwrap();
        let mut files = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        files.any(|file| file.ends_with("engine/other"))
    });
    assert_eq!(node.client().call(&["STRLEN", "7"]), Reply::Int(1_000_000));
    assert_eq!(node.terminate(), Some(exit::OK));
    assert!(!node.log().contains(DONE));
    release(&node);
}
