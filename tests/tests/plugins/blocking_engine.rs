//! An engine whose reads wait for its writes, and which tells kvd nothing about that.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, assert_says, done, shared, text, until};

use super::plugin_kit::engine_from;

fn library() -> &'static str {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    text(BUILT.get_or_init(|| engine_from("locking", "tests/engines/one_lock.rs")))
}

fn started(root: &Path) -> Node {
    let gate = format!("gate={}", text(&root.join("gate")));
    let flags = ["--backend-opt", &gate];
    let mut node = Node::new(root, "node", library()).with(&flags);
    node.start();
    node
}

fn set_hundred_keys(client: &mut Client, batch: usize) {
    let pairs: String = (0..100).map(|n| format!(" key:{batch}:{n} v")).collect();
    assert_eq!(client.run(&format!("MSET{pairs}")), Reply::Ok);
}

#[test]
fn cached_keys_are_read_while_a_write_blocks_the_engine() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path());
    let mut client = node.client();
    assert_eq!(client.run("SET a 1"), Reply::Ok);
    assert_eq!(client.run("HSET h f 2"), Reply::Int(1));
    let reads = [
        "GET a",
        "MGET a absent",
        "HGETALL h",
        "TTL a",
        "WATCH a",
        "MULTI",
        "GET a",
        "EXEC",
    ];
    let replies = reads.map(|line| client.run(line));
    assert_eq!(replies[0], Reply::bulk("1"));

    let gate = temp.path().join("gate");
    fs::write(&gate, "").unwrap();
    let mut writer = node.client();
    let mut scanners: Vec<_> = (0..8).map(|_| node.client()).collect();
    std::thread::scope(|scope| {
        scope.spawn(|| (0..20).for_each(|batch| set_hundred_keys(&mut writer, batch)));
        until("a write has reached the gate", || {
            gate.with_extension("reached").exists()
        });
        // These need the engine, and must not take the I/O threads with them.
        for scanner in &mut scanners {
            scanner.send(&["KEYS", "a"]).unwrap();
        }
        assert_eq!(reads.map(|line| client.run(line)), replies);
        assert!(matches!(client.run("INFO backend"), Reply::Bulk(_)));
        fs::remove_file(&gate).unwrap();
    });
    for scanner in &mut scanners {
        assert_eq!(
            scanner.receive().unwrap(),
            Reply::Array(vec![Reply::bulk("a")])
        );
    }
}

#[test]
fn a_bulk_load_reaches_the_engine_in_short_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path());
    let mut client = node.client();
    for batch in 0..200 {
        set_hundred_keys(&mut client, batch);
    }
    until("the engine has most keys", || {
        node.info_number("backend_changes_written") > 15_000
            && node.info_number("locking_largest_batch") > 0
    });
    let largest = node.info_number("locking_largest_batch");
    assert!(largest < 5000, "{largest}");
    assert_eq!(client.run("DBSIZE"), Reply::Int(20_000));
}

#[test]
fn plugin_check_finds_that_reads_wait() {
    let _shared = shared();
    let said = done(&["plugin", "check", library(), "--quick", "--crash", "0"]);
    assert_says(&said, &["reads wait for writes", "keeps the contract"]);
    assert!(!said.contains("kvd.reads.concurrent"), "{said}");
}
