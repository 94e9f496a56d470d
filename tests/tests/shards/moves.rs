//! What clients see of a move.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use kvd::keyspace::slot;
use kvd::resp::Reply;
use kvd_tests::shards::{Follower, add, even, move_slots, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, shared, until};

use super::{hang_target, move_key, moved, text};
use crate::dialogue::{Dialogue as _, shown};

#[test]
fn every_type_moves_unchanged_in_every_database() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (first, second) = (start(temp.path(), 0, 1, &[]), start(temp.path(), 1, 2, &[]));
    let mut client = first[0].client();
    let fill = "for n = 1, 3000 do
        local value = string.rep(n, 40)
        redis.call('RPUSH', 'list', value); redis.call('ZADD', 'zset', n, value)
        redis.call('SET', 'key' .. n, value, 'EX', 10000 + n)
        redis.call('XADD', 'stream', n .. '-1', 'field', value)
    end";
    assert_eq!(client.call(&["EVAL", fill, "0"]), Reply::Null);
    client.asks(
        "XGROUP CREATE stream g 2999; SETRANGE big 900000 x",
        "OK; 900001",
    );
    client.call(&["XREADGROUP", "GROUP", "g", "me", "STREAMS", "stream", ">"]);
    client.asks(
        "SELECT 5; HSET hash z 1 a 2; HEXPIRE hash 9999 FIELDS 1 a",
        "OK; 2; [1]",
    );
    let contents = |node: &Node| {
        let mut client = node.client();
        let requests = [
            "DBSIZE",
            "DUMP list",
            "DUMP zset",
            "XINFO STREAM stream FULL",
            "DUMP big",
            "PEXPIRETIME key77",
            "SELECT 5",
            "HGETALL hash",
            "HPEXPIRETIME hash FIELDS 2 a z",
            "DBSIZE",
        ];
        requests.map(|request| client.call(&Vec::from_iter(request.split(' '))))
    };
    let before = contents(&first[0]);
    add(&first[0], &second[0]);
    move_slots(&first[0], 0, 16383, "shard1");
    assert!(contents(&second[1]) == before);
    assert_equal_replicas(&second);
    client.asks(
        "DBSIZE; KEYS *; RANDOMKEY; SELECT 0; DBSIZE",
        "0; []; nil; OK; 0",
    );
    move_slots(&second[0], 0, 16383, "shard0");
    assert!(contents(&first[0]) == before);
    second[0].client().asks("DBSIZE", "0");
}

#[test]
fn pipelines_transactions_and_scripts_lose_nothing_while_their_slot_moves() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let (nodes, is_done) = ([&shards[0][0], &shards[1][0]], &AtomicBool::new(false));
    let rounds = [
        ("INCR {b}p; INCR {b}p; INCR {b}p", 3, "{b}p"),
        ("MULTI; INCR {b}t; INCR {b}t; EXEC", 2, "{b}t"),
        (
            "MULTI; HSET {b}h f v; EXEC; PUBLISH c m; HGETALL {b}h; MULTI; INCR {b}m; INCR {b}m; EXEC",
            2,
            "{b}m",
        ),
        (
            "EVAL \"redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1])\" 1 {b}s",
            2,
            "{b}s",
        ),
    ];
    std::thread::scope(|scope| {
        for (requests, increments, key) in rounds {
            scope.spawn(move || {
                let (mut clients, mut at, mut count) = (nodes.map(Node::client), 0, 0);
                while !is_done.load(SeqCst) || count == 0 {
                    clients[at].say(requests);
                    let replies = Vec::from_iter(
                        requests.split("; ").map(|_| clients[at].receive().unwrap()),
                    );
                    let last = shown(replies.last().unwrap());
                    if last.starts_with('-') {
                        assert!(
                            ["-MOVED", "-EXECABORT", "-TRYAGAIN"].contains(&&*last),
                            "{replies:?}"
                        );
                        at = 1 - at;
                        continue;
                    }
                    count += increments;
                    assert_eq!(
                        last.trim_end_matches(']').rsplit(' ').next(),
                        Some(&*count.to_string())
                    );
                }
                assert_eq!(
                    text(Follower::new(nodes[0]).call(&["GET", key])),
                    count.to_string()
                );
            });
        }
        let moving = scope.spawn(|| {
            for round in 0..30 {
                move_key(nodes[round % 2], "b", ["shard1", "shard0"][round % 2]);
            }
        });
        let moved = moving.join();
        is_done.store(true, SeqCst);
        moved.unwrap();
    });
}

#[test]
fn a_handover_redirects_waiters_fails_watches_and_invalidates_caches() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let (first, second) = (&shards[0][0], &shards[1][0]);
    let [
        mut waiter,
        mut stays,
        mut watcher,
        mut unaffected,
        mut cache,
    ] = [(); 5].map(|()| first.client());
    waiter.say("BLPOP {b}queue 0");
    stays.say("BLPOP c 0");
    until("both wait", || first.info_number("blocked_clients") == 2);
    watcher.asks("WATCH b", "OK");
    unaffected.asks("WATCH {c}absent", "OK");
    cache.call(&["HELLO", "3"]);
    cache.asks("CLIENT TRACKING ON; GET b", "OK; nil");

    move_key(first, "b", "shard1");
    assert_eq!(waiter.receive().unwrap(), moved("b", second));
    cache.hears("[invalidate nil]");
    // The key comes and goes where the first shard cannot see it.
    second.client().asks("SET b 1; DEL b", "OK; 1");
    move_key(second, "b", "shard0");
    watcher.asks("MULTI; SET b 2; EXEC", "OK; QUEUED; *nil");
    unaffected.asks("MULTI; RPUSH c x; EXEC", "OK; QUEUED; [1]");
    stays.hears("[c x]");
}

#[test]
fn every_shard_knows_the_new_owner_when_a_subscription_ends() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 3, 1, &["--hold=600s"]);
    for round in 0..6 {
        let [from, to, other] = [0, 1, 2].map(|n| (round + n) % 3);
        let [mut subscriber, mut mover, mut asker] =
            [from, from, other].map(|n| shards[n][0].client());
        subscriber.asks("SSUBSCRIBE b", "[ssubscribe b 1]");
        mover.say(&format!("SHARD MOVE 3300 3300 shard{to}"));
        subscriber.hears("[sunsubscribe b 0]");
        assert_eq!(asker.call(&["GET", "b"]), moved("b", &shards[to][0]));
        assert!(!mover.receive().unwrap().is_error());
    }
}

#[test]
fn stored_replies_count_towards_the_size_of_a_slot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &["--hold", "300"]);
    let mut client = shards[0][0].client();
    let token = text(client.call(&["ONCE.TOKENFOR", "b"]));
    let script = "return string.rep('x', 500000)";
    for sequence in 1..=16 {
        let once = ["ONCE", &token, &sequence.to_string(), "EVAL", script, "0"];
        assert_eq!(text(client.call(&once)).len(), 500_000);
    }
    let measured = shown(&client.call(&["SHARD", "MEASURE", "0", "8191"]));
    assert!(measured.starts_with("[keys 0 bytes 800"), "{measured}");
    assert!(measured.ends_with("large [3300]]"), "{measured}");
    move_key(&shards[0][0], "b", "shard1");
    let repeated = ["ONCE", &token, "16", "EVAL", "return 1", "0"];
    assert_eq!(text(shards[1][0].client().call(&repeated)).len(), 500_000);
}

#[test]
fn a_token_moves_with_its_slot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    let mut client = Follower::new(&first);
    let (old, token) = (
        text(client.call(&["ONCE.TOKEN"])),
        text(client.call(&["ONCE.TOKENFOR", "a"])),
    );
    assert_eq!(
        client.call(&["ONCE", &token, "1", "INCR", "a"]),
        Reply::Int(1)
    );
    add(&first, &second);
    move_key(&first, "a", "shard1");
    assert_eq!(
        first.client().call(&["ONCE", &token, "1", "INCR", "a"]),
        moved("a", &second)
    );
    assert_eq!(
        client.call(&["ONCE", &token, "1", "INCR", "a"]),
        Reply::Int(1)
    );
    assert_error(
        client.call(&["ONCE", &token, "2", "INCR", "b"]),
        "CROSSSLOT",
    );
    assert_error(client.call(&["ONCE", &old, "1", "INCR", "b"]), "UNKNOWN");
    // A refusal over ownership is not the stored reply.
    let script = [
        "ONCE",
        &token,
        "2",
        "EVAL",
        "return redis.call('INCR', 'b')",
        "0",
    ];
    assert_error(client.call(&script), "non local key");
    move_key(&first, "b", "shard1");
    assert_eq!(
        [client.call(&script), client.call(&script)],
        [Reply::Int(1), Reply::Int(1)]
    );
}

#[test]
fn a_move_to_a_dead_shard_or_beside_another_is_refused() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut shards = even(temp.path(), 2, 1, &[]);
    let mut client = shards[0][0].client();
    client.asks(
        "SHARD RESERVE mine 60000; SHARD RESERVE other 1",
        "OK; -BUSY",
    );
    client.asks("SHARD MOVE 0 0 shard1; SHARD RESERVE mine 0", "-BUSY; OK");
    client.asks("IMPORT BEGIN token 1 source", "OK");
    assert_error(
        client.call(&["SHARD", "MOVE", "0", "0", "shard1"]),
        "import",
    );
    client.asks("IMPORT ABORT", "1");
    shards[1][0].kill();
    assert_error(
        client.call(&["SHARD", "MOVE", "0", "8191", "shard1"]),
        "shard1 is down",
    );
    client.asks("SET b 1", "OK");
    assert!(status(&shards[0][0]).shards[0].moving.is_none());
    shards[1][0].start();
    move_key(&shards[0][0], "b", "shard1");
    shards[1][0].client().asks("GET b", "1");
}

#[test]
fn a_slot_that_would_outlast_the_hold_moves_only_by_force() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &["--hold", "300"]);
    let (mut client, own) = (shards[0][0].client(), slot(b"b").to_string());
    for n in 0..8 {
        assert_eq!(
            client.call(&["SET", &format!("{{b}}{n}"), &"x".repeat(1 << 20)]),
            Reply::Ok
        );
    }
    let measured = shown(&client.call(&["SHARD", "MEASURE", "0", "8191"]));
    assert!(measured.starts_with("[keys 8 "), "{measured}");
    assert!(measured.ends_with(&format!("large [{own}]]")), "{measured}");
    assert_error(
        client.call(&["SHARD", "MOVE", &own, "8191", "shard1"]),
        "too large",
    );
    move_key(&shards[0][0], "b", "shard1");
    shards[1][0].client().asks("DBSIZE", "8");
}

#[test]
fn a_follower_reports_the_slots_that_its_leader_finds_too_large() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = |name, hold| Node::new(temp.path(), name, "redb").with(&["--hold", hold]);
    let mut nodes = [node("node0", "1000"), node("node1", "60000")];
    nodes.iter_mut().for_each(Node::start);
    let join = ["JOIN", "node1", &nodes[1].raft_addr(), "NONVOTER"];
    assert_eq!(nodes[0].client().call(&join), Reply::Ok);
    let mut client = nodes[1].client();
    assert_eq!(client.call(&["SET", "b", &"x".repeat(12 << 20)]), Reply::Ok);
    let measured = shown(&client.call(&["SHARD", "MEASURE", "0", "8191"]));
    assert!(measured.ends_with("large [3300]]"), "{measured}");
}

#[test]
fn keys_expire_on_their_new_shard() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &["--notify-keyspace-events", "Ex"]);
    let (first, second) = (&shards[0][0], &shards[1][0]);
    let mut listener = second.client();
    listener.asks(
        "SUBSCRIBE __keyevent@0__:expired",
        "[subscribe __keyevent@0__:expired 1]",
    );
    first
        .client()
        .asks("SET b 1 EX 1000; SET {b}kept 1 EX 1000", "OK; OK");
    move_key(first, "b", "shard1");
    second.client().asks("PEXPIRE b 1", "1");
    listener.hears("[message __keyevent@0__:expired b]");
    second.client().asks("DBSIZE", "1");
    assert_eq!(first.info("db0"), None);
}

#[test]
fn a_key_that_expires_while_frozen_is_removed_after_an_abort() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[QUICK_TIMEOUTS]).remove(0));
    add(&first, &second);
    // Removing the second key takes the shard's expiry past the first.
    let mut client = first.client();
    client.asks("SET {a}frozen 1 PX 1500; SET b 1 PX 1600", "OK; OK");
    let mut mover = hang_target(&first, &second, "frozen");
    until("the move is aborted", || {
        first.info_number("shard_moves_aborted") > 0
    });
    second.resume();
    // An attempt that did not hang has had the key on the second shard.
    until("both keys are removed", || {
        first.info_number("expired_keys") + second.info_number("expired_keys") == 2
    });
    assert!(mover.receive().unwrap().is_error());
}
