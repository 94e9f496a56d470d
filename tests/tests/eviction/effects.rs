//! Which keys a full cache loses, and what clients see of that.

use kvd::resp::Reply;
use kvd_tests::{http, shared, until};

use super::{LIMIT, LIMIT_BYTES, LRU, PREFIXES, await_full, existing, fill, restart, started};
use crate::dialogue::{Dialogue as _, shown};

#[test]
fn a_full_cache_loses_only_its_own_keys_and_reports_them() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let port = kvd_tests::free_port();
    let http_addr = format!("--http-addr=localhost:{port}");
    let node = started(temp.path(), &[LRU, LIMIT, PREFIXES, &http_addr]);
    assert_eq!(node.info("eviction_state").unwrap(), "on");
    let mut client = node.client();
    client.asks("RPUSH queue job; SET lock owner EX 3600", "1; OK");
    fill(&mut client, "job:", 0..3000, &["EX", "3600"]);
    assert_eq!(node.info_number("used_memory_dataset"), 0);

    fill(&mut client, "cache:", 0..4000, &[]);
    await_full(&node, LIMIT_BYTES);
    client.asks("LRANGE queue 0 -1; GET lock", "[job]; owner");
    assert_eq!(existing(&mut client, "job:", 0..3000), 3000);
    assert_eq!(existing(&mut client, "cache:", 0..2500), 0);
    assert_eq!(existing(&mut client, "cache:", 3500..4000), 500);
    let evicted = 4000 - existing(&mut client, "cache:", 0..4000) as u64;
    until("all are counted", || {
        node.info_number("evicted_keys") == evicted
    });

    assert_eq!(node.info_number("maxmemory"), LIMIT_BYTES);
    assert_eq!(node.info("maxmemory_policy").unwrap(), "allkeys-lru");
    let in_script = client.call(&["EVAL", "return redis.call('INFO', 'memory')", "0"]);
    assert!(shown(&in_script).contains("maxmemory_policy:allkeys-lru"));
    let metrics = http::get(port, "/metrics").body;
    for line in [
        &format!("kvd_evicted_keys_total {evicted}"),
        &format!("kvd_cache_limit_bytes {LIMIT_BYTES}"),
        "kvd_cache_used_bytes 10",
        "\nkvd_eviction_held 0",
        "\nkvd_eviction_throttled_seconds_total ",
        "kvd_eviction_info{policy=\"allkeys-lru\",state=\"on\"} 1",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    client.asks("CONFIG RESETSTAT; FLUSHALL", "OK; OK");
    assert_eq!(node.info_number("evicted_keys"), 0);
    assert_eq!(node.info_number("used_memory_dataset"), 0);
}

#[test]
fn maxmemory_is_the_limit_and_a_volatile_policy_spares_keys_without_a_ttl() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--maxmemory", "2mb", "--maxmemory-policy", "volatile-lfu"];
    let node = started(temp.path(), &flags);
    let mut client = node.client();
    fill(&mut client, "kept:", 0..3000, &[]);
    fill(&mut client, "page:", 0..3000, &["EX", "3600"]);
    await_full(&node, 2 << 20);
    assert_eq!(existing(&mut client, "kept:", 0..3000), 3000);
    client.asks(
        "CONFIG GET maxmemory-policy",
        "[maxmemory-policy volatile-lfu]",
    );
}

#[test]
fn every_kind_of_read_keeps_a_key_unless_the_policy_or_the_client_says_otherwise() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for (policy, keeps) in [("allkeys-lru", true), ("allkeys-lrm", false)] {
        let policy_flag = format!("--maxmemory-policy={policy}");
        let node = started(&temp.path().join(policy), &[&policy_flag, LIMIT]);
        let mut client = node.client();
        let mut untouching = node.client();
        untouching.asks("CLIENT NO-TOUCH ON", "OK");
        client.asks(
            "MSET get 1 touch 1 script 1 exec 1 ttl 1 quiet 1; HSET hash f 1",
            "OK; 1",
        );
        for round in 0..30 {
            fill(&mut client, "k", 100 * round..100 * (round + 1), &[]);
            client.say("GET get; TOUCH touch; HGET hash f; MULTI; GET exec; INCR n; EXEC");
            (0..7).for_each(|_| drop(client.receive().unwrap()));
            client.call(&["EVAL", "return redis.call('GET', KEYS[1])", "1", "script"]);
            client.run("TTL ttl");
            untouching.run("GET quiet");
        }
        await_full(&node, LIMIT_BYTES);
        let left = client.run("EXISTS get touch hash script exec");
        assert_eq!(left, Reply::Int(if keeps { 5 } else { 0 }));
        client.asks("EXISTS ttl quiet", "0");
    }
}

#[test]
fn watch_tracking_indexes_blocked_clients_and_subscribers_see_a_deletion() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &[LRU, LIMIT, "--notify-keyspace-events=Ke"]);
    let [
        mut client,
        mut watcher,
        mut tracker,
        mut worker,
        mut subscriber,
    ] = [(); 5].map(|()| node.client());
    client.asks(
        "FT.CREATE i PREFIX 1 doc SCHEMA t TAG; HSET doc t a; XGROUP CREATE s g $ MKSTREAM",
        "OK; 1; OK",
    );
    watcher.asks("WATCH doc", "OK");
    tracker.call(&["HELLO", "3"]);
    tracker.asks("CLIENT TRACKING ON; HGET doc t", "OK; a");
    worker.say("XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    subscriber.asks(
        "SUBSCRIBE __keyspace@0__:doc",
        "[subscribe __keyspace@0__:doc 1]",
    );
    until("the worker waits", || {
        node.info_number("blocked_clients") == 1
    });

    fill(&mut client, "k", 0..3000, &[]);
    subscriber.hears("[message __keyspace@0__:doc evicted]");
    tracker.hears("[invalidate [doc]]");
    watcher.asks("MULTI; PING; EXEC", "OK; QUEUED; *nil");
    assert!(worker.receive().unwrap().is_error());
    client.asks("FT.SEARCH i @t:{a}", "[0]");
}

#[test]
fn the_cache_is_warm_after_a_crash_and_goes_on_evicting() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = started(temp.path(), &[LRU, LIMIT]);
    fill(&mut node.client(), "k", 0..3000, &[]);
    await_full(&node, LIMIT_BYTES);
    let digest = node.digest();
    let used = node.info("used_memory_dataset");
    restart(&mut node, &[LRU, LIMIT]);
    await_full(&node, LIMIT_BYTES);
    assert_eq!(node.digest(), digest);
    assert_eq!(node.info("used_memory_dataset"), used);
    assert_eq!(node.info_number("evicted_keys"), 0);

    fill(&mut node.client(), "k", 3000..3500, &[]);
    await_full(&node, LIMIT_BYTES);
    assert_eq!(existing(&mut node.client(), "k", 3000..3500), 500);
}

#[test]
fn a_value_above_the_limit_is_accepted_and_then_evicted() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = started(temp.path(), &[LRU, LIMIT]);
    let mut client = node.client();
    let value = "x".repeat(5 << 20);
    for _ in 0..3 {
        assert_eq!(client.call(&["SET", "large", &value]), Reply::Ok);
        until("it has gone", || client.run("DBSIZE") == Reply::Int(0));
    }
    client.asks("SET small 1; GET small", "OK; 1");
}
