//! Removing shards that are down, or that the others cannot drain.

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::shards::{add, even, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_error, shared, until};

use super::cli::{refuses, says, shard, slot_counts};
use super::hang_target;
use crate::dialogue::Dialogue as _;

#[test]
fn nothing_moves_unless_every_target_can_take_its_part() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = even(temp.path(), 3, 1, &[]);
    let (first, mut last) = (&shards[0][0], shards[2][0].client());
    let before = slot_counts(first);
    let is_refused = |part| {
        for line in [
            "remove shard0 --dry-run",
            "remove shard0",
            "rebalance --weight shard0=0",
        ] {
            refuses(first, line, exit::CONFIG, part);
        }
        assert_eq!(slot_counts(first), before);
    };
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    assert!(!last.call(&["FUNCTION", "LOAD", library]).is_error());
    is_refused("other function libraries");
    last.asks("FUNCTION FLUSH; IMPORT BEGIN token 1 source", "OK; OK");
    is_refused("an import is in progress on shard2");
    last.asks("IMPORT ABORT", "1");
    first.client().asks(
        "SHARD MOVE 0 9 shard2 BYTES 1000000000000000000 CHECK; SHARD MOVE 0 9 shard2 CHECK",
        "-MISCONF; OK",
    );
    assert_eq!(slot_counts(first), before);
    says(&shard(first, "remove shard0"), "removed shard0");
}

#[test]
fn shards_without_slots_are_removed_while_several_are_down() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = [0, 1, 2, 3].map(|n| start(temp.path(), n, 1, &[QUICK_TIMEOUTS]).remove(0));
    for new in &nodes[1..] {
        add(&nodes[0], new);
    }
    shard(&nodes[0], "move --from shard0 --to shard3");
    nodes[..3].iter_mut().for_each(Node::kill);
    for name in ["shard1", "shard0", "shard2"] {
        says(&shard(&nodes[3], &format!("remove {name}")), "removed");
    }
    assert!(!status(&nodes[3]).sharded);
}

#[test]
fn a_target_is_removed_only_once_its_move_is_aborted_and_then_drops_its_copy() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [mut first, mut second, third] =
        [0, 1, 2].map(|n| start(temp.path(), n, 1, &["--hold=120s", QUICK_TIMEOUTS]).remove(0));
    add(&first, &second);
    add(&first, &third);
    hang_target(&first, &second, "frozen");
    second.kill();
    let remove = || third.client().call(&["SHARD", "REMOVE", "shard1"]);
    assert_error(remove(), "shard1 is part of a move");
    // A new leader aborts the move.
    first.kill();
    first.start();
    until("the target is removed", || remove() == Reply::Ok);
    // Its attempt to deliver the abort ends with the process.
    first.kill();
    first.start();
    second.start();
    until("it can be added again", || {
        let added = third.client().call(&["SHARD", "ADD", &second.raft_addr()]);
        !added.is_error()
    });
    shard(&first, "move --key a --to shard3");
    second.client().asks("DBSIZE", "4");
}
