//! Short writes to long documents, which apply spreads over several entries.

use std::thread;

use kvd_tests::shards::start;
use kvd_tests::{Client, Node, assert_equal_replicas, cluster, leader, shared};

use crate::dialogue::{Dialogue as _, shown};

/// Three writes to the document are as much indexing work as one entry may do.
const WRITES_PER_ENTRY: u64 = 3;

fn create_long_document(client: &mut Client) {
    let document = format!(r#"{{"n":0,"pad":"{}"}}"#, "x".repeat(1_650_000));
    client.send(&["JSON.SET", "d:1", "$", &document]).unwrap();
    client.hears("OK");
    client.asks("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC", "OK");
}

fn assert_count(nodes: &[Node], count: u64) {
    let query = format!("FT.SEARCH i @n:[{count},{count}] NOCONTENT; DEBUG CHECK-INDEX i");
    for node in nodes {
        node.client().asks(&query, "[1 d:1]; OK");
    }
    assert_equal_replicas(nodes);
}

#[test]
fn a_pipeline_takes_several_entries_and_keeps_its_order() {
    const WRITES: u64 = 4 * WRITES_PER_ENTRY;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 3]);
    let (first, mut count) = (leader(&nodes), 0);
    create_long_document(&mut nodes[first].client());
    assert_count(&nodes, 0);
    let script = r#"EVAL "return redis.call('JSON.NUMINCRBY', KEYS[1], '.n', 1)" 1 d:1"#;
    let plain = "JSON.NUMINCRBY d:1 .n 1";
    for (node, write) in [(first, plain), ((first + 1) % 3, plain), (first, script)] {
        let (mut requests, mut replies) = (Vec::new(), Vec::new());
        for _ in 0..WRITES {
            count += 1;
            requests.push(format!("{write}; INCR c; GET c; NOSUCH"));
            replies.push(format!("{count}; {count}; {count}; -ERR"));
        }
        let before = nodes[first].info_number("raft_proposed_entries");
        (nodes[node].client()).asks(&requests.join("; "), &replies.join("; "));
        let entries = nodes[first].info_number("raft_proposed_entries") - before;
        assert!(entries >= WRITES / WRITES_PER_ENTRY, "{entries}: {write}");
    }
    assert_count(&nodes, count);
}

/// Until it applies an entry, a member that has just started does not know that it has no index.
#[test]
fn the_first_write_after_a_start_needs_no_feature_level_10() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = start(temp.path(), 0, 3, &["--max-feature-level=9"]);
    let follower = (leader(&nodes) + 1) % 3;
    for count in ["1", "2"] {
        assert_equal_replicas(&nodes);
        assert_eq!(nodes[follower].terminate(), Some(0));
        nodes[follower].start();
        nodes[follower].client().asks("INCR n", count);
    }
}

#[test]
fn transactions_of_many_clients_all_advance_and_each_runs_once() {
    const CLIENTS: u64 = 9;
    const ROUNDS: u64 = 2;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = cluster(temp.path(), &["redb"; 3]);
    create_long_document(&mut nodes[0].client());
    assert_count(&nodes, 0);
    let transact = |mut client: Client| {
        for _ in 0..ROUNDS {
            client.asks("WATCH other; MULTI", "OK; OK");
            for _ in 0..WRITES_PER_ENTRY {
                client.asks("JSON.NUMINCRBY d:1 .n 1; INCR c", "QUEUED; QUEUED");
            }
            let replies = shown(&client.call(&["EXEC"]));
            let first = replies[1..].split(' ').next().unwrap();
            let first: u64 = first.parse().expect(&replies);
            let counts = (first..first + WRITES_PER_ENTRY).map(|n| format!("{n} {n}"));
            assert_eq!(replies, format!("[{}]", Vec::from_iter(counts).join(" ")));
        }
    };
    let leader = &nodes[leader(&nodes)];
    let before = leader.info_number("raft_proposed_entries");
    thread::scope(|scope| {
        for node in nodes.iter().cycle().take(CLIENTS as usize) {
            let client = node.client();
            scope.spawn(|| transact(client));
        }
    });
    assert!(leader.info_number("raft_proposed_entries") - before >= CLIENTS * ROUNDS);
    assert_count(&nodes, CLIENTS * ROUNDS * WRITES_PER_ENTRY);
}
