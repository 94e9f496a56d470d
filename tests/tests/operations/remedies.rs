//! Errors about the cluster name their remedy.

use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, join, shared};

#[test]
fn join_with_a_client_port_and_a_read_without_quorum_name_the_remedy() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node =
        |name| Node::new(temp.path(), name, "memory").with(&["--hold", "1500", QUICK_TIMEOUTS]);
    let mut nodes = ["node0", "node1"].map(node);
    join(&mut nodes);
    let mut client = nodes[0].client();
    let reply = client.call(&["JOIN", "other", &nodes[1].addr()]);
    assert!(format!("{reply:?}").contains("--raft-addr"), "{reply:?}");
    nodes[1].kill();
    let reply = client.call(&["GET", "k"]);
    assert_eq!(reply.error_prefix(), Some("CLUSTERDOWN"));
    assert!(format!("{reply:?}").contains("READONLY"), "{reply:?}");
    assert_eq!(client.call(&["READONLY"]), Reply::Ok);
    assert_eq!(client.call(&["GET", "k"]), Reply::Null);
}
