//! How many log entries pipelines and blocked clients take, and where apply cuts a batch.

use kvd::resp::Reply;
use kvd_tests::{Client, Node, cluster, cluster_with, leader, request, shared, until};

use super::blocking::{blocked, until_blocked};
use crate::dialogue::Dialogue as _;

/// Runs `test` with the leader, and with each kind of node as the clients' own.
pub(super) fn on_leader_and_follower(flags: &[&str], test: impl Fn(&Node, &Node)) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "sled"], flags);
    let first = leader(&nodes);
    for node in &nodes {
        node.client().asks("FLUSHALL; DBSIZE", "OK; 0");
        // The node has applied the feature level once it has passed a barrier.
        node.client().asks("EXISTS a", "0");
        test(&nodes[first], node);
    }
    kvd_tests::assert_equal_replicas(&nodes);
}

/// The entries and the commands that `action` takes, including those that change nothing.
fn logged_by(leader: &Node, action: impl FnOnce()) -> [u64; 2] {
    let count = |what| {
        leader.info_number(&format!("raft_proposed_{what}"))
            + leader.info_number(&format!("raft_unchanged_{what}"))
    };
    let before = ["entries", "commands"].map(count);
    action();
    let after = ["entries", "commands"].map(count);
    [0, 1].map(|n| after[n] - before[n])
}

fn entries_of(leader: &Node, action: impl FnOnce()) -> u64 {
    logged_by(leader, action)[0]
}

fn twenty(text: &str) -> String {
    [text; 20].join("; ")
}

const MIXES: [(&str, &str); 6] = [
    ("MULTI; SET a 1; INCR a; EXEC", "OK; QUEUED; QUEUED; [OK 2]"),
    ("SET a 1; PUBLISH c m", "OK; 0"),
    ("HMSET h f v; HGETALL h", "OK; [f v]"),
    ("SET a 1; MULTI; GET a; EXEC", "OK; OK; QUEUED; [1]"),
    ("SET a 1; SELECT 1; GET a; SELECT 0", "OK; OK; nil; OK"),
    (
        r#"PUBLISH c m; EVAL "return redis.call('del','x')" 0"#,
        "0; 0",
    ),
];

#[test]
fn a_mixed_pipeline_takes_one_entry_from_level_12_on() {
    for (level, entries) in [("12", 1), ("11", 20)] {
        on_leader_and_follower(&["--max-feature-level", level], |leader, node| {
            let mut client = node.client();
            for (requests, replies) in MIXES {
                let taken = entries_of(leader, || client.asks(&twenty(requests), &twenty(replies)));
                assert_eq!(taken, entries, "{requests}");
            }
        });
    }
}

#[test]
fn a_batch_takes_all_that_the_socket_holds() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut client = node.client();
    client.asks("SET a 1", "OK");
    let entries = entries_of(&node, || {
        node.pause();
        client
            .send_raw(&request(&["SET", "a", &"x".repeat(2000)]).repeat(20))
            .unwrap();
        node.resume();
        client.hears(&twenty("OK"));
    });
    assert_eq!(entries, 1);
}

fn hears_elements(client: &mut Client, count: usize) {
    let reply = client.receive().unwrap();
    assert!(matches!(&reply, Reply::Array(all) if all.len() == count));
}

#[test]
fn a_large_read_leaves_the_entry_and_keeps_its_place() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        let push = [vec!["RPUSH", "long"], vec!["element"; 10_000]].concat();
        assert_eq!(client.call(&push), Reply::Int(10_000));
        // A script makes the leader run the batch before its append.
        for pop in ["LPOP long", r#"EVAL "return redis.call('lpop','long')" 0"#] {
            let entries = entries_of(leader, || {
                client.say(&format!(
                    "LRANGE long 0 -1; {pop}; LRANGE long 0 -1; RPUSH long element"
                ));
                hears_elements(&mut client, 10_000);
                client.hears("element");
                hears_elements(&mut client, 9_999);
                client.hears("10000");
            });
            assert_eq!(entries, 3, "{pop}");
        }
        // Its work counts, and not the size of its key or of its reply.
        client.asks(&format!("SADD s {}", "a".repeat(4000)), "1");
        let slow_match = format!("SSCAN s 0 MATCH *{}b", "a".repeat(100));
        for (read, reply, entries) in [
            ("SSCAN s 0 MATCH *b", "[0 []]", 1),
            (&slow_match, "[0 []]", 2),
            ("SORT_RO long BY none* LIMIT 0 1", "[element]", 2),
            ("LRANGE long 5 5", "[element]", 1),
            ("LCS x x LEN", "1000", 2),
        ] {
            let requests = format!("SET x {}; {read}; DEL x", "x".repeat(1000));
            assert_eq!(
                entries_of(leader, || client
                    .asks(&requests, &format!("OK; {reply}; 1"))),
                entries
            );
        }
        // The rest of a pipeline is not logged again after each cut.
        let [_, commands] = logged_by(leader, || {
            let set = format!("SET x {}", "x".repeat(600));
            client.asks(&set, "OK");
            client.asks(&twenty("SET a 1; LCS x x LEN"), &twenty("OK; 600"));
        });
        assert!(commands < 200, "{commands}");
    });
}

#[test]
fn a_keyspace_event_does_not_overtake_an_earlier_message() {
    on_leader_and_follower(&[], |_, node| {
        let mut subscriber = node.client();
        subscriber.asks(
            "CONFIG SET notify-keyspace-events K$; PSUBSCRIBE *b",
            "OK; [psubscribe *b 1]",
        );
        node.client()
            .asks("SET a 1; PUBLISH b m; SET b 1", "OK; 1; OK");
        subscriber.hears("[pmessage *b b m]; [pmessage *b __keyspace@0__:b set]");
    });
}

#[test]
fn a_job_reaches_its_worker_in_the_entry_after_its_push() {
    let script = r#"EVAL "return redis.call('zadd',KEYS[1],1,'j')" 1 z"#;
    let read_group = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        client.asks("XGROUP CREATE s g $ MKSTREAM", "OK");
        for (wait, push, pushed, job) in [
            ("BLPOP other q 0", "RPUSH q j", "1", "[q j]"),
            (
                "BRPOP q 0",
                "MULTI; SET a 1; LPUSH q j; EXEC",
                "OK; QUEUED; QUEUED; [OK 1]",
                "[q j]",
            ),
            ("BLMPOP 0 1 q LEFT", "LPUSH q j", "1", "[q [j]]"),
            ("BLMOVE q done LEFT LEFT 0", "LPUSH q j", "1", "j"),
            ("BRPOPLPUSH q done 0", "LMOVE done q LEFT LEFT", "j", "j"),
            ("BZPOPMAX z 0", "ZADD z 1 j", "1", "[z j 1]"),
            ("BZMPOP 0 1 z MIN", "ZINCRBY z 1 j", "1", "[z [[j 1]]]"),
            ("BZPOPMIN z 0", script, "1", "[z j 1]"),
            (read_group, "XADD s 1 f v", "1-0", "[[s [[1-0 [f v]]]]]"),
        ] {
            let mut worker = blocked(node, wait);
            let entries = entries_of(leader, || {
                client.asks(push, pushed);
                client.asks("EXISTS q z", "0");
                worker.hears(job);
            });
            assert_eq!(entries, 2, "{wait}");
            until_blocked(node, 0);
        }
    });
}

#[test]
fn waiters_keep_their_order_when_a_write_brings_no_job_or_several() {
    on_leader_and_follower(&[], |leader, node| {
        let mut workers: Vec<Client> = (0..5).map(|_| blocked(node, "BLPOP q 0")).collect();
        let mut client = node.client();
        client.asks("RPUSHX q none", "0");
        client.asks(
            "MULTI; RPUSH q none; SET q text; EXEC",
            "OK; QUEUED; QUEUED; [1 OK]",
        );
        client.asks("DEL q", "1");
        let [_, commands] = logged_by(leader, || client.asks("RPUSH q 0 1", "2"));
        assert_eq!(commands, 3);
        client.asks(
            r#"EVAL "return redis.call('rpush',KEYS[1],2,3,4)" 1 q"#,
            "3",
        );
        client.asks("LLEN q", "0");
        for (n, worker) in workers.iter_mut().enumerate() {
            worker.hears(&format!("[q {n}]"));
        }
    });
}

#[test]
fn a_script_that_publishes_waits_for_an_earlier_message_and_runs_once() {
    let script = r#"EVAL "redis.call('publish','c',redis.call('incr','n'))" 0"#;
    on_leader_and_follower(&[], |leader, node| {
        let mut subscriber = node.client();
        subscriber.asks("SUBSCRIBE c", "[subscribe c 1]");
        let mut client = node.client();
        let requests = format!("INCR n; PUBLISH c a; MULTI; INCR n; {script}; EXEC; GET n");
        let replies = "1; 1; OK; QUEUED; QUEUED; [2 nil]; 3";
        assert_eq!(entries_of(leader, || client.asks(&requests, replies)), 2);
        subscriber.hears("[message c a]; [message c 3]");
        client.asks(
            &format!("MULTI; PUBLISH c b; {script}; EXEC"),
            "OK; QUEUED; QUEUED; [1 nil]",
        );
        subscriber.hears("[message c b]; [message c 4]");
    });
}

#[test]
fn the_messages_of_scripts_keep_their_order_whichever_node_sends_them() {
    let script = |text: &str| format!(r#"EVAL "redis.call('publish','c','{text}')" 0"#);
    let transaction = |text: &str| format!("MULTI; PUBLISH other m; {}; EXEC", script(text));
    let executed = "OK; QUEUED; QUEUED; [0 nil]";
    on_leader_and_follower(&[], |leader, node| {
        let mut subscriber = node.client();
        subscriber.asks("SUBSCRIBE c", "[subscribe c 1]");
        let mut client = node.client();
        let requests = [script("a"), transaction("b"), transaction("c")].join("; ");
        let replies = ["nil", executed, executed].join("; ");
        let mut round = || {
            client.asks(&requests, &replies);
            subscriber.hears("[message c a]; [message c b]; [message c c]");
        };
        assert_eq!(entries_of(leader, &mut round), 1);
        // On a follower, the first message and the others take different paths.
        for _ in 0..50 {
            round();
        }
    });
}

/// Sends `requests` behind replies that the client does not read yet, and runs `meanwhile` while the
/// connection is stuck in their batch.
fn behind_unread_replies(
    node: &Node,
    client: &mut Client,
    requests: &str,
    meanwhile: impl FnOnce(),
) {
    assert_eq!(
        node.client().call(&["SET", "big", &"x".repeat(2 << 20)]),
        Reply::Ok
    );
    // KEYS keeps the reads out of the entry.
    client.say(&format!("{}; KEYS none; {requests}", twenty("GET big")));
    client.receive().unwrap();
    meanwhile();
    for _ in 0..20 {
        assert!(!client.receive().unwrap().is_error());
    }
}

#[test]
fn the_rest_of_a_batch_obeys_a_new_pause_and_a_changed_user() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb");
    node.start();
    let mut admin = node.client();
    let mut client = node.client();
    admin.asks("ACL SETUSER u on nopass ~* +@all", "OK");
    client.asks("AUTH u any", "OK");

    behind_unread_replies(
        &node,
        &mut client,
        "MULTI; ACL SETUSER u +@all; EXEC",
        || {
            admin.asks("ACL SETUSER u -acl", "OK");
        },
    );
    client.hears("OK; QUEUED; [-NOPERM]");

    behind_unread_replies(&node, &mut client, "INCR n", || {
        admin.asks("CLIENT PAUSE 600000 WRITE", "OK")
    });
    until_blocked(&node, 1);
    admin.asks("GET n; CLIENT UNPAUSE", "nil; OK");
    client.hears("1");
}

#[test]
fn a_failed_watch_skips_only_its_transaction() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        for write in ["SET t 1", r#"EVAL "return redis.call('set','t',1)" 0"#] {
            for (changed, exec, written) in [("w", "*nil", 0), ("other", "[OK 0]", 1)] {
                client.asks("WATCH w", "OK");
                let requests = format!(
                    "SET {changed} 1; DEL {changed}; SELECT 1; MULTI; {write}; PUBLISH c m; EXEC; DEL t; SET after 1; SELECT 0; GET after"
                );
                let replies =
                    format!("OK; 1; OK; OK; QUEUED; QUEUED; {exec}; {written}; OK; OK; nil");
                assert_eq!(entries_of(leader, || client.asks(&requests, &replies)), 1);
            }
        }
    });
}

#[test]
fn a_later_command_of_the_pipeline_finds_the_job_gone() {
    on_leader_and_follower(&[], |leader, node| {
        let mut client = node.client();
        for (requests, replies, entries) in [
            ("RPUSH q j; LLEN q; LRANGE q 0 -1", "1; 0; []", 2),
            ("MULTI; RPUSH q j; EXEC; DEL q", "OK; QUEUED; [1]; 0", 3),
            ("RPUSH q j; PUBLISH c m; LPOP q", "1; 0; nil", 3),
            ("RPUSH q j; LTRIM q 0 9; SET a 1", "1; OK; OK", 3),
            ("RPUSH q j; DEL spare", "1; 0", 3),
            (
                "SELECT 1; RPUSH q j; MOVE q 0; SELECT 0; DEL q",
                "OK; 1; 1; OK; 0",
                3,
            ),
            (
                "SELECT 1; RPUSH q j; SWAPDB 0 1; SELECT 0; DEL q",
                "OK; 1; OK; OK; 0",
                3,
            ),
            // Only the pop needs a further entry after these.
            ("RPUSH q j; LLEN other; SET a 1", "1; 0; OK", 2),
            ("LTRIM q 0 9; LPOP q; DEL q; RPUSH q j", "OK; nil; 0; 1", 2),
            (
                r#"EVAL "return redis.call('rpush',KEYS[1],'j')" 1 q; EVAL "return 2" 1 q"#,
                "1; 2",
                2,
            ),
            ("RPUSH q j; MULTI; RPUSH q k; EXEC", "1; OK; QUEUED; [2]", 2),
        ] {
            let mut worker = blocked(node, "BLPOP q spare 0");
            assert_eq!(
                entries_of(leader, || client.asks(requests, replies)),
                entries,
                "{requests}"
            );
            worker.hears("[q j]");
            until_blocked(node, 0);
        }
        let _mover = blocked(node, "BLMOVE new done LEFT LEFT 0");
        client.asks("RPUSH new j; LPOP done", "1; j");
    });
}

#[test]
fn each_script_of_a_pipeline_has_its_own_time_limit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["memory"], &["--script-time-limit", "4s"]);
    let mut client = nodes[0].client();
    client.asks("SET a 1", "OK");
    let endless = r#"EVAL "while true do end" 0"#;
    client.asks(
        &format!(r#"{endless}; {endless}; EVAL "return 1" 0"#),
        "-ERR; -ERR; 1",
    );
}

#[test]
fn a_bulk_load_is_read_while_its_first_batch_commits() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb"; 2]);
    let first = leader(&nodes);
    let node = &nodes[first];
    let mut client = node.client();
    client.asks("SET a 1", "OK");
    let set = request(&["SET", "a", &"x".repeat(40_000)]);
    let entries = entries_of(node, || {
        let proposed = node.info_number("raft_proposed_commands");
        nodes[1 - first].pause();
        client.send_raw(&set).unwrap();
        until("the first batch is appended", || {
            node.info_number("raft_proposed_commands") > proposed
        });
        let received = node.info_number("total_net_input_bytes");
        client.send_raw(&set.repeat(20)).unwrap();
        until("the second batch is read", || {
            node.info_number("total_net_input_bytes") >= received + 20 * set.len() as u64
        });
        nodes[1 - first].resume();
        client.hears("OK");
        client.hears(&twenty("OK"));
    });
    assert_eq!(entries, 2);
}

/// A member that cut a batch elsewhere would execute other writes.
#[test]
fn members_with_any_engine_and_history_cut_a_read_at_the_same_size() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "fjall", "sled"], &[]);
    let first = leader(&nodes);
    let mut client = nodes[first].client();
    let members: Vec<String> = (0..8000).map(|n| format!("member{n:040}")).collect();
    for (command, key) in [("RPUSH", "l"), ("SADD", "s")] {
        let mut args = vec![command, key];
        args.extend(members.iter().map(String::as_str));
        assert_eq!(client.call(&args), Reply::Int(8000));
    }
    // This member reads from its engine, and the others from their memtables.
    kvd_tests::assert_equal_replicas(&nodes);
    nodes[(first + 1) % 3].terminate();
    nodes[(first + 1) % 3].start();
    let sizes: Vec<usize> = (1..8000).collect();
    for read in [
        "LRANGE l 0 #",
        "SSCAN s 0 MATCH *x COUNT #",
        "SRANDMEMBER s -#",
    ] {
        let riding = sizes.partition_point(|size| {
            let read = read.replace('#', &size.to_string());
            let entries = entries_of(&nodes[first], || {
                client.say(&format!("INCR before; {read}; INCR after"));
                for _ in 0..3 {
                    assert!(!client.receive().unwrap().is_error());
                }
            });
            entries == 1
        });
        assert!((1..sizes.len()).contains(&riding), "{read}: {riding}");
    }
    assert_eq!(client.run("GET before"), client.run("GET after"));
    kvd_tests::assert_equal_replicas(&nodes);
}
