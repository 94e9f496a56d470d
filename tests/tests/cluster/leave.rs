//! Removing members with LEAVE.

use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, cluster, cluster_with, leader, shared, until};

#[test]
fn a_removed_member_stops_serving() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["LEAVE", "node2"]), Reply::Ok);
    until(
        "the removed member says so",
        || matches!(nodes[2].client().call(&["GET", "a"]), Reply::Error(text) if text.starts_with("NOCLUSTER")),
    );
    let why = "NOCLUSTER No Raft Cluster (this node was removed from its cluster)";
    for command in [&["GET", "a"], &["CLUSTER", "SLOTS"], &["CLUSTER", "NODES"]] {
        assert_eq!(nodes[2].client().call(command), Reply::error(why));
    }
    assert_eq!(nodes[1].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(nodes[0].info_number("raft_members"), 2);
}

#[test]
fn the_cluster_keeps_serving_after_the_leader_leaves() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    let first = leader(&nodes);
    let name = format!("node{first}");
    assert_eq!(nodes[first].client().call(&["LEAVE", &name]), Reply::Ok);
    let other = (first + 1) % 3;
    assert_eq!(nodes[other].client().call(&["SET", "a", "1"]), Reply::Ok);
    until("the membership is smaller", || {
        nodes[other].info_number("raft_members") == 2
    });
}

#[test]
fn leave_completes_after_a_brief_loss_of_quorum() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let first = leader(&nodes);
    let others = [(first + 1) % 3, (first + 2) % 3];
    for other in others {
        nodes[other].pause();
    }
    // Without heartbeat responses, the leader can neither commit nor confirm its leadership.
    let (started, name) = (nodes[first].client(), format!("node{}", others[0]));
    let answer = std::thread::scope(|scope| {
        let answer = scope.spawn(|| {
            let mut client = started;
            client.call(&["LEAVE", &name])
        });
        until("the leader has lost contact with the others", || {
            let lines = (0..3).filter_map(|n| nodes[first].info(&format!("raft_member{n}")));
            let silent = lines.filter(|line| {
                let heard = line
                    .rsplit_once("heard_ms=")
                    .map(|(_, ms)| ms.parse::<u64>());
                heard.is_some_and(|ms| ms.unwrap() > 1000)
            });
            silent.count() == 2
        });
        for other in others {
            nodes[other].resume();
        }
        answer.join().unwrap()
    });
    assert_eq!(answer, Reply::Ok);
    until("the membership is smaller", || {
        nodes[first].info_number("raft_members") == 2
    });
}

/// The other members, when `first` is one of four.
fn others_of(first: usize) -> [usize; 3] {
    [(first + 1) % 4, (first + 2) % 4, (first + 3) % 4]
}

fn name(n: usize) -> String {
    format!("node{n}")
}

fn says_removed(node: &Node) -> bool {
    let mut client = node.client();
    assert_eq!(client.call(&["READONLY"]), Reply::Ok);
    matches!(client.call(&["GET", "a"]), Reply::Error(text) if text.starts_with("NOCLUSTER"))
}

#[test]
fn an_interrupted_leave_does_not_remove_a_new_member_of_the_same_name() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(
        temp.path(),
        &["redb", "redb", "redb", "redb"],
        &[QUICK_TIMEOUTS],
    );
    let first = leader(&nodes);
    let [second, third, out] = others_of(first);
    let term = |node: &Node| node.info_number("raft_current_term");
    let before = term(&nodes[first]);
    for other in [second, third, out] {
        nodes[other].pause();
    }
    let mut client = nodes[first].client();
    client.send(&["LEAVE", &name(out)]).unwrap();
    until("the leader has lost contact with the others", || {
        let lines = (0..4).filter_map(|n| nodes[first].info(&format!("raft_member{n}")));
        let silent = lines.filter(|line| {
            let heard = line
                .rsplit_once("heard_ms=")
                .map(|(_, ms)| ms.parse::<u64>());
            heard.is_some_and(|ms| ms.unwrap() > 500)
        });
        silent.count() == 3
    });
    nodes[first].pause();
    for other in [second, third, out] {
        nodes[other].resume();
    }
    until("another leads", || {
        [second, third, out].iter().any(|n| {
            nodes[*n].info("raft_role").as_deref() == Some("leader") && term(&nodes[*n]) > before
        })
    });
    let mut admin = nodes[second].client();
    assert_eq!(admin.call(&["LEAVE", &name(out)]), Reply::Ok);
    nodes[out].kill();
    std::fs::remove_dir_all(&nodes[out].dir).unwrap();
    nodes[out].start();
    let addr = nodes[out].raft_addr();
    assert_eq!(admin.call(&["JOIN", &name(out), &addr]), Reply::Ok);
    nodes[first].resume();
    // Any reply will do: it shows that the command has finished.
    drop(client.receive());
    assert_eq!(nodes[out].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(admin.call(&["LEAVE", &name(out)]), Reply::Ok);
}

/// JOIN does not wait for this. Until then, the node takes its absence for a JOIN that has yet to come.
fn await_own_membership(node: &Node) {
    until("the node has stored that it is a member", || {
        let identity = std::fs::read(node.dir.join("NODE")).unwrap();
        let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
        identity["member"] == true
    });
}

#[test]
fn a_member_removed_while_down_learns_it_on_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_eq!(nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    await_own_membership(&nodes[2]);
    nodes[2].kill();
    assert_eq!(nodes[0].client().call(&["LEAVE", "node2"]), Reply::Ok);
    nodes[2].start();
    until("the member learns of its removal", || {
        says_removed(&nodes[2])
    });
    nodes[2].await_log("was removed from its cluster");
    // Also after another start, and it is not added again with what it holds.
    nodes[2].kill();
    nodes[2].start();
    assert!(says_removed(&nodes[2]));
    let addr = nodes[2].raft_addr();
    assert_eq!(
        nodes[0].client().call(&["JOIN", "node2", &addr]),
        Reply::error(
            "ERR 'node2' was removed from its cluster; start it on an empty data directory"
        )
    );
}

#[test]
fn a_member_removed_while_unreachable_learns_it_on_return() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    assert_eq!(
        nodes[0].client().call(&["RAFT.TRANSFER_LEADER", "node0"]),
        Reply::Ok
    );
    await_own_membership(&nodes[2]);
    nodes[2].pause();
    assert_eq!(nodes[0].client().call(&["LEAVE", "node2"]), Reply::Ok);
    nodes[2].resume();
    until("the member learns of its removal", || {
        says_removed(&nodes[2])
    });
}

#[test]
fn a_deposed_leader_does_not_confirm_a_join_of_a_removed_member() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(
        temp.path(),
        &["redb", "redb", "redb", "redb"],
        &[QUICK_TIMEOUTS],
    );
    let first = leader(&nodes);
    let [second, third, out] = others_of(first);
    let addr = nodes[out].raft_addr();
    let mut client = nodes[first].client();
    assert_eq!(client.call(&["PING"]), Reply::simple("PONG"));
    nodes[first].pause();
    let survivors = [second, third];
    until("another leads", || {
        survivors
            .iter()
            .chain(&[out])
            .any(|n| nodes[*n].info("raft_role").as_deref() == Some("leader"))
    });
    assert_eq!(
        nodes[second].client().call(&["LEAVE", &name(out)]),
        Reply::Ok
    );
    nodes[out].kill();
    client.send(&["JOIN", &name(out), &addr]).unwrap();
    nodes[first].resume();
    let answer = client.receive().unwrap();
    assert!(answer.is_error(), "{answer:?}");
}
