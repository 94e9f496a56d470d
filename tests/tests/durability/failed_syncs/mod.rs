//! A sync fails on a real block device, the node starts again, and then the power fails.
//!
//! The page cache still has the bytes that the device refused. A preloaded library cannot show that.

mod volume;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Node, shared, until};

use self::volume::Volume;
pub(super) use self::volume::enter_own_mounts;

const LATER_WRITES: usize = 50;
const EVICTED: &str = "its files are read from the disk";

fn with_node(backend: &str, flags: &[&str], test: impl FnOnce(&Volume, &mut Node)) {
    let _shared = shared();
    let Some(volume) = Volume::new() else { return };
    let node = Node::new(&volume.root(), "node0", backend);
    let mut node = node.with(flags).log_in(volume.outside());
    node.start();
    assert_eq!(node.client().call(&["SET", "early", "1"]), Reply::Ok);
    test(&volume, &mut node);
}

fn await_io_exit(node: &mut Node) {
    until("the node exits", || node.exited().is_some());
    assert_eq!(node.exited().unwrap().code(), Some(exit::IO));
    node.kill();
}

/// The node takes more writes on the recovered device, `end` ends it, and then the power fails.
fn keeps_later_writes(volume: &Volume, node: &mut Node, end: impl FnOnce(&mut Node)) {
    volume.recover();
    node.start();
    let mut client = node.client();
    let value = |n: usize| format!("{n:0500}");
    for n in 0..LATER_WRITES {
        let set = client.call(&["SET", &format!("later:{n}"), &value(n)]);
        assert_eq!(set, Reply::Ok);
    }
    let digest = node.digest();
    end(node);
    volume.lose_power();
    node.start();
    let mut client = node.client();
    assert_eq!(client.call(&["GET", "early"]), Reply::bulk("1"));
    for n in 0..LATER_WRITES {
        let found = client.call(&["GET", &format!("later:{n}")]);
        assert_eq!(found, Reply::bulk(value(n)));
    }
    assert_eq!(node.digest(), digest);
}

fn fail_a_set_of(bytes: usize) {
    with_node("redb", &[], |volume, node| {
        volume.fail_writes_of(&[b'x'; 64]);
        let set = node.client().try_call(&["SET", "a", &"x".repeat(bytes)]);
        assert!(!matches!(set, Ok(Reply::Ok)));
        await_io_exit(node);
        keeps_later_writes(volume, node, Node::kill);
    });
}

#[test]
fn writes_after_a_failed_sync_of_the_log_survive_a_loss_of_power() {
    fail_a_set_of(14_000);
}

#[test]
fn writes_after_a_failed_sync_that_grew_the_log_survive_a_loss_of_power() {
    fail_a_set_of(3_000_000);
}

/// A start replaces `NODE`, and then votes.
#[test]
fn writes_after_a_failed_sync_of_a_start_survive_a_loss_of_power() {
    for pattern in ["kvd-node", "kvdF"] {
        with_node("redb", &[], |volume, node| {
            node.kill();
            volume.fail_writes_of(pattern.as_bytes());
            node.spawn();
            await_io_exit(node);
            keeps_later_writes(volume, node, Node::kill);
        });
    }
}

/// The log gets only the command, so no other file than a checkpoint's has these bytes.
static INVERSE: [u8; 40_000] = [!b'x'; _];

/// `checkpoint` makes the node try to store [`INVERSE`].
fn fail_a_checkpoint(volume: &Volume, node: &mut Node, checkpoint: impl FnOnce(&mut Node)) {
    volume.fail_writes_of(&INVERSE[..64]);
    let mut client = node.client();
    let set = client.call(&["SET", "source", &"x".repeat(INVERSE.len())]);
    assert_eq!(set, Reply::Ok);
    // A checkpoint may end the node before the reply.
    drop(client.try_call(&["BITOP", "NOT", "inverse", "source"]));
    checkpoint(node);
    node.terminate();
    assert!(node.log().contains("Input/output error"));
    keeps_later_writes(volume, node, |node| {
        assert_eq!(node.terminate(), Some(exit::OK));
    });
    let inverse = node.client().call(&["GET", "inverse"]);
    assert!(inverse == Reply::bulk(INVERSE.to_vec()));
}

/// A durable engine has a checkpoint at the stop.
fn fail_a_checkpoint_on(backend: &str) {
    with_node(backend, &[], |volume, node| {
        fail_a_checkpoint(volume, node, |_| {});
    });
}

#[test]
fn a_failed_checkpoint_loses_nothing_in_a_file_that_is_too_large_to_compare() {
    with_node("redb", &[], |volume, node| {
        for n in 0..10 {
            let fill = [
                "SETRANGE",
                &format!("filler:{n}"),
                "0",
                &"f".repeat(8 << 20),
            ];
            assert_eq!(node.client().call(&fill), Reply::Int(8 << 20));
        }
        fail_a_checkpoint(volume, node, |_| {});
    });
}

#[test]
fn a_failed_checkpoint_loses_nothing_on_redb() {
    fail_a_checkpoint_on("redb");
}

#[test]
fn a_failed_checkpoint_loses_nothing_on_fjall() {
    fail_a_checkpoint_on("fjall");
}

#[test]
fn a_failed_checkpoint_loses_nothing_on_sled() {
    fail_a_checkpoint_on("sled");
}

#[test]
fn a_failed_checkpoint_loses_nothing_on_files() {
    fail_a_checkpoint_on("files");
}

#[test]
fn a_failed_snapshot_of_a_volatile_engine_loses_nothing() {
    with_node("memory", &["--max-log-bytes=262144"], |volume, node| {
        fail_a_checkpoint(volume, node, |node| {
            let mut client = node.client();
            until("a snapshot fails", || {
                drop(client.try_call(&["SET", "filler", &"f".repeat(30_000)]));
                node.log().contains("Input/output error")
            });
        });
    });
}

#[test]
fn a_start_after_a_stop_or_after_a_kill_between_checkpoints_keeps_the_cache() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    assert_eq!(node.terminate(), Some(exit::OK));
    node.start();
    let busy = node.dir.join("groups/0/ENGINE-BUSY");
    until("the node is frozen outside a call of its engine", || {
        node.resume();
        node.pause();
        busy.metadata().unwrap().len() == 0
    });
    node.kill();
    node.start();
    assert_eq!(node.terminate(), Some(exit::OK));
    assert!(!node.log().contains(EVICTED));

    std::fs::write(busy, [0]).unwrap();
    node.start();
    node.await_log(EVICTED);
}
