//! The backup set of two shards that a release wrote.

use kvd_tests::{done, shared};

use super::fixtures::Fixture;
use super::level_4::{Session, collections};
use super::level_10::RELEASES;

#[test]
fn backup_sets_of_each_release_are_verified_restored_and_loaded() {
    let _shared = shared();
    for release in RELEASES {
        check_backup_set(release);
    }
}

fn check_backup_set(release: &str) {
    let fixture = Fixture::unpack(release, "backup-set");
    let set = fixture.path("set");
    let verified = done(&["snapshot", "verify", &set]);
    for (shard, slots, keys) in [("shard0", "0-8191", "30"), ("shard1", "8192-16383", "1")] {
        let is_listed = |line: &str| line.starts_with(shard) && line.contains(slots);
        assert!(verified.lines().any(is_listed), "{verified}");
        // It is not started, since it would dial the addresses in its map.
        let dir = fixture.path(shard);
        done(&["snapshot", "restore", &set, &dir, "--shard", shard]);
        let report = done(&["data", "verify", &dir]);
        let count = report.lines().find_map(|line| line.strip_prefix("keys"));
        assert_eq!(count.map(str::trim), Some(keys), "{report}");
    }

    let mut node = fixture.node("node0", "redb");
    node.start();
    done(&["snapshot", "load", &set, "--addr", &node.addr()]);
    let mut session = Session(node.client());
    session.expect("MGET a c {b}:once", "stays stays 5");
    session.expect("DBSIZE", "13");
    session.expect("SELECT 1", "OK");
    collections(&mut session, "{b}:inline", 4);
    collections(&mut session, "{b}:paged", 300);
}
