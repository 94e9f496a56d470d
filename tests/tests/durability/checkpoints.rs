//! Members take turns to checkpoint, and report an engine that slows their writes down.

use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::{Node, done, join, leader, shared, until};
use serde_json::Value;

/// More keys than a member flushes without a turn.
const KEYS: usize = 20_000;

/// Writes [`KEYS`] keys in one entry, and waits until `nodes` have made it durable.
fn write_and_checkpoint(writer: &Node, nodes: &[&Node]) {
    let pairs = (0..KEYS).flat_map(|key| [key.to_string(), "value".to_owned()]);
    let request: Vec<String> = ["MSET".to_owned()].into_iter().chain(pairs).collect();
    assert_eq!(writer.client().call(&request), Reply::Ok);
    await_checkpoints(writer, nodes);
}

fn await_checkpoints(writer: &Node, nodes: &[&Node]) {
    let index = writer.info_number("raft_applied_index");
    until("the members have a checkpoint", || {
        (nodes.iter()).all(|node| node.info_number("backend_durable_index") >= index)
    });
}

/// The log lines about checkpoints of that many keys, in the order of their time.
fn large_checkpoints(nodes: &[Node]) -> Vec<String> {
    let logs: String = nodes.iter().map(Node::log).collect();
    let is_large = |line: &&str| {
        let keys = line.split_once(" keys=").map(|(_, keys)| keys.parse());
        line.contains("checkpoint ") && keys.is_some_and(|keys| keys.unwrap_or(0) >= KEYS)
    };
    let mut lines: Vec<String> = logs.lines().filter(is_large).map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

#[test]
fn members_checkpoint_in_turn_and_pass_over_one_that_hangs() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let flags = ["--log-level=debug"];
    let mut nodes =
        ["node0", "node1", "node2"].map(|name| Node::new(temp.path(), name, "redb").with(&flags));
    join(&mut nodes);
    let first = leader(&nodes);
    let [writer, second, third] = [0, 1, 2].map(|n| &nodes[(first + n) % 3]);
    await_checkpoints(writer, &[writer, second, third]);
    write_and_checkpoint(writer, &[writer, second, third]);
    let events = large_checkpoints(&nodes);
    assert!(events.len() >= 3, "{events:#?}");
    let mut starts = events.iter().step_by(2);
    assert!(starts.all(|line| line.contains("started")), "{events:#?}");
    third.pause();
    write_and_checkpoint(writer, &[writer, second]);
}

#[test]
fn throttled_writes_are_reported_with_their_remedy() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = Node::new(temp.path(), "node0", "redb").with(&["--maxmemory=8mb"]);
    let (mut node, port) = listening(node, "127.0.0.1");
    node.start();
    let status = || done(&["status", "--addr", &node.addr()]);
    let info = |field| node.info(field).unwrap();
    assert_eq!(info("backend_throttled_share"), "0.0000");
    assert!(!status().contains("throttled"));
    let (mut client, mut key) = (node.client(), 0);
    // A copy is applied at once, and two fill the budget for unflushed changes.
    assert_eq!(client.call(&["SET", "0", &"x".repeat(1 << 20)]), Reply::Ok);
    until("writes have waited", || {
        for _ in 0..4 {
            key += 1;
            assert_eq!(client.call(&["COPY", "0", &key.to_string()]), Reply::Int(1));
        }
        info("backend_throttled_seconds") != "0.000" && info("backend_throttled_share") != "0.0000"
    });
    assert_eq!(info("backend_throttle_limit"), "memory");
    // On a busy machine the copies' reads count as slow for a while, which has another remedy.
    until("the checkpoint is done and reads are quick", || {
        info("backend_durable_behind") == "0" && info("backend_slow_reads") == "0"
    });
    let remedy = info("backend_throttle_remedy");
    assert!(remedy.contains("--maxmemory"), "{remedy}");
    let text = status();
    assert!(text.starts_with("Healthy"), "{text}");
    assert!(text.contains("node0 throttled writes") && text.contains(&remedy));
    let json: Value = serde_json::from_str(&get(port, "/v1/status").body).unwrap();
    assert!(json["members"][0]["throttling"]["share"].as_f64() > Some(0.0));
    let metrics = get(port, "/metrics").body;
    assert!(metrics.contains(&remedy), "{metrics}");
    let total = |line: &str| {
        let seconds = line.strip_prefix("kvd_write_throttled_seconds_total ")?;
        seconds.parse::<f64>().ok()
    };
    assert!(metrics.lines().find_map(total) > Some(0.0), "{metrics}");
}
