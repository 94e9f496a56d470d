//! Eviction beside the archive, imports and shards.

use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::{Node, assert_error, done, shards, shared, text, until, words};

use super::{
    LIMIT, LIMIT_BYTES, LRU, PREFIXES, await_full, await_hold, await_state, existing, fill,
    restart, started,
};
use crate::dialogue::Dialogue as _;
use crate::operations::archive::{archived, archiving, restored};

#[test]
fn a_restore_repeats_the_evictions_and_keeps_the_prefixes_and_the_order_of_the_keys() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = archiving(temp.path(), "kvd", &[LRU, LIMIT, PREFIXES]);
    node.start();
    node.client().asks("SET job 1", "OK");
    archived(&node);
    fill(&mut node.client(), "cache:", 0..3000, &[]);
    await_full(&node, LIMIT_BYTES);
    archived(&node);
    let archive = temp.path().join("archive");
    let found = done(&["archive", "find", text(&archive), "--key=cache:0"]);
    let commands: Vec<_> = found
        .lines()
        .skip(2)
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .collect();
    assert!(
        matches!(&commands[..], [set, evict] if set[3] == "SET" && evict[3] == "EVICT"),
        "{found}"
    );
    let mut copy = restored(temp.path(), "fjall", &[]);
    restart(&mut copy, &[LRU, LIMIT]);
    await_hold(&copy, "cache-prefixes");
    restart(&mut copy, &[LRU, LIMIT, PREFIXES]);
    // The digest includes the rule in force.
    await_state(&copy, "on");
    assert_eq!(copy.digest(), node.digest());

    fill(&mut copy.client(), "cache:", 3000..3700, &[]);
    await_full(&copy, LIMIT_BYTES);
    assert_eq!(existing(&mut copy.client(), "cache:", 3000..3700), 700);
}

#[test]
fn an_import_above_the_limit_is_verified_whole_and_waits_for_a_confirmation() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let source = started(&temp.path().join("source"), &[]);
    fill(&mut source.client(), "k", 0..1500, &[]);
    let file = temp.path().join("dump.rdb");
    done(&["export", "--addr", &source.addr(), text(&file)]);

    let node = started(temp.path(), &[LRU, LIMIT]);
    Importer::start(&node, &[text(&file), "--verify"]).ends(0);
    await_hold(&node, "import");
    node.client()
        .asks("DBSIZE; CONFIG SET confirm-eviction yes", "1500; OK");
    await_full(&node, LIMIT_BYTES);
}

#[test]
fn a_full_cache_goes_on_evicting_after_an_import_that_has_failed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &[LRU, LIMIT]);
    let mut client = node.client();
    fill(&mut client, "k", 0..1500, &[]);
    await_full(&node, LIMIT_BYTES);
    // The import begins before the excess of this write is evicted.
    let write = format!("SET last {}", "x".repeat(20_000));
    client.asks(
        &format!("{write}; IMPORT BEGIN token 1 source REPLACE"),
        "OK; OK",
    );
    await_state(&node, "paused");
    client.asks("IMPORT STAGE token 1; IMPORT END token FAILED", "OK; OK");
    await_state(&node, "on");
    await_full(&node, LIMIT_BYTES);
}

#[test]
fn settings_that_come_during_an_import_do_not_evict_at_its_end() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &[]);
    let mut client = node.client();
    fill(&mut client, "k", 0..1500, &[]);
    client.asks("IMPORT BEGIN token 1 source REPLACE", "OK");
    client.asks(
        "CONFIG SET maxmemory-policy allkeys-lru max-cache-bytes 1mb",
        "OK",
    );
    await_state(&node, "paused");
    client.asks("IMPORT ABORT", "1");
    await_hold(&node, "import");
    client.asks("DBSIZE; CONFIG SET confirm-eviction yes", "1500; OK");
    await_full(&node, LIMIT_BYTES);
}

#[test]
fn each_shard_has_its_own_limit_and_counts_the_keys_that_move() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [first, second] = [("a", "--max-cache-bytes=2mb"), ("b", LIMIT)].map(|(name, limit)| {
        let mut node = Node::new(temp.path(), name, "redb").with(&[LRU, PREFIXES, limit]);
        node.start();
        node
    });
    fill(&mut first.client(), "job:{t}", 0..500, &[]);
    fill(&mut first.client(), "cache:{t}", 0..3000, &[]);
    await_full(&first, 2 << 20);
    let name = shards::add(&first, &second);
    let slot = kvd::keyspace::slot(b"t");
    shards::move_slots(&first, slot, slot, &name);
    await_full(&second, LIMIT_BYTES);
    assert_eq!(existing(&mut second.client(), "job:{t}", 0..500), 500);
    await_state(&first, "on");
    assert_eq!(first.info_number("used_memory_dataset"), 0);
}

#[test]
fn no_key_moves_to_a_shard_that_may_evict_more_than_its_source() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let volatile = "--maxmemory-policy=volatile-lru";
    let sources = [&[LRU, LIMIT, PREFIXES][..], &[volatile, LIMIT], &[]];
    for (number, flags) in sources.into_iter().enumerate() {
        let source = started(&temp.path().join(format!("source{number}")), flags);
        let mut careless =
            Node::new(temp.path(), &format!("s{number}"), "redb").with(&[LRU, LIMIT]);
        careless.start();
        await_state(&careless, "on");
        source.client().asks("SET job 1", "OK");
        let slot = kvd::keyspace::slot(b"job");
        let name = shards::add(&source, &careless);
        let command = format!("SHARD MOVE {slot} {slot} {name} FORCE");
        let mut reply = Reply::Null;
        until("the move is decided", || {
            reply = source.client().call(&words(&command));
            reply.error_prefix() != Some("TRYAGAIN")
        });
        assert_error(reply, "may evict keys that the source keeps");
        source.client().asks("GET job", "1");
    }
}

#[test]
fn a_key_that_moves_keeps_the_protection_of_its_prefixes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let source = started(temp.path(), &[LRU, LIMIT, PREFIXES]);
    await_state(&source, "on");
    let mut plain = Node::new(temp.path(), "plain", "redb");
    plain.start();
    source.client().asks("SET job 1", "OK");
    let slot = kvd::keyspace::slot(b"job");
    let name = shards::add(&source, &plain);
    shards::move_slots(&source, slot, slot, &name);
    restart(&mut plain, &[LRU, LIMIT]);
    until("the start is held", || {
        let reason = plain.info("eviction_reason");
        reason.is_some_and(|reason| reason.contains("cache-prefixes"))
    });
}
