//! Calls to the data disk that hang. The simulation checks how soon writes resume.

use std::path::Path;
use std::time::Duration;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, in_pairs, join, leader, pause, shared,
    text, until,
};

use super::delays::{HANG, delay, delayable, release};

/// Three members whose disks can be delayed, and their HTTP ports.
pub(crate) fn members(root: &Path, flags: &[&str]) -> (Vec<Node>, Vec<u16>) {
    let node = |n| {
        delayable(Node::new(root, &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS])).with(flags)
    };
    let (mut nodes, ports): (Vec<_>, _) = (0..3).map(|n| listening(node(n), "127.0.0.1")).unzip();
    join(&mut nodes);
    assert_equal_replicas(&nodes);
    (nodes, ports)
}

/// Hangs the calls of a `kind` below a path in the data directory.
fn hang(node: &Node, kind: &str, path: &str) {
    delay(node, kind, HANG, &format!("{}/{path}", text(&node.dir)));
}

/// Repeats a command until it gets a reply that is no error.
pub(super) fn succeed(node: &Node, command: &[&str]) {
    until(&format!("{} succeeds", command[0]), || {
        let reply = node.client().try_call(command);
        reply.is_ok_and(|reply| reply.error_prefix().is_none())
    });
}

pub(super) fn await_status(port: u16, part: &str) {
    until(&format!("the status has '{part}'"), || {
        get(port, "/v1/status").body.contains(part)
    });
}

fn await_close(client: &mut Client) {
    let error = client.receive().unwrap_err();
    assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock);
}

/// Writes until `done`, enough to fill a small table. A write may fail.
fn load(node: &Node, mut done: impl FnMut() -> bool) {
    let (value, mut count) = ("x".repeat(100_000), 0);
    until("the load has had its effect", || {
        count += 1;
        let mut client = node.client();
        client.set_patience(Duration::from_secs(1));
        drop(client.try_call(&["SET", &format!("load:{count}"), &value]));
        done()
    });
}

#[test]
fn a_member_whose_disk_hangs_sends_its_clients_away_and_comes_back() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--hold", "2000", "--disk-hang-timeout", "3"];
    let (nodes, ports) = members(temp.path(), &flags);
    // A follower writes and syncs on the Raft thread.
    for (kind, after_leader) in [("sync", 0), ("write", 1), ("all", 0)] {
        let n = (leader(&nodes) + after_leader) % 3;
        let (hung, other) = (&nodes[n], (n + 1) % 3);
        let mut client = hung.client();
        client.call(&["GET", "key"]);
        hang(hung, kind, "");
        succeed(&nodes[other], &["SET", "key", kind]);

        for port in [ports[n], ports[other]] {
            await_status(
                port,
                &format!("the disk of node{n} hangs: a write or sync of the log"),
            );
        }
        hung.await_log("the disk hangs");
        await_close(&mut client);
        assert_eq!(get(ports[n], "/readyz").body, "the disk hangs\n");
        until("/livez fails", || get(ports[n], "/livez").status == 503);
        assert_eq!(get(ports[other], "/livez").status, 200);
        let metrics = get(ports[n], "/metrics").body;
        let seconds = metrics
            .lines()
            .find_map(|line| line.strip_prefix("kvd_disk_hang_seconds "));
        assert!(seconds.unwrap().parse::<f64>().unwrap() >= 3.0);

        assert_eq!(hung.info("role").unwrap(), "slave");
        succeed(hung, &["SET", "forwarded", kind]);
        let mut client = hung.client();
        assert_eq!(
            client.call(&["GET", "key"]).error_prefix(),
            Some("CLUSTERDOWN")
        );
        client.call(&["CLUSTER", "SLOTS"]);
        until("a cluster client is sent to the leader", || {
            let moved = format!("MOVED 12539 {}", nodes[leader(&nodes)].addr());
            client.call(&["GET", "key"]) == Reply::error(moved)
        });

        release(hung);
        await_status(ports[n], "Healthy");
        assert_eq!(get(ports[n], "/livez").status, 200);
        assert_eq!(hung.client().call(&["GET", "forwarded"]), Reply::bulk(kind));
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn while_all_logs_hang_each_member_says_so_and_acknowledges_nothing() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, ports) = members(temp.path(), &[]);
    for (kind, key) in [("sync", "a"), ("write", "b")] {
        nodes.iter().for_each(|node| hang(node, kind, ""));
        let mut writer = nodes[leader(&nodes)].client();
        writer.send(&["SET", key, "1"]).unwrap();
        for (n, node) in nodes.iter().enumerate() {
            await_status(ports[n], &format!("the disk of node{n} hangs"));
            assert_eq!(node.info_number("raft_sidelined"), 0);
            let mut local = node.client();
            local.call(&["READONLY"]);
            assert_eq!(local.call(&["GET", key]), Reply::Null);
        }
        nodes.iter().for_each(release);
        succeed(&nodes[0], &["SET", key, "2"]);
        await_status(ports[0], "Healthy");
    }
    assert_equal_replicas(&nodes);
}

#[test]
fn a_sole_member_keeps_its_clients_during_a_hang_and_still_stops_on_request() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = delayable(Node::new(temp.path(), "node", "redb").with(&[QUICK_TIMEOUTS]));
    node.start();
    let mut client = node.client();
    hang(&node, "sync", "");
    client.send(&["INCR", "n"]).unwrap();
    node.await_log("the disk hangs");
    release(&node);
    assert_eq!(client.receive().unwrap(), Reply::Int(1));
    hang(&node, "sync", "");
    assert_eq!(node.terminate(), Some(exit::IO));
    release(&node);
    node.start();
    assert_eq!(node.client().call(&["GET", "n"]), Reply::bulk("1"));
}

/// A hung member can store neither its vote nor the start of the restarted one.
#[test]
fn a_hung_vote_delays_an_election_only_while_that_voter_is_needed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, ports) = members(temp.path(), &[]);
    let first = leader(&nodes);
    let (hung, healthy) = ((first + 1) % 3, (first + 2) % 3);
    hang(&nodes[hung], "sync", "");
    nodes[first].kill();
    await_status(
        ports[healthy],
        &format!("Also, the disk of node{hung} hangs"),
    );
    nodes[first].start();
    succeed(&nodes[healthy], &["SET", "key", "1"]);
    await_status(ports[hung], &format!("the disk of node{hung} hangs"));
    release(&nodes[hung]);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_hung_leader_stays_until_a_restarted_member_completes_the_majority() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, _) = members(temp.path(), &[]);
    let down = (leader(&nodes) + 1) % 3;
    nodes[down].kill();
    let first = leader(&nodes);
    hang(&nodes[first], "sync", "");
    until("the hang has lasted", || {
        assert_eq!(nodes[first].info_number("raft_sidelined"), 0);
        let seconds = nodes[first].info("raft_disk_hang_seconds").unwrap();
        seconds.parse::<f64>().unwrap() >= 4.0
    });
    nodes[down].start();
    succeed(&nodes[down], &["SET", "key", "1"]);
}

/// Such a read blocks the Raft thread.
#[test]
fn a_leader_that_cannot_read_old_entries_for_a_follower_is_replaced() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, ports) = members(temp.path(), &[]);
    let first = leader(&nodes);
    let behind = (first + 1) % 3;
    nodes[behind].kill();
    // More than the log's cache.
    for _ in 0..10 {
        succeed(&nodes[first], &["SET", "key", &"x".repeat(1 << 20)]);
    }
    let first = leader(&nodes);
    hang(&nodes[first], "read", "groups/0/log");
    nodes[behind].start();
    succeed(&nodes[behind], &["SET", "key", "1"]);
    await_status(ports[first], "hangs: a read of the log");
    release(&nodes[first]);
    assert_equal_replicas(&nodes);
}

/// The members that hang, counted from the leader.
const LEADER: &[usize] = &[0];
const FOLLOWER: &[usize] = &[1];
const ALL: &[usize] = &[0, 1, 2];

fn engine_hangs(kind: &str, places: &[usize], call: &str) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = ["--maxmemory", "1mb", "--backend-opt", "cache_size=1MiB"];
    let (nodes, _) = members(temp.path(), &flags);
    let first = leader(&nodes);
    let hung: Vec<_> = places.iter().map(|n| &nodes[(first + n) % 3]).collect();
    let last = &nodes[(first + 2) % 3];
    // The first member that hangs may keep the others from it.
    let is_logged = || hung.iter().any(|node| node.log().contains(call));
    if kind == "read" {
        // More than any cache holds.
        succeed(last, &["SET", "cold", &"x".repeat(4 << 20)]);
        assert_equal_replicas(&nodes);
        // A value stays in the table for a moment after it has become durable.
        let is_only_on_disk = |node: &Node| {
            node.info_number("backend_durable_behind") == 0
                && node.info_number("backend_checkpointing") == 0
                && node.info_number("backend_table_bytes") < 1 << 20
        };
        until("only the engines have it", || {
            nodes.iter().all(is_only_on_disk)
        });
    }
    for node in &hung {
        hang(node, kind, "groups/0/engine");
    }
    let mut reader = last.client();
    if kind == "read" {
        reader.send(&["COPY", "cold", "copy"]).unwrap();
        until("the hang is logged", is_logged);
    } else {
        load(last, is_logged);
    }
    if places != ALL {
        succeed(last, &["SET", "key", "1"]);
    }
    hung.into_iter().for_each(release);
    succeed(last, &["SET", "key", "2"]);
    assert_equal_replicas(&nodes);
}

#[test]
fn a_hung_read_of_the_engine_stops_only_the_members_that_have_it() {
    for places in [LEADER, FOLLOWER, ALL] {
        engine_hangs("read", places, "hangs: a read of the engine");
    }
}

#[test]
fn the_long_checkpoint_of_a_large_command_is_no_hang() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _) = members(temp.path(), &["--maxmemory", "64mb"]);
    let head = &nodes[leader(&nodes)];
    hang(head, "write", "groups/0/engine");
    let script = "redis.call('set', 'k', string.rep('x', 1e6)) for i = 1, 150 do redis.call('copy', 'k', i) end";
    let mut client = head.client();
    client.send(&["EVAL", script, "0"]).unwrap();
    assert_eq!(client.receive().unwrap(), Reply::Null);
    client.send(&["SET", "next", "1"]).unwrap();
    pause(
        "a wait for room would count as a hang by then",
        Duration::from_secs(9),
    );
    release(head);
    assert_eq!(client.receive().unwrap(), Reply::Ok);
    assert!(
        !head.log().contains("handing leadership over"),
        "{}",
        head.log()
    );
}

#[test]
fn a_hung_checkpoint_stops_only_the_members_that_have_it() {
    let cases = [("sync", LEADER), ("write", FOLLOWER), ("sync", ALL)];
    in_pairs(cases, |(kind, places)| {
        engine_hangs(kind, places, "hangs: a write or sync of the engine");
    });
}

#[test]
fn a_leader_whose_compaction_hangs_is_replaced() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _) = members(temp.path(), &["--maxmemory", "1mb"]);
    let first = leader(&nodes);
    hang(&nodes[first], "write", "groups/0/engine/gen-2");
    let mut operator = nodes[first].client();
    operator.send(&["COMPACT"]).unwrap();
    nodes[first].await_log("compaction started");
    let other = &nodes[(first + 1) % 3];
    load(other, || leader(&nodes) != first);
    succeed(other, &["SET", "key", "1"]);
}

#[test]
fn hung_snapshot_files_delay_only_the_member_that_needs_one() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, _) = members(temp.path(), &["--max-log-bytes", "100000"]);
    for (kind, places) in [("read", LEADER), ("write", FOLLOWER), ("all", ALL)] {
        let first = leader(&nodes);
        let [behind, other] = [1, 2].map(|n| (first + n) % 3);
        let end = nodes[first].info_number("raft_last_log_index");
        // A start would read the last round's file.
        until("the member has no snapshot file", || {
            let files = std::fs::read_dir(nodes[behind].dir.join("groups/0/snapshots"));
            files.unwrap().count() == 0
        });
        nodes[behind].kill();
        load(&nodes[first], || {
            [first, other]
                .iter()
                .all(|n| nodes[*n].info_number("raft_purged_index") > end + 1)
        });
        for n in places.iter().map(|n| (first + n) % 3) {
            // A start lists the folder.
            let path = if n == behind {
                "groups/0/snapshots/"
            } else {
                "groups/0/snapshots"
            };
            hang(&nodes[n], kind, path);
        }
        nodes[behind].start();
        until("the member has waited, while the others serve", || {
            succeed(&nodes[other], &["INCR", "count"]);
            nodes[behind].info_number("uptime_in_seconds") >= 2
        });
        assert_eq!(nodes[behind].info_number("raft_snapshots_installed"), 0);
        places.iter().for_each(|n| release(&nodes[(first + n) % 3]));
        assert_equal_replicas(&nodes);
    }
}
