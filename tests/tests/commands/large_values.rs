//! The pages of large values through crashes, snapshots and slot moves.

use kvd::resp::Reply;
use kvd_tests::{Node, assert_equal_replicas, leader, shards, shared, until};

use crate::dialogue::Dialogue as _;

const KEYS: usize = 40;

/// Each round gives a key another number of pages, or none.
fn value(key: usize, round: usize) -> String {
    format!("{key:02}:{round}").repeat([100, 2500, 40_000, 70_000][(key + round) % 4])
}

fn write_round(node: &Node, round: usize) {
    let mut client = node.client();
    for key in 0..KEYS {
        assert_eq!(
            client.call(&["SET", &format!("{{b}}{key}"), &value(key, round)]),
            Reply::Ok
        );
    }
}

/// Waits until the engine holds only the few rows of an empty shard.
fn await_no_pages(node: &Node) {
    until("the engine has no page", || {
        node.info_number("backend_durable_behind") == 0 && node.info_number("kvd_keys") < 20
    });
}

#[test]
fn crashes_a_snapshot_and_a_slot_move_leak_no_page() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut source = shards::start(temp.path(), 0, 3, &["--max-log-bytes", "1mb"]);
    let mut target = shards::start(temp.path(), 1, 1, &[]);
    for round in 0..3 {
        let head = leader(&source);
        let away = (head + 1 + round % 2) % 3;
        write_round(&source[head], 2 * round);
        source[away].kill();
        let last = source[head].info_number("raft_applied_index");
        // The first purge keeps the absent member's entries, and only writes cause a second.
        until("the member needs a snapshot", || {
            write_round(&source[head], 2 * round + 1);
            source[head].info_number("raft_purged_index") > last + 1
        });
        source[away].start();
        assert_equal_replicas(&source);
    }
    assert!(source[leader(&source)].info_number("kvd_keys") > 2 * KEYS as u64);
    let name = shards::add(&source[0], &target[0]);
    shards::move_slots(&source[0], 3300, 3300, &name);
    target[0].kill();
    target[0].start();
    let mut client = target[0].client();
    until("the target serves the slot", || {
        client.call(&["EXISTS", "{b}0"]) == Reply::Int(1)
    });
    for key in 0..KEYS {
        assert!(
            client.run(&format!("GETDEL {{b}}{key}")) == Reply::bulk(value(key, 5)),
            "{key}"
        );
    }
    client.asks("DBSIZE", "0");
    source.iter().chain(&target).for_each(await_no_pages);
}
