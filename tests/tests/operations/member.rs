//! `kvd member`.

use kvd::exit;
use kvd_tests::{Node, done, refused, shared, until};
use serde_json::Value;

#[test]
fn members_are_added_promoted_and_removed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [a, b] = ["a", "b"].map(|name| {
        let mut node = Node::new(temp.path(), name, "memory");
        node.start();
        node
    });
    let addr = format!("--addr={}", a.addr());
    let member = |args: &[&str]| done(&[&["member"], args, &[&addr]].concat());
    let roles = || {
        let list: Vec<Value> = serde_json::from_str(&member(&["list", "--json"])).unwrap();
        list.iter()
            .map(|member| member["role"].clone())
            .collect::<Vec<_>>()
    };

    member(&["add", "b", &b.raft_addr(), "--learner"]);
    until("b is a learner", || roles() == ["leader", "learner"]);
    assert!(member(&["list"]).contains(&b.raft_addr()));
    refused(
        &["member", "transfer", "b", &addr],
        exit::CONFIG,
        "'b' is not a voter",
    );
    refused(
        &["member", "remove", "c", &addr],
        exit::CONFIG,
        "no member is called 'c'",
    );

    member(&["add", "b", &b.raft_addr()]);
    assert_eq!(member(&["transfer", "b"]), "b is the leader\n");
    member(&["remove", &b.info("raft_node_id").unwrap()]);
    until("a is alone", || roles() == ["leader"]);
    refused(
        &["member", "remove", "a", &addr],
        exit::CONFIG,
        "last member",
    );
}
