//! A node that is cut off from its peers, but not from its clients.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{Node, QUICK_TIMEOUTS, leader, pause, shared, until};

use crate::cluster::hazards::proxied::Wired;
use crate::commands::acl::assert_closed;
use crate::dialogue::{Dialogue as _, shown};

/// A node that had no leader asks for a majority every 20 ms. If it is cut off before it has an answer,
/// it sees one long loss, and its clients count as newer ones. No status shows that answer.
const CONTACT_TIME: Duration = Duration::from_millis(250);

fn role(node: &Node) -> String {
    match node.client().call(&["ROLE"]) {
        Reply::Array(fields) => shown(&fields[0]),
        other => panic!("ROLE answered {other:?}"),
    }
}

fn until_leaderless(node: &Node) {
    until("the node has no leader", || {
        node.info("raft_leader").as_deref() == Some("")
    });
}

/// Cuts off node 0 under clients of every kind.
fn clients_move_on(wired: &Wired, login: &str) {
    let node = &wired.nodes[0];
    let connect = || {
        let mut client = node.client();
        client.asks(login, "OK");
        client
    };
    let [mut writer, mut idle, mut blocked, mut subscriber] = [(); 4].map(|()| connect());
    let [mut local, mut operator, mut unused] = [(); 3].map(|()| connect());
    writer.asks("SET n 0", "OK");
    idle.asks("GET n", "0");
    local.asks("GET n; READONLY; GET n", "0; OK; 0");
    subscriber.asks("SUBSCRIBE news", "[subscribe news 1]");
    blocked.say("BLPOP jobs 0");
    until("the client waits", || {
        node.info_number("blocked_clients") == 1
    });

    wired.cut_off(0);
    writer.say("INCR n");
    until_leaderless(node);
    assert_eq!(role(node), "slave");
    assert_eq!(node.info("role").unwrap(), "slave");
    assert_eq!(node.info("raft_role").unwrap(), "follower");
    let (mut late, last_index) = (connect(), node.info_number("raft_last_log_index"));
    late.say("INCR late");
    // An error reply would end some workers.
    for client in [writer, idle, blocked, subscriber] {
        assert_closed(client);
    }
    late.hears("-CLUSTERDOWN");
    late.asks("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*nil");
    assert_eq!(node.info_number("raft_last_log_index"), last_index);
    local.asks("GET n", "0");
    operator.asks("PING; CLIENT SETNAME operator", "PONG; OK");
    unused.asks("MULTI; INCR late", "OK; QUEUED");
    unused.say("EXEC");
    assert_closed(unused);

    wired.wires.heal();
    until("the node serves again", || {
        shown(&connect().call(&["GET", "late"])) == "nil"
    });
    late.asks("INCR late", "1");
}

#[test]
fn a_cut_off_leader_steps_back_and_closes_its_clients() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    wired.lead(0);
    clients_move_on(&wired, "SELECT 0");
}

#[test]
fn a_cut_off_follower_with_users_closes_its_clients() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    wired.lead(1);
    pause("the follower confirms its new leader", CONTACT_TIME);
    let mut admin = wired.nodes[1].client();
    admin.asks("ACL SETUSER app on >pw +@all ~* &*", "OK");
    clients_move_on(&wired, "AUTH app pw");
}

#[test]
fn without_disconnects_only_the_appended_write_has_an_unknown_outcome() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let flags = [
        ["--disconnect-when-cut-off", "no"],
        ["--cluster-enabled", "no"],
        ["--election-timeout", "1s"],
    ];
    let wired = Wired::start(temp.path(), 3, 3, flags.as_flattened());
    wired.lead(0);
    let node = &wired.nodes[0];
    let (mut first, mut second) = (node.client(), node.client());
    first.asks("SET n 0", "OK");
    let before = node.info_number("raft_last_log_index");
    wired.cut_off(0);
    first.say("INCR n");
    until("the write is appended", || {
        node.info_number("raft_last_log_index") > before
    });
    second.asks("INCR n", "-CLUSTERDOWN");
    first.hears("-TIMEOUT");
    assert_eq!(role(node), "slave");
    assert_eq!(node.info_number("raft_last_log_index"), before + 1);
    wired.wires.heal();
    until("the node is a primary again", || role(node) == "master");
    first.asks("GET n", "0");
}

/// The old leader keeps the request open and never learns of its successor, as if it were paused.
#[test]
fn a_forwarded_write_resumes_without_the_old_leaders_response() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let wired = Wired::start(temp.path(), 3, 3, &["--hold", "8s", QUICK_TIMEOUTS]);
    wired.lead(0);
    let mut clients = [1, 2].map(|n| wired.nodes[n].client());
    for (n, client) in clients.iter_mut().enumerate() {
        client.asks(&format!("INCR {n}"), "1");
    }
    for other in [1, 2] {
        wired.trouble(0, other, Trouble::CutRaft);
        wired.trouble(other, 0, Trouble::CutRaft);
    }
    for (n, client) in clients.iter_mut().enumerate() {
        client.say(&format!("INCR {n}"));
    }
    for client in &mut clients {
        client.hears("2");
    }
    assert_ne!(leader(&wired.nodes), 0);
}
