//! A write that changes nothing is answered as a read is, and any effect makes it an entry.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, join, leader, pause, shared, until};

use super::commits::on_leader_and_follower;
use crate::dialogue::{Dialogue as _, shown};

const READING_SCRIPT: &str = r#"EVAL "return redis.call('get','lock')" 0"#;

/// The entries that `action` appends to the log.
fn entries_of(leader: &Node, action: impl FnOnce()) -> u64 {
    let before = leader.info_number("raft_proposed_entries");
    action();
    leader.info_number("raft_proposed_entries") - before
}

/// On a busy machine, a rehearsal may take so long that its entry is appended after all.
fn until_answered_without_entry(leader: &Node, client: &mut Client, requests: &str, replies: &str) {
    until(&format!("{requests} takes no entry"), || {
        entries_of(leader, || client.asks(requests, replies)) == 0
    });
}

#[test]
fn a_write_that_changes_nothing_takes_no_entry() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        client.asks("SET lock a EX 1000; SADD s m; ZADD z 1 m", "OK; 1; 1");
        // An extended expiry makes every entry advance the lookahead.
        client.asks("EXPIRE lock 2000", "1");
        for (requests, replies) in [
            ("RPOP empty", "nil"),
            ("SET lock b NX", "nil"),
            ("DEL absent; SADD s m; SREM s x", "0; 0; 0"),
            ("ZADD z 1 m; ZPOPMIN empty; EXPIRE absent 5", "0; []; 0"),
            ("INCR lock; LPUSH lock x", "-ERR; -WRONGTYPE"),
            (
                "MULTI; HDEL h f; LPOP l; EXEC",
                "OK; QUEUED; QUEUED; [0 nil]",
            ),
            (READING_SCRIPT, "a"),
            (r#"EVAL "return redis.call('get','absent')" 0"#, "nil"),
            (r#"EVAL "return redis.call('zrem','z','x')" 0"#, "0"),
        ] {
            pause("the time advances", Duration::from_millis(70));
            until_answered_without_entry(leader, &mut client, requests, replies);
        }
        assert!(leader.info_number("raft_unchanged_commands") > 0);
    });
}

#[test]
fn such_writes_are_reads_again_after_many_real_writes() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        for (pause_ms, entries_max) in [(0, 1), (50, 0)] {
            until("the pops take no further entry", || {
                for _ in 0..100 {
                    client.asks("SET k v", "OK");
                }
                pause("the log becomes idle", Duration::from_millis(pause_ms));
                let pop = || (0..3).for_each(|_| client.asks("RPOP empty", "nil"));
                entries_of(leader, pop) <= entries_max
            });
        }
    });
}

#[test]
fn every_effect_takes_an_entry() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        client.asks(
            "SCRIPT FLUSH; XGROUP CREATE x g $ MKSTREAM; XGROUP CREATECONSUMER x g c; SET k v",
            "OK; OK; 1; OK",
        );
        let publish = r#"EVAL "return redis.call('publish','c','m')" 0"#;
        let token = shown(&client.run("ONCE.TOKEN"));
        let once = format!("ONCE {token} 1 DEL absent");
        for (requests, replies) in [
            ("SET k v", "OK"),
            (READING_SCRIPT, "nil"),
            (publish, "0"),
            (publish, "0"),
            (&once, "0"),
            ("XREADGROUP GROUP g c STREAMS x >", "*nil"),
            ("DEL absent; SET gone 1; DEL gone", "0; OK; 1"),
            ("SELECT 9; FLUSHDB; SELECT 0", "OK; OK; OK"),
        ] {
            pause("the time advances", Duration::from_millis(5));
            let entries = entries_of(leader, || client.asks(requests, replies));
            assert_eq!(entries, 1, "{requests}");
        }
    });
}

#[test]
fn such_a_write_keeps_its_place_for_watch_wait_and_tracking() {
    on_leader_and_follower(&[], |_, node| {
        let mut client = node.client();
        let mut other = node.client();
        client.asks("SET lock a; WATCH lock", "OK; OK");
        other.asks("SET lock b NX", "nil");
        client.asks("MULTI; DEL absent; EXEC", "OK; QUEUED; [0]");
        client.asks("WATCH lock", "OK");
        other.asks("SET lock b", "OK");
        client.asks("MULTI; DEL absent; EXEC", "OK; QUEUED; *nil");
        client.asks("DEL absent; WAIT 1 0", "0; 1");

        assert!(!client.run("HELLO 3").is_error());
        client.asks("CLIENT TRACKING ON; DEL absent; GET lock", "OK; 0; b");
        other.asks("SET lock c", "OK");
        client.hears("[invalidate [lock]]");
    });
}

#[test]
fn a_miss_beside_such_a_write_is_an_event_on_every_node_that_listens() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = leader.client();
        client.asks("SET k v", "OK");
        until_answered_without_entry(leader, &mut client, "DEL absent; GET k", "0; v");
        // The setting belongs to one node.
        let channel = "__keyevent@0__:keymiss";
        let mut subscriber = node.client();
        subscriber.asks(
            &format!("CONFIG SET notify-keyspace-events Em; SUBSCRIBE {channel}"),
            &format!("OK; [subscribe {channel} 1]"),
        );
        for write in ["DEL absent", r#"EVAL "return 0" 0"#].repeat(2) {
            let requests = format!("MULTI; {write}; GET missing; EXEC");
            client.asks(&requests, "OK; QUEUED; QUEUED; [0 nil]");
            subscriber.hears(&format!("[message {channel} missing]"));
        }
        node.client()
            .call(&["CONFIG", "SET", "notify-keyspace-events", ""]);
    });
}

#[test]
fn a_sole_member_logs_a_miss_only_for_its_event() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut client = node.client();
    client.asks("SET k v", "OK");
    let (requests, replies) = ("DEL absent; GET absent", "0; nil");
    until_answered_without_entry(&node, &mut client, requests, replies);
    client.asks("CONFIG SET notify-keyspace-events Em", "OK");
    assert_eq!(entries_of(&node, || client.asks(requests, replies)), 1);
}

#[test]
fn a_long_write_commits_while_the_leader_executes_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = |n| Node::new(temp.path(), &format!("node{n}"), "redb").holdable();
    let mut nodes: Vec<Node> = (0..3).map(node).collect();
    join(&mut nodes);
    let first = leader(&nodes);
    let (leader, follower) = (&nodes[first], &nodes[(first + 1) % 3]);
    let mut client = leader.client();
    client.asks("SET k v", "OK");
    let term = leader.info_number("raft_term");

    let hold = leader.hold("incr");
    client.say("INCR n");
    hold.await_arrival();
    // Raft's thread is free, so the followers get the entry.
    let mut reader = follower.client();
    until("the follower has applied the write", || {
        reader.run("GET n") == Reply::bulk("1")
    });
    drop(hold);
    client.hears("1");
    assert_eq!(leader.info_number("raft_term"), term);
}
