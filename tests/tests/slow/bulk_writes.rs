//! A member's own checkpoints and backups are no fault of its disk, unless that crawls.

use std::fs;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, QUICK_TIMEOUTS, leader, pause, shared, text, until};

use super::delays::{HANG, delay, delayable, release};
use super::disks::members;

const MS: Duration = Duration::from_millis(1);

/// Sets this many values of a megabyte. Each takes two pieces of writeback.
fn fill(node: &Node, values: usize) {
    let mut client = node.client();
    let value = "x".repeat(1_000_000);
    for n in 0..values {
        assert_eq!(client.call(&["SET", &n.to_string(), &value]), Reply::Ok);
    }
}

#[test]
fn a_long_checkpoint_is_a_hang_only_on_a_disk_that_crawls() {
    let _shared = shared();
    for (piece_time, crawls) in [(100 * MS, false), (2000 * MS, true)] {
        // The reply to the last write does not wait for the sync, which would run into the next case.
        let temp = tempfile::tempdir().unwrap();
        let node = Node::new(temp.path(), "node0", "redb").with(&[QUICK_TIMEOUTS]);
        let mut node = delayable(node);
        node.start();
        let mut client = node.client();
        let budget = client.call(&["CONFIG", "SET", "maxmemory", "1gb"]);
        assert_eq!(budget, Reply::Ok);
        delay(&node, "writeback", HANG, "engine");
        fill(&node, 45);
        // The next write must wait until all of that is written back.
        let budget = client.call(&["CONFIG", "SET", "maxmemory", "1mb"]);
        assert_eq!(budget, Reply::Ok);
        delay(&node, "writeback", piece_time, "engine");
        client.send(&["SET", "next", "1"]).unwrap();
        if crawls {
            node.await_log("the disk hangs: a write or sync of the engine");
            release(&node);
        }
        assert_eq!(client.receive().unwrap(), Reply::Ok);
        assert_eq!(node.log().contains("the disk hangs"), crawls);
    }
}

#[test]
fn a_leader_hands_over_for_slow_syncs_only_after_its_backup() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let backups = temp.path().join("backups");
    let (nodes, _) = members(temp.path(), &["--backup-dir", text(&backups)]);
    fill(&nodes[0], 64);
    until("the engines have it", || {
        let is_durable = |node: &Node| node.info_number("backend_durable_behind") == 0;
        nodes.iter().all(is_durable)
    });
    let head = &nodes[leader(&nodes)];
    let handovers = || head.log().matches("handing leadership over").count();
    let earlier = handovers();

    delay(head, "writeback", 50 * MS, "snapshots");
    assert_eq!(head.client().call(&["BGSAVE"]).error_prefix(), None);
    until("the backup is large", || {
        let files = fs::read_dir(head.dir.join("groups/0/snapshots")).unwrap();
        let mut lengths = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
        lengths.any(|len| len > 10 << 20)
    });
    delay(head, "writeback,sync", 150 * MS, "groups/0");
    pause(
        "such syncs would cause a handover by then",
        Duration::from_secs(6),
    );
    assert_eq!(handovers(), earlier, "{}", head.log());

    delay(head, "sync", 150 * MS, "groups/0");
    until("the leader hands over", || handovers() > earlier);
}
