//! Short writes that cause much work, which apply spreads over many entries.

use std::path::Path;
use std::thread;

use kvd::resp::Reply;
use kvd_tests::{
    Client, Hold, Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, cluster_with, join,
    leader, shared, transfer_leadership, until, words,
};

use super::limits::{memory_mib, peak_memory_mib};
use crate::dialogue::{Dialogue as _, shown};
use crate::operations::archive::{archived, archiving, restored};

const MB: usize = 1_000_000;

/// A container of this size must be enough for [`small_node`].
const CONTAINER_MIB: u64 = 256;

pub(super) fn small_node(root: &Path) -> Node {
    let mut node = Node::new(root, "node0", "redb").with(&["--maxmemory", "128mb"]);
    node.start();
    node
}

#[track_caller]
pub(super) fn assert_fits(node: &Node, what: &str) {
    // A container drops the pages of the executable, which are many in a debug build.
    let peak = peak_memory_mib(node) - memory_mib(node, "RssFile:");
    println!("{what}: peak memory {peak} MiB");
    assert!(peak < CONTAINER_MIB, "{what}: {peak} MiB");
}

fn set_document(client: &mut Client, bytes: usize) {
    let document = format!(r#"{{"n":0,"pad":"{}"}}"#, "x".repeat(bytes));
    assert_eq!(client.call(&["JSON.SET", "d", "$", &document]), Reply::Ok);
}

pub(super) fn repeated(count: usize, request: impl Fn(usize) -> String) -> String {
    (0..count).map(request).collect::<Vec<_>>().join("; ")
}

fn next_number(client: &mut Client) -> usize {
    let reply = shown(&client.receive().unwrap());
    reply.parse().expect(&reply)
}

#[test]
fn a_pipeline_that_rewrites_large_values_fits_the_container_also_in_replay() {
    const KEYS: usize = 300;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = small_node(temp.path());
    let (mut client, value) = (node.client(), "x".repeat(MB));
    for n in 0..KEYS {
        assert_eq!(client.call(&["SET", &format!("k{n}"), &value]), Reply::Ok);
    }
    let ones = repeated(KEYS, |_| "1".into());
    client.asks(&repeated(KEYS, |n| format!("EXPIRE k{n} 9000")), &ones);
    assert_fits(&node, "EXPIRE");
    node.kill();
    node.start();
    let mut client = node.client();
    client.asks(&repeated(KEYS, |n| format!("PERSIST k{n}")), &ones);
    assert_fits(&node, "a replay, and PERSIST");
    client.say(&repeated(KEYS, |n| format!("GETDEL k{n}")));
    for _ in 0..KEYS {
        assert_eq!(shown(&client.receive().unwrap()).len(), MB);
    }
    assert_fits(&node, "GETDEL");
}

#[test]
fn a_transaction_holds_its_copies_in_memory_only_once() {
    const COPIES: usize = 32;
    const VALUE_BITS: usize = 8 * (4 << 20);
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = small_node(temp.path());
    let mut client = node.client();
    client.asks(&format!("SETBIT b {} 1; MULTI", VALUE_BITS - 1), "0; OK");
    client.asks(
        &repeated(COPIES, |n| format!("COPY b c{n}")),
        &repeated(COPIES, |_| "QUEUED".into()),
    );
    assert_eq!(
        client.run("EXEC"),
        Reply::Array(vec![Reply::Int(1); COPIES])
    );
    client.asks("BITPOS c0 1", &(VALUE_BITS - 1).to_string());
    until("the copies are durable", || {
        node.info_number("backend_durable_behind") == 0
    });
    assert_fits(&node, "COPY");
}

#[test]
fn no_write_fails_because_of_what_its_neighbours_store() {
    const CLIENTS: usize = 50;
    const WRITES: usize = 20;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    node.client().call(&["SET", "big", &"x".repeat(2 * MB)]);
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| node.client()).collect();
    clients.iter_mut().for_each(|it| it.asks("PING", "PONG"));
    // All pipelines arrive at once.
    node.pause();
    for client in &mut clients {
        client.say(&repeated(WRITES, |_| {
            "COPY big copy REPLACE; INCR n".into()
        }));
    }
    node.resume();
    let mut firsts = Vec::new();
    for client in &mut clients {
        let count = |_| {
            client.hears("1");
            next_number(client)
        };
        let counts: Vec<_> = (0..WRITES).map(count).collect();
        assert!(counts.is_sorted());
        firsts.push(counts[0]);
    }
    assert!(
        firsts.iter().all(|first| *first < CLIENTS * WRITES / 2),
        "a client has starved: {firsts:?}"
    );
    node.client().asks("GET n", &(CLIENTS * WRITES).to_string());
}

#[test]
fn other_clients_are_served_during_a_pipeline_that_only_parses() {
    const WRITES: usize = 300;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let (mut heavy, mut light) = (node.client(), node.client());
    set_document(&mut heavy, MB);
    light.say("BLPOP begun 0; INCR n");
    until("the client is blocked", || {
        node.info_number("blocked_clients") == 1
    });
    let writes = repeated(WRITES, |_| "JSON.SET d $.n 1 NX".into());
    heavy.say(&format!("RPUSH begun x; {writes}; INCR n"));
    light.hears("[begun x]; 1");
    heavy.hears(&format!("1; {}; 2", repeated(WRITES, |_| "nil".into())));
}

#[test]
fn deferred_attempts_serve_each_blocked_client_once_and_in_order() {
    const CLIENTS: u64 = 12;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let (mut pusher, mut waiters) = (node.client(), Vec::new());
    for n in 0..CLIENTS {
        pusher.call(&["RPUSH", "ready", &format!("{n}{}", "x".repeat(2 * MB))]);
        waiters
            .push_mut(node.client())
            .say("BLMOVE from to LEFT RIGHT 0");
        until("it is blocked", || {
            node.info_number("blocked_clients") == n + 1
        });
    }
    let before = node.info_number("raft_applied_index");
    pusher.asks("RENAME ready from", "OK");
    for (n, waiter) in waiters.iter_mut().enumerate() {
        assert!(
            shown(&waiter.receive().unwrap()).starts_with(&format!("{n}x")),
            "{n}"
        );
    }
    pusher.asks("LLEN from; LLEN to", &format!("0; {CLIENTS}"));
    // RENAME has an entry, and no other has room for more than three of these moves.
    assert!(node.info_number("raft_applied_index") > before + CLIENTS / 3);
}

#[test]
fn a_huge_indent_is_refused_before_it_takes_memory() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = small_node(temp.path());
    let mut client = node.client();
    client.asks(&format!("JSON.SET d $ [{}]", ["1"; 1000].join(",")), "OK");
    for option in ["INDENT", "NEWLINE"] {
        assert_error(
            client.call(&["JSON.GET", "d", option, &" ".repeat(1 << 20)]),
            "ERR",
        );
        assert_fits(&node, option);
    }
}

#[test]
fn deferred_writes_run_once_through_changes_of_leader() {
    const WRITES: usize = 40;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    // The engines differ in speed, so a new leader may need seconds to apply its backlog. The clients
    // wait for that, on the same connections.
    let nodes = cluster_with(temp.path(), &["redb", "fjall", "redb"], &["--hold", "60s"]);
    nodes[0].client().call(&["SET", "big", &"x".repeat(2 * MB)]);
    // Only this member collects events.
    let mut subscriber = nodes[1].client();
    subscriber.asks(
        "CONFIG SET notify-keyspace-events KEAm; SUBSCRIBE __keyevent@0__:del",
        "OK; [subscribe __keyevent@0__:del 1]",
    );
    let with_once = |mut client: Client| {
        let token = shown(&client.call(&["ONCE.TOKEN"]));
        let mut done = 0;
        while done < WRITES {
            client.say(&format!(
                "GET none; COPY big a REPLACE; COPY big b REPLACE; ONCE {token} {} INCR once",
                done + 1
            ));
            let replies = [(); 4].map(|()| client.receive().unwrap());
            done += usize::from(!replies[3].is_error());
        }
    };
    let with_watch = |mut client: Client| {
        loop {
            client.say("WATCH count; GET count");
            let replies = [(); 2].map(|()| client.receive().unwrap());
            let ([Reply::Ok, _], Ok(count)) = (&replies, shown(&replies[1]).parse::<usize>())
            else {
                continue;
            };
            if count >= WRITES {
                return;
            }
            let queued = format!(
                "MULTI; COPY big c REPLACE; INCR watched; SET count {}",
                count + 1
            );
            client.asks(&queued, "OK; QUEUED; QUEUED; QUEUED");
            client.call(&["EXEC"]);
        }
    };
    nodes[0].client().asks("SET count 0", "OK");
    thread::scope(|scope| {
        for node in &nodes {
            let (first, second) = (node.client(), node.client());
            scope.spawn(|| with_once(first));
            scope.spawn(|| with_watch(second));
        }
        for reached in [WRITES / 2, WRITES] {
            until("the writes advance", || {
                let count = shown(&nodes[0].client().run("GET once"));
                count.parse().is_ok_and(|count: usize| count >= reached)
            });
            transfer_leadership(&nodes, (leader(&nodes) + 1) % 3);
        }
    });
    nodes[0].client().asks(
        "GET once; GET watched",
        &format!("{}; {WRITES}", 3 * WRITES),
    );
    assert_equal_replicas(&nodes);
}

#[test]
fn a_restore_executes_deferred_writes_once() {
    const WRITES: usize = 30;
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut node = archiving(temp.path(), "node0", &[]);
    node.start();
    let mut client = node.client();
    set_document(&mut client, MB);
    let before = archived(&node);
    client.asks(
        &repeated(WRITES, |_| "JSON.NUMINCRBY d .n 1".into()),
        &repeated(WRITES, |n| (n + 1).to_string()),
    );
    assert!(archived(&node) >= before + WRITES as u64 / 4);
    node.kill();
    let copy = restored(temp.path(), "fjall", &[]);
    copy.client().asks("JSON.GET d .n", &WRITES.to_string());
}

#[test]
fn a_sole_member_serves_reads_during_a_long_command() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node0", "redb").holdable();
    node.start();
    let mut heavy = node.client();
    let mut light = node.client();
    heavy.asks("MSET t0 a t99 b", "OK");
    let hold = node.hold("unlink");
    heavy.say("UNLINK t0 t99");
    hold.await_arrival();
    light.asks("EXISTS t0 t99", "2");
    drop(hold);
    heavy.hears("2");
    light.asks("EXISTS t0 t99", "0");
}

#[test]
fn an_error_behind_a_long_command_names_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    // With these, reads give up on a long command soon.
    let flags = ["--hold=1s", "--script-time-limit=1", QUICK_TIMEOUTS];
    let mut nodes =
        ["node0", "node1"].map(|name| Node::new(temp.path(), name, "redb").with(&flags).holdable());
    join(&mut nodes);
    assert_equal_replicas(&nodes);
    // If only the follower were slow, its error would name its lag.
    let holds = nodes.each_ref().map(|node| node.hold("unlink"));
    let mut heavy = nodes[0].client();
    heavy.say("UNLINK t0");
    holds.iter().for_each(Hold::await_arrival);
    let reply = nodes[1].client().call(&words("EXISTS t0"));
    assert_error(reply, "BUSY a long 'unlink' command");
    drop(holds);
    heavy.hears("0");
}
