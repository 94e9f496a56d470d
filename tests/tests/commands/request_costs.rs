//! Bounds on the allocations and system calls of a request. Unlike times, they hold on any machine.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use kvd_tests::{Client, Node, leave_out, request, shared, text, until};
use rustix::process::{Pid, Signal, kill_process};

const REQUESTS: usize = 4800;

const GET: &[&str] = &["GET", "k"];
const SET: &[&str] = &["SET", "k", "v"];
const UNCHANGED: &[&str] = &["SET", "k", "v", "NX"];

fn send_all(client: &mut Client, command: &[&str], depth: usize) {
    let pipeline = request(command).repeat(depth);
    for _ in 0..REQUESTS / depth {
        client.send_raw(&pipeline).unwrap();
        for _ in 0..depth {
            assert!(!client.receive().unwrap().is_error());
        }
    }
}

/// The allocations in the whole life of a node.
fn allocations(load: impl FnOnce(&mut Client)) -> f64 {
    let temp = tempfile::tempdir().unwrap();
    let count = temp.path().join("allocations");
    let mut node =
        Node::new(temp.path(), "node0", "redb").env("FAILPOINT_ALLOCATIONS", text(&count));
    node.start();
    let mut client = node.client();
    client.call(SET);
    load(&mut client);
    drop(client);
    assert_eq!(node.terminate(), Some(0));
    fs::read_to_string(count).unwrap().parse().unwrap()
}

#[test]
fn a_request_needs_few_allocations() {
    let _shared = shared();
    let idle = allocations(|_| {});
    // A lone client's write also pays for an entry, most of it in openraft.
    for (command, depth, bound) in [
        (GET, 1, 2.5),
        (GET, 16, 0.3),
        (SET, 1, 88.0),
        (SET, 16, 7.0),
        (UNCHANGED, 1, 28.0),
    ] {
        let all = allocations(|client| send_all(client, command, depth));
        let each = (all - idle) / REQUESTS as f64;
        assert!(each <= bound, "{command:?}, {depth} at a time: {each}");
    }
}

/// The system calls of a node during `load`, by their names. `None` if they cannot be traced.
fn system_calls(
    node: &Node,
    folder: &Path,
    load: impl FnOnce(),
) -> Option<BTreeMap<String, usize>> {
    let table = folder.join("calls");
    let messages = folder.join("messages");
    let pid = node.pid().unwrap().to_string();
    let mut strace = Command::new("strace")
        .args([
            "-f",
            "-c",
            "-U",
            "name,calls",
            "-o",
            text(&table),
            "-p",
            &pid,
        ])
        .stdin(Stdio::null())
        .stderr(fs::File::create(&messages).unwrap())
        .spawn()
        .ok()?;
    let mut has_failed = false;
    until("strace has attached", || {
        has_failed = strace.try_wait().unwrap().is_some();
        has_failed || fs::read_to_string(&messages).unwrap().contains("attached")
    });
    if has_failed {
        return None;
    }
    load();
    kill_process(Pid::from_child(&strace), Signal::INT).unwrap();
    strace.wait().unwrap();
    let row = |line: &str| {
        let (name, calls) = line.split_once(' ')?;
        let calls = calls.trim().parse().ok()?;
        (name != "total").then(|| (name.to_owned(), calls))
    };
    let table = fs::read_to_string(table).unwrap();
    Some(table.lines().filter_map(row).collect())
}

/// Further threads for sockets would look for work, and wake each other.
fn with_two_threads(folder: &Path) -> Node {
    let mut node = Node::new(folder, "node0", "redb").env("TOKIO_WORKER_THREADS", "2");
    node.start();
    node
}

fn leave_out_system_calls() {
    let reason = "it needs strace, and the right to trace a process";
    leave_out("the count of system calls", reason);
}

#[test]
fn a_request_needs_few_system_calls() {
    let _shared = shared();
    // A slow sync would go to the log's thread, and add wake-ups.
    let temp = tempfile::tempdir_in("/dev/shm").unwrap();
    let node = with_two_threads(temp.path());
    let mut client = node.client();
    client.call(SET);
    // A wait, a receive and a send. A write adds the look, and a change its write and its sync.
    for (command, bound) in [(GET, 3), (UNCHANGED, 4), (SET, 6)] {
        let load = || send_all(&mut client, command, 1);
        let Some(calls) = system_calls(&node, temp.path(), load) else {
            return leave_out_system_calls();
        };
        // The calls of background work, which grow with the time, stay far below one for each request.
        let each: usize = calls
            .values()
            .map(|count| (count + REQUESTS / 10) / REQUESTS)
            .sum();
        assert!((3..=bound).contains(&each), "{command:?}: {calls:?}");
    }
}

#[test]
fn writes_that_arrive_together_share_a_look_for_closed_connections() {
    const CLIENTS: usize = 50;
    const ROUNDS: usize = 10;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = with_two_threads(temp.path());
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| node.client()).collect();
    for client in &mut clients {
        client.call(SET);
    }
    let load = || {
        for _ in 0..ROUNDS {
            // A slow test would let the node read one request at a time.
            node.signal(Signal::STOP);
            for client in &mut clients {
                client.send(SET).unwrap();
            }
            node.signal(Signal::CONT);
            for client in &mut clients {
                client.receive().unwrap();
            }
        }
    };
    let Some(calls) = system_calls(&node, temp.path(), load) else {
        return leave_out_system_calls();
    };
    // tokio waits with `epoll_wait`.
    let looks = calls["epoll_pwait"];
    assert!(looks <= ROUNDS * CLIENTS / 2, "{calls:?}");
}
