//! Users are replicated state, and a node that lacks them is not open.

use kvd_tests::{Node, QUICK_TIMEOUTS, cluster_with, done, join, leader, shared, text, until};

use super::{answer, first_client, login};
use crate::dialogue::Dialogue as _;

const LOCK_DOWN: &str = "ACL SETUSER admin on >pw +@all ~* &*; ACL SETUSER default off";

#[test]
fn users_survive_a_failover_and_a_restart_without_a_quorum() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    for round in 0..6 {
        nodes[round % 3]
            .client()
            .asks(&format!("ACL SETUSER u reset on >{round}"), "OK");
        let attempts = format!("AUTH u {round}; AUTH u {}", round.wrapping_sub(1));
        nodes[(round + 1) % 3]
            .client()
            .asks(&attempts, "OK; -WRONGPASS");
    }
    let first = leader(&nodes);
    nodes.swap(0, first);
    nodes[0].kill();
    let mut admin = nodes[1].client();
    until("a new leader serves", || {
        answer(&mut admin, "FLUSHALL") == "OK"
    });
    login(&nodes[2], "u 5");
    admin.asks(LOCK_DOWN, "OK; OK");

    nodes[1].kill();
    login(&nodes[2], "admin pw");
    nodes[2].kill();
    first_client(&mut nodes[2]).asks(
        "PING; AUTH admin pw; READONLY; GET a",
        "-NOAUTH; OK; OK; nil",
    );

    // This node was down during the change, so its own state is still open.
    let mut early = first_client(&mut nodes[0]);
    until("the node learns of the change", || {
        let reply = answer(&mut early, "SET a 1");
        assert!(["-NOAUTH", "-CLUSTERDOWN"].contains(&&*reply), "{reply}");
        reply == "-NOAUTH"
    });
}

#[test]
fn users_reach_a_new_member_by_a_snapshot_and_a_new_cluster_by_a_backup() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [mut old, mut new, mut restored] = ["old", "new", "restored"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&["--max-log-bytes", "65536"]));
    old.start();
    new.start();
    let (mut admin, mut early) = (old.client(), new.client());
    early.asks("PING", "PONG");
    admin.asks("ACL SETUSER u on >pw", "OK");
    let index = old.info_number("raft_applied_index");
    until("the change is purged from the log", || {
        admin.call(&["SET", "a", &"x".repeat(40_000)]);
        old.info_number("raft_purged_index") > index
    });
    admin.asks(
        &format!("ACL SETUSER default >pw; JOIN new {}", new.raft_addr()),
        "OK; OK",
    );
    early.asks("GET a; AUTH pw; STRLEN a", "-NOAUTH; OK; 40000");

    let file = temp.path().join("backup");
    done(&[
        "snapshot",
        "save",
        text(&file),
        "--addr",
        &new.addr(),
        "--requirepass",
        "pw",
    ]);
    done(&["snapshot", "restore", text(&file), text(&restored.dir)]);
    first_client(&mut restored).asks("PING; AUTH u pw; GET a", "-NOAUTH; OK; -NOPERM");
}

#[test]
fn users_need_feature_level_4() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1"]
        .map(|name| Node::new(temp.path(), name, "memory").with(&["--max-feature-level", "3"]));
    join(&mut nodes);
    let mut client = nodes[1].client();
    let refusal = format!("{:?}", client.call(&["ACL", "SETUSER", "u"]));
    assert!(refusal.contains("needs feature level 4"), "{refusal}");
    client.asks("ACL USERS; SET a 1", "[default]; OK");
}
