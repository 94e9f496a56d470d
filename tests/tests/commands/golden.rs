//! Runs every command's script against a live node.

use std::time::{Duration, Instant};

use kvd::resp::Reply;
use kvd_tests::scripts::replay;
use kvd_tests::{Node, shared, until};

#[test]
fn node_replies_match_the_scripts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let (count, differences) = replay(&node.addr(), |script| script.offline);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(count > 60, "{count} scripts were found");
}

#[test]
fn active_expiry_removes_a_key_on_every_member() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = kvd_tests::cluster(temp.path(), &["redb", "sled"]);
    let mut client = nodes[0].client();
    let began = Instant::now();
    assert_eq!(
        client.call(&["SET", "brief", "life", "PX", "200"]),
        Reply::Ok
    );
    until("the key is removed on both nodes", || {
        nodes
            .iter()
            .all(|node| node.client().call(&["DBSIZE"]) == Reply::Int(0))
    });
    assert!(
        began.elapsed() >= Duration::from_millis(150),
        "the key expired too early"
    );
    for node in &nodes {
        assert_eq!(node.client().call(&["GET", "brief"]), Reply::Null);
        // Until now the key was expired but not yet removed.
        until("the removal is counted", || {
            node.info_number("expired_keys") == 1
        });
    }
}
