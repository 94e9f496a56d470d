//! Probes and clients during a long start.

use std::fs;

use kvd_tests::{Client, Node, http, shared, text, until};

use crate::dialogue::Dialogue as _;

#[test]
fn probes_are_answered_while_the_log_is_replayed() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = Node::new(temp.path(), "node", "memory")
        .with_tls()
        .with(&["--requirepass", "pw"]);
    let (mut node, port) = http::listening(node, "127.0.0.1");
    node.set_env("FAILPOINTS", Some("open_log_after=pause"));
    node.spawn();
    node.await_log("serving the status page");
    node.client().asks("PING; ping", "-LOADING; -LOADING");
    node.tls_client().asks("AUTH pw; PING", "OK; -LOADING");
    assert_eq!(http::get(port, "/livez").status, 200);
    assert_eq!(http::get(port, "/readyz").status, 503);
}

#[test]
fn other_requests_wait_for_the_start_in_their_order() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let file = temp.path().join("users.acl");
    fs::write(
        &file,
        "user default off\nuser app on >x ~* +@all\nuser ops on >old",
    )
    .unwrap();
    // It serves nobody until it has joined a cluster that can store these users.
    let flags = ["--no-bootstrap", "--aclfile", text(&file)];
    let mut node = Node::new(temp.path(), "node1", "memory")
        .with_tls()
        .with(&flags);
    node.spawn();
    until("the port is bound", || {
        Client::connect(&node.addr()).is_ok()
    });
    node.await_log("serving no clients");
    let (mut app, mut wrong, mut stale) = (node.tls_client(), node.client(), node.client());
    app.asks("AUTH app x; PING; INCR a; PING", "OK; -LOADING");
    wrong.asks("PING; AUTH app y; GET a", "-LOADING");
    stale.asks("AUTH ops old; GET a", "OK");
    let mut leader = Node::new(temp.path(), "node0", "memory");
    leader.start();
    let join = format!("ACL SETUSER ops on >new; JOIN node1 {}", node.raft_addr());
    leader.client().asks(&join, "OK; OK");
    app.hears("1; PONG");
    app.asks("ACL WHOAMI", "app");
    wrong.hears("-WRONGPASS; -NOAUTH");
    stale.hears("-NOAUTH");
}
