//! Two shards of a release that were killed while the slot of `{b}` moved from the first to the second.

use std::net::TcpListener;
use std::sync::Arc;

use kvd::raft::entry::FEATURE_LEVEL;
use kvd_tests::proxy::Wires;
use kvd_tests::shards::{move_slots, status};
use kvd_tests::{Node, shared, until};
use rustix::net::{Shutdown, shutdown};

use super::fixtures::Fixture;
use super::level_4::{Session, collections};
use crate::dialogue::Dialogue as _;

const RELEASES: [&str; 5] = ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"];

/// Each fixture, with the shard that gets the slot. Only the source's decision hands it over.
const MOVES: [(&str, usize); 3] = [
    ("shards-copying", 0),
    ("shards-ready", 0),
    ("shards-moved", 1),
];

const SLOT: u16 = 3300;

/// The keys of that slot, in two databases.
const SLOT_KEYS: u64 = 11 + 18;

/// A Raft address in the fixture's maps. The shards dial it, so the test listens there before they
/// start, and passes their connections on.
struct RecordedAddress(TcpListener);

impl RecordedAddress {
    fn take(addr: &str, node: &Node) -> Self {
        let mut bound = None;
        // Another run of the tests may have it.
        until(&format!("{addr} is free"), || {
            bound = TcpListener::bind(addr).ok();
            bound.is_some()
        });
        let listener = bound.unwrap();
        let accepting = listener.try_clone().unwrap();
        Arc::<Wires>::default().proxy_on(accepting, node.raft_port, Arc::default());
        RecordedAddress(listener)
    }
}

impl Drop for RecordedAddress {
    fn drop(&mut self) {
        shutdown(&self.0, Shutdown::Both).unwrap();
    }
}

/// Waits until both shards agree that `owner` has the slot, and checks every key.
fn assert_settled(nodes: &[Node; 2], owner: usize, token: &str) {
    for node in nodes {
        until("the move has ended, and the maps are current", || {
            let status = status(node);
            assert_eq!(status.fenced, None);
            (status.shards.iter().zip(nodes).enumerate()).all(|(n, (shard, node))| {
                let has_slot = |[first, last]: &[u16; 2]| (*first..=*last).contains(&SLOT);
                shard.moving.is_none()
                    && shard.slots.iter().any(has_slot) == (n == owner)
                    && shard.keys == Some(1 + SLOT_KEYS * u64::from(n == owner))
                    && shard.members[0].client_addr == Some(node.addr())
            })
        });
    }
    nodes[0].client().asks("GET c; GET a", "stays; -MOVED");
    nodes[1].client().asks("GET a; GET c", "stays; -MOVED");
    nodes[1 - owner].client().asks("SET {b}:once 0", "-MOVED");
    let mut session = Session(nodes[owner].client());
    session.expect(&format!("ONCE {token} 1 INCRBY {{b}}:once 5"), "5");
    session.expect("GET {b}:once", "5");
    for n in 1..=10 {
        let value = session.call(&format!("GET {{b}}:large-{n}"));
        assert!(value == "v".repeat(30_000), "large-{n}");
    }
    session.expect("SELECT 1", "OK");
    collections(&mut session, "{b}:inline", 4);
    collections(&mut session, "{b}:paged", 300);
}

#[test]
fn a_move_that_a_release_began_ends_with_every_key_on_one_shard() {
    let _shared = shared();
    for release in RELEASES {
        for (name, owner) in MOVES {
            let fixture = Fixture::unpack(release, name);
            // Declared first, so that they outlive the nodes.
            let mut addresses = Vec::new();
            let mut nodes = [0, 1].map(|n| {
                let node = fixture.node(&format!("node{n}"), "redb");
                let addr = fixture.read(&format!("raft-addr{n}"));
                addresses.push(RecordedAddress::take(&addr, &node));
                node.with(&["--announce-raft-addr", &addr])
            });
            nodes.iter_mut().for_each(Node::start);
            let token = fixture.read("token");
            assert_settled(&nodes, owner, &token);

            until("both shards have the newest level", || {
                let level = |node: &Node| node.info_number("raft_feature_level");
                nodes.each_ref().map(level) == [u64::from(FEATURE_LEVEL); 2]
            });
            move_slots(&nodes[owner], SLOT, SLOT, &format!("shard{}", 1 - owner));
            assert_settled(&nodes, 1 - owner, &token);
        }
    }
}
