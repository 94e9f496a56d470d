//! Bounds on the allocations and system calls of a request. Unlike times, they hold on any machine.
//!
//! A node's background work grows with the time, so a sum over many requests would measure the
//! machine's speed. The tests count each round trip instead, and judge one that was not disturbed.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};

use kvd_tests::{Client, Node, leave_out, request, shared, text, until};
use rustix::process::{Pid, Signal, kill_process};

const ROUND_TRIPS: usize = 1000;

const GET: &[&str] = &["GET", "k"];
const SET: &[&str] = &["SET", "k", "v"];
const UNCHANGED: &[&str] = &["SET", "k", "v", "NX"];

fn round_trip(client: &mut Client, command: &[&str], depth: usize) {
    client.send_raw(&request(command).repeat(depth)).unwrap();
    for _ in 0..depth {
        assert!(!client.receive().unwrap().is_error());
    }
}

/// The round trip at the tenth percentile of the cost. The cheapest one may be too cheap, because
/// work that follows a reply can be counted for the next round trip.
fn undisturbed<T, K: Ord>(mut round_trips: Vec<T>, cost: impl FnMut(&T) -> K) -> T {
    round_trips.sort_by_key(cost);
    round_trips.swap_remove(round_trips.len() / 10)
}

#[test]
fn a_request_needs_few_allocations() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("allocations");
    let listener = UnixListener::bind(&path).unwrap();
    let mut node =
        Node::new(temp.path(), "node0", "redb").env("FAILPOINT_ALLOCATIONS", text(&path));
    node.start();
    let (mut counter, _) = listener.accept().unwrap();
    let mut allocations = || {
        let mut count = [0; 8];
        counter.write_all(&[0]).unwrap();
        counter.read_exact(&mut count).unwrap();
        u64::from_le_bytes(count)
    };
    let mut client = node.client();
    client.call(SET);
    // The bounds are for a whole pipeline. A write also pays for an entry, mostly in openraft.
    for (command, depth, bound) in [
        (GET, 1, 2),
        (GET, 16, 4),
        (SET, 1, 88),
        (SET, 16, 112),
        (UNCHANGED, 1, 28),
    ] {
        let mut before = allocations();
        let mut counts = Vec::new();
        for _ in 0..ROUND_TRIPS {
            round_trip(&mut client, command, depth);
            let after = allocations();
            counts.push(after - before);
            before = after;
        }
        let count = undisturbed(counts, |count| *count);
        assert!(count <= bound, "{command:?}, {depth} at a time: {count}");
    }
}

/// The names of a node's system calls during `load`, in their order. `None` if they cannot be traced.
fn system_calls(node: &Node, folder: &Path, load: impl FnOnce()) -> Option<Vec<String>> {
    let trace = folder.join("calls");
    let messages = folder.join("messages");
    let pid = node.pid().unwrap().to_string();
    let mut strace = Command::new("strace")
        .args(["-f", "-e", "raw=all", "-o", text(&trace), "-p", &pid])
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
    // A call begins as `1234 name(`. The lines of signals and of resumed calls begin otherwise.
    let name = |line: &str| {
        let (name, _) = line.split_whitespace().nth(1)?.split_once('(')?;
        Some(name.to_owned())
    };
    let trace = fs::read_to_string(trace).unwrap();
    Some(trace.lines().filter_map(name).collect())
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
        let load = || (0..ROUND_TRIPS).for_each(|_| round_trip(&mut client, command, 1));
        let Some(calls) = system_calls(&node, temp.path(), load) else {
            return leave_out_system_calls();
        };
        let round_trips: Vec<&[String]> = calls.split_inclusive(|name| name == "sendto").collect();
        assert!(round_trips.len() >= ROUND_TRIPS, "{command:?}: {calls:?}");
        let calls = undisturbed(round_trips, |calls| calls.len());
        assert!((3..=bound).contains(&calls.len()), "{command:?}: {calls:?}");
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
    let looks = calls.iter().filter(|name| *name == "epoll_pwait").count();
    assert!((ROUNDS..=ROUNDS * CLIENTS / 2).contains(&looks), "{looks}");
}
