//! Which reads run under the leader's lease. `chaos/staying.rs` shows that they are never stale.
//!
//! On a busy machine a lease can lapse at any moment. So a read is repeated until it is counted as
//! leased, and each attempt must give the right reply.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_error, cluster_with, http, join, leader, pause, shared,
    transfer_leadership, until,
};

use crate::commands::acl::assert_closed;
use crate::dialogue::Dialogue as _;

const LEASE: &str = "--read-level=lease";

/// Batches of reads, by what confirmed them.
#[derive(Debug, Clone, Copy)]
struct Reads {
    leased: u64,
    by_round: u64,
}

impl Reads {
    fn of(node: &Node) -> Self {
        Reads {
            leased: node.info_number("raft_lease_reads"),
            by_round: node.info_number("raft_round_reads"),
        }
    }

    fn during(node: &Node, action: impl FnOnce()) -> Self {
        let before = Reads::of(node);
        action();
        let after = Reads::of(node);
        Reads {
            leased: after.leased - before.leased,
            by_round: after.by_round - before.by_round,
        }
    }

    fn are_leased(self) -> bool {
        self.leased > 0 && self.by_round == 0
    }

    #[track_caller]
    fn assert_by_round(self) {
        assert!(self.leased == 0 && self.by_round > 0, "{self:?}");
    }
}

fn has_lease(node: &Node) -> bool {
    node.info_number("raft_has_lease") == 1
}

/// Whether the node has stored the flag with which each later start holds back its votes.
fn makes_promises(node: &Node) -> bool {
    let identity = std::fs::read(node.dir.join("NODE")).unwrap();
    let identity: serde_json::Value = serde_json::from_slice(&identity).unwrap();
    identity["makes_promises"] == true
}

fn set_read_level(node: &Node, level: &str) {
    let mut client = node.client();
    client.asks(&format!("CONFIG SET read-level {level}"), "OK");
    client.asks("CONFIG GET read-level", &format!("[read-level {level}]"));
}

fn until_leased(node: &Node, request: &str, reply: &str) {
    until(&format!("{request} runs under the lease"), || {
        Reads::during(node, || node.client().asks(request, reply)).are_leased()
    });
}

/// Reads for the time of several renewals, in which a lease would show.
#[track_caller]
fn assert_reads_by_rounds(node: &Node) {
    let mut client = node.client();
    for _ in 0..10 {
        Reads::during(node, || client.asks("GET key", "value")).assert_by_round();
        assert!(!has_lease(node));
        pause("a renewal may be due", Duration::from_millis(25));
    }
}

#[test]
fn a_leaders_reads_skip_the_round_at_the_level_lease_and_give_the_same_replies() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut nodes, http_ports): (Vec<_>, Vec<_>) = (0..3)
        .map(|n| Node::new(temp.path(), &format!("node{n}"), "redb"))
        .map(|node| http::listening(node, "127.0.0.1"))
        .unzip();
    join(&mut nodes);
    nodes[0].client().asks("SET key value", "OK");

    only_the_leaders_setting_counts(&nodes);
    clients_reads_are_leased(&nodes[0]);
    blocking_pops_and_followers_keep_the_round(&nodes);
    metrics_show_the_counts(&nodes[0], http_ports[0]);
    an_expired_key_is_gone(&nodes[0]);
    a_revoked_user_is_refused(&nodes);
    the_lease_follows_a_transfer(&nodes);
}

/// Leaves all members at the level `lease`.
fn only_the_leaders_setting_counts(nodes: &[Node]) {
    let (leader, followers) = nodes.split_first().unwrap();
    assert_reads_by_rounds(leader);
    assert_eq!(leader.info("raft_lease_read_ratio").unwrap(), "0.00");
    assert!(!followers.iter().any(makes_promises));

    set_read_level(leader, "lease");
    until_leased(leader, "GET key", "value");
    assert!(followers.iter().any(makes_promises));

    set_read_level(leader, "linearizable");
    for follower in followers {
        set_read_level(follower, "lease");
    }
    assert_reads_by_rounds(leader);

    set_read_level(leader, "lease");
    until_leased(leader, "GET key", "value");
}

fn clients_reads_are_leased(leader: &Node) {
    let mut client = leader.client();
    client.asks("FT.CREATE books PREFIX 1 book: SCHEMA title TEXT", "OK");
    client.asks("HSET book:1 title dune", "1");
    until_leased(leader, "WATCH key", "OK");
    until_leased(leader, "SCAN 0 MATCH key COUNT 1000", "[0 [key]]");
    until_leased(leader, "FT.SEARCH books dune NOCONTENT", "[1 book:1]");
}

fn blocking_pops_and_followers_keep_the_round(nodes: &[Node]) {
    let (leader, follower) = (&nodes[0], &nodes[1]);
    until("the leader has a lease before and after the reads", || {
        let had_lease = has_lease(leader);
        Reads::during(leader, || leader.client().asks("BLPOP jobs 0.01", "*nil")).assert_by_round();
        let on_leader = Reads::during(leader, || {
            let read = || follower.client().asks("GET key", "value");
            Reads::during(follower, read).assert_by_round();
        });
        assert_eq!(on_leader.leased, 0);
        assert!(!has_lease(follower));
        had_lease && has_lease(leader)
    });
}

fn metrics_show_the_counts(leader: &Node, http_port: u16) {
    let Reads { leased, by_round } = Reads::of(leader);
    let ratio = format!("{:.2}", leased as f64 / (leased + by_round) as f64);
    assert_eq!(leader.info("raft_lease_read_ratio"), Some(ratio));
    for sample in [
        "kvd_raft_has_lease 1".to_owned(),
        format!("kvd_raft_lease_reads_total {leased}"),
        format!("kvd_raft_round_reads_total {by_round}"),
    ] {
        until(&format!("the metrics have '{sample}'"), || {
            let metrics = http::get(http_port, "/metrics").body;
            metrics.lines().any(|line| line == sample)
        });
    }
}

fn an_expired_key_is_gone(leader: &Node) {
    let mut client = leader.client();
    until("an expired key is read under the lease", || {
        client.asks("SET brief value PX 10", "OK");
        pause("the key expires", Duration::from_millis(20));
        Reads::during(leader, || client.asks("GET brief", "nil")).are_leased()
    });
}

fn a_revoked_user_is_refused(nodes: &[Node]) {
    let leader = &nodes[0];
    let mut admin = nodes[1].client();
    admin.asks("ACL SETUSER app on >pw +@all ~*", "OK");
    let mut user = leader.client();
    user.asks("AUTH app pw", "OK");
    until("the user reads under the lease", || {
        Reads::during(leader, || user.asks("GET key", "value")).are_leased()
    });
    admin.asks("ACL SETUSER app -get", "OK");
    user.asks("GET key", "-NOPERM");
    admin.asks("ACL DELUSER app", "1");
    assert_closed(user);
    leader.client().asks("AUTH app pw", "-WRONGPASS");
}

/// The second transfer is to a member that has ended its leases of an earlier term.
fn the_lease_follows_a_transfer(nodes: &[Node]) {
    for (from, to) in [(0, 1), (1, 0)] {
        transfer_leadership(nodes, to);
        assert!(!has_lease(&nodes[from]));
        let value = format!("of-node{to}");
        nodes[to].client().asks(&format!("SET key {value}"), "OK");
        until_leased(&nodes[to], "GET key", &value);
        let read = || nodes[from].client().asks("GET key", &value);
        Reads::during(&nodes[from], read).assert_by_round();
    }
}

#[test]
fn reads_take_rounds_until_the_feature_level_allows_a_lease() {
    const MAX_LEVEL: &str = "KVD_MAX_FEATURE_LEVEL";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes =
        ["node0", "node1", "node2"].map(|name| Node::new(temp.path(), name, "redb").with(&[LEASE]));
    nodes[0].set_env(MAX_LEVEL, Some("12"));
    join(&mut nodes);
    transfer_leadership(&nodes, 1);
    nodes[1].client().asks("SET key value", "OK");
    assert_eq!(nodes[1].info_number("raft_feature_level"), 12);
    assert_reads_by_rounds(&nodes[1]);

    nodes[0].kill();
    nodes[0].set_env(MAX_LEVEL, None);
    nodes[0].start();
    until_leased(&nodes[1], "GET key", "value");
}

#[test]
fn a_lease_ends_with_the_majority_and_returns_with_a_restarted_voter() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let flags = [
        LEASE,
        QUICK_TIMEOUTS,
        "--hold=1s",
        "--disconnect-when-cut-off=no",
    ];
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &flags);
    until("a leader serves", || {
        nodes[0].client().call(&["SET", "key", "value"]) == Reply::Ok
    });
    let get = |node: &Node| node.client().call(&["GET", "key"]);
    // With these timeouts, any member may lead and any read may fail.
    let await_lease = |nodes: &[Node]| {
        let mut n = 0;
        until("a leader reads under a lease", || {
            n = leader(nodes);
            let mut reply = Reply::Null;
            let reads = Reads::during(&nodes[n], || reply = get(&nodes[n]));
            assert!(
                reply == Reply::bulk("value") || reply.is_error(),
                "{reply:?}"
            );
            reads.are_leased() && !reply.is_error()
        });
        n
    };
    let n = await_lease(&nodes);
    let voters = [(n + 1) % 3, (n + 2) % 3];
    for voter in voters {
        nodes[voter].kill();
    }
    until("the lease has run out", || get(&nodes[n]).is_error());
    assert!(!has_lease(&nodes[n]));
    let error = get(&nodes[n]);
    set_read_level(&nodes[n], "linearizable");
    assert_eq!(error, get(&nodes[n]));
    assert_error(error, "CLUSTERDOWN The cluster is down: no quorum");

    set_read_level(&nodes[n], "lease");
    nodes[voters[0]].start();
    await_lease(&nodes);
}
