//! Replies that exceed their share of the memory budget.

use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::{Node, request, shared, until, words};
use rand::SeedableRng as _;
use rand::distr::{Alphanumeric, SampleString as _};
use rand::rngs::StdRng;

use super::limits::peak_memory_mib;

fn text(n: usize, bytes: usize) -> String {
    format!("{n}{}", "x".repeat(bytes))
}

/// A transaction builds its replies in memory.
#[test]
fn spooled_replies_equal_those_of_a_transaction() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let reads = [
        "LRANGE list 0 -1",
        "PING",
        "HGETALL hash",
        "HSCAN hash 0 COUNT 1000",
        "HMGET hash 1 absent 2",
        "SMEMBERS set",
        "SUNION set absent",
        "ZRANGE zset 0 -1 WITHSCORES",
        "ZUNION 1 zset WITHSCORES",
        "LRANGE hash 0 -1",
        "XREVRANGE stream + -",
        "XREAD BLOCK 0 STREAMS absent stream 0 0",
        "GET string",
        "STRLEN string",
        "MGET string list string",
        "HGET hash 1",
        "KEYS *",
        "DUMP list",
        "SORT_RO list ALPHA",
    ];
    // Sled has no views.
    for engine in ["redb", "sled"] {
        let mut node = Node::new(temp.path(), engine, engine).with_tls();
        node.start();
        let mut client = node.client();
        for n in 0..40 {
            let (long, name) = (text(n, 20_000), text(n, 15_000));
            client.run(&format!("RPUSH list {long}"));
            client.run(&format!("SADD set {name}"));
            client.run(&format!("ZADD zset {n}.5 {name}"));
            client.run(&format!("XADD stream * field {long}"));
            client.run(&format!("SET {name} 1"));
        }
        let long = text(0, 600_000);
        client.run(&format!("HSET hash 1 {long} 2 {long}"));
        client.run(&format!("SET string {long}"));
        client.run("CONFIG SET maxmemory 1mb");

        // With `keymiss` events, cheap reads take another path.
        for (mut client, protocol, events) in [(client, "2", "Em"), (node.tls_client(), "3", "")] {
            client.call(&["HELLO", protocol]);
            let reply = client.call(&["CONFIG", "SET", "notify-keyspace-events", events]);
            assert_eq!(reply, Reply::Ok);
            for line in ["MULTI"].iter().chain(&reads) {
                client.run(line);
            }
            let Reply::Array(expected) = client.run("EXEC") else {
                panic!("a transaction answers an array");
            };
            let skipped = ["CLIENT REPLY SKIP", "LRANGE list 0 -1"];
            let pipeline = skipped.iter().chain(&reads);
            let pipeline: Vec<u8> = pipeline.flat_map(|line| request(&words(line))).collect();
            client.send_raw(&pipeline).unwrap();
            for (line, expected) in reads.iter().zip(&expected) {
                assert!(client.receive().unwrap() == *expected, "{engine}: {line}");
            }
            for (line, expected) in reads.iter().zip(&expected) {
                assert!(client.call(&words(line)) == *expected, "{engine}: {line}");
            }
        }
    }
}

const LOG_LEN: usize = 800;

fn log_element(n: usize) -> String {
    text(n, 50_000)
}

/// A node with a list of 40 MB, started again so that its peak memory is low.
fn node_with_log(root: &Path, min_free_bytes: Option<&str>) -> Node {
    let mut node = Node::new(root, "node0", "redb").with(&["--maxmemory", "32mb"]);
    node.start();
    let mut client = node.client();
    for first in (0..LOG_LEN).step_by(20) {
        let elements: Vec<_> = (first..first + 20).map(log_element).collect();
        client.run(&format!("RPUSH log {}", elements.join(" ")));
    }
    assert_eq!(node.terminate(), Some(0));
    node.set_env("KVD_MIN_FREE_BYTES", min_free_bytes);
    node.start();
    assert_eq!(
        node.client().call(&["LLEN", "log"]),
        Reply::Int(LOG_LEN as i64)
    );
    node
}

fn log_start(len: usize) -> Reply {
    Reply::Array((0..len).map(|n| Reply::bulk(log_element(n))).collect())
}

fn await_release(node: &Node) {
    until("no reply is held", || {
        node.info_number("reply_spool_bytes") + node.info_number("reply_memory_bytes") == 0
    });
}

#[test]
fn clients_that_do_not_read_hold_disk_space_and_little_memory() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_log(temp.path(), None);
    let before_mib = peak_memory_mib(&node);
    let mut clients = [(); 4].map(|()| node.client());
    clients[0].run("HELLO 3");
    clients[0].run("CLIENT TRACKING ON");
    let medium_replies = request(&["LRANGE", "log", "0", "19"]).repeat(100);
    clients[0].send(&["LRANGE", "log", "0", "-1"]).unwrap();
    clients[1].send(&["LRANGE", "log", "0", "-1"]).unwrap();
    clients[2].send(&["DUMP", "log"]).unwrap();
    clients[3].send_raw(&medium_replies).unwrap();
    for client in &clients {
        let socket = client.split_writer();
        until("the reply begins", || socket.peek(&mut [0]).is_ok());
    }
    let grown_mib = peak_memory_mib(&node) - before_mib;
    assert!(grown_mib < 40, "the peak grew by {grown_mib} MiB");
    assert!(node.info_number("reply_spool_bytes") > 60 << 20);

    node.client().run("DEL log");
    assert!(clients[0].receive().unwrap() == log_start(LOG_LEN));
    assert!(matches!(clients[0].receive().unwrap(), Reply::Push(_)));
    drop(clients);
    await_release(&node);
}

#[test]
fn on_a_full_disk_a_reply_may_take_half_of_the_budget() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_log(temp.path(), Some("1000000000000000"));
    let mut client = node.client();
    assert!(client.run("LRANGE log 0 199") == log_start(200));
    let Reply::Error(text) = client.call(&["LRANGE", "log", "0", "-1"]) else {
        panic!("the reply is not refused");
    };
    assert!(text.contains("too little disk space"), "{text}");
    await_release(&node);
    client.run("CONFIG SET maxmemory 128mb");
    assert!(client.run("LRANGE log 0 -1") == log_start(LOG_LEN));
}

#[test]
fn on_a_full_disk_a_single_value_of_any_size_is_answered() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    // DUMP must not be able to compress it.
    let long = Alphanumeric.sample_string(&mut StdRng::seed_from_u64(1), 2 << 20);
    let fields = format!(" field {}", &long[..100_000]).repeat(20);
    for write in [
        format!("SET string {long}"),
        format!("SETRANGE chunked 100000 {long}"),
        format!("HSET hash field {long}"),
        format!("RPUSH list first {long} last"),
        format!("XADD stream 1{fields}"),
        format!("JSON.SET document $ \"{long}\""),
    ] {
        node.client().run(&write);
    }
    let reads = [
        "GET string",
        "GET chunked",
        "GETRANGE string 1 -2",
        "MGET absent string absent",
        "HGET hash field",
        "HMGET hash field",
        "HGETALL hash",
        "HSCAN hash 0",
        "HRANDFIELD hash 1 WITHVALUES",
        "LRANGE list 0 -1",
        "XRANGE stream - +",
        "XREAD STREAMS stream 0",
        "JSON.GET document",
        "DUMP string",
        "DUMP chunked",
        "DUMP hash",
        "DUMP list",
        "DUMP stream",
        "DUMP document",
    ];
    let expected = reads.map(|line| node.client().run(line));
    assert_eq!(node.terminate(), Some(0));
    let mut node = node.with(&["--maxmemory=1mb", "--min-free-bytes=1000000000000000"]);
    node.start();
    let mut client = node.client();
    for (line, expected) in reads.iter().zip(expected) {
        assert!(client.call(&words(line)) == expected, "{line}");
    }
    assert!(client.call(&words("MGET string string string")).is_error());
    await_release(&node);
}
