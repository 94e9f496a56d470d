//! Pitfalls that openraft leaves to its user, listed in `docs/internals/hazards.md`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvd::outcome::Fate;
use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, StopAtEnd, assert_equal_replicas, history, pause, rounds, shared,
    until,
};

use super::proxied::{SMALL_LOG, Wired, members_are, name, write_beyond};

/// A link so slow that these tests' snapshots take a few seconds.
const SLOW: Trouble = Trouble::Slow(Duration::from_millis(100));

/// Sleeps, for cases that have no condition to wait for.
fn pass(time: Duration) {
    let end = Instant::now() + time;
    until("time has passed", || Instant::now() >= end);
}

/// If the log were purged past a snapshot that is still being sent, the snapshot would be stale on
/// arrival, and so would the next.
#[test]
fn a_member_catches_up_by_one_snapshot_despite_concurrent_purges() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 3, 3, &[SMALL_LOG]);
    wired.lead(0);
    assert_equal_replicas(&wired.nodes);
    let last = wired.nodes[2].info_number("raft_last_log_index");
    wired.nodes[2].kill();
    write_beyond(&wired.nodes[0], last + 1);
    wired.trouble(0, 2, SLOW);
    let mut away = wired.nodes.remove(2);
    away.start();
    let first = &wired.nodes[0];
    let cut = || first.info_number("raft_purged_index");
    let (before, stop, mut client) = (cut(), AtomicBool::new(false), first.client());
    std::thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        scope.spawn(|| {
            let value = "y".repeat(40_000);
            for n in 0.. {
                if stop.load(Ordering::Relaxed) {
                    return;
                }
                let key = format!("large:{}", n % 50);
                assert_eq!(client.call(&["SET", &key, &value]), Reply::Ok);
                pause(
                    "limits the rate of large writes",
                    Duration::from_millis(200),
                );
            }
        });
        let applied = |node: &Node| node.info_number("raft_applied_index");
        until("it catches up during writes", || {
            applied(&away) > before + 40 && applied(&away) + 20 >= applied(first)
        });
    });
    assert_eq!(away.info_number("raft_snapshots_installed"), 1);
    // The retained entries are purged once the member has caught up.
    until("the log is purged past the snapshot", || {
        cut() > before + 20
    });
    wired.wires.heal();
    wired.nodes.push(away);
    assert_equal_replicas(&wired.nodes);
}

/// There are no further writes, so the snapshot alone must catch the member up.
#[test]
fn a_new_member_joins_after_a_log_purge() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 2, 1, &[SMALL_LOG]);
    write_beyond(&wired.nodes[0], 20);
    assert_eq!(wired.join(0, 1), Reply::Ok);
    assert_equal_replicas(&wired.nodes);
    assert_eq!(wired.nodes[1].info_number("raft_snapshots_installed"), 1);
}

#[test]
fn a_member_that_missed_one_purge_needs_no_snapshot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 3, 3, &[SMALL_LOG]);
    wired.lead(0);
    assert_equal_replicas(&wired.nodes);
    wired.nodes[2].kill();
    let mut client = wired.nodes[0].client();
    let value = "x".repeat(60_000);
    for n in 0..2 {
        assert_eq!(client.call(&["SET", &format!("k{n}"), &value]), Reply::Ok);
    }
    let last = wired.nodes[0].info_number("raft_last_log_index");
    until("a purge is due", || {
        wired.nodes[0].info_number("raft_snapshot_index") >= last
    });
    wired.nodes[2].start();
    assert_equal_replicas(&wired.nodes);
    assert_eq!(wired.nodes[2].info_number("raft_snapshots_installed"), 0);
}

/// A partitioned leader accepts a write that the others never see.
#[test]
fn a_pending_write_gets_a_reply_when_a_snapshot_replaces_its_entry() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[SMALL_LOG, QUICK_TIMEOUTS]);
    wired.lead(0);
    wired.nodes[0].keep_clients_when_cut_off();
    let mut writer = wired.nodes[0].client();
    assert_eq!(writer.call(&["SET", "a", "before"]), Reply::Ok);
    assert_equal_replicas(&wired.nodes);
    let last = wired.nodes[0].info_number("raft_last_log_index");
    wired.cut_off(0);
    writer.send(&["SET", "a", "never"]).unwrap();
    until("another one leads", || {
        wired.nodes[1..]
            .iter()
            .any(|node| node.info("raft_role").as_deref() == Some("leader"))
    });
    assert_eq!(
        wired.nodes[0].info_number("raft_last_log_index"),
        last + 1,
        "the write is in the old leader's log"
    );
    for node in &wired.nodes[1..] {
        write_beyond(node, last + 5);
    }
    wired.wires.heal();
    let answer = writer.receive().unwrap();
    assert_eq!(
        history::fate(Some(&answer)),
        Some(Fate::Unknown),
        "{answer:?}"
    );
    assert_equal_replicas(&wired.nodes);
    assert_eq!(wired.nodes[0].info_number("raft_snapshots_installed"), 1);
    assert_eq!(writer.call(&["GET", "a"]), Reply::bulk("before"));
}

/// The fourth member is connected to both the old leader and the majority that it lost.
#[test]
fn a_leader_without_a_quorum_does_not_block_an_election() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 4, 4, &[QUICK_TIMEOUTS]);
    wired.lead(0);
    let term = wired.term(0);
    wired.cut(0, 1);
    wired.cut(0, 2);
    let mut client = wired.nodes[1].client();
    until("the majority writes", || {
        client.call(&["SET", "a", "1"]) == Reply::Ok
    });
    assert!(wired.term(1) > term);
}

#[test]
fn a_member_returning_from_a_partition_does_not_depose_the_leader() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    wired.lead(0);
    assert_equal_replicas(&wired.nodes);
    let term = wired.term(0);
    wired.cut_off(2);
    // Give it time for several failed pre-votes.
    pass(Duration::from_secs(3));
    assert_eq!(wired.term(2), term);
    wired.wires.heal();
    assert_eq!(wired.nodes[2].client().call(&["SET", "a", "1"]), Reply::Ok);
    assert_eq!(wired.term(0), term);
}

/// Otherwise Raft would stop accepting writes until the next election.
#[test]
fn leadership_transfers_only_to_a_caught_up_voter() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 4, 3, &[]);
    let mut client = wired.nodes[0].client();
    let call = ["JOIN", "node3", wired.addr(3), "NONVOTER"];
    assert_eq!(client.call(&call), Reply::Ok);
    wired.lead(0);
    let term = wired.term(0);
    wired.nodes[2].pause();
    for n in 1..=1100 {
        assert_eq!(client.call(&["INCR", "n"]), Reply::Int(n));
    }
    for (to, said) in [
        ("node2", "not caught up enough"),
        ("node3", "invalid target"),
        ("node9", "ERR"),
    ] {
        let reply = client.call(&["RAFT.TRANSFER_LEADER", to]);
        let Reply::Error(text) = &reply else {
            panic!("{to}: {reply:?}");
        };
        assert!(text.contains(said), "{to}: {text}");
        assert!(!client.call(&["INCR", "n"]).is_error());
    }
    assert_eq!(
        client.call(&["RAFT.TRANSFER_LEADER", "node0"]),
        Reply::Ok,
        "to itself"
    );
    assert!(!client.call(&["INCR", "n"]).is_error());
    assert_eq!(wired.term(0), term);
    wired.nodes[2].resume();
}

/// Raft considers a learner caught up if its lag is below a threshold, even if it has no entries at
/// all.
#[test]
fn a_learner_is_promoted_only_when_caught_up() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 2, &[SMALL_LOG]);
    wired.lead(0);
    write_beyond(&wired.nodes[0], 50);
    let last = wired.nodes[0].info_number("raft_last_log_index");
    wired.trouble(0, 2, SLOW);
    std::thread::scope(|scope| {
        let joined = scope.spawn(|| wired.join(0, 2));
        let mut catching_up = 0;
        until("it votes", || {
            let voters = wired.nodes[0].info_number("raft_num_voting_nodes");
            let members = wired.nodes[0].info_number("raft_num_nodes");
            catching_up += usize::from(voters == 2 && members == 3);
            voters == 3
        });
        assert!(wired.nodes[2].info_number("raft_applied_index") >= last);
        assert!(catching_up > 0, "it was seen as a learner");
        assert_eq!(joined.join().unwrap(), Reply::Ok);
    });
}

/// The follower that forwarded the JOIN is killed, and the leader stays the same.
#[test]
fn a_join_completes_after_its_caller_is_gone() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 4, 3, &[SMALL_LOG, QUICK_TIMEOUTS]);
    wired.lead(0);
    let mut asked = wired.nodes[1].client();
    catches_up(&wired, 3, &mut asked);
    wired.nodes[1].kill();
    until("the leader continues the JOIN alone", || {
        let log = wired.nodes[0].log();
        log.contains("JOIN continues until the node has caught up")
    });
    assert_eq!(wired.nodes[0].info_number("raft_num_voting_nodes"), 3);
    wired.wires.heal();
    let others = [&wired.nodes[0], &wired.nodes[2], &wired.nodes[3]];
    members_are(&others, 4, 4);
}

#[test]
fn leave_works_while_a_learner_is_catching_up() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 4, 3, &[SMALL_LOG, QUICK_TIMEOUTS]);
    wired.lead(0);
    let (mut asked, mut client) = (wired.nodes[0].client(), wired.nodes[0].client());
    catches_up(&wired, 3, &mut asked);
    for name in ["node2", "node3"] {
        assert_eq!(client.call(&["LEAVE", name]), Reply::Ok);
    }
    let reply = asked.receive().unwrap();
    assert!(
        matches!(&reply, Reply::Error(text) if text.contains("was removed")),
        "{reply:?}"
    );
    members_are(&[&wired.nodes[0], &wired.nodes[1]], 2, 2);
}

/// Starts a JOIN of `n`, and cuts the first node's link to it once it is a learner.
fn catches_up(wired: &Wired, n: usize, asked: &mut Client) {
    write_beyond(&wired.nodes[0], 50);
    wired.trouble(0, n, SLOW);
    let members = wired.nodes[0].info_number("raft_num_nodes");
    asked.send(&["JOIN", &name(n), wired.addr(n)]).unwrap();
    until("it catches up", || {
        wired.nodes[0].info_number("raft_num_nodes") > members
    });
    wired.cut(0, n);
}

#[test]
fn a_new_node_is_leader_before_it_serves() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for n in 0..rounds(2, 20) {
        let mut node = Node::new(temp.path(), &name(n), "redb").with(&["--hold", "0"]);
        node.spawn();
        let mut client = None;
        until("it accepts a connection", || {
            client = Client::connect(&node.addr()).ok();
            client.is_some()
        });
        let reply = client.unwrap().call(&["SET", "a", "1"]);
        assert_eq!(reply, Reply::Ok, "node {n}");
    }
}

/// A leader that replicated to itself would panic.
#[test]
fn a_node_cannot_join_itself() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 2, 2, &[]);
    wired.lead(0);
    // Its announced address, and an alias that it does not know.
    let direct = wired.nodes[0].raft_addr();
    for addr in [wired.addr(0), &direct] {
        let reply = wired.nodes[0].client().call(&["JOIN", "node9", addr]);
        assert!(reply.is_error(), "{addr}: {reply:?}");
    }
    assert_eq!(wired.nodes[0].client().call(&["SET", "a", "1"]), Reply::Ok);
    members_are(&[&wired.nodes[0], &wired.nodes[1]], 2, 2);
}

#[test]
fn membership_changes_survive_leadership_transfers() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wired = Wired::start(temp.path(), 4, 3, &[QUICK_TIMEOUTS]);
    let stop = AtomicBool::new(false);
    let addrs: Vec<String> = wired.nodes[..3].iter().map(Node::addr).collect();
    let written = std::thread::scope(|scope| {
        let stopper = StopAtEnd(&stop);
        let (addrs, stop) = (&addrs, &stop);
        let mover = scope.spawn(move || {
            let mut moves = 0;
            while !stop.load(Ordering::Relaxed) {
                let mut client = Client::connect(&addrs[moves % 3]).unwrap();
                let to = name((moves + 1) % 3);
                // The transfer is refused if the target lags or the node is no longer the leader.
                drop(client.call(&["RAFT.TRANSFER_LEADER", &to]));
                moves += 1;
                // A change needs several round trips under one leader. Their duration depends on
                // the machine, so vary the pause to make some terms long enough.
                pause(
                    "varies the length of terms",
                    Duration::from_millis(50 << (moves % 6)),
                );
            }
        });
        let writer = scope.spawn(move || {
            let mut client = Client::connect(&addrs[1]).unwrap();
            let mut written = 0;
            while !stop.load(Ordering::Relaxed) {
                match client.call(&["INCR", "n"]) {
                    Reply::Int(n) => written = n,
                    reply => assert!(reply.is_error(), "{reply:?}"),
                }
            }
            written
        });
        for round in 0..rounds(2, 12) {
            until("it is added", || wired.join(round % 3, 3) == Reply::Ok);
            until("it is removed", || {
                let reply = wired.nodes[(round + 1) % 3]
                    .client()
                    .call(&["LEAVE", "node3"]);
                match reply {
                    Reply::Ok => true,
                    // An earlier attempt succeeded, but its reply was lost.
                    Reply::Error(text) => text.contains("no member"),
                    other => panic!("{other:?}"),
                }
            });
            wired.renew(3);
        }
        drop(stopper);
        mover.join().unwrap();
        writer.join().unwrap()
    });
    assert!(written > 0);
    let nodes: Vec<&Node> = wired.nodes[..3].iter().collect();
    members_are(&nodes, 3, 3);
    assert_equal_replicas(&wired.nodes[..3]);
}
