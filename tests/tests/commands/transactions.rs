//! Transactions and membership changes that are interrupted by a failover.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, cluster_with, leader, shared, until,
};

#[test]
fn a_forwarded_transaction_returns_per_command_errors() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    let follower = (leader(&nodes) + 1) % 3;
    let mut client = nodes[follower].client();
    assert_eq!(client.call(&["SET", "text", "x"]), Reply::Ok);
    assert_eq!(client.call(&["MULTI"]), Reply::Ok);
    for request in [
        &["INCR", "a"][..],
        &["INCR", "text"],
        &["INCR", "a"],
        &["GET", "a"],
    ] {
        assert_eq!(client.call(request), Reply::queued());
    }
    let Reply::Array(replies) = client.call(&["EXEC"]) else {
        panic!("expected an array from EXEC");
    };
    assert_eq!(replies[0], Reply::Int(1));
    assert!(replies[1].is_error());
    assert_eq!(replies[2..], [Reply::Int(2), Reply::bulk("2")]);
}

#[test]
fn a_watched_key_is_watched_across_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    for changed in [false, true] {
        let first = leader(&nodes);
        let (one, other) = ((first + 1) % 3, (first + 2) % 3);
        let mut client = nodes[one].client();
        assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
        assert_eq!(client.call(&["WATCH", "a"]), Reply::Ok);
        nodes[first].kill();
        if changed {
            assert_eq!(nodes[other].client().call(&["SET", "a", "2"]), Reply::Ok);
        }
        assert_eq!(client.call(&["MULTI"]), Reply::Ok);
        assert_eq!(client.call(&["SET", "a", "3"]), Reply::queued());
        let executed = client.call(&["EXEC"]);
        let (reply, value) = match changed {
            false => (Reply::Array(vec![Reply::Ok]), "3"),
            true => (Reply::NullArray, "2"),
        };
        assert_eq!(executed, reply);
        assert_eq!(
            nodes[other].client().call(&["GET", "a"]),
            Reply::bulk(value)
        );
        nodes[first].start();
        assert_equal_replicas(&nodes);
    }
}

#[test]
fn the_next_leader_finishes_an_interrupted_join() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    nodes.push(Node::new(temp.path(), "node3", "redb").with(&[QUICK_TIMEOUTS]));
    nodes[3].start();
    let first = leader(&nodes[..3]);
    let (one, other) = ((first + 1) % 3, (first + 2) % 3);
    // The node cannot respond yet, so the JOIN waits.
    nodes[3].pause();
    let addr = nodes[3].raft_addr();
    let mut client = nodes[one].client();
    assert_equal_replicas(&nodes[..3]);
    let before = nodes[first].info_number("raft_last_log_index");
    client.send(&["JOIN", "node3", &addr]).unwrap();
    until("the intent is on both survivors", || {
        [one, other]
            .iter()
            .all(|n| nodes[*n].info_number("raft_last_log_index") > before)
    });
    nodes[first].kill();
    nodes[3].resume();
    // The reply depends on when the leader died. At worst the outcome is unknown.
    match client.receive().unwrap() {
        Reply::Ok => {}
        Reply::Error(text) => assert!(text.starts_with("UNKNOWN"), "{text}"),
        other => panic!("{other:?}"),
    }
    until("the node is added", || {
        nodes[other].info("raft_num_voting_nodes").as_deref() == Some("4")
    });
    nodes[first].start();
    assert_equal_replicas(&nodes);
}

#[test]
fn a_key_that_has_expired_can_be_watched() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut client = node.client();
    for _ in 0..10 {
        assert_eq!(client.call(&["SET", "a", "1", "PX", "1"]), Reply::Ok);
        // Do not read the key meanwhile, which would remove it.
        std::thread::sleep(Duration::from_millis(3));
        assert_eq!(client.call(&["WATCH", "a"]), Reply::Ok);
        assert_eq!(client.call(&["MULTI"]), Reply::Ok);
        assert_eq!(client.call(&["SET", "a", "2"]), Reply::queued());
        assert_eq!(client.call(&["EXEC"]), Reply::Array(vec![Reply::Ok]));
    }
}

#[test]
fn a_watched_absent_key_aborts_a_transaction_only_by_its_own_changes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "memory"]);
    let (mut other, mut watcher) = (nodes[0].client(), nodes[1].client());
    for key in ["{a}:other", "{a}:lock"] {
        for removal in [&["DEL", key][..], &["RENAME", key, "b"], &["FLUSHALL"]] {
            for body in [["INCR", "n"], ["GET", "n"]] {
                assert_eq!(watcher.call(&["WATCH", "{a}:lock"]), Reply::Ok);
                assert_eq!(other.call(&["SET", key, "1"]), Reply::Ok);
                assert!(!other.call(removal).is_error());
                assert_eq!(watcher.call(&["MULTI"]), Reply::Ok);
                assert_eq!(watcher.call(&body), Reply::queued());
                let ran = matches!(watcher.call(&["EXEC"]), Reply::Array(_));
                assert_eq!(ran, key == "{a}:other", "{key} {removal:?} {body:?}");
            }
        }
    }
}
