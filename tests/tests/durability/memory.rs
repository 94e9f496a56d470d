//! The memory budget, and the checkpoints that it and the log's size cause.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Node, pause, request, shared, until};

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
fn a_log_of_new_data_waits_for_a_checkpoint_and_is_then_purged() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--maxmemory", "2gb", "--recovery-target", "600"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    node.start();
    let mut keys = 0..;
    until("the log is twice the default of --max-log-bytes", || {
        let set = |n| vec!["SET".into(), format!("key:{n}"), "x".repeat(1 << 20)];
        pipeline(&node, keys.by_ref().take(5).map(set));
        node.info_number("raft_log_bytes") > 128 << 20
    });
    until("the log is purged", || {
        node.info_number("raft_log_bytes") < 64 << 20
    });
    until("nothing is left to replay", || {
        node.info_number("backend_replay_estimate_ms") == 0
    });
}

#[test]
fn a_large_backlog_is_flushed_when_writes_pause() {
    let _shared = shared();
    for engine in ["redb", "memory"] {
        let temp = tempfile::tempdir().unwrap();
        // The writes come near neither of these limits.
        let flags = ["--maxmemory", "1gb", "--recovery-target", "600"];
        let mut node = Node::new(temp.path(), engine, engine).with(&flags);
        node.start();
        fill(&node, 60_000, 1);
        until(&format!("a pause causes a flush to {engine}"), || {
            node.info_number("backend_waiting_changes") == 0
        });
    }
}

/// A wake-up is a voluntary context switch of any thread. The bound leaves room for a busy machine.
#[test]
fn a_sole_member_without_clients_rarely_wakes_up() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let threads = format!("/proc/{}/task", node.pid().unwrap());
    let wake_ups = || -> u64 {
        let threads = std::fs::read_dir(&threads).unwrap().flatten();
        let counts = threads.filter_map(|thread| {
            let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
            let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
            rest.split_whitespace().next()?.parse::<u64>().ok()
        });
        counts.sum()
    };
    until("it wakes up fewer than 100 times a second", || {
        let before = wake_ups();
        pause("counting", Duration::from_secs(2));
        wake_ups()
            .checked_sub(before)
            .is_some_and(|count| count < 200)
    });
}
