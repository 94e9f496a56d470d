//! Data that is not in memory, on a disk whose reads wait.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, shared, until};

use super::delays::{HANG, delay, delayable, release};
use crate::dialogue::Dialogue as _;

const KEYS: usize = 2000;

/// A node that has found its reads slow. At most three keys share a page, and few are in any cache.
/// `writes` also run for each key, with `#` for its number and `_` for a long value.
fn cold_node(root: &Path, writes: &[&str]) -> Node {
    let flags = ["--backend-opt", "cache_size=1MiB"];
    let mut node = delayable(Node::new(root, "node0", "redb").with(&flags));
    node.start();
    let (mut client, value) = (node.client(), "x".repeat(1200));
    (0..KEYS).for_each(|n| client.say(&format!("SET k{n} {value}")));
    (0..KEYS).for_each(|_| client.hears("OK"));
    for write in writes {
        let count = if write.contains('#') { KEYS } else { 1 };
        (0..count).for_each(|n| {
            client.say(
                &write
                    .replace('#', &n.to_string())
                    .replace('_', &value[..900]),
            )
        });
        (0..count).for_each(|_| assert!(!client.receive().unwrap().is_error()));
    }
    assert_eq!(node.terminate(), Some(0));
    node.start();
    node.client().asks("SET hot 1", "OK");
    delay(&node, "read", Duration::from_millis(1), "node0");
    node.client().asks(&on_keys("EXISTS", 1000..1100), "100");
    node.client().asks("INCR hot", "2");
    assert_eq!(node.info_number("backend_slow_reads"), 1);
    node
}

fn on_keys(command: &str, numbers: Range<usize>) -> String {
    numbers.fold(command.to_owned(), |line, n| format!("{line} k{n}"))
}

/// The threads that the preloaded library holds in a read.
fn reads_in_flight(node: &Node) -> usize {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid().unwrap())).unwrap();
    let calls = threads
        .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("syscall")).ok());
    calls
        .filter(|call| call.starts_with(&format!("{} ", libc::SYS_clock_nanosleep)))
        .count()
}

#[test]
fn the_keys_of_a_read_or_a_write_are_fetched_together_while_cached_keys_are_served() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = cold_node(temp.path(), &[]);
    let (mut cold, mut hot) = (node.client(), node.client());
    for request in [on_keys("EXISTS", 0..30), on_keys("DEL", 100..130)] {
        delay(&node, "read", HANG, "node0");
        cold.say(&request);
        until("many reads are in flight", || reads_in_flight(&node) >= 12);
        hot.asks("GET hot", "2");
        release(&node);
        cold.hears("30");
    }
}

#[test]
fn the_values_of_middle_size_of_one_command_are_fetched_together() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = cold_node(temp.path(), &["SET v# ___"]);
    let keys: String = (0..30).map(|n| format!(" v{}", 60 * n)).collect();
    let mut client = node.client();
    // Their records are cached from here on.
    client.asks(&format!("EXISTS{keys}"), "30");
    let values = overlapping(&node, "MGET", 12, || client.run(&format!("MGET{keys}")));
    assert!(values == Reply::Array(vec![Reply::bulk("x".repeat(2700)); 30]));
}

#[test]
fn reads_are_no_longer_slow_once_clients_use_only_cached_keys() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = cold_node(temp.path(), &[]);
    let mut client = node.client();
    until("reads are quick", || {
        client.asks("GET hot", "2");
        node.info_number("backend_slow_reads") == 0
    });
    // The estimate of the live size still reads random pages.
    let waited = node.info("backend_read_wait_seconds");
    until("a sample has waited", || {
        node.info("backend_read_wait_seconds") != waited
    });
    assert_eq!(node.info_number("backend_slow_reads"), 0);
}

#[test]
fn a_backup_overlaps_its_reads_and_has_every_key() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = cold_node(temp.path(), &[]);
    let file = temp.path().join("backup");
    let (file, addr) = (kvd_tests::text(&file), node.addr());
    overlapping(&node, "the backup", 8, || {
        kvd_tests::done(&["snapshot", "save", file, "--addr", &addr])
    });
    let mut copy = Node::new(temp.path(), "copy", "redb");
    kvd_tests::done(&["snapshot", "restore", file, kvd_tests::text(&copy.dir)]);
    copy.start();
    assert_eq!(copy.client().run("DBSIZE"), Reply::Int(KEYS as i64 + 1));
}

/// Runs `work`, of which some part must have this many `reads` in flight.
fn overlapping<T: Send>(
    node: &Node,
    what: &str,
    reads: usize,
    work: impl FnOnce() -> T + Send,
) -> T {
    delay(node, "read", Duration::from_millis(50), "node0");
    std::thread::scope(|scope| {
        let work = scope.spawn(work);
        until(&format!("{what} has {reads} reads in flight"), || {
            assert!(!work.is_finished(), "{what} has overlapped too few reads");
            reads_in_flight(node) >= reads
        });
        release(node);
        work.join().unwrap()
    })
}

#[test]
fn results_and_ranges_overlap_their_reads_and_equal_those_of_a_quick_disk() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let writes = [
        "FT.CREATE i PREFIX 1 d SCHEMA n NUMERIC",
        "HSET d# n # text _",
        "RPUSH short #_",
        "RPUSH long #___",
    ];
    let node = cold_node(temp.path(), &writes);
    for request in [
        "FT.SEARCH i * LIMIT 0 300",
        "FT.AGGREGATE i * LOAD 1 text",
        "LRANGE short 0 -1",
        "LRANGE long 0 300",
    ] {
        let mut client = node.client();
        let cold = overlapping(&node, request, 4, || client.run(request));
        assert!(!cold.is_error() && cold == client.run(request), "{request}");
    }
}

#[test]
fn a_fill_overlaps_its_reads_and_finds_every_document() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = cold_node(temp.path(), &["HSET d# text #___"]);
    let mut client = node.client();
    let found = overlapping(&node, "the fill", 4, || {
        client.asks("FT.CREATE i PREFIX 1 d SCHEMA text TAG", "OK");
        client.run("FT.SEARCH i * LIMIT 0 0 TIMEOUT 0")
    });
    assert_eq!(found, Reply::Array(vec![Reply::Int(KEYS as i64)]));
}

#[test]
fn a_warm_node_says_when_its_disk_cannot_meet_the_recovery_target() {
    let (_shared, temp) = (
        shared(),
        tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
    );
    let mut node = delayable(Node::new(temp.path(), "node0", "redb"));
    node.start();
    let (mut client, value) = (node.client(), "x".repeat(3000));
    let mut write = || {
        (0..KEYS).for_each(|n| client.say(&format!("SET k{n} {value}")));
        (0..KEYS).for_each(|_| client.hears("OK"));
    };
    let warns = || {
        kvd_tests::done(&["status", "--addr", &node.addr()])
            .contains("cannot meet --recovery-target")
    };
    write();
    assert!(!warns());
    delay(&node, "read", Duration::from_millis(500), "NODE");
    until("the disk is measured", || {
        node.info_number("backend_uncached_read_usec") >= 500_000
    });
    until("the status warns", || {
        write();
        warns()
    });
}
