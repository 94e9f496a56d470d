//! More work than a node can do, from clients that time out, wait, or are stopped. The simulation
//! checks the rules of overload in time. Each storm here shows one of them on a real process.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{
    Client, Hold, Node, QUICK_TIMEOUTS, StopAtEnd, cluster_with, join, leader, request, shared,
    until, variants,
};

use super::heavy_writes::{assert_fits, repeated};
use crate::dialogue::{Dialogue as _, shown};
use crate::slow::delays::{HANG, delay, delayable, release};
use crate::slow::impatient::stall::until_no_write_is_queued;

const CLIENTS: usize = 200;

/// The long reads that a node runs at once.
const READ_WORKERS: usize = 128;

const STORM_PATIENCE: Duration = Duration::from_secs(1);

/// It takes as long as the leader's TYPE is held.
const SLOW_SCRIPT: &str = "redis.call('TYPE', 'n') return redis.call('INCR', 'n')";

const COSTLY_READ: [&str; 4] = ["SINTERCARD", "2", "set", "set"];

/// An item of a field of INFO; 0 if it is absent.
fn item(node: &Node, field: &str, name: &str) -> f64 {
    let items = node.info(field).unwrap_or_default();
    let value = items
        .split(',')
        .find_map(|item| item.strip_prefix(name)?.strip_prefix('='));
    value.map_or(0.0, |value| value.parse().unwrap())
}

fn number(client: &mut Client, command: &str) -> usize {
    shown(&client.run(command)).parse().unwrap()
}

fn status(node: &Node) -> String {
    String::from_utf8(kvd_tests::kvd(&["status", "--addr", &node.addr()]).stdout).unwrap()
}

/// Clients send `command` and further `writes`, time out and reconnect, until many have been refused.
/// Afterwards the node must drop their backlog instead of executing it. It may finish the last command
/// of each client, and the `held` ones that were running already.
fn storm(node: &Node, command: &[&str], writes: usize, held: usize, meanwhile: impl FnOnce()) {
    let further = request(&["MSET", "further", &"x".repeat(500_000)]);
    let bytes = [request(command), further.repeat(writes)].concat();
    let stat = |name| {
        item(
            node,
            &format!("cmdstat_{}", command[0].to_lowercase()),
            name,
        ) as usize
    };
    let is_over = AtomicBool::new(false);
    let impatient = || {
        let mut client = node.client();
        while !is_over.load(SeqCst) {
            client.set_patience(STORM_PATIENCE);
            if client
                .send_raw(&bytes)
                .and_then(|()| (0..=writes).try_for_each(|_| client.receive().map(drop)))
                .is_err()
            {
                client = node.client();
            }
        }
    };
    thread::scope(|scope| {
        let _stop = StopAtEnd(&is_over);
        for _ in 0..CLIENTS {
            scope.spawn(impatient);
        }
        until("the status names the overload", || {
            status(node).contains("is overloaded: its queue for")
        });
        // Until then, a light client waits for the closed connections' writes to its keys.
        until("closed connections are refused", || {
            stat("failed_calls") > CLIENTS
        });
        meanwhile();
    });
    let executed = || stat("calls").saturating_sub(stat("failed_calls"));
    let before = executed();
    until("the closed connections have ended", || {
        node.info_number("connected_clients") == 1
    });
    let late = executed().saturating_sub(before);
    assert!(
        late < CLIENTS + held,
        "{late} commands of the backlog have run"
    );
    assert!(!node.client().call(command).is_error());
    until("the status is healthy", || status(node).contains("Healthy"));
}

fn light_client_is_served(node: &Node) {
    let mut light = node.client();
    light.asks("SET light 0", "OK");
    for n in 1..=3 {
        light.asks("INCR light", &n.to_string());
        light.asks("GET light", &n.to_string());
    }
}

/// A leader that takes long for [`SLOW_SCRIPT`] until the hold is dropped, and its follower.
fn cluster_with_slow_scripts(root: &Path) -> ([Node; 2], Hold) {
    let mut nodes = ["node0", "node1"].map(|name| Node::new(root, name, "redb").holdable());
    join(&mut nodes);
    let leading = leader(&nodes);
    nodes.swap(0, leading);
    let slow = nodes[0].slow_down("type", Duration::from_millis(100));
    (nodes, slow)
}

#[test]
fn a_storm_of_large_values_fits_the_container() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node =
        delayable(Node::new(temp.path(), "node0", "redb")).with(&["--maxmemory", "128mb"]);
    node.start();
    // A quick machine would keep up.
    delay(&node, "sync", Duration::from_millis(20), "groups/0/log");
    for writes in variants(&[1], &[0]) {
        node.client().asks("CONFIG RESETSTAT", "OK");
        storm(
            &node,
            &["SET", "large", &"x".repeat(1_000_000)],
            writes,
            0,
            || light_client_is_served(&node),
        );
    }
    node.await_log("dropped the writes of closed connections");
    assert_fits(&node, "SET");
}

#[test]
fn a_storm_of_scripts_ends_with_its_clients_on_any_member() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _slow) = cluster_with_slow_scripts(temp.path());
    for stormed in &nodes {
        storm(stormed, &["EVAL", SLOW_SCRIPT, "0"], 0, 0, || {
            nodes.iter().for_each(light_client_is_served)
        });
    }
}

/// The leader admits scripts by the time of a commit, so only the order is independent of the machine.
#[test]
fn light_writers_pass_waiting_scripts_on_any_member() {
    const WAITING: usize = CLIENTS * 3 / 4;
    let _shared = shared();
    for (busy, light) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        // A slow machine could make the light script count as long, except in its first run.
        let temp = tempfile::tempdir().unwrap();
        let (nodes, slow) = cluster_with_slow_scripts(temp.path());
        let run_script = |client: &mut Client| {
            let reply = client.call(&["EVAL", SLOW_SCRIPT, "0"]);
            assert!(!reply.is_error(), "{}", shown(&reply));
        };
        run_script(&mut nodes[busy].client());
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let (_slow, _stop) = (slow, StopAtEnd(&is_over));
            for _ in 0..CLIENTS {
                scope.spawn(|| {
                    let mut client = nodes[busy].client();
                    while !is_over.load(SeqCst) {
                        run_script(&mut client);
                    }
                });
            }
            let mut client = nodes[light].client();
            for write in ["INCRBY n 0", "EVAL return(redis.call('INCRBY','n',0)) 0"] {
                until("the scripts wait", || {
                    item(&nodes[0], "queuestat_writes", "waiting") as usize >= WAITING
                });
                let before = number(&mut client, "GET n");
                let scripts = number(&mut client, write) - before;
                assert!(scripts < WAITING / 2, "{write}: after {scripts} scripts");
            }
        });
    }
}

/// Starts a node which has learnt that [`COSTLY_READ`] is long.
fn node_with_costly_read(root: &Path) -> Node {
    let mut node = Node::new(root, "node0", "redb").holdable();
    node.start();
    // This is too much work for the socket's thread.
    let members: String = (0..2000).map(|n| format!(" member:{n}")).collect();
    node.client().run(&format!("SADD set{members}"));
    let _slow = node.slow_down("sintercard", Duration::from_millis(200));
    assert_eq!(node.client().call(&COSTLY_READ), Reply::Int(2000));
    node
}

/// With a read that counts as short, the storm would begin as a burst, which the node serves whole.
#[test]
fn a_storm_of_costly_reads_ends_with_its_clients() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_costly_read(temp.path());
    let _slow = node.slow_down("sintercard", 3 * STORM_PATIENCE);
    storm(&node, &COSTLY_READ, 0, READ_WORKERS, || {});
    assert!(item(&node, "queuestat_long_reads", "refused") > 0.0);
}

#[test]
fn other_reads_pass_costly_ones_that_hold_all_their_workers() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_costly_read(temp.path());
    let hold = node.hold("sintercard");
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.client()).collect();
    for client in &mut clients {
        client.send(&COSTLY_READ).unwrap();
    }
    until("costly reads wait for a worker", || {
        item(&node, "queuestat_workers", "waiting") > 0.0
    });
    // This read needs a worker too, but has never taken long.
    node.client().asks("ZINTERCARD 2 set set", "2000");
    drop(hold);
    for client in &mut clients {
        assert_eq!(client.receive().unwrap(), Reply::Int(2000));
    }
}

const NEVER_BUSY: [&str; 2] = ["--busy-reply-threshold", "100000"];

/// Holds up all writes until SCRIPT KILL.
fn endless_script(node: &Node) -> Client {
    let mut monitor = node.client();
    monitor.asks("MONITOR", "OK");
    let mut slow = node.client();
    slow.send(&["EVAL", "redis.call('INCR', 'slow') while true do end", "0"])
        .unwrap();
    while !shown(&monitor.receive().unwrap()).contains("lua]") {}
    until_no_write_is_queued(node);
    slow
}

fn kill_script(node: &Node) {
    until("the script is killed", || {
        node.client().call(&["SCRIPT", "KILL"]) == Reply::Ok
    });
}

#[test]
fn large_reads_and_messages_pass_large_writes_that_wait() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = &cluster_with(
        temp.path(),
        &["redb"],
        &[NEVER_BUSY, ["--maxmemory", "128mb"]].concat(),
    )[0];
    let _slow = endless_script(node);
    let value = "x".repeat(1_000_000);
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| assert_eq!(node.client().call(&["SET", "k", &value]), Reply::Ok));
        }
        until("the pool is full", || {
            item(node, "queuestat_request_memory", "waiting") > 0.0
        });
        assert_eq!(node.client().call(&["PUBLISH", "c", &value]), Reply::Int(0));
        let exists = [vec!["EXISTS"], vec![&value[..1000]; 1000]].concat();
        assert_eq!(node.client().call(&exists), Reply::Int(0));
        kill_script(node);
    });
}

#[test]
fn a_pause_takes_a_queued_write_back_until_its_end() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "redb"], &NEVER_BUSY);
    let leading = &nodes[leader(&nodes)];
    for (round, node) in nodes.iter().enumerate() {
        let _slow = endless_script(leading);
        let mut writer = node.client();
        writer.say("INCR n");
        until("the write waits", || {
            item(leading, "queuestat_writes", "waiting") > 0.0
        });
        node.client().asks("CLIENT PAUSE 100000 WRITE", "OK");
        until("the writer is paused", || {
            node.info_number("blocked_clients") == 1
        });
        kill_script(leading);
        node.client().asks("CLIENT UNPAUSE", "OK");
        writer.hears(&(round + 1).to_string());
    }
}

#[test]
fn a_kill_cancels_a_queued_write_but_a_close_does_not() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "redb"], &NEVER_BUSY);
    let leading = &nodes[leader(&nodes)];
    for (round, node) in nodes.iter().enumerate() {
        let _slow = endless_script(leading);
        let mut killed = node.client();
        let id = number(&mut killed, "CLIENT ID");
        killed.say("INCR killed");
        node.client().say("INCR closed");
        let waiting = || item(leading, "queuestat_writes", "waiting");
        until("both writes wait", || waiting() >= 2.0);
        node.client().asks(&format!("CLIENT KILL ID {id}"), "1");
        until("one is refused", || {
            item(leading, "queuestat_writes", "refused") as usize == round + 1
        });
        kill_script(leading);
        assert!(killed.receive().is_err());
        node.client().asks(
            "INCRBY closed 0; GET killed",
            &format!("{}; nil", round + 1),
        );
    }
}

/// The increments of `n` in [`deferred_pipeline`]. They fit into one batch.
const PIPELINED: usize = 400;

/// Begins a pipeline that takes hundreds of slow entries. Returns the node, the client and its id.
fn deferred_pipeline(root: &Path) -> (Node, Client, usize) {
    let mut node = delayable(Node::new(root, "node0", "redb"));
    node.start();
    let mut client = node.client();
    client.call(&["SET", "big", &"x".repeat(4 << 20)]);
    delay(&node, "sync", Duration::from_millis(50), "groups/0/log");
    let id = number(&mut client, "CLIENT ID");
    client.say(&repeated(PIPELINED, |_| {
        "COPY big copy REPLACE; INCR n".into()
    }));
    until("the pipeline has begun", || {
        number(&mut node.client(), "EXISTS n") == 1
    });
    (node, client, id)
}

#[test]
fn a_pause_or_a_kill_stops_a_deferred_pipeline_after_the_part_in_flight() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, _client, id) = deferred_pipeline(temp.path());
    let mut admin = node.client();
    admin.asks("CLIENT PAUSE 100000 WRITE", "OK");
    let paused_at = number(&mut admin, "GET n");
    until("the client is paused", || {
        node.info_number("blocked_clients") == 1
    });
    assert!(number(&mut admin, "GET n") <= paused_at + 4);
    admin.asks("CLIENT UNPAUSE", "OK");
    until("it goes on", || number(&mut admin, "GET n") > paused_at + 4);
    admin.asks(&format!("CLIENT KILL ID {id}"), "1");
    let killed_at = number(&mut admin, "GET n");
    until("its connection has ended", || {
        shown(&admin.run(&format!("CLIENT LIST ID {id}"))).is_empty()
    });
    assert!(number(&mut admin, "GET n") <= killed_at + 4);
}

#[test]
fn the_rest_of_a_pipeline_is_told_to_retry_when_the_node_stops() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, mut client, _) = deferred_pipeline(temp.path());
    assert_eq!(node.terminate(), Some(0));
    let replies: Vec<_> = (0..2 * PIPELINED)
        .map(|_| shown(&client.receive().unwrap()))
        .collect();
    let executed = replies
        .iter()
        .take_while(|reply| !reply.starts_with('-'))
        .count();
    assert!(
        replies[executed..]
            .iter()
            .all(|reply| reply == "-CLUSTERDOWN"),
        "{replies:?}"
    );
    assert!(executed < replies.len());
    node.start();
    assert_eq!(number(&mut node.client(), "GET n"), executed / 2);
}

/// Longer than the deadline of an entry that is not committed.
const BEYOND_DEADLINE_SECONDS: f64 = 11.0;

fn node_with_tiny_table(root: &Path) -> Node {
    let flags = [
        "--maxmemory",
        "1mb",
        "--backend-opt",
        "cache_size=1MiB",
        "--hold",
        "500",
    ];
    let mut node = delayable(Node::new(root, "node0", "redb").with(&[QUICK_TIMEOUTS])).with(&flags);
    node.start();
    node
}

#[test]
fn pops_wait_for_a_compaction_outside_the_log_and_lose_no_job() {
    const JOBS: usize = 300;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_tiny_table(temp.path());
    let job = |n| format!("{n}{}", "x".repeat(30_000));
    let mut worker = node.client();
    for n in 0..JOBS {
        worker.run(&format!("LPUSH jobs {}", job(n)));
    }
    delay(&node, "write", HANG, "groups/0/engine/gen-2");
    let mut operator = node.client();
    operator.say("COMPACT");
    node.await_log("compaction started");
    thread::scope(|scope| {
        scope.spawn(|| {
            for n in 0..JOBS {
                worker.asks("RPOPLPUSH jobs taken", &job(n));
            }
        });
        until("a pop has waited long", || {
            item(&node, "queuestat_writes", "delay_seconds") > BEYOND_DEADLINE_SECONDS
        });
        assert_eq!(
            node.info_number("raft_last_log_index"),
            node.info_number("raft_applied_index")
        );
        release(&node);
    });
}

#[test]
fn a_committed_write_gets_its_reply_however_long_its_apply_takes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = node_with_tiny_table(temp.path());
    let value = "x".repeat(4 << 20);
    let mut client = node.client();
    client.call(&["SET", "cold", &value]);
    until("the engine has it", || {
        node.info_number("backend_durable_behind") == 0
    });
    delay(&node, "read", HANG, "groups/0/engine");
    client.say("GETDEL cold");
    node.await_log("the disk hangs");
    until("the hang has lasted", || {
        let seconds: f64 = node
            .info("raft_disk_hang_seconds")
            .unwrap()
            .parse()
            .unwrap();
        seconds > BEYOND_DEADLINE_SECONDS + 3.0
    });
    release(&node);
    assert!(client.receive().unwrap() == Reply::bulk(value));
}
