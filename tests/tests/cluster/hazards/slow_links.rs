//! Members that are too far apart. The simulation checks which distances the timeouts allow.

use std::time::Duration;

use kvd_tests::proxy::Trouble;
use kvd_tests::{QUICK_TIMEOUTS, shared, until};

use super::proxied::Wired;

fn set_round_trip(wired: &Wired, ms: u64) {
    for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        wired.trouble(from, to, Trouble::Latency(Duration::from_millis(ms / 2)));
    }
}

#[test]
fn a_round_trip_that_does_not_fit_is_logged_with_its_remedy() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    set_round_trip(&wired, 300);
    until("a member warns", || {
        wired
            .nodes
            .iter()
            .any(|node| node.log().contains("set --election-timeout"))
    });
}
