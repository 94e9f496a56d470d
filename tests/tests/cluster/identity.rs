//! Members whose data directory was wiped, restored from a copy, or swapped with another's.

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, cluster_with, copy_folder, leader,
    shared, until,
};

#[test]
fn a_member_restored_from_an_old_copy_is_refused_however_often_it_starts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    assert_eq!(nodes[2].terminate(), Some(0));
    let copy = temp.path().join("copy");
    copy_folder(&nodes[2].dir, &copy);
    // The original keeps running, and may cast votes that the copy does not know of.
    nodes[2].start();
    assert_eq!(nodes[2].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_equal_replicas(&nodes);
    nodes[2].kill();
    // The peers' record of its starts must survive their restart.
    for node in &mut nodes[..2] {
        node.kill();
        node.start();
    }
    leader(&nodes[..2]);
    std::fs::remove_dir_all(&nodes[2].dir).unwrap();
    copy_folder(&copy, &nodes[2].dir);
    for start in 1..=3 {
        nodes[2].start();
        until("the copy is told why it is refused", || {
            nodes[2]
                .log()
                .matches("this node has stopped serving")
                .count()
                >= start
        });
        let mut client = nodes[2].client();
        assert_eq!(client.call(&["READONLY"]), Reply::Ok);
        assert!(client.call(&["GET", "a"]).is_error());
        assert_eq!(nodes[0].client().call(&["SET", "a", "2"]), Reply::Ok);
        nodes[2].kill();
    }
}

#[test]
fn a_member_with_the_directory_of_another_is_refused() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_equal_replicas(&nodes);
    nodes[1].kill();
    nodes[2].kill();
    std::fs::remove_dir_all(&nodes[2].dir).unwrap();
    copy_folder(&nodes[1].dir, &nodes[2].dir);
    nodes[1].start();
    leader(&nodes[..2]);
    nodes[2].start();
    until("the duplicate logs why it is refused", || {
        nodes[2].log().contains("this node has stopped serving")
    });
    assert!(nodes[2].log().contains("is in use twice"));
    assert!(nodes[2].client().call(&["GET", "a"]).is_error());
    assert_eq!(nodes[0].client().call(&["SET", "a", "2"]), Reply::Ok);
    assert_eq!(nodes[1].client().call(&["GET", "a"]), Reply::bulk("2"));
}

#[test]
fn a_wiped_member_serves_nothing_until_it_rejoins() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    nodes[2].kill();
    std::fs::remove_dir_all(&nodes[2].dir).unwrap();
    nodes[2].start();
    until("the wiped node is out of service", || {
        nodes[2].log().contains("it serves nothing until")
    });
    for request in [&["GET", "a"][..], &["SET", "a", "2"][..]] {
        match nodes[2].client().call(request) {
            Reply::Error(text) => assert!(text.starts_with("NOCLUSTER"), "{text}"),
            other => panic!("{other:?}"),
        }
    }
    // This still holds after a restart.
    nodes[2].kill();
    nodes[2].start();
    assert!(nodes[2].client().call(&["GET", "a"]).is_error());
    let address = nodes[2].raft_addr();
    assert_eq!(
        nodes[0].client().call(&["JOIN", "node2", &address]),
        Reply::Ok
    );
    assert_eq!(nodes[2].client().call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(nodes[0].info("raft_members").as_deref(), Some("3"));
    assert_equal_replicas(&nodes);
    // It counts as a voter again, so the cluster survives the loss of another member.
    nodes[1].kill();
    assert_eq!(nodes[2].client().call(&["SET", "a", "3"]), Reply::Ok);
}

#[test]
fn a_quarantined_node_is_not_wiped_by_joining_another_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_equal_replicas(&nodes);
    assert_eq!(nodes[2].terminate(), Some(0));
    let copy = temp.path().join("copy");
    copy_folder(&nodes[2].dir, &copy);
    nodes[2].start();
    assert_equal_replicas(&nodes);
    nodes[2].kill();
    std::fs::remove_dir_all(&nodes[2].dir).unwrap();
    copy_folder(&copy, &nodes[2].dir);
    nodes[2].start();
    until("the copy is told why it is refused", || {
        nodes[2].log().contains("this node has stopped serving")
    });
    let mut other = Node::new(temp.path(), "other", "redb");
    other.start();
    let address = nodes[2].raft_addr();
    let reply = other.client().call(&["JOIN", "node2", &address]);
    let Reply::Error(text) = &reply else {
        panic!("{reply:?}")
    };
    assert!(text.contains("holds data of its own"), "{text}");
}
