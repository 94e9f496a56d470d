//! TLS for clients and between members.

mod certificates;
mod clients;
mod members;
mod pinned;
mod usage;

use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::tls::{Authority, Issued, client_config};
use kvd_tests::{Client, Node};

/// A node with a TLS client port, not started yet.
fn tls_node(root: &Path, n: usize, flags: &[&str]) -> Node {
    Node::new(root, &format!("node{n}"), "redb")
        .with_tls()
        .with(flags)
}

/// Whether a new client that trusts `ca` and presents `own` is served.
fn serves(node: &Node, ca: &Authority, own: Option<&Issued>) -> bool {
    Client::connect_tls(&node.tls_addr(), client_config(&[ca], own))
        .and_then(|mut client| client.try_call(&["PING"]))
        .is_ok_and(|reply| reply == Reply::pong())
}

#[track_caller]
fn assert_mentions(reply: &Reply, part: &str) {
    assert!(format!("{reply:?}").contains(part), "{part}: {reply:?}");
}
