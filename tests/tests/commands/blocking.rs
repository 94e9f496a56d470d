//! Blocking commands on leaders and followers.

use std::net::Shutdown;
use std::time::Duration;

use kvd::raft::transport::Limits;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, cluster, cluster_with, leader, pause, shared, until,
};

use crate::cluster::hazards::proxied::{SMALL_LOG, Wired};
use crate::dialogue::{Dialogue as _, shown};
use crate::slow::delays::{HANG, delay, delayable, release};

/// The first node is the leader.
fn with_cluster(size: usize, test: impl FnOnce(&mut [Node])) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster(temp.path(), &vec!["redb"; size]);
    let first = leader(&nodes);
    nodes.swap(0, first);
    test(&mut nodes);
}

pub(crate) fn until_blocked(node: &Node, clients: u64) {
    until("the number of blocked clients is reached", || {
        node.info_number("blocked_clients") == clients
    });
}

pub(crate) fn blocked(node: &Node, requests: &str) -> Client {
    let (mut client, before) = (node.client(), node.info_number("blocked_clients"));
    client.say(requests);
    until_blocked(node, before + 1);
    client
}

fn log_length(node: &Node) -> u64 {
    node.info_number("raft_last_log_index")
}

#[test]
fn waiters_keep_their_order_through_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let leading = leader(&nodes);
    nodes.swap(0, leading);
    let mut first = blocked(&nodes[1], "PING; BLPOP q 0; ECHO after");
    first.hears("PONG");
    let mut second = blocked(&nodes[1], "BLMPOP 0 2 other q LEFT COUNT 2");
    let mut third = blocked(&nodes[1], "BLPOP q 0");
    let mut reader = blocked(&nodes[2], "XREAD BLOCK 0 STREAMS s $");
    nodes[0].kill();
    let mut client = nodes[2].client();
    client.asks("LLEN q", "0");
    client.asks("RPUSH q a b c; XADD s 1 f v", "3; 1-0");
    first.hears("[q a]; after");
    second.hears("[q [b c]]");
    reader.hears("[[s [[1-0 [f v]]]]]");
    nodes[1]
        .client()
        .asks("CONFIG SET disconnect-when-cut-off no", "OK");
    nodes[2].kill();
    third.hears("-CLUSTERDOWN");
}

#[test]
fn waiters_on_all_nodes_get_each_element_once() {
    with_cluster(3, |nodes| {
        let mut waiters: Vec<_> = (0..9)
            .map(|n| blocked(&nodes[n % 3], "BRPOPLPUSH q done 0"))
            .collect();
        for n in 0..9 {
            assert!(
                !nodes[n % 3]
                    .client()
                    .call(&["LPUSH", "q", &n.to_string()])
                    .is_error()
            );
        }
        let mut taken: Vec<_> = waiters
            .iter_mut()
            .map(|waiter| shown(&waiter.receive().unwrap()))
            .collect();
        taken.sort();
        assert_eq!(taken.concat(), "012345678");
        nodes[1].client().asks("LLEN q; LLEN done", "0; 9");
    });
}

#[test]
fn only_useful_attempts_enter_the_log() {
    with_cluster(1, |nodes| {
        let (node, mut client) = (&nodes[0], nodes[0].client());
        client.asks(
            "XGROUP CREATE s g $ MKSTREAM; XGROUP CREATECONSUMER s g c",
            "OK; 1",
        );
        let before = log_length(node);
        let mut waiters: Vec<_> = (0..200).map(|_| node.client()).collect();
        waiters
            .iter_mut()
            .for_each(|waiter| waiter.say("BLPOP q 0"));
        until_blocked(node, 200);
        client.asks(
            "BLPOP q 0.01; BLMOVE q r LEFT LEFT 0.001; XREAD BLOCK 5 STREAMS s $",
            "*nil; *nil; *nil",
        );
        assert_eq!(log_length(node), before);
        client.asks("RPUSH q x", "1");
        until_blocked(node, 199);
        assert_eq!(log_length(node), before + 2);
        client.asks(&format!("RPUSH q{}", " x".repeat(199)), "199");
        waiters.iter_mut().for_each(|waiter| waiter.hears("[q x]"));
        assert!(log_length(node) < before + 150, "attempts share entries");
        // A consumer's arrival is recorded, at most once.
        let before = log_length(node);
        client.asks("XREADGROUP GROUP g c BLOCK 100 STREAMS s >", "*nil");
        assert!(log_length(node) <= before + 1);
    });
}

#[test]
fn any_change_that_provides_an_element_wakes_a_waiter() {
    with_cluster(1, |nodes| {
        for (change, replies) in [
            (
                "MULTI; LPUSH q y; LPUSH q x; EXEC",
                "OK; QUEUED; QUEUED; [1 2]",
            ),
            ("RPUSH r x; RENAME r q", "1; OK"),
            ("SELECT 1; RPUSH q x; MOVE q 0", "OK; 1; 1"),
            ("SELECT 1; RPUSH q x; SWAPDB 0 1", "OK; 1; OK"),
        ] {
            let mut waiter = blocked(&nodes[0], "BLPOP text q 0");
            let mut client = nodes[0].client();
            client.asks("SET text v", "OK");
            client.asks(change, replies);
            waiter.hears("[q x]");
            client.asks("FLUSHALL", "OK");
        }
        let mut waiter = blocked(&nodes[0], "BZPOPMIN z 0");
        nodes[0].client().asks("ZADD z 1 a 2 b", "2");
        waiter.hears("[z a 1]");
    });
}

#[test]
fn a_group_shares_entries_and_is_released_with_its_stream() {
    with_cluster(1, |nodes| {
        let mut client = nodes[0].client();
        client.asks(
            "XGROUP CREATE s g $ MKSTREAM; XGROUP CREATE s h 9",
            "OK; OK",
        );
        let [mut a, mut b, mut c] = ["g a", "g b", "h c"].map(|names| {
            blocked(
                &nodes[0],
                &format!("XREADGROUP GROUP {names} BLOCK 0 STREAMS s >"),
            )
        });
        client.asks("XADD s 1 f v", "1-0");
        a.hears("[[s [[1-0 [f v]]]]]");
        client.asks("XGROUP DESTROY s h", "1");
        c.hears("-NOGROUP");
        client.asks("DEL s", "1");
        let gone = "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
        assert_eq!(b.receive().unwrap(), kvd::resp::Reply::error(gone));
        for (version, write, reply, error) in [
            ("7.4", "SET s v", "OK", "-WRONGTYPE"),
            ("7.4", "FLUSHALL", "OK", "-NOGROUP"),
            ("7.0", "DEL s", "1", "-UNBLOCKED"),
        ] {
            client.asks(&format!("CONFIG SET redis-version {version}"), "OK");
            client.asks("FLUSHALL; XGROUP CREATE s g $ MKSTREAM", "OK; OK");
            until_blocked(&nodes[0], 0);
            let mut waiter = blocked(&nodes[0], "XREADGROUP GROUP g a BLOCK 0 STREAMS s >");
            client.asks(write, reply);
            waiter.hears(error);
        }
    });
}

#[test]
fn a_client_that_stopped_waiting_takes_nothing() {
    with_cluster(1, |nodes| {
        let (node, mut client) = (&nodes[0], nodes[0].client());
        for (command, reply) in [
            ("UNBLOCK #", Some("*nil")),
            ("UNBLOCK # ERROR", Some("-UNBLOCKED")),
            ("KILL ID #", None),
        ] {
            let mut waiter = blocked(node, "CLIENT ID; BLPOP q 0");
            let id = shown(&waiter.receive().unwrap());
            assert!(shown(&client.call(&["CLIENT", "LIST", "ID", &id])).contains("flags=b"));
            client.asks(&format!("CLIENT {}", command.replace('#', &id)), "1");
            assert_eq!(waiter.receive().ok().as_ref().map(shown).as_deref(), reply);
        }
        let gone = blocked(node, "BLPOP q 0; LPOP q");
        gone.split_writer().shutdown(Shutdown::Both).unwrap();
        until_blocked(node, 0);
        client.asks("RPUSH q x", "1");
        client.asks("LLEN q", "1");

        let mut waiter = blocked(node, "BLPOP empty 0");
        client.asks("CONFIG SET timeout 1; BLPOP empty 1.2", "OK; *nil");
        assert_eq!(nodes[0].terminate(), Some(0));
        assert!(waiter.receive().is_err());
    });
}

#[test]
fn a_pause_holds_attempts() {
    with_cluster(2, |nodes| {
        let (mut waiter, mut client) = (blocked(&nodes[1], "BLPOP q 0"), nodes[1].client());
        client.asks("CLIENT PAUSE 600000 WRITE", "OK");
        nodes[0]
            .client()
            .asks("RPUSH q x; BLPOP other 0.2; LLEN q", "1; *nil; 1");
        client.asks("CLIENT UNPAUSE", "OK");
        waiter.hears("[q x]");
    });
}

#[test]
fn once_stores_the_final_reply_and_a_transaction_never_waits() {
    with_cluster(1, |nodes| {
        let mut client = nodes[0].client();
        client.asks("WATCH q; MULTI; BLPOP q 0; EXEC", "OK; OK; QUEUED; [*nil]");
        client.asks(
            "WATCH q; MULTI; XREAD BLOCK 0 STREAMS q $; EXEC",
            "OK; OK; QUEUED; [*nil]",
        );
        let once = format!("ONCE {}", shown(&client.call(&["ONCE.TOKEN"])));
        client.asks(&format!("{once} 1 BLPOP q 0.01"), "*nil");
        let mut tries = [(); 2].map(|()| blocked(&nodes[0], &format!("{once} 2 BLPOP q 600")));
        client.asks("RPUSH q x y", "2");
        tries.iter_mut().for_each(|waiter| waiter.hears("[q x]"));
        client.asks(
            &format!("{once} 1 BLPOP q 0.01; {once} 2 BLPOP q 600; LLEN q"),
            "*nil; [q x]; 1",
        );
        client.asks(
            &format!("ZADD z 1 a 2 b; {once} 3 ZPOPMIN z 2; {once} 3 ZPOPMIN z 2"),
            "2; [a 1 b 2]; [a 1 b 2]",
        );
    });
}

#[test]
fn a_stored_timeout_ends_every_try_of_its_request() {
    with_cluster(1, |nodes| {
        let mut client = nodes[0].client();
        let once = format!("ONCE {} 1", shown(&client.call(&["ONCE.TOKEN"])));
        let mut earlier = blocked(&nodes[0], &format!("{once} BLPOP q 600"));
        client.asks(&format!("{once} BLPOP q 0.01"), "*nil");
        earlier.hears("*nil");
        let mut younger = blocked(&nodes[0], "BLPOP q 0");
        let before = log_length(&nodes[0]);
        client.asks("RPUSH q x", "1");
        younger.hears("[q x]");
        assert_eq!(log_length(&nodes[0]), before + 2);
        client.asks(&format!("{once} BLPOP q 600"), "*nil");
    });
}

#[test]
fn an_element_reaches_every_try_of_its_request() {
    with_cluster(2, |nodes| {
        let mut client = nodes[0].client();
        let once = format!("SELECT 2; ONCE {} 1", shown(&client.call(&["ONCE.TOKEN"])));
        let mut tries = [0, 1, 0].map(|n| blocked(&nodes[n], &format!("{once} BLPOP p q 0")));
        client.asks("SELECT 2; RPUSH q x", "OK; 1");
        tries.iter_mut().for_each(|try_| try_.hears("OK; [q x]"));
    });
}

#[test]
fn workers_that_keep_returning_get_every_job() {
    const WORKERS: usize = 12;
    const JOBS: usize = 240;
    with_cluster(2, |nodes| {
        let keys = "k0 k1 k2 k3 k4";
        let mut taken: Vec<usize> = std::thread::scope(|scope| {
            let work = |n: usize| {
                let mut worker = nodes[n % 2].client();
                scope.spawn(move || {
                    let mut take = || {
                        worker.say(&format!("BRPOP {keys} 0"));
                        shown(&worker.receive().unwrap())[4..].replace(']', "")
                    };
                    Vec::from_iter((0..JOBS / WORKERS).map(|_| take().parse::<usize>().unwrap()))
                })
            };
            let workers: Vec<_> = (0..WORKERS).map(work).collect();
            let mut client = nodes[1].client();
            for job in 0..JOBS {
                let key = format!("k{}", job % 5);
                assert!(!client.call(&["LPUSH", &key, &job.to_string()]).is_error());
            }
            let joined = workers.into_iter().map(|worker| worker.join().unwrap());
            joined.flatten().collect()
        });
        taken.sort_unstable();
        assert_eq!(taken, Vec::from_iter(0..JOBS));
    });
}

#[test]
fn an_element_that_arrives_in_a_snapshot_wakes_a_waiter() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [SMALL_LOG, "--hold=60s", QUICK_TIMEOUTS];
    let wired = Wired::start(temp.path(), 3, 3, &flags);
    wired.lead(0);
    let (nodes, mut client) = (&wired.nodes, wired.nodes[0].client());
    let mut waiter = blocked(&nodes[2], "BLPOP q 0");
    let installed = nodes[2].info_number("raft_snapshots_installed");
    wired.cut_off(2);
    // The cut link delivers the appends in flight later, so the push must not be among them.
    for _ in 0..2 * Limits::default().appends_in_flight_max {
        client.asks("SET filler x", "OK");
    }
    client.asks("RPUSH q x", "1");
    let pushed = log_length(&nodes[0]);
    until("the push is purged from the log", || {
        client.call(&["SET", "filler", &"x".repeat(40_000)]);
        nodes[..2]
            .iter()
            .all(|node| node.info_number("raft_purged_index") > pushed)
    });
    wired.wires.heal();
    waiter.hears("[q x]");
    assert!(nodes[2].info_number("raft_snapshots_installed") > installed);
}

/// The ids in the reply of an XREADGROUP.
fn delivered(waiter: &mut Client) -> String {
    let reply = shown(&waiter.receive().unwrap());
    let words = reply.split(['[', ' ']);
    Vec::from_iter(words.filter(|word| word.ends_with("-0"))).join(" ")
}

#[test]
fn a_claim_waits_until_an_entry_is_idle_or_released() {
    with_cluster(3, |nodes| {
        let mut client = nodes[0].client();
        let claim = |node: &Node, idle_ms: u64| {
            let options = format!("COUNT 1 BLOCK 0 CLAIM {idle_ms} NOACK");
            blocked(
                node,
                &format!("XREADGROUP GROUP g d {options} STREAMS t s > >"),
            )
        };
        client.asks(
            "XGROUP CREATE s g 0 MKSTREAM; XGROUP CREATE t g 0 MKSTREAM",
            "OK; OK",
        );
        client.asks(
            "XADD s 1 f v; XADD s 2 f v; XGROUP SETID s g $",
            "1-0; 2-0; OK",
        );
        let mut patient = claim(&nodes[1], 7_200_000);
        let mut waiters = [claim(&nodes[1], 3_600_000), claim(&nodes[2], 3_600_000)];
        // No write follows this one, so only time can serve the waiters.
        client.asks("XCLAIM s g c 0 1 2 IDLE 3599700 FORCE JUSTID", "[1-0 2-0]");
        let mut ids = waiters.each_mut().map(delivered);
        ids.sort();
        assert_eq!(ids, ["1-0", "2-0"]);
        client.asks("XNACK s g FAIL IDS 1 2", "1");
        assert_eq!(delivered(&mut patient), "2-0");

        client.asks("XCLAIM s g c 0 1 JUSTID", "[1-0]");
        let mut late = nodes[2].client();
        late.say("XACK s g 2; XREADGROUP GROUP g d BLOCK 0 CLAIM 500 STREAMS s >");
        late.hears("1");
        assert_eq!(delivered(&mut late), "1-0");
    });
}

#[test]
fn a_claim_of_a_deleted_entry_waits_without_writing() {
    with_cluster(1, |nodes| {
        let (node, mut client) = (&nodes[0], nodes[0].client());
        client.asks("XADD s 1 f v; XGROUP CREATE s g $", "1-0; OK");
        client.asks("XCLAIM s g c 0 1 FORCE JUSTID; XDEL s 1", "[1-0]; 1");
        let before = log_length(node);
        client.asks("XREADGROUP GROUP g c BLOCK 300 CLAIM 0 STREAMS s >", "*nil");
        assert!(log_length(node) <= before + 2);
    });
}

#[test]
fn pipelined_pops_share_a_commit_until_one_has_to_wait() {
    with_cluster(2, |nodes| {
        for node in nodes.iter() {
            let mut client = node.client();
            client.asks("FLUSHALL; RPUSH q a b c d; ZADD z 1 m", "OK; 4; 1");
            let before = log_length(&nodes[0]);
            client.asks(
                "BLPOP q 0; INCR n; BLMOVE q r LEFT LEFT 0; BZPOPMIN z 0; BLPOP n 0; LLEN q",
                "[q a]; 1; b; [z m 1]; -WRONGTYPE; 2",
            );
            assert_eq!(log_length(&nodes[0]), before + 1);

            let mut waiter = blocked(
                node,
                "BLPOP q 0; BLPOP q 0; BRPOPLPUSH q r 0; INCR n; BLPOP q 0; SELECT 1",
            );
            waiter.hears("[q c]; [q d]");
            client.asks("GET n", "1");
            assert!(!shown(&client.call(&["CLIENT", "LIST"])).contains("db=1"));
            client.asks("RPUSH q e f", "2");
            waiter.hears("f; 2; [q e]; OK");

            let gone = blocked(node, "BLPOP r 0; BLPOP q 0; INCR n");
            gone.split_writer().shutdown(Shutdown::Both).unwrap();
            until_blocked(node, 0);
            client.asks("RPUSH q x; INCR n", "1; 3");
        }
    });
}

#[test]
fn a_pipelined_pop_does_not_pass_an_older_waiter() {
    with_cluster(1, |nodes| {
        let mut older = blocked(&nodes[0], "BLPOP q 0");
        let mut client = nodes[0].client();
        client.asks(
            "RPUSH r a; BLPOP r 0; RPUSH q x; BLPOP q 0.01",
            "1; [r a]; 1; *nil",
        );
        older.hears("[q x]");
    });
}

#[test]
fn a_half_closed_client_gets_the_jobs_of_a_slow_commit() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = delayable(Node::new(temp.path(), "node0", "redb"));
    node.start();
    let mut client = node.client();
    client.asks("RPUSH q a b", "2");
    let proposed = || node.info_number("raft_proposed_commands");
    let before = proposed();
    delay(&node, "sync", HANG, "groups/0/log");
    client.say("BLPOP q 0; BLPOP q 0");
    until("the pops are in the log", || proposed() > before);
    client.split_writer().shutdown(Shutdown::Write).unwrap();
    pause(
        "longer than the grace of a closed client",
        Duration::from_millis(1500),
    );
    release(&node);
    client.hears("[q a]; [q b]");
}
