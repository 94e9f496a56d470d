//! A mistaken setting does not empty a database, and an operator can override each guard.

use kvd::resp::Reply;
use kvd_tests::{Node, assert_error, shared, words};

use super::{
    LIMIT, LIMIT_BYTES, LRU, PREFIXES, await_full, await_hold, await_state, existing, fill,
    restart, started,
};
use crate::dialogue::Dialogue as _;

const CONFIRM: &str = "CONFIG SET confirm-eviction yes";

fn config_set(node: &Node, pairs: &str) -> Reply {
    node.client().call(&words(&format!("CONFIG SET {pairs}")))
}

#[test]
fn a_policy_or_a_limit_alone_evicts_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for (name, flag) in [("a", LRU), ("b", LIMIT), ("c", "--maxmemory=1mb")] {
        let mut node = Node::new(temp.path(), name, "redb").with(&[flag]);
        node.start();
        let mut client = node.client();
        fill(&mut client, "k", 0..2000, &[]);
        assert_eq!(node.info("eviction_state").unwrap(), "off");
        assert_eq!(node.info_number("maxmemory"), 0);
        client.asks(
            "DBSIZE; CONFIG GET maxmemory-policy",
            "2000; [maxmemory-policy noeviction]",
        );
    }
}

#[test]
fn config_set_lowers_the_limit_by_half_at_most_unless_it_is_confirmed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &[]);
    let mut client = node.client();
    fill(&mut client, "k", 0..6000, &[]);
    let too_low = config_set(&node, "maxmemory-policy allkeys-lru max-cache-bytes 3mb");
    assert_error(too_low, "confirm-eviction yes");
    assert_eq!(node.info("eviction_state").unwrap(), "off");

    client.asks(
        "CONFIG SET maxmemory-policy allkeys-lru max-cache-bytes 5mb",
        "OK",
    );
    await_full(&node, 5 << 20);
    client.asks("CONFIG SET max-cache-bytes 3mb", "OK");
    await_full(&node, 3 << 20);
    assert_error(config_set(&node, "max-cache-bytes 1mb"), "twice");
    client.asks("CONFIG SET max-cache-bytes 1mb confirm-eviction yes", "OK");
    await_full(&node, LIMIT_BYTES);
    assert_eq!(existing(&mut client, "k", 5500..6000), 500);

    // The guard applies again after eviction was off.
    client.asks("CONFIG SET maxmemory-policy noeviction", "OK");
    fill(&mut client, "more", 0..3000, &[]);
    let again = config_set(&node, "maxmemory-policy allkeys-lru");
    assert_error(again, "twice");
}

#[test]
fn a_budget_does_not_wake_a_dormant_policy_if_that_would_evict_at_once() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &["--maxmemory-policy=volatile-lru"]);
    let mut client = node.client();
    fill(&mut client, "k", 0..3000, &["EX", "3600"]);
    let reason = node.info("eviction_reason").unwrap();
    assert!(reason.contains("volatile-lru evicts nothing"), "{reason}");
    assert_error(config_set(&node, "maxmemory 3mb"), "at once");
    client.asks("CONFIG SET maxmemory 4mb", "OK");
    await_state(&node, "on");
    client.asks("DBSIZE", "3000");

    // Nor does it take the place of a limit that is removed.
    client.asks("CONFIG SET max-cache-bytes 4mb maxmemory 3mb", "OK");
    assert_error(config_set(&node, "max-cache-bytes 0"), "at once");
}

#[test]
fn the_prefixes_of_a_held_start_are_remembered() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = started(temp.path(), &[]);
    fill(&mut node.client(), "job:", 0..1000, &[]);
    fill(&mut node.client(), "cache:", 0..3000, &[]);
    restart(&mut node, &[LRU, LIMIT, PREFIXES]);
    await_hold(&node, "twice");
    restart(&mut node, &[LRU, "--max-cache-bytes=3mb"]);
    await_hold(&node, "cache-prefixes");
    node.client().asks("DBSIZE", "4000");
}

#[test]
fn a_change_of_the_policy_counts_the_keys_again() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let volatile = "--maxmemory-policy=volatile-lru";
    let mut node = started(temp.path(), &[volatile, LIMIT]);
    fill(&mut node.client(), "k", 0..3000, &[]);
    let wider = config_set(&node, "maxmemory-policy allkeys-lru");
    assert_error(wider, "twice");

    restart(&mut node, &[LRU, LIMIT]);
    await_hold(&node, "twice");
    node.client().asks("DBSIZE", "3000");
    node.client().asks(CONFIRM, "OK");
    await_full(&node, LIMIT_BYTES);
    // The confirmed rule needs no other.
    restart(&mut node, &[LRU, LIMIT]);
    await_state(&node, "on");
}

#[test]
fn a_start_with_missing_or_wider_prefixes_evicts_nothing_until_it_is_confirmed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = started(temp.path(), &[LRU, LIMIT, PREFIXES]);
    fill(&mut node.client(), "job:", 0..600, &[]);
    fill(&mut node.client(), "cache:", 0..600, &[]);
    for prefixes in ["", "cache:,job:"] {
        let wider = node
            .client()
            .call(&["CONFIG", "SET", "cache-prefixes", prefixes]);
        assert_error(wider, "wider");
    }
    // Nor does a start without eviction forget them.
    restart(&mut node, &[]);
    for flags in [&[LRU, LIMIT, "--cache-prefixes=c,j"][..], &[LRU, LIMIT]] {
        restart(&mut node, flags);
        await_hold(&node, "cache-prefixes");
        node.client()
            .asks("CONFIG SET max-cache-bytes 1100kb", "OK");
        await_hold(&node, "cache-prefixes");
        node.client().asks("DBSIZE", "1200");
    }
    node.client().asks(CONFIRM, "OK");
    await_full(&node, 1100 << 10);
    assert!(existing(&mut node.client(), "job:", 0..600) < 600);
}

#[test]
fn a_variable_that_earlier_versions_ignored_does_not_begin_to_evict_existing_keys() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let with_variable = |name| {
        Node::new(temp.path(), name, "redb")
            .with(&["--maxmemory=2mb"])
            .env("KVD_MAXMEMORY_POLICY", "allkeys-lru")
    };
    let mut new = with_variable("new");
    new.start();
    await_state(&new, "on");
    restart(&mut new, &["--maxmemory=2mb"]);
    await_state(&new, "on");

    let mut old = with_variable("old").with(&["--max-feature-level=13"]);
    old.start();
    fill(&mut old.client(), "k", 0..2500, &[]);
    await_hold(&old, "feature level");
    restart(&mut old, &["--maxmemory=2mb"]);
    await_hold(&old, "KVD_MAXMEMORY_POLICY");
    assert_error(config_set(&old, "maxmemory 1900kb"), "KVD_MAXMEMORY_POLICY");
    let mut joined = with_variable("joined").with(&["--join", &old.raft_addr()]);
    joined.start();
    await_hold(&joined, "KVD_MAXMEMORY_POLICY");
    old.client().asks("DBSIZE", "2500");
    old.client().asks(CONFIRM, "OK");
    await_full(&old, 2 << 20);
}
