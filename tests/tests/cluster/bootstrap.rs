//! A node that has lost its disk must not start a second cluster.

use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, cluster_with, shared, until};

/// The nodes z, m and a, each with the list of all three; not started.
fn listed(root: &Path) -> [Node; 3] {
    let nodes = ["z", "m", "a"].map(|name| Node::new(root, name, "redb").with(&[QUICK_TIMEOUTS]));
    let [z, m, a] = nodes.each_ref().map(Node::raft_addr);
    let list = format!("z={z},m={m},a={a}");
    nodes.map(|node| node.with(&["--initial-members", &list]))
}

fn error(node: &Node, request: &[&str]) -> String {
    match node.client().call(request) {
        Reply::Error(text) => text.into_owned(),
        _ => String::new(),
    }
}

#[test]
fn a_wiped_initial_member_waits_for_the_others_and_rejoins() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = listed(temp.path());
    nodes.iter_mut().for_each(Node::start);
    until("all vote", || {
        nodes[2].log().matches("member joined").count() >= 2
    });
    assert_eq!(nodes[2].client().call(&["SET", "k", "1"]), Reply::Ok);
    nodes.iter_mut().for_each(Node::kill);
    let [z, m, a] = &mut nodes;
    std::fs::remove_dir_all(&a.dir).unwrap();
    a.start();
    until("it names the override", || {
        a.log().contains("--force-bootstrap")
    });
    assert!(error(a, &["SET", "k", "2"]).starts_with("NOCLUSTER"));
    z.start();
    m.start();
    until("it has rejoined", || {
        a.client().call(&["GET", "k"]) == Reply::bulk("1")
    });
    assert_eq!(a.info("raft_cluster_id"), z.info("raft_cluster_id"));
}

#[test]
fn a_flag_bootstraps_without_the_other_initial_members() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [_, _, a] = listed(temp.path());
    let mut a = a.with(&["--force-bootstrap=yes"]);
    a.start();
    assert_eq!(a.client().call(&["SET", "k", "1"]), Reply::Ok);
}

#[test]
fn a_second_cluster_is_quarantined_by_the_first_and_keeps_its_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    nodes.iter_mut().for_each(Node::kill);
    std::fs::remove_dir_all(&nodes[0].dir).unwrap();
    nodes[0].start();
    assert_eq!(nodes[0].client().call(&["SET", "k", "1"]), Reply::Ok);
    nodes[1].start();
    let is_excluded = |node: &Node| error(node, &["GET", "k"]).contains("under another node id");
    until("it stops serving", || is_excluded(&nodes[0]));
    nodes.iter_mut().for_each(Node::kill);
    nodes[0].start();
    assert!(is_excluded(&nodes[0]));
    nodes[0].kill();
    std::fs::remove_file(nodes[0].dir.join("FENCED")).unwrap();
    nodes[0].start();
    assert_eq!(nodes[0].client().call(&["GET", "k"]), Reply::bulk("1"));
}
