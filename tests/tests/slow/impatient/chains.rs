//! The writes of closed connections share commits, whatever else their clients have sent.

use std::net::Shutdown;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kvd_core::level::FEATURE_LEVEL;
use kvd_tests::{Client, Node, StopAtEnd, join, pause, shared, until};

use super::stall::{PATIENT, Stall, StallCause, assert_closed, members, send, until_read};
use crate::dialogue::Dialogue as _;
use crate::slow::delays::{delay, release};
use crate::slow::workers::{LIST_WORKER, Workers, jobs};

const CLIENTS: usize = 100;
const INCR_SCRIPT: &str = "EVAL return(redis.call('INCR','n')) 0";

/// Each client sends its requests to `node` during a stall, and closes its writing side once the node
/// has read them. Returns the entries from then until all have their expected replies.
fn entries_of(
    nodes: &[Node],
    node: &Node,
    mut clients: Vec<Client>,
    dialogue: impl Fn(usize) -> (String, String),
) -> u64 {
    let before = nodes[0].info_number("raft_proposed_entries");
    let stall = Stall::begin(StallCause::Script, nodes);
    for (n, client) in (1..).zip(&mut clients) {
        let requests = dialogue(n).0;
        let requests: Vec<&str> = requests.split("; ").collect();
        until_read(node, || send(client, &requests));
        client.split_writer().shutdown(Shutdown::Write).unwrap();
    }
    stall.end();
    for (n, client) in (1..).zip(&mut clients) {
        client.hears(&dialogue(n).1);
        assert_closed(client);
    }
    nodes[0].info_number("raft_proposed_entries") - before
}

/// A leader and a follower.
fn members_at(root: &Path, level: u16) -> Vec<Node> {
    let level = format!("--max-feature-level={level}");
    members(root, 2, &[PATIENT, &[&level]].concat())
}

fn connect(node: &Node) -> Vec<Client> {
    (0..CLIENTS).map(|_| node.client()).collect()
}

/// Runs a dialogue on a leader and on a follower, each time without keys.
fn share_commits(level: u16, dialogue: impl Fn(usize) -> (String, String)) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members_at(temp.path(), level);
    let mut admin = nodes[0].client();
    admin.asks("ACL SETUSER user0 on >p ~* +@all", "OK");
    admin.asks("ACL SETUSER user1 on >p ~n +@all", "OK");
    admin.asks("ACL SETUSER user2 on >p ~* +@all -incr", "OK");
    for node in &nodes {
        admin.asks("FLUSHALL", "OK");
        let entries = entries_of(&nodes, node, connect(node), &dialogue);
        assert!(entries <= 20, "{}: {entries} entries", dialogue(1).0);
    }
}

#[test]
fn a_wait_that_the_commit_satisfies_ends_no_batch_of_a_closed_connection() {
    for (level, wait, reply) in [
        (11, "WAIT 1 0", "1"),
        (FEATURE_LEVEL, "WAIT 1 0", "1"),
        (FEATURE_LEVEL, "WAITAOF 1 1 0", "[1 1]"),
    ] {
        share_commits(level, |n| {
            (
                format!("INCR n; {wait}; EXPIRE n 900"),
                format!("{n}; {reply}; 1"),
            )
        });
    }
}

#[test]
fn a_wait_for_no_replica_ends_no_batch_of_a_closed_connection() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let entries = entries_of(&nodes, &nodes[0], connect(&nodes[0]), |n| {
        (
            "INCR n; WAIT 0 0; EXPIRE n 900".to_owned(),
            format!("{n}; 0; 1"),
        )
    });
    assert!(entries <= 20, "{entries}");
}

#[test]
fn reads_of_the_keyspace_end_no_batch_of_a_closed_connection() {
    share_commits(12, |n| {
        (
            format!(
                "INCR n; DBSIZE; KEYS k{n}; EVAL_RO return(redis.call('GET','n')) 0; SET k{n} v"
            ),
            format!("{n}; {n}; []; {n}; OK"),
        )
    });
}

#[test]
fn closed_connections_of_several_users_share_commits() {
    share_commits(FEATURE_LEVEL, |n| {
        (format!("AUTH user{} p; INCR n", n % 2), format!("OK; {n}"))
    });
}

#[test]
fn scripts_of_several_users_share_commits_and_keep_their_permissions() {
    share_commits(FEATURE_LEVEL, |n| {
        let user = n % 3;
        let reply = if user == 2 {
            "-ERR".to_owned()
        } else {
            (n - (n + 1) / 3).to_string()
        };
        (
            format!("AUTH user{user} p; {INCR_SCRIPT}"),
            format!("OK; {reply}"),
        )
    });
}

#[test]
fn transactions_that_share_a_commit_keep_their_watched_keys() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    for node in &nodes {
        node.client().asks("FLUSHALL", "OK");
        // Two clients in turn watch the same key, and the first one changes it.
        let mut clients = connect(node);
        for (n, client) in (1_usize..).zip(&mut clients) {
            let pair = n.div_ceil(2);
            client.asks(&format!("SELECT {}; WATCH k{pair}", pair % 2), "OK; OK");
        }
        let entries = entries_of(&nodes, node, clients, |n| {
            let pair = n.div_ceil(2);
            let result = if n % 2 == 1 { "[1]" } else { "*nil" };
            let count = 2 * (pair - 1).div_euclid(2) + 2 - n % 2;
            (
                format!("MULTI; INCR k{pair}; EXEC; INCR n"),
                format!("OK; QUEUED; {result}; {count}"),
            )
        });
        assert!(entries <= 20, "{entries}");
    }
}

#[test]
fn tracking_clients_share_commits_and_hear_nothing_of_their_own_writes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    for node in &nodes {
        // After the read, the node has applied the flush, which tracking clients would hear.
        let mut admin = node.client();
        admin.asks("FLUSHALL", "OK");
        admin.asks("DBSIZE", "0");
        let mut clients = connect(node);
        for (n, client) in (1..).zip(&mut clients) {
            client.run("HELLO 3");
            client.asks(
                &format!("CLIENT TRACKING ON BCAST PREFIX k{n}: NOLOOP"),
                "OK",
            );
        }
        let entries = entries_of(&nodes, node, clients, |n| {
            let increment = if n % 2 == 0 { "INCR n" } else { INCR_SCRIPT };
            (
                format!("{increment}; MULTI; SET k{n}:own v; EXEC; KEYS n; SET k{n}:own w"),
                format!("{n}; OK; QUEUED; [OK]; [n]; OK"),
            )
        });
        assert!(entries <= 20, "{entries}");

        // Alone, such a connection has a batch of its own.
        let mut client = node.client();
        // After this read, the node has applied the writes so far, which the client would hear of.
        client.asks("GET n", &CLIENTS.to_string());
        client.run("HELLO 3");
        client.asks("CLIENT TRACKING ON BCAST NOLOOP", "OK");
        let round = format!("{INCR_SCRIPT}; MULTI; INCR n; EXEC");
        let entries = entries_of(&nodes, node, vec![client], |_| {
            let replies =
                |n: usize| format!("{}; OK; QUEUED; [{}]", CLIENTS + 2 * n - 1, CLIENTS + 2 * n);
            let replies: Vec<String> = (1..=50).map(replies).collect();
            (vec![&round[..]; 50].join("; "), replies.join("; "))
        });
        assert!(entries <= 20, "{entries}");
    }
}

#[test]
fn a_chain_runs_no_write_of_a_user_that_has_lost_the_permission() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let member = |name| {
        Node::new(temp.path(), name, "redb")
            .holdable()
            .with(PATIENT)
    };
    let mut nodes = ["node0", "node1"].map(member);
    join(&mut nodes);
    for node in &nodes {
        let mut admin = node.client();
        admin.asks("SET n 0", "OK");
        admin.asks("ACL SETUSER user0 on >p ~* +@all", "OK");
        admin.asks("ACL SETUSER user1 on >p ~* +@all", "OK");
        // The others wait behind this client, while the node goes on committing.
        let hold = node.hold("type");
        let mut first = node.client();
        send(
            &mut first,
            &["EVAL_RO return(redis.call('TYPE','n')) 0", "INCRBY n 0"],
        );
        hold.await_arrival();
        first.split_writer().shutdown(Shutdown::Write).unwrap();
        let mut clients = connect(node);
        for (n, client) in clients.iter_mut().enumerate() {
            client.asks(&format!("AUTH user{} p", n % 2), "OK");
            until_read(node, || send(client, &["INCR n"]));
            client.split_writer().shutdown(Shutdown::Write).unwrap();
        }
        admin.asks("ACL SETUSER user1 -incr", "OK");
        drop(hold);
        first.hears("string; 0");
        for (n, client) in clients.iter_mut().enumerate() {
            if n % 2 == 1 {
                client.hears("-NOPERM");
            } else {
                client.hears(&(n / 2 + 1).to_string());
            }
        }
    }
}

#[test]
fn a_chain_counts_as_one_batch_for_idle_workers() {
    let _shared = shared();
    for level in [13, FEATURE_LEVEL] {
        let temp = tempfile::tempdir().unwrap();
        let nodes = members_at(temp.path(), level);
        for (node, count) in nodes.iter().zip([3, 10]) {
            node.client().asks("FLUSHALL", "OK");
            let workers = Workers::start(node, LIST_WORKER, count);
            let before = nodes[0].info_number("raft_proposed_entries");
            let stall = Stall::begin(StallCause::Script, &nodes);
            for job in jobs(CLIENTS) {
                let push = format!("LPUSH q {job}");
                let requests = ["INCR n", &push, "LTRIM q 0 999"];
                until_read(node, || send(&mut node.client(), &requests));
            }
            stall.end();
            node.client().asks("INCRBY n 0", &CLIENTS.to_string());
            let entries = nodes[0].info_number("raft_proposed_entries") - before;
            assert_eq!(workers.finish(node), jobs(CLIENTS));
            assert!(entries <= 20 + 4 * count, "{level}: {entries} entries");
        }
    }
}

#[test]
fn a_chain_does_not_pass_the_workers_that_it_wakes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    for (node, count) in nodes.iter().zip([4, 12]) {
        for trims_own_job in [true, false] {
            let workers = Workers::start(node, LIST_WORKER, count);
            let stall = Stall::begin(StallCause::Script, &nodes);
            for job in jobs(count as usize) {
                let push = format!("LPUSH q {job}");
                if trims_own_job {
                    until_read(node, || send(&mut node.client(), &[&push, "LTRIM q 0 0"]));
                } else {
                    until_read(node, || send(&mut node.client(), &[&push]));
                    until_read(node, || send(&mut node.client(), &["DEL q"]));
                }
            }
            stall.end();
            assert_eq!(workers.finish(node), jobs(count as usize));
        }
    }
}

#[test]
fn waiting_for_commits_is_no_overload() {
    const CLIENTS: i64 = 540;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let node = &nodes[0];
    delay(node, "sync", Duration::from_millis(50), "groups/0/log");
    // Each takes a commit of its own, so the node serves a third of them in time.
    for _ in 0..CLIENTS {
        pause("60 clients a second", Duration::from_secs(1) / 60);
        send(&mut node.client(), &["INCR n", "INFO server", "INCR n"]);
    }
    release(node);
    until("the clients are gone", || {
        node.info_number("connected_clients") == 1
    });
    let total = 2 * CLIENTS;
    node.client().asks("INCRBY n 0", &total.to_string());
}

#[test]
fn the_commits_of_other_clients_hide_no_overload() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [PATIENT, &["--enable-debug-command=yes"]].concat();
    let nodes = members(temp.path(), 1, &flags);
    let node = &nodes[0];
    delay(node, "sync", Duration::from_millis(5), "groups/0/log");
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&is_over);
        scope.spawn(|| {
            let mut client = node.client();
            while !is_over.load(SeqCst) {
                client.asks("SET other 1", "OK");
            }
        });
        until("the node drops writes", || {
            pause("60 clients a second", Duration::from_secs(1) / 60);
            send(
                &mut node.client(),
                &["INCR n", "DEBUG SLEEP 0.08", "INCR n"],
            );
            node.log()
                .contains("dropped the writes of closed connections")
        });
    });
}
