//! Tests with full disks.

use std::fs::File;
use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{Node, assert_equal_replicas, join, shared, text, until};

use crate::dialogue::Dialogue as _;
use crate::preload::preload;

const MIB: u64 = 1 << 20;
const VOLUME_BYTES: u64 = 256 * MIB;

/// It leaves less than 96 MiB of the volume.
const FILLER_BYTES: u64 = 160 * MIB;

/// A node whose volume holds only the folder `root`, whatever else the machine writes.
pub(crate) fn on_volume(root: &Path, name: &str, free_bytes_min: u64) -> Node {
    Node::new(root, name, "redb")
        .with(&["--min-free-bytes", &free_bytes_min.to_string()])
        .env("LD_PRELOAD", text(&preload("small_volume")))
        .env("SMALL_VOLUME_DIR", text(root))
        .env("SMALL_VOLUME_BYTES", &VOLUME_BYTES.to_string())
}

/// Allocates disk space at once, without writing.
pub(crate) fn fill(path: &Path) {
    let file = File::create(path).unwrap();
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, FILLER_BYTES).unwrap();
}

#[test]
fn a_nearly_full_disk_refuses_what_grows_and_recovers_without_a_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let filler = temp.path().join("filler");
    let mut node = on_volume(temp.path(), "node0", 128 * MIB);
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
    fill(&filler);
    until("growth is refused", || {
        client.call(&["SET", "a", "1"]).error_prefix() == Some("MISCONF")
    });
    assert_eq!(client.call(&["GET", "a"]), Reply::bulk("1"));
    assert_eq!(client.call(&["MULTI"]), Reply::Ok);
    client.call(&["APPEND", "a", "2"]);
    client.call(&["DEL", "b"]);
    assert_eq!(client.call(&["EXEC"]).error_prefix(), Some("MISCONF"));
    assert_eq!(client.call(&["GET", "a"]), Reply::bulk("1"));
    client.asks(
        "MULTI; DEL a; SET b 1; EXEC; PUBLISH c m; MULTI; DEL b; STRLEN a; EXEC; HGETALL h",
        "OK; QUEUED; QUEUED; -MISCONF; 0; OK; QUEUED; QUEUED; [0 1]; []",
    );
    assert_eq!(client.call(&["DEL", "a"]), Reply::Int(1));
    assert_eq!(client.call(&["FLUSHALL"]), Reply::Ok);
    node.await_log("the disk is nearly full");
    std::fs::remove_file(&filler).unwrap();
    until("there is room again", || {
        client.call(&["SET", "a", "3"]) == Reply::Ok
    });
}

#[test]
fn a_follower_with_a_full_disk_lags_and_catches_up_later() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let volume = tempfile::tempdir().unwrap();
    let filler = volume.path().join("filler");
    let mut nodes = [
        Node::new(temp.path(), "node0", "redb"),
        Node::new(temp.path(), "node1", "redb"),
        // A follower accepts entries until free space falls to half its floor.
        on_volume(volume.path(), "node2", 192 * MIB),
    ];
    join(&mut nodes);
    let mut client = nodes[0].client();
    fill(&filler);
    let mut full = nodes[2].client();
    until("the follower has no room", || {
        assert_eq!(client.call(&["SET", "a", "1"]), Reply::Ok);
        let lag = |node: &Node| node.info_number("raft_last_log_index");
        lag(&nodes[2]) + 10 < lag(&nodes[0])
    });
    assert_eq!(full.call(&["PING"]), Reply::pong());
    std::fs::remove_file(&filler).unwrap();
    assert_equal_replicas(&nodes);
}
