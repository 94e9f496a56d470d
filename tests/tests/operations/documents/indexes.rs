//! Search indexes on all members, through failures, and where they are refused.

use kvd::resp::Reply;
use kvd_tests::shards::{add, start};
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster, join, leader, shared, until,
};

use super::corpus::{Corpus, serving};
use crate::dialogue::{Dialogue as _, shown};

/// Writes hashes with so many words that a fill or a deletion takes many steps.
pub(super) fn write_long_texts(client: &mut Client, count: usize) {
    let text = Vec::from_iter((0..100).map(|n| format!("w{n}"))).join(" ");
    for n in 0..count {
        let key = format!("long:{n}");
        client.send(&["HSET", &key, "text", &text]).unwrap();
    }
    (0..count).for_each(|_| client.hears("1"));
}

fn is_filling(client: &mut Client) -> bool {
    let info = shown(&client.call(&["FT.INFO", "long"]));
    assert!(info.contains(" indexing "), "{info}");
    info.contains(" indexing 1 ")
}

#[test]
fn queries_agree_with_a_scan_through_flushes_restarts_and_a_snapshot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes =
        [("node0", "redb"), ("node1", "fjall"), ("node2", "redb")].map(|(name, engine)| {
            Node::new(temp.path(), name, engine).with(&["--max-log-bytes=100000", QUICK_TIMEOUTS])
        });
    join(&mut nodes);
    let (mut corpus, mut client) = (Corpus::new(1), nodes[1].client());
    corpus.write(&mut client, 100);
    Corpus::create_indexes(&mut client);
    corpus.check(&nodes);
    corpus.write(&mut client, 200);
    corpus.check(&nodes);

    client.asks("FLUSHDB; FT._LIST", "OK; []");
    Corpus::create_indexes(&mut client);
    corpus.write(&mut client, 200);
    nodes.iter_mut().for_each(Node::kill);
    nodes.iter_mut().for_each(Node::start);
    corpus.check(&nodes);

    let first = leader(&nodes);
    let (late, other) = ((first + 1) % 3, (first + 2) % 3);
    nodes[late].kill();
    let mut client = serving(&nodes[first]);
    corpus.write(&mut client, 200);
    let missed = nodes[first].info_number("raft_applied_index");
    let filler = "x".repeat(40_000);
    until("the log is purged", || {
        client.call(&["SET", "filler", &filler]);
        [first, other].map(|n| nodes[n].info_number("raft_purged_index") > missed) == [true; 2]
    });
    nodes[late].start();
    assert_equal_replicas(&nodes);
    assert!(nodes[late].info_number("raft_snapshots_installed") > 0);
    corpus.check(&nodes);
    corpus.write(&mut serving(&nodes[late]), 100);
    corpus.check(&nodes);
}

#[test]
fn a_new_leader_finishes_a_fill_and_no_query_sees_a_part() {
    const COUNT: usize = 400;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1", "node2"].map(|name| {
        Node::new(temp.path(), name, "redb")
            .with(&[QUICK_TIMEOUTS])
            .holdable()
    });
    join(&mut nodes);
    let holds = nodes.each_ref().map(|node| node.hold("index_step"));
    let old = leader(&nodes);
    let follower = (old + 1) % 3;
    nodes[follower].keep_clients_when_cut_off();
    let (mut client, mut early) = (nodes[follower].client(), nodes[follower].client());
    write_long_texts(&mut client, COUNT);
    client.asks("FT.CREATE long PREFIX 1 long: SCHEMA text TEXT", "OK");
    // The old leader does a part of the fill.
    holds[old].await_arrival();
    assert!(is_filling(&mut client));
    let count = "FT.SEARCH long w7 LIMIT 0 0 TIMEOUT 0";
    early.say(count);
    nodes[old].kill();
    // A local read needs no leader.
    client.asks("READONLY", "OK");
    assert!(is_filling(&mut client), "the old leader has ended the fill");
    client.asks("FT.SEARCH long w7 TIMEOUT 1", "-TRYAGAIN");

    drop(holds);
    let whole = format!("[{COUNT}]");
    let mut reply = shown(&early.receive().unwrap());
    until("the query is answered", || {
        let is_refused = ["-CLUSTERDOWN", "-TRYAGAIN"].contains(&&*reply);
        if is_refused {
            early.say(count);
            reply = shown(&early.receive().unwrap());
        }
        !is_refused
    });
    assert_eq!(reply, whole);
    nodes[old].start();
    for node in &nodes {
        let mut client = serving(node);
        client.asks(count, &whole);
        client.asks("DEBUG CHECK-INDEX long", "OK");
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn a_drop_with_dd_through_a_follower_replies_after_the_last_deletion() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let mut client = nodes[1 - leader(&nodes)].client();
    write_long_texts(&mut client, 100);
    // The drop arrives during the fill, and has to wait for that too.
    client.asks(
        "HSET other text w7; FT.CREATE long PREFIX 1 long: SCHEMA text TEXT; \
         FT.DROPINDEX long DD; KEYS *; FT._LIST",
        "1; OK; OK; [other]; []",
    );
    assert_equal_replicas(&nodes);
}

#[test]
fn a_user_needs_access_to_all_prefixes_of_an_index() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut client = node.client();
    client.asks(
        "HSET b:1 t x; FT.CREATE i PREFIX 2 a: b: SCHEMA t TAG; FT.ALIASADD alias i; \
         ACL SETUSER half on >pw +@all ~a:*; ACL SETUSER reader on >pw +@all %R~a:* %R~b:*",
        "1; OK; OK; OK; OK",
    );
    client.asks("AUTH half pw; FT._LIST", "OK; []");
    for request in [
        "FT.SEARCH i *",
        "FT.SEARCH alias *",
        "FT.AGGREGATE i *",
        "FT.INFO i",
        "FT.TAGVALS i t",
        "FT.DROPINDEX i DD",
        "FT.CREATE all SCHEMA t TAG",
    ] {
        client.asks(request, "-NOPERM");
    }
    client.asks("FT.CREATE own PREFIX 1 a: SCHEMA t TAG", "OK");
    // The user's own index in database 1 has the name of the other one.
    client.asks(
        "SELECT 1; FT.CREATE i PREFIX 1 a: SCHEMA t TAG; MULTI; SELECT 0; \
         FT.ALTER i SCHEMA ADD n NUMERIC; EXEC; SELECT 0",
        "OK; OK; OK; QUEUED; -NOPERM; -EXECABORT; OK",
    );
    client.asks(
        "AUTH reader pw; FT.SEARCH i * NOCONTENT; FT.DROPINDEX i DD; EXISTS b:1",
        "OK; [1 b:1]; -NOPERM; 1",
    );
}

#[test]
fn transactions_and_scripts_either_write_or_query() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster(temp.path(), &["redb"])[0];
    let mut client = node.client();
    client.asks(
        "MULTI; FT.CREATE i SCHEMA t TAG; HSET a t x; EXEC",
        "OK; QUEUED; QUEUED; [OK 1]",
    );
    client.asks("EVAL \"return redis.call('HSET','b','t','x')\" 0", "1");
    for request in [
        "FT.SEARCH i *",
        "FT.AGGREGATE i *",
        "FT.INFO i",
        "FT.DROPINDEX i",
    ] {
        client.asks(
            &format!("MULTI; DEL a; {request}; EXEC"),
            "OK; QUEUED; -ERR; -EXECABORT",
        );
        let script = ["EVAL", "return redis.call(unpack(ARGV))", "0"];
        let reply = client.call(&Vec::from_iter(
            script.into_iter().chain(request.split(' ')),
        ));
        assert!(format!("{reply:?}").contains("not allowed"), "{reply:?}");
    }
    client.asks(
        "MULTI; FT.INFO i; DEL a; EXEC",
        "OK; QUEUED; -ERR; -EXECABORT",
    );
    client.asks(
        "MULTI; FT.SEARCH i @t:{x} NOCONTENT; HGET a t; EXEC",
        "OK; QUEUED; QUEUED; [[2 a b] x]",
    );
    let script = "EVAL_RO \"return redis.call('FT.SEARCH','i','*')\" 0";
    client.asks(script, "[2 a [t x] b [t x]]");
    client.asks(
        "ACL SETUSER own on nopass ~own:* +@all; AUTH own any",
        "OK; OK",
    );
    client.asks(script, "-NOPERM");
}

#[test]
fn indexes_and_shards_exclude_each_other() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (first, second) = (start(temp.path(), 0, 1, &[]), start(temp.path(), 1, 1, &[]));
    let is_refused = |reply: Reply| {
        let text = format!("{reply:?}");
        assert!(text.contains("need a cluster without shards"), "{text}");
    };
    for indexed in [&first[0], &second[0]] {
        indexed.client().asks("FT.CREATE i SCHEMA t TAG", "OK");
        is_refused(
            first[0]
                .client()
                .call(&["SHARD", "ADD", &second[0].raft_addr()]),
        );
        indexed
            .client()
            .asks("FT.SEARCH i *; FT.DROPINDEX i", "[0]; OK");
    }
    add(&first[0], &second[0]);
    for node in [&first[0], &second[0]] {
        is_refused(
            node.client()
                .call(&["FT.CREATE", "i", "SCHEMA", "t", "TAG"]),
        );
    }
}

#[test]
fn the_leader_refills_an_index_once_the_level_has_risen() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = Node::new(temp.path(), "node", "redb").env("KVD_MAX_FEATURE_LEVEL", "10");
    node.start();
    let query = "FT.SEARCH i ismissing(@n) NOCONTENT DIALECT 2";
    node.client().asks(
        "FT.CREATE i ON JSON SCHEMA $[0] AS n NUMERIC INDEXMISSING; JSON.SET j $ [null]",
        "OK; OK",
    );
    node.client().asks(query, "[1 j]");
    node.kill();
    node.set_env("KVD_MAX_FEATURE_LEVEL", None);
    node.start();
    until("the format has changed", || {
        shown(&node.client().run("FT.INFO i")).contains("index_format 2")
    });
    node.client()
        .asks(&format!("{query}; DEBUG CHECK-INDEX i"), "[0]; OK");
}
