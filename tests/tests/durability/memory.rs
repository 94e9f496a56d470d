//! The memory budget, and the checkpoints that it and the log's size cause.

use std::time::{Duration, Instant};

use kvd::resp::Reply;
use kvd_tests::{Node, request, shared, until};

/// Sends the commands in pipelines of 500, and expects no error.
pub(super) fn pipeline(node: &Node, commands: impl Iterator<Item = Vec<String>>) {
    let (mut client, commands) = (node.client(), commands.collect::<Vec<_>>());
    for chunk in commands.chunks(500) {
        let bytes: Vec<u8> = chunk.iter().flat_map(|args| request(args)).collect();
        client.send_raw(&bytes).unwrap();
        for _ in chunk {
            let reply = client.receive().unwrap();
            assert!(!reply.is_error(), "{reply:?}");
        }
    }
}

fn fill(node: &Node, keys: usize, value_bytes: usize) {
    let set = |n| vec!["SET".into(), format!("key:{n}"), "x".repeat(value_bytes)];
    pipeline(node, (0..keys).map(set));
}

fn parameter(node: &Node, name: &str) -> Reply {
    match node.client().call(&["CONFIG", "GET", name]) {
        Reply::Array(mut pair) => pair.remove(1),
        Reply::Map(mut pairs) => pairs.remove(0).1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn config_set_changes_the_budget_and_loses_no_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--maxmemory", "64mb"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    node.start();
    assert_eq!(node.info_number("backend_option_cache_size"), 8 << 20);
    assert!(node.info_number("backend_table_bytes") < 1 << 20);
    fill(&node, 10_000, 1000);
    assert!(node.info_number("backend_table_bytes") > 10 << 20);

    let mut client = node.client();
    let reply = client.call(&["CONFIG", "SET", "maxmemory", "16mb"]);
    assert_eq!(reply, Reply::Ok);
    assert_eq!(parameter(&node, "maxmemory"), Reply::bulk("16777216"));
    assert_eq!(node.info_number("memory_budget"), 16 << 20);
    // The usual alert compares `used_memory` with this field, unless it is 0.
    assert_eq!(node.info_number("maxmemory"), 0);
    let reply = client.call(&["CONFIG", "SET", "report-maxmemory", "yes"]);
    assert_eq!(reply, Reply::Ok);
    assert_eq!(node.info_number("maxmemory"), 16 << 20);
    // The engine's cache and the process have the rest.
    until("the table has shrunk", || {
        node.info_number("backend_table_bytes") <= 4 << 20
    });
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(10_000));
    let exists = |n| vec!["EXISTS".into(), format!("key:{n}")];
    pipeline(&node, (0..10_000).map(exists));
    assert_eq!(node.info_number("keyspace_misses"), 0);
    assert!(node.info_number("backend_table_bytes") <= 5 << 20);

    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "0"]), Reply::Ok);
    let default = node.info_number("backend_memory_budget_bytes");
    assert_eq!(node.info_number("maxmemory"), default);
    assert!((1..=node.info_number("total_system_memory") / 4).contains(&default));
    for (name, value) in [("maxmemory", "much"), ("recovery-target", "0")] {
        assert!(client.call(&["CONFIG", "SET", name, value]).is_error());
    }
}

/// A counter that reached the engine without the rest of its state would be incremented twice.
#[test]
fn counters_are_exact_after_crashes_between_checkpoints() {
    const KEYS: usize = 2000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for engine in ["redb", "fjall", "sled"] {
        let mut node = Node::new(temp.path(), engine, engine);
        // The last start replays under a smaller budget than that of the writes.
        for (round, budget) in [(1, "1mb"), (2, "1mb"), (3, "1gb"), (4, "1mb")] {
            node.set_env("KVD_MAXMEMORY", Some(budget));
            node.start();
            let incr = |n| vec!["INCR".into(), format!("counter:{n}")];
            pipeline(&node, (0..KEYS).map(incr));
            if budget == "1mb" {
                assert!(node.info_number("backend_waiting_changes") < 1500);
            }
            let mut mget = vec!["MGET".to_owned()];
            mget.extend((0..KEYS).map(|n| format!("counter:{n}")));
            let expected = vec![Reply::bulk(round.to_string()); KEYS];
            assert_eq!(node.client().call(&mget), Reply::Array(expected));
            assert_eq!(node.client().call(&["DBSIZE"]), Reply::Int(KEYS as i64));
            node.kill();
        }
    }
}

#[test]
fn a_log_of_the_default_size_waits_for_a_checkpoint_and_is_then_purged() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").with(&["--recovery-target", "600"]);
    node.start();
    until("the log is twice the size that starts a purge", || {
        // With this many changes, a short pause causes no checkpoint.
        if node.info_number("backend_waiting_changes") < 20_000 {
            fill(&node, 20_000, 1);
        }
        fill(&node, 5, 1 << 20);
        node.info_number("raft_log_bytes") > 128 << 20
    });
    until("the log is purged", || {
        node.info_number("raft_log_bytes") < 64 << 20
    });
    until("nothing is left to replay", || {
        node.info_number("backend_replay_estimate_ms") == 0
    });
}

/// A node also flushes at intervals, but never this soon after its start.
const FIRST_PERIODIC_FLUSH: Duration = Duration::from_secs(15);

/// Whether a new node is seen to flush a large backlog while only a pause can be the cause.
fn flushes_in_a_pause(engine: &str) -> bool {
    let temp = tempfile::tempdir().unwrap();
    // The writes come near neither of these limits.
    let flags = ["--maxmemory", "1gb", "--recovery-target", "600"];
    let mut node = Node::new(temp.path(), engine, engine).with(&flags);
    let before_start = Instant::now();
    node.start();
    // A flush that the idle node has just begun may still take the first write.
    for round in 0..3 {
        let mut mset = vec!["MSET".to_owned()];
        mset.extend((0..20_000).flat_map(|n| [format!("key:{round}:{n}"), "x".to_owned()]));
        assert_eq!(node.client().call(&mset), Reply::Ok);
    }
    let waiting_changes = || node.info_number("backend_waiting_changes");
    if waiting_changes() < 20_000 {
        return false;
    }
    let is_early = || before_start.elapsed() < FIRST_PERIODIC_FLUSH;
    until(
        "the changes are flushed, or a periodic flush is due",
        || waiting_changes() == 0 || !is_early(),
    );
    is_early()
}

#[test]
fn a_large_backlog_is_flushed_when_writes_pause() {
    let _shared = shared();
    for engine in ["redb", "memory"] {
        // A late flush shows nothing, so a busy machine gets another node.
        until(&format!("a pause causes a flush to {engine}"), || {
            flushes_in_a_pause(engine)
        });
    }
}
