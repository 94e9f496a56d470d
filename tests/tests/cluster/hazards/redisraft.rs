//! The bugs that Jepsen found in RedisRaft, listed in `docs/internals/hazards.md`.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, StopAtEnd, alone, assert_equal_replicas, cluster, copy_folder,
    repository, rounds, shared, until,
};

use super::proxied::{SMALL_LOG, Wired, members_are, name, write_beyond};

/// In RedisRaft, an applied command was intercepted and appended to the log again, endlessly.
#[test]
fn a_write_is_one_entry_applied_once_on_every_member() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb", "redb"]);
    assert_equal_replicas(&nodes);
    let last = |node: &Node| node.info_number("raft_last_log_index");
    let (before, mut clients) = (last(&nodes[0]), nodes.iter().map(Node::client));
    let mut clients: Vec<Client> = clients.by_ref().collect();
    for n in 0..30 {
        let length = clients[n % 3].call(&["APPEND", "text", "x"]);
        assert_eq!(length, Reply::Int(n as i64 + 1));
    }
    assert_equal_replicas(&nodes);
    for node in &nodes {
        assert_eq!(last(node), before + 30);
        let mut client = node.client();
        assert_eq!(client.call(&["READONLY"]), Reply::Ok);
        assert_eq!(client.call(&["GET", "text"]), Reply::bulk("x".repeat(30)));
    }
}

#[test]
fn concurrent_membership_changes_are_serialized() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 5, 4, &[]);
    std::thread::scope(|scope| {
        let leave = |via: usize, n: usize| {
            let mut client = wired.nodes[via].client();
            scope.spawn(move || client.call(&["LEAVE", &name(n)]))
        };
        let joined = scope.spawn(|| wired.join(0, 4));
        let left = [leave(0, 2), leave(1, 3)];
        assert_eq!(joined.join().unwrap(), Reply::Ok);
        for left in left {
            assert_eq!(left.join().unwrap(), Reply::Ok);
        }
    });
    let stay: Vec<&Node> = [0, 1, 4].map(|n| &wired.nodes[n]).into();
    members_are(&stay, 3, 3);
    assert_eq!(wired.nodes[4].client().call(&["SET", "a", "1"]), Reply::Ok);
    // The quorum is now two of these three, so writes continue with one of them down.
    wired.nodes[1].kill();
    assert_eq!(wired.nodes[4].client().call(&["SET", "a", "2"]), Reply::Ok);
}

/// In RedisRaft, reads were served before the log was replayed.
#[test]
fn no_stale_read_follows_a_full_cluster_restart() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes: Vec<Node> = (0..3)
        .map(|n| Node::new(temp.path(), &name(n), "redb").with(&["--hold", "300", QUICK_TIMEOUTS]))
        .collect();
    kvd_tests::join(&mut nodes);
    for round in 0..rounds(1, 9) {
        let mut client = nodes[round % 3].client();
        let mut latest = String::new();
        for n in 0..50 {
            latest = format!("{round}.{n}");
            until("it is written", || {
                client.call(&["SET", "k", &latest]) == Reply::Ok
            });
        }
        for node in &mut nodes {
            node.kill();
        }
        for node in &mut nodes {
            node.spawn();
        }
        let mut seen = [false; 3];
        until("every member answers", || {
            for (node, seen) in nodes.iter().zip(&mut seen) {
                let Ok(mut client) = Client::connect(&node.addr()) else {
                    continue;
                };
                match client.try_call(&["GET", "k"]) {
                    Ok(reply) if reply.is_error() => {}
                    Ok(reply) => {
                        assert_eq!(reply, Reply::bulk(latest.clone()));
                        *seen = true;
                    }
                    Err(_) => {}
                }
            }
            seen.iter().all(|seen| *seen)
        });
    }
}

/// In RedisRaft, clients got other clients' replies when connections between nodes broke.
#[test]
fn forwarded_replies_reach_the_right_client_over_lossy_links() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &["--hold", "2000", QUICK_TIMEOUTS]);
    wired.lead(0);
    let (stop, answered) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        for id in 0..6 {
            let (addr, stop, answered) = (wired.nodes[1 + id % 2].addr(), &stop, &answered);
            scope.spawn(move || {
                let (key, own) = (format!("key{id}"), format!("{id}:"));
                let of_mine = |reply: &Reply| match reply {
                    Reply::Bulk(bytes) => bytes.starts_with(own.as_bytes()),
                    Reply::Null | Reply::Error(_) => true,
                    _ => false,
                };
                for n in 0.. {
                    let Ok(mut client) = Client::connect(&addr) else {
                        continue;
                    };
                    for at in 0..50 {
                        if stop.load(Ordering::Relaxed) {
                            return;
                        }
                        let value = format!("{own}{n}.{at}");
                        let call = ["SET", &key, &value, "GET"];
                        let reply = if at % 5 == 0 {
                            for part in [&["MULTI"][..], &call] {
                                assert!(!client.call(part).is_error());
                            }
                            match client.call(&["EXEC"]) {
                                Reply::Array(parts) => parts[0].clone(),
                                other => other,
                            }
                        } else {
                            client.call(&call)
                        };
                        assert!(of_mine(&reply), "{own} was answered {reply:?}");
                        if !reply.is_error() {
                            answered.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
            });
        }
        for round in 0..rounds(4, 24) {
            let (from, to) = [(0, 1), (1, 0), (0, 2), (2, 0)][round % 4];
            wired.trouble(from, to, Trouble::Lossy(5));
            let before = answered.load(Ordering::Relaxed);
            until("calls are answered", || {
                answered.load(Ordering::Relaxed) > before + 50
            });
            wired.wires.heal();
        }
    });
    assert_equal_replicas(&wired.nodes);
}

/// In RedisRaft, a snapshot of a state that came from a snapshot lost the membership.
#[test]
fn membership_survives_successive_snapshots() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 4, 2, &[SMALL_LOG, QUICK_TIMEOUTS]);
    wired.lead(0);
    write_beyond(&wired.nodes[0], 30);
    assert_eq!(wired.join(0, 2), Reply::Ok);
    assert_eq!(wired.nodes[2].info_number("raft_snapshots_installed"), 1);
    // The state that came from a snapshot becomes the source of the next one.
    wired.lead(2);
    let last = wired.nodes[2].info_number("raft_last_log_index");
    write_beyond(&wired.nodes[2], last);
    assert_eq!(wired.join(2, 3), Reply::Ok);
    assert_eq!(wired.nodes[3].info_number("raft_snapshots_installed"), 1);
    for _ in 0..2 {
        members_are(&wired.nodes.iter().collect::<Vec<_>>(), 4, 4);
        for node in &mut wired.nodes {
            node.kill();
        }
        for node in &mut wired.nodes {
            node.start();
        }
        assert_equal_replicas(&wired.nodes);
        let first = kvd_tests::leader(&wired.nodes);
        let last = wired.nodes[first].info_number("raft_last_log_index");
        write_beyond(&wired.nodes[first], last);
    }
    members_are(&wired.nodes.iter().collect::<Vec<_>>(), 4, 4);
}

/// In RedisRaft, removing a member during its promotion crashed the leader.
#[test]
fn removing_a_joining_member_does_not_stall_the_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 4, 3, &[SMALL_LOG]);
    wired.lead(0);
    write_beyond(&wired.nodes[0], 30);
    wired.trouble(0, 3, Trouble::Slow(Duration::from_millis(50)));
    let (joined, left) = std::thread::scope(|scope| {
        let joined = scope.spawn(|| wired.join(1, 3));
        until("it catches up as a learner", || {
            wired.nodes[0].info_number("raft_num_nodes") == 4
        });
        let left = wired.nodes[2].client().call(&["LEAVE", "node3"]);
        (joined.join().unwrap(), left)
    });
    assert_eq!(left, Reply::Ok);
    assert!(matches!(joined, Reply::Ok | Reply::Error(_)), "{joined:?}");
    let stay: Vec<&Node> = wired.nodes[..3].iter().collect();
    members_are(&stay, 3, 3);
    for node in stay {
        assert_eq!(node.client().call(&["SET", "a", "1"]), Reply::Ok);
    }
    until("it stops serving", || {
        let reply = wired.nodes[3].client().call(&["GET", "a"]);
        reply.error_prefix() == Some("NOCLUSTER")
    });
}

/// In RedisRaft, a flush during snapshot loading crashed the follower.
#[test]
fn a_snapshot_installs_during_reads_and_flushall() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 3, 3, &[SMALL_LOG]);
    wired.lead(0);
    for round in 0..rounds(2, 6) {
        assert_equal_replicas(&wired.nodes);
        let last = wired.nodes[2].info_number("raft_last_log_index");
        wired.nodes[2].kill();
        write_beyond(&wired.nodes[0], last + 1);
        if round > 0 {
            assert_eq!(wired.nodes[0].client().call(&["FLUSHALL"]), Reply::Ok);
            assert_eq!(wired.nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
        }
        wired.nodes[2].start();
        let (stop, reads) = (AtomicBool::new(false), AtomicU64::new(0));
        std::thread::scope(|scope| {
            let _stop = StopAtEnd(&stop);
            for _ in 0..3 {
                let (mut client, stop, reads) = (wired.nodes[2].client(), &stop, &reads);
                scope.spawn(move || {
                    assert_eq!(client.call(&["READONLY"]), Reply::Ok);
                    while !stop.load(Ordering::Relaxed) {
                        for call in [&["GET", "large:7"][..], &["DBSIZE"], &["SCAN", "0"]] {
                            let reply = client.call(call);
                            let loading = reply.error_prefix() == Some("LOADING");
                            assert!(!reply.is_error() || loading, "{reply:?}");
                            reads.fetch_add(u64::from(!loading), Ordering::Relaxed);
                        }
                    }
                });
            }
            until("the snapshot is installed under reads", || {
                wired.nodes[2].info_number("raft_snapshots_installed") > 0
                    && reads.load(Ordering::Relaxed) > 30
            });
            assert_eq!(wired.nodes[0].client().call(&["FLUSHALL"]), Reply::Ok);
            assert_equal_replicas(&wired.nodes);
        });
        for node in &wired.nodes {
            assert_eq!(node.client().call(&["DBSIZE"]), Reply::Int(0));
        }
    }
}

/// In RedisRaft, forwarded commands shared Raft's connection and caused elections.
#[test]
fn forwarding_large_values_causes_no_election() {
    // It is about the default timeouts, which other tests' load could exceed.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    wired.lead(0);
    let term = wired.term(0);
    // A value takes over a second to forward, while the leader needs heartbeat responses
    // throughout.
    for from in [1, 2] {
        wired.trouble(from, 0, Trouble::Slow(Duration::from_millis(20)));
    }
    std::thread::scope(|scope| {
        for from in [1, 2] {
            let mut client = wired.nodes[from].client();
            scope.spawn(move || {
                let value = "x".repeat(4 << 20);
                for _ in 0..3 {
                    let reply = client.call(&["SET", &name(from), &value]);
                    assert_eq!(reply, Reply::Ok);
                }
            });
        }
    });
    assert_eq!(wired.term(0), term);
}

/// A process's memory use in bytes.
fn memory(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kb: u64 = line
        .unwrap()
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .unwrap();
    kb << 10
}

/// In RedisRaft, each forwarded command leaked memory.
#[test]
fn forwarded_writes_do_not_leak_memory() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "redb"]);
    let first = kvd_tests::leader(&nodes);
    let other = &nodes[1 - first];
    let (mut client, value) = (other.client(), "x".repeat(1 << 20));
    let mut write = |count: usize| {
        for _ in 0..count {
            assert_eq!(client.call(&["SET", "k", &value]), Reply::Ok);
        }
        memory(other)
    };
    // The log's cache is full by then.
    let before = write(130);
    let after = write(160);
    assert!(
        after < before + (80 << 20),
        "it grew from {before} to {after} bytes"
    );
}

/// In RedisRaft, an upgrade left all members unable to start. `tests/releases/formats` has a data
/// directory of every format so far: an identity, a log and a snapshot.
#[test]
fn a_directory_of_each_earlier_format_is_served() {
    let _shared = shared();
    let formats = repository().join("tests/releases/formats");
    let mut found = 0;
    for format in fs::read_dir(formats).unwrap() {
        let format = format.unwrap().path();
        let temp = tempfile::tempdir().unwrap();
        let mut node = Node::new(temp.path(), "node0", "memory");
        copy_folder(&format.join("data"), &node.dir);
        // The engine was volatile, and git does not store empty directories.
        fs::create_dir_all(node.dir.join("groups/0/engine")).unwrap();
        node.start();
        let mut client = node.client();
        for (call, reply) in [
            (&["GET", "text"][..], Reply::bulk("in the snapshot")),
            (&["GET", "number"], Reply::bulk("42")),
            (&["GET", "late"], Reply::bulk("in the log")),
            (&["DBSIZE"], Reply::Int(4)),
        ] {
            assert_eq!(client.call(call), reply, "{}", format.display());
        }
        let Reply::Int(seconds) = client.call(&["TTL", "brief"]) else {
            panic!("the key has lost its expiry");
        };
        assert!(seconds > 1_000_000, "{seconds}");
        assert_eq!(client.call(&["SET", "new", "1"]), Reply::Ok);
        found += 1;
    }
    assert!(found > 0, "no format is kept");
}
