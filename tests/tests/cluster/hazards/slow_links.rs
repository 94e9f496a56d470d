//! Members that are far apart.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{alone, leader, until};

use super::proxied::Wired;

fn set_round_trip(wired: &Wired, ms: u64) {
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        wired.trouble(from, to, Trouble::Latency(Duration::from_millis(ms / 2)));
    }
}

/// Reads only, so that nothing but heartbeats keeps the leader in office; then writes on each node.
fn keeps_its_leader(wired: &Wired, reads: usize) {
    let term = wired.term(0);
    for node in wired.nodes.iter().cycle().take(reads) {
        assert_eq!(node.client().call(&["GET", "n"]), Reply::Null);
    }
    for (n, node) in (1..).zip(&wired.nodes) {
        assert_eq!(node.client().call(&["INCR", "n"]), Reply::Int(n));
    }
    assert_eq!(wired.term(0), term);
}

#[test]
fn the_defaults_are_stable_and_fail_over_at_a_round_trip_of_150_ms() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 3, 3, &[]);
    set_round_trip(&wired, 150);
    keeps_its_leader(&wired, 24);
    let first = leader(&wired.nodes);
    wired.nodes[first].kill();
    // At this distance about every second vote is split. After a few of those the node counts as
    // cut off and closes its connections, so each attempt opens its own.
    let survivor = &wired.nodes[(first + 1) % 3];
    until("the next leader serves", || {
        let reply = survivor.client().try_call(&["GET", "n"]);
        reply.is_ok_and(|reply| reply == Reply::bulk("3"))
    });
}

#[test]
fn a_longer_election_timeout_allows_a_longer_round_trip() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &["--election-timeout", "800ms"]);
    set_round_trip(&wired, 400);
    keeps_its_leader(&wired, 6);
}

#[test]
fn a_round_trip_that_does_not_fit_is_logged_with_its_remedy() {
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[]);
    set_round_trip(&wired, 300);
    until("a member warns", || {
        wired
            .nodes
            .iter()
            .any(|node| node.log().contains("set --election-timeout"))
    });
}
