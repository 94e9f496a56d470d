//! A node whose checkpoints are stored as deltas: its tools, its disk and its feature level.

use kvd::resp::Reply;
use kvd_tests::{Node, done, shared, text, until};

use super::disk::{fill, on_volume};
use super::memory::pipeline;

const KEYS: usize = 2000;

fn checkpoint(node: &Node) {
    until("the state is durable", || {
        node.info_number("backend_durable_behind") == 0
    });
}

fn for_keys(node: &Node, step: usize, name: &str, rest: &[&str]) {
    let command = |n| {
        let head = [name.to_owned(), format!("key:{n}")].into_iter();
        head.chain(rest.iter().map(|arg| (*arg).to_owned()))
            .collect()
    };
    pipeline(node, (0..KEYS).step_by(step).map(command));
}

/// Starts the node, and waits until a flush would become a delta.
fn start(node: &mut Node) {
    node.start();
    assert_eq!(node.client().call(&["SET", "first", "1"]), Reply::Ok);
    checkpoint(node);
}

/// Repeats `write` until a checkpoint has left a delta. An idle node merges it after some seconds.
fn leave_delta(node: &Node, write: impl Fn()) {
    until("a checkpoint leaves a delta", || {
        write();
        checkpoint(node);
        node.info_number("backend_deltas") > 0
    });
}

#[test]
fn every_tool_and_a_smaller_budget_see_the_changes_in_deltas() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--backend-opt", "delta_changes=100"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    start(&mut node);
    for_keys(&node, 1, "SET", &["old"]);
    assert_eq!(node.client().call(&["COMPACT"]), Reply::Ok);
    assert_eq!(node.info_number("backend_deltas"), 0);
    leave_delta(&node, || {
        for_keys(&node, 2, "SET", &["new", "EX", "100000"]);
        for_keys(&node, 3, "DEL", &[]);
    });
    let (digest, keys) = (node.digest(), node.client().call(&["DBSIZE"]));
    assert_eq!(keys, Reply::Int((KEYS - KEYS.div_ceil(3) + 1) as i64));
    node.kill();

    let dir = text(&node.dir).to_owned();
    assert!(done(&["data", "verify", &dir]).contains(&digest));
    let backup = temp.path().join("backup");
    done(&["snapshot", "save", text(&backup), "--from", &dir]);
    let restored = Node::new(temp.path(), "restored", "fjall");
    let (backup, to) = (text(&backup), text(&restored.dir));
    done(&["snapshot", "restore", backup, to, "--backend", "fjall"]);
    let migrated = Node::new(temp.path(), "migrated", "sled");
    let migrate = ["backend", "migrate", "--from", &dir, "--backend", "sled"];
    done(&[&migrate[..], &["--to", text(&migrated.dir)]].concat());
    for other in [to, text(&migrated.dir)] {
        assert!(done(&["data", "verify", other]).contains(&digest));
    }

    // An engine that asks for no more deltas still has the old ones read, and merged.
    let flags = ["--maxmemory", "1mb", "--backend-opt", "delta_changes=0"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    node.start();
    assert_eq!(node.digest(), digest);
    until("the deltas are merged", || {
        node.info_number("backend_deltas") == 0
    });
    assert_eq!(node.digest(), digest);
    assert_eq!(node.client().call(&["DBSIZE"]), keys);
}

#[test]
fn flushed_keys_leave_the_deltas_and_an_idle_node_merges_the_rest() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--backend-opt", "delta_changes=500"];
    let mut node = Node::new(temp.path(), "node0", "redb").with(&flags);
    start(&mut node);
    leave_delta(&node, || {
        let mut mset = vec!["MSET".to_owned()];
        mset.extend((0..KEYS).flat_map(|n| [format!("key:{n}"), "x".to_owned()]));
        assert_eq!(node.client().call(&mset), Reply::Ok);
    });
    assert_eq!(node.client().call(&["FLUSHALL"]), Reply::Ok);
    until("the engine is nearly empty", || {
        node.info_number("backend_deltas") == 0 && node.info_number("kvd_keys") < 100
    });
}

#[test]
fn a_cluster_that_can_be_rolled_back_writes_no_delta() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = Node::new(temp.path(), "node0", "redb").with_deltas();
    let mut node = node.with(&["--max-feature-level", "9"]);
    // It would end at its first delta.
    node.set_env("FAILPOINTS", Some("delta_write_before=return"));
    start(&mut node);
    for value in ["1", "2"] {
        for_keys(&node, 1, "SET", &[value]);
        checkpoint(&node);
    }
    assert!(node.info_number("kvd_keys") >= KEYS as u64);
}

#[test]
fn a_disk_that_fills_up_under_deltas_refuses_growth_and_takes_deletions() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = on_volume(temp.path(), "node0", 96 << 20);
    let mut node = node.with(&["--backend-opt", "delta_changes=100"]);
    start(&mut node);
    leave_delta(&node, || for_keys(&node, 1, "SET", &[&"x".repeat(500)]));
    let filler = temp.path().join("filler");
    fill(&filler);
    let mut client = node.client();
    until("writes are refused", || {
        client.call(&["SET", "first", "2"]).is_error()
    });
    for_keys(&node, 2, "DEL", &[]);
    checkpoint(&node);
    until("the deltas are merged", || {
        node.info_number("backend_deltas") == 0
    });
    node.kill();
    node.start();
    let left = Reply::Int(KEYS as i64 / 2 + 1);
    assert_eq!(node.client().call(&["DBSIZE"]), left);
}
