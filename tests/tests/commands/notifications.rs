//! Keyspace events and invalidations for all types and databases.

use kvd_tests::{Node, cluster, join, shared, until};

use crate::dialogue::Dialogue as _;

#[test]
fn each_event_has_its_class_and_database() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    let (mut subscriber, mut client) = (nodes[0].client(), nodes[0].client());
    subscriber.asks("PSUBSCRIBE *", "[psubscribe * 1]");
    client.asks("SELECT 3", "OK");
    for (class, requests, replies, events) in [
        ("l", "RPUSH k a", "1", &[(3, "rpush")][..]),
        ("s", "SADD k a", "1", &[(3, "sadd")]),
        ("h", "HSET k a b", "1", &[(3, "hset")]),
        ("z", "ZADD k 1 a", "1", &[(3, "zadd")]),
        ("t", "XADD k 1 a b", "1-0", &[(3, "xadd")]),
        ("n", "SET k a; SET k b", "OK; OK", &[(3, "new")]),
        (
            "g",
            "RPUSH k a; MOVE k 4",
            "1; 1",
            &[(3, "move_from"), (4, "move_to")],
        ),
        ("m", "LLEN k", "0", &[(3, "keymiss")]),
        (
            "m",
            "GET k; SET k a; GET k",
            "nil; OK; a",
            &[(3, "keymiss")],
        ),
        ("A", "GET k; SET k a", "nil; OK", &[(3, "set")]),
    ] {
        client.asks(
            &format!("FLUSHALL; CONFIG SET notify-keyspace-events E{class}"),
            "OK; OK",
        );
        client.asks(requests, replies);
        for (db, name) in events {
            subscriber.hears(&format!("[pmessage * __keyevent@{db}__:{name} k]"));
        }
    }
}

#[test]
fn tracking_skips_own_writes_and_groups_keys_by_prefix_on_every_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"; 3]);
    let mut other = nodes[0].client();
    for node in &nodes {
        other.asks("FLUSHALL", "OK");
        let mut client = node.client();
        client.call(&["HELLO", "3"]);
        client.asks(
            "DBSIZE; CLIENT TRACKING ON NOLOOP; SINTERCARD 2 own k",
            "0; OK; 0",
        );
        client.asks("SADD own a; SADD k a", "1; 1");
        other.asks("SADD k b", "1");
        client.hears("[invalidate [k]]");
        client.asks(
            "CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST NOLOOP PREFIX a PREFIX b; SET a0 v",
            "OK; OK; OK",
        );
        client.say("BLPOP q 0");
        other.asks("MSET a1 v b1 v", "OK");
        client.hears("[invalidate [a1]]; [invalidate [b1]]");
    }
}

#[test]
fn invalidations_come_per_key_after_replies_and_on_eviction() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"]);
    let (mut client, mut other) = (nodes[0].client(), nodes[0].client());
    client.call(&["HELLO", "3"]);
    client.asks("CLIENT TRACKING ON; FLUSHALL", "OK; OK; [invalidate nil]");
    client.asks("EXISTS a b to; BLMOVE from to LEFT LEFT 0", "0");
    until("the client waits", || {
        nodes[0].info_number("blocked_clients") == 1
    });
    other.asks("MSET b 1 a 1", "OK");
    client.hears("[invalidate [b]]; [invalidate [a]]");
    other.asks("RPUSH from x", "1");
    client.hears("x; [invalidate [to]]");
    client.asks(r#"EVAL "return redis.call('get', KEYS[1])" 1 a"#, "1");
    other.asks("INCR a", "2");
    client.hears("[invalidate [a]]");
    client.asks(
        "EXISTS a b; CONFIG SET tracking-table-max-keys 1",
        "2; OK; [invalidate [a]]",
    );
}

#[test]
fn a_script_tracks_the_keys_that_it_reads() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut keys = (0..).map(|n| format!("read{n}"));
    for node in &cluster(temp.path(), &["redb"; 2]) {
        let mut client = node.client();
        client.call(&["HELLO", "3"]);
        client.asks("EXISTS none; CLIENT TRACKING ON", "0; OK");
        // The first EVAL_RO of a script also caches it.
        for eval in ["EVAL", "EVAL_RO", "EVAL_RO"] {
            let script = format!(r#"{eval} "redis.call('get', ARGV[1]) --{eval}""#);
            for (requests, replies) in [
                (format!("{script} 1 declared KEY"), "nil"),
                (format!("{script} 0 KEY"), "nil"),
                (
                    format!("MULTI; {script} 1 declared KEY; EXEC"),
                    "OK; QUEUED; [nil]",
                ),
            ] {
                let key = keys.next().unwrap();
                client.asks(&requests.replace("KEY", &key), replies);
                node.client()
                    .asks(&format!("MSET declared 1 {key} 1"), "OK");
                client.hears(&format!("[invalidate [{key}]]"));
            }
            let many = "for n = 1, 1100 do redis.call('get', string.rep('k', 1000) .. n) end";
            client.asks(&format!(r#"{eval} "{many}" 0"#), "nil; [invalidate nil]");
        }
        client.asks(
            r#"EVAL "redis.call('set', 'k', 1) redis.call('get', 'k') redis.call('del', 'k')" 0"#,
            "nil; [invalidate [k]]",
        );
    }
}

#[test]
fn below_level_10_a_logged_script_tracks_its_declared_keys_if_it_reads() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = [Node::new(temp.path(), "node", "redb").with(&["--max-feature-level=9"])];
    join(&mut nodes);
    let (mut client, mut other) = (nodes[0].client(), nodes[0].client());
    client.call(&["HELLO", "3"]);
    client.asks("CLIENT TRACKING ON", "OK");
    client.asks(r#"EVAL "redis.call('ping')" 1 unread"#, "nil");
    client.asks(r#"EVAL "redis.call('get', 'x')" 1 declared"#, "nil");
    client.asks(r#"EVAL_RO "redis.call('get', 'read')" 0"#, "nil");
    other.asks("MSET unread 1 x 1 declared 1 read 1", "OK");
    client.hears("[invalidate [declared]]; [invalidate [read]]");
}
