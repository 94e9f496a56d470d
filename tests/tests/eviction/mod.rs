//! Eviction on real nodes: what goes, what stays, and the guards against mistaken settings.

mod effects;
mod guards;
mod members;
mod tools;

use std::ops::Range;
use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, request, until};

const LRU: &str = "--maxmemory-policy=allkeys-lru";
const PREFIXES: &str = "--cache-prefixes=cache:";

/// It holds about 950 of the values that [`fill`] writes.
const LIMIT: &str = "--max-cache-bytes=1mb";
const LIMIT_BYTES: u64 = 1 << 20;

fn started(root: &Path, flags: &[&str]) -> Node {
    std::fs::create_dir_all(root).unwrap();
    let mut node = Node::new(root, "kvd", "redb").with(flags);
    node.start();
    node
}

fn restart(node: &mut Node, flags: &[&str]) {
    node.kill();
    node.set_flags(flags);
    node.start();
}

/// Sets the keys `prefix` and a number to a kilobyte, with `options`.
fn fill(client: &mut Client, prefix: &str, numbers: Range<usize>, options: &[&str]) {
    let value = "x".repeat(1024);
    let keys: Vec<_> = numbers.map(|number| format!("{prefix}{number}")).collect();
    for keys in keys.chunks(20) {
        let set = |key: &String| request(&[&["SET", key, &value], options].concat());
        let pipeline: Vec<u8> = keys.iter().flat_map(set).collect();
        client.send_raw(&pipeline).unwrap();
        for _ in keys {
            assert_eq!(client.receive().unwrap(), Reply::Ok);
        }
    }
}

/// How many of those keys exist. That is no use of them.
fn existing(client: &mut Client, prefix: &str, numbers: Range<usize>) -> usize {
    let keys = numbers.map(|number| format!("{prefix}{number}"));
    let args: Vec<_> = ["EXISTS".to_owned()].into_iter().chain(keys).collect();
    match client.call(&args) {
        Reply::Int(count) => count as usize,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn await_state(node: &Node, state: &str) {
    until(&format!("eviction is {state}"), || {
        node.info("eviction_state").as_deref() == Some(state)
    });
}

/// Waits until `node` evicts nothing for this `reason`, and checks that its status says so.
#[track_caller]
fn await_hold(node: &Node, reason: &str) {
    until(&format!("eviction is held for '{reason}'"), || {
        let status = format!("{:?}", node.client().call(&["RAFT.STATUS"]));
        node.info("eviction_reason")
            .is_some_and(|given| given.contains(reason))
            && status.contains("Degraded: no key is evicted")
    });
    assert_eq!(node.info("eviction_state").unwrap(), "held");
    assert_eq!(node.info("maxmemory_policy").unwrap(), "noeviction");
}

/// Waits until the use is within `limit_bytes`, and checks that little more was evicted.
#[track_caller]
fn await_full(node: &Node, limit_bytes: u64) {
    let mut used_bytes = u64::MAX;
    until("the use is within the limit", || {
        let used = node.info("used_memory_dataset");
        used_bytes = used.map_or(u64::MAX, |used| used.parse().unwrap());
        used_bytes <= limit_bytes
    });
    assert!(used_bytes > limit_bytes / 100 * 97, "{used_bytes}");
}
