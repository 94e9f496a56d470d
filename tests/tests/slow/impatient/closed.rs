//! What becomes of the requests of closed connections, and of the clients beside them.

use std::net::Shutdown;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, pause, shared};

use super::stall::{
    PATIENT, Stall, StallCause, answered, assert_closed, members, send, until_read, waiting,
};
use crate::cluster::hazards::proxied::Wired;
use crate::dialogue::{Dialogue as _, shown};
use crate::slow::delays::delay;

const INCR_SCRIPT: &str = "EVAL return(redis.call('INCR','n')) 0";

fn half_closed(node: &Node, commands: &[&str]) -> Client {
    let client = waiting(node, commands);
    client.split_writer().shutdown(Shutdown::Write).unwrap();
    client
}

#[test]
fn writes_to_one_key_share_commits_and_keep_their_order_and_replies() {
    share_commits(PATIENT, INCR_SCRIPT);
}

#[test]
fn writes_to_one_key_share_commits_without_step_marks_too() {
    share_commits(&[PATIENT, &["--max-feature-level=9"]].concat(), "INCR n");
    share_commits(
        &[PATIENT, &["--max-feature-level=11"]].concat(),
        INCR_SCRIPT,
    );
}

/// Every second client sends `increment`.
fn share_commits(flags: &[&str], increment: &str) {
    const CLIENTS: usize = 60;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, flags);
    nodes[0]
        .client()
        .run(&format!("SET big {}", "x".repeat(1_000_000)));
    let copies = ["COPY big copy REPLACE"; 12];
    let requests = |n: usize| match n % 30 {
        // Apply cuts the batch among these.
        7 => (
            [&copies[..], &["INCR n"]].concat(),
            format!("{}{n}", "1; ".repeat(12)),
        ),
        9 => (
            vec!["MULTI", "INCR n", "GET n", "EXEC"],
            format!("OK; QUEUED; QUEUED; [{n} {n}]"),
        ),
        11 => (vec!["INCR n", "SELECT 1", "DEL n"], format!("{n}; OK; 0")),
        _ if n.is_multiple_of(2) => (vec![increment], n.to_string()),
        _ => (vec!["INCR n"], n.to_string()),
    };
    for node in &nodes {
        node.client().asks("SET n 0", "OK");
        let before = nodes[0].info_number("raft_proposed_entries");
        let stall = Stall::begin(StallCause::Script, &nodes);
        let clients: Vec<Client> = (1..=CLIENTS)
            .map(|n| half_closed(node, &requests(n).0))
            .collect();
        stall.end();
        for (n, mut client) in (1..).zip(clients) {
            client.hears(&requests(n).1);
        }
        let entries = nodes[0].info_number("raft_proposed_entries") - before;
        assert!(entries < CLIENTS as u64 * 2 / 3, "{entries}");
    }
}

#[test]
fn scripts_that_share_a_commit_have_a_size_limit_each() {
    const SCRIPT: &str = "EVAL redis.call('MSET','a',('x'):rep(1e6),'b',('y'):rep(1e6))return(redis.call('INCR','n')) 0";
    let _shared = shared();
    for level in ["--max-feature-level=11", "--max-feature-level=12"] {
        let temp = tempfile::tempdir().unwrap();
        let nodes = members(
            temp.path(),
            2,
            &[PATIENT, &[level, "--max-entry-bytes=1mb"]].concat(),
        );
        let stall = Stall::begin(StallCause::Script, &nodes);
        let clients: Vec<Client> = (0..12).map(|_| half_closed(&nodes[1], &[SCRIPT])).collect();
        stall.end();
        for (n, mut client) in (1..).zip(clients) {
            assert_eq!(client.receive().unwrap(), Reply::Int(n), "{level}");
        }
    }
}

#[test]
fn scripts_that_share_a_commit_keep_their_database_and_their_user() {
    const CLIENTS: usize = 60;
    const USERS: [&str; 3] = ["default", "reader", "writer"];
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    let mut admin = nodes[0].client();
    admin.asks("ACL SETUSER reader on nopass ~* +@all -incr", "OK");
    admin.asks("ACL SETUSER writer on nopass ~n +@all", "OK");
    let user_of = |n: usize| USERS[n / 10 % USERS.len()];
    for node in &nodes {
        admin.asks("FLUSHALL", "OK");
        let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.client()).collect();
        for (n, client) in clients.iter_mut().enumerate() {
            client.asks(
                &format!("AUTH {} any; SELECT {}", user_of(n), n % 2),
                "OK; OK",
            );
        }
        let before = nodes[0].info_number("raft_proposed_entries");
        let stall = Stall::begin(StallCause::Script, &nodes);
        for client in &mut clients {
            until_read(node, || send(client, &[INCR_SCRIPT]));
            client.split_writer().shutdown(Shutdown::Write).unwrap();
        }
        stall.end();
        let mut counters = [0, 0];
        for (n, client) in clients.iter_mut().enumerate() {
            let reply = client.receive().unwrap();
            if user_of(n) == "reader" {
                assert!(reply.is_error(), "{reply:?}");
            } else {
                counters[n % 2] += 1;
                assert_eq!(reply, Reply::Int(counters[n % 2]));
            }
        }
        let entries = nodes[0].info_number("raft_proposed_entries") - before;
        assert!(entries < CLIENTS as u64 * 2 / 3, "{entries}");
    }
}

#[test]
fn a_pipeline_is_finished_although_its_replies_cannot_be_sent() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let mut client = nodes[0].client();
    client.run(&format!("SET big {}", "x".repeat(300_000)));
    let stall = Stall::begin(StallCause::Script, &nodes);
    drop(waiting(
        &nodes[0],
        &["INCR n", "GET big", "INFO server"].repeat(10),
    ));
    stall.end();
    client.asks("INCR n", "11");
}

#[test]
fn a_long_pipeline_of_a_closed_connection_holds_up_no_other_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    delay(
        &nodes[0],
        "sync",
        Duration::from_millis(200),
        "groups/0/log",
    );
    drop(waiting(&nodes[0], &["INCR n", "CLIENT INFO"].repeat(300)));
    let mut client = nodes[0].client();
    client.asks("SET other 1", "OK");
    assert_ne!(shown(&client.run("GET n")), "300");
}

#[test]
fn a_pop_whose_job_is_there_on_arrival_does_not_time_out() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    for node in &nodes {
        node.client().asks("RPUSH q job", "1");
        let stall = Stall::begin(StallCause::Script, &nodes);
        let mut worker = waiting(node, &["BLPOP q 0.1", "DEL q"]);
        pause("longer than the timeout", Duration::from_millis(700));
        stall.end();
        worker.hears("[q job]; 0");
    }
}

#[test]
fn requests_that_arrive_behind_a_stalled_one_take_no_job_and_overwrite_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    let leader = &nodes[0];
    leader.client().asks("RPUSH q job", "1");
    for stalled in ["GET a", "WATCH a", "SMEMBERS s", "SET a 1"] {
        nodes[1].pause();
        let clients = ["SET k older", "BRPOP q 0"].map(|behind| {
            let mut client = waiting(leader, &[stalled]);
            client.say(behind);
            client
        });
        pause("the clients' timeout", Duration::from_secs(1));
        drop(clients);
        let mut client = waiting(leader, &["SET k newer GET", "RPUSH q next", "RPOP q"]);
        nodes[1].resume();
        client.hears("older; 2; next");
    }
}

#[test]
fn a_write_on_an_abandoned_link_does_not_follow_a_later_one() {
    const HELD_BYTES: usize = 5000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    wired.lead(0);
    let follower = &wired.nodes[1];
    follower.client().asks("SET k first", "OK");
    wired.trouble(1, 0, Trouble::LosesFrom(HELD_BYTES));
    drop(waiting(
        follower,
        &[&format!("SET k {}", "x".repeat(HELD_BYTES))],
    ));
    // A first try on the abandoned link would arrive last, and hide the fault.
    answered(follower, "SET relinked 1");
    answered(follower, "SET k newer");
    wired.wires.heal();
    pause("the held request arrives", Duration::from_millis(500));
    answered(follower, "SET settled 1");
    assert_eq!(shown(&answered(follower, "GETRANGE k 0 4")), "newer");
}

#[test]
fn a_half_closed_client_learns_that_its_pop_was_withdrawn() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    let leader = &nodes[0];
    let mut admin = leader.client();
    admin.asks("RPUSH q job; XADD s 1 f v", "1; 1-0");
    let withdrawn = |commands: &[&str]| {
        let mut client = leader.client();
        send(&mut client, commands);
        client.split_writer().shutdown(Shutdown::Write).unwrap();
        client.hears("PONG; -TRYAGAIN");
        assert_closed(&mut client);
    };
    let pops = [&["PING", "BLPOP q 0", "INCR n"][..], &["PING", "BLPOP q 0"]];

    // The pop cannot reach a majority.
    nodes[1].pause();
    pops.into_iter().for_each(withdrawn);
    withdrawn(&["PING", "XREAD BLOCK 0 STREAMS s 0"]);
    nodes[1].resume();

    // It cannot reach the log.
    let stall = Stall::begin(StallCause::Script, &nodes);
    pops.into_iter().for_each(withdrawn);
    stall.end();
    admin.asks("INCR n; LPOP q", "1; job");
}
