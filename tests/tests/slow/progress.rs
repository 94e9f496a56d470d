//! Members that run, but make too little progress. The simulation checks how soon writes recover.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::proxy::Trouble;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, assert_error, built, join, leader, pause,
    shared, transfer_leadership, until,
};

use super::delays::{HANG, delay, delayable, release};
use super::disks::{await_status, succeed};
use crate::cluster::hazards::proxied::Wired;
use crate::dialogue::Dialogue as _;

/// Three members behind proxies, of which node0 leads.
fn wired(root: &Path) -> Wired {
    let wired = Wired::start_with(root, 3, 3, |node| delayable(node).with(&[QUICK_TIMEOUTS]));
    wired.lead(0);
    assert_equal_replicas(&wired.nodes);
    wired
}

fn await_summary(node: &Node, part: &str) {
    until(&format!("the status has '{part}'"), || {
        let reply = node.client().try_call(&["RAFT.STATUS"]);
        matches!(reply, Ok(Reply::Bulk(json)) if String::from_utf8_lossy(&json).contains(part))
    });
}

fn assert_replaced(wired: &Wired) {
    succeed(&wired.nodes[1], &["SET", "key", &"x".repeat(2000)]);
    await_summary(&wired.nodes[2], "Degraded: node0 ");
    wired.wires.heal();
    await_summary(&wired.nodes[0], "Healthy");
    assert_equal_replicas(&wired.nodes);
}

#[test]
fn a_leader_whose_large_packets_are_lost_is_replaced() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = wired(temp.path());
    for other in [1, 2] {
        wired.trouble(0, other, Trouble::LosesFrom(1400));
    }
    assert_replaced(&wired);
}

#[test]
fn a_leader_whose_port_is_closed_is_replaced() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = wired(temp.path());
    for other in [1, 2] {
        wired.trouble(other, 0, Trouble::ClosedPort);
    }
    assert_replaced(&wired);
}

#[test]
fn a_hung_leader_that_can_open_no_connection_is_replaced() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = wired(temp.path());
    for other in [1, 2] {
        wired.trouble(0, other, Trouble::NoNewConnections);
    }
    delay(&wired.nodes[0], "sync", HANG, "/");
    until("another member leads", || leader(&wired.nodes) != 0);
    succeed(&wired.nodes[1], &["SET", "key", "1"]);
    await_summary(&wired.nodes[1], "the disk of node0 hangs");
}

/// Three members, of which node0 leads. The `small` ones can cache little of the data.
fn with_small_members(root: &Path, small: &[usize]) -> (Vec<Node>, Vec<u16>) {
    let node = |n| {
        let mut node =
            delayable(Node::new(root, &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]));
        if small.contains(&n) {
            node = node.with(&["--maxmemory", "1mb", "--backend-opt", "cache_size=1MiB"]);
        }
        listening(node, "127.0.0.1")
    };
    let (mut nodes, ports): (Vec<_>, _) = (0..3).map(node).unzip();
    join(&mut nodes);
    succeed(&nodes[0], &["SET", "cold", &"x".repeat(3 << 20)]);
    assert_equal_replicas(&nodes);
    for n in small {
        until("the engine has the value", || {
            nodes[*n].info_number("backend_durable_behind") == 0
        });
    }
    transfer_leadership(&nodes, 0);
    (nodes, ports)
}

/// A write whose apply reads one page of the cold value, and changes little. No cache holds all pages.
fn cold_write(client: &mut Client, number: usize) {
    let bit = number % 24 * (128 << 10) * 8;
    client.asks(
        &format!("MULTI; BITFIELD cold GET u1 {bit}; SET touched 1; EXEC"),
        "OK; QUEUED; QUEUED; [[0] OK]",
    );
}

fn slow_down_reads(node: &Node, ms: u64) {
    delay(node, "read", Duration::from_millis(ms), "groups/0/engine");
}

/// Gives node1 minutes of work to apply. It holds the whole log, and no call of it hangs.
fn leave_behind(nodes: &[Node]) {
    slow_down_reads(&nodes[1], 400);
    let mut client = nodes[0].client();
    for number in 0..600 {
        cold_write(&mut client, number);
    }
}

#[test]
fn a_member_that_is_seconds_behind_says_so_and_attracts_no_clients() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, ports) = with_small_members(temp.path(), &[1]);
    leave_behind(&nodes);
    for port in &ports {
        await_status(*port, " s behind");
    }
    assert_error(nodes[1].client().call(&["GET", "key"]), " s behind");
    until("the probe names the lag", || {
        get(ports[1], "/readyz").body.contains(" s behind")
    });
    let metrics = get(ports[1], "/metrics").body;
    let lag = metrics
        .lines()
        .find_map(|line| line.strip_prefix("kvd_raft_lag_seconds "));
    assert!(lag.unwrap().parse::<f64>().unwrap() >= 5.0);
    until("kvd status has the time, and LAG is a number", || {
        let mut command = Command::new(built().join("kvd"));
        command.args(["status", "--addr", &nodes[0].addr()]);
        let status = String::from_utf8(command.output().unwrap().stdout).unwrap();
        let row = status.lines().find(|line| line.starts_with("node1 "));
        let lag = row.and_then(|row| row.split_whitespace().nth(5));
        lag.is_some_and(|lag| lag.parse::<u64>().is_ok()) && status.contains("Behind: node1 by ")
    });
    until("cluster clients get two members", || {
        let shards = format!("{:?}", nodes[2].client().call(&["CLUSTER", "SHARDS"]));
        shards.matches("online").count() == 2
    });
    until("the others must not stop", || {
        get(ports[2], "/stopz").status == 503
    });
    release(&nodes[1]);
    await_status(ports[0], "Healthy");
}

#[test]
fn a_lagging_member_neither_gets_leadership_nor_keeps_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut nodes, _) = with_small_members(temp.path(), &[1]);
    // Everything but its lag speaks for node1.
    succeed(&nodes[2], &["CONFIG", "SET", "replica-priority", "0"]);
    leave_behind(&nodes);
    pause("the lag is a time", Duration::from_secs(3));
    let terms_led = |node: &Node| node.log().matches("this node leads").count();
    let before = terms_led(&nodes[1]);
    assert_eq!(nodes[0].terminate(), Some(0));
    assert_eq!(terms_led(&nodes[1]), before);
    succeed(&nodes[2], &["SET", "key", "1"]);

    // node1 has an entry that node0 lacks, so it must win.
    nodes[2].kill();
    nodes[0].start();
    succeed(&nodes[0], &["SET", "key", "2"]);
    nodes[1].await_log("because this node is behind");
}

#[test]
fn writes_are_paced_for_a_majority_that_applies_slowly() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (nodes, _) = with_small_members(temp.path(), &[1, 2]);
    let mut client = nodes[0].client();
    let mut numbers = 0..;
    // The pauses between the polls bound the entries that a quick machine writes before pacing begins.
    let mut write_five = || {
        for number in numbers.by_ref().take(5) {
            cold_write(&mut client, number);
        }
    };

    // Even a slow machine outruns these followers, and needs far less than their spacing for a write.
    slow_down_reads(&nodes[1], 400);
    slow_down_reads(&nodes[2], 400);
    until("writes keep the spacing that the leader reports", || {
        let seconds = nodes[0].info("raft_pacing_seconds").unwrap();
        let spacing = Duration::from_secs_f64(seconds.parse().unwrap());
        let began = Instant::now();
        write_five();
        spacing >= Duration::from_millis(100) && began.elapsed() >= 4 * spacing
    });

    slow_down_reads(&nodes[1], 40);
    slow_down_reads(&nodes[2], 40);
    let applied = |n: usize| nodes[n].info_number("raft_applied_index");
    let end = applied(1) + 300;
    // The client is several times as quick as the followers, so without pacing the backlog only grows.
    until("the followers' backlog settles under writes", || {
        write_five();
        let backlog = applied(0).saturating_sub(applied(1).max(applied(2)));
        applied(1) >= end && backlog < 100
    });
}
