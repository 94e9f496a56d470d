//! `kvd shard replace` and `kvd shard claim`.

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::Node;
use kvd_tests::http::{get, listening};
use kvd_tests::shards::{Follower, even, start, status};
use kvd_tests::{done, shared, until};

use super::cli::{refuses, says, shard, slot_counts};
use super::replacement::copy_of;
use crate::dialogue::{Dialogue as _, shown};

#[test]
fn a_restored_shard_reports_its_fence_and_then_its_lost_slots() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = even(temp.path(), 2, 1, &[]);
    let (original, first) = (shards[1].remove(0), &shards[0][0]);
    original.client().asks("SET a kept", "OK");
    let (mut copy, port) = listening(copy_of(&original, temp.path(), "copy"), "127.0.0.1");
    shard(first, "move 0-9 --to shard1");
    copy.start();
    until("the copy is ready", || get(port, "/readyz").status == 200);
    let summary = |node: &Node| done(&["status", "--addr", &node.addr()]);
    says(
        &summary(&copy),
        "Degraded: this cluster is fenced: this is a restored copy of shard1",
    );
    says(&get(port, "/metrics").body, "kvd_shard_fenced 1");
    refuses(&copy, "rebalance", exit::CONFIG, "restored copy");

    let replace = format!("replace {}", copy.addr());
    refuses(first, &replace, exit::CONFIG, "still running");
    let (mut original, old_port) = listening(original, "127.0.0.1");
    original.kill();
    let plan = shard(first, &format!("{replace} --dry-run"));
    says(
        &plan,
        "would replace shard1, and serve 8192 slots (8192-16383) with 1 key",
    );
    says(&plan, "would lose 10 slots (0-9)");
    assert!(status(&copy).fenced.is_some());
    let replaced = shard(first, &replace);
    says(
        &replaced,
        "shard1 has lost 10 slots (0-9); `kvd shard claim`",
    );
    assert_eq!(shard(&copy, "replace"), replaced);
    says(&summary(first), "Degraded: shard1 has lost 10 slots.");
    says(&get(port, "/metrics").body, "kvd_shards_lost_slots 10");
    refuses(first, "remove shard1", exit::CONFIG, "has lost 10 slots");
    refuses(
        first,
        "move 5-20 --to shard0",
        exit::CONFIG,
        "cannot move: 5-9",
    );

    says(&shard(first, "claim --dry-run"), "would serve 10 slots");
    shard(first, "claim 3-100");
    says(&shard(first, "list"), "shard1 has lost 3 slots (0-2)");
    shard(first, "claim");
    says(&shard(first, "claim"), "no lost slots");
    assert_eq!(slot_counts(first), [8182, 8202]);
    copy.client().asks("GET a", "kept");
    original.start();
    until("the original is not ready", || {
        get(old_port, "/readyz").body == "replaced\n"
    });
}

#[test]
fn one_command_replaces_all_shards_by_copies_and_an_empty_cluster() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = even(temp.path(), 3, 1, &[]);
    let mut client = Follower::new(&shards[0][0]);
    for key in ["a", "b", "c"] {
        assert_eq!(client.call(&["SET", key, key]), Reply::Ok);
    }
    let mut copies = [0, 1].map(|n| copy_of(&shards[n][0], temp.path(), &format!("copy{n}")));
    drop(shards);
    copies.iter_mut().for_each(Node::start);
    let empty = start(temp.path(), 3, 1, &[]).remove(0);
    let (other, new) = (copies[1].addr(), empty.addr());
    for (line, code, part) in [
        (
            format!("replace {other}"),
            exit::CONFIG,
            "shard2 does not answer",
        ),
        (format!("replace {other} {new}"), exit::CONFIG, "not a copy"),
        (
            format!("replace {}", empty.raft_addr()),
            exit::IO,
            "not the client port",
        ),
    ] {
        refuses(&copies[0], &line, code, part);
    }
    assert!(copies.iter().all(|copy| status(copy).fenced.is_some()));
    for _ in 0..2 {
        let output = shard(&copies[0], &format!("replace shard2={new} {other}"));
        says(&output, "shard2 has lost 5462 slots");
    }
    shard(&copies[1], "claim");
    let mut client = Follower::new(&empty);
    let values = ["a", "b", "c"].map(|key| shown(&client.call(&["GET", key])));
    assert_eq!(values, ["nil", "b", "c"]);
}
