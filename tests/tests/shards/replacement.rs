//! A restored cluster takes the place of a shard.

use std::path::Path;

use kvd::resp::Reply;
use kvd_tests::shards::{Follower, even, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_error, done, shared, text, until};

use super::{move_key, moved};
use crate::dialogue::{Dialogue as _, shown};

/// A node that is restored from a backup of `node`, not started yet.
pub(super) fn copy_of(node: &Node, root: &Path, name: &str) -> Node {
    let (file, copy) = (
        root.join(format!("{name}.backup")),
        Node::new(root, name, "redb"),
    );
    done(&["snapshot", "save", "--addr", &node.addr(), text(&file)]);
    done(&["snapshot", "restore", text(&file), text(&copy.dir)]);
    copy
}

#[test]
fn a_restored_shard_serves_only_the_slots_that_are_still_its_own() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut shards = even(temp.path(), 2, 1, &[QUICK_TIMEOUTS]);
    let (mut original, first) = (shards[1].remove(0), &shards[0][0]);
    original.client().asks("SET a kept; SET d old", "OK; OK");
    let mut copy = copy_of(&original, temp.path(), "copy");
    // After the backup, one slot leaves and another arrives.
    move_key(&original, "d", "shard0");
    first.client().asks("SET d new; SET b gone", "OK; OK");
    move_key(first, "b", "shard1");

    copy.start();
    let mut client = copy.client();
    client.asks(
        "GET a; SET a 1; FLUSHALL; CLUSTER SLOTS",
        "-CLUSTERDOWN; -CLUSTERDOWN; -CLUSTERDOWN; -CLUSTERDOWN",
    );
    copy.client().asks("READONLY; GET a", "OK; kept");
    assert_error(client.call(&["SHARD", "REPLACE"]), "still running");
    original.kill();
    let plan = client.call(&["SHARD", "REPLACE", "CHECK"]);
    client.asks("GET a", "-CLUSTERDOWN");
    assert_eq!(client.call(&["SHARD", "REPLACE"]), plan);
    assert_eq!(
        shown(&plan),
        "[name shard1 slots [8192-11297 11299-16383] lost [3300]]"
    );
    assert_eq!(client.call(&["SHARD", "REPLACE"]), plan);
    client.asks(
        "GET a; DBSIZE; GET d; GET b",
        "kept; 1; -MOVED; -CLUSTERDOWN",
    );
    assert_eq!(first.client().call(&["GET", "a"]), moved("a", &copy));
    first.client().asks(
        "GET d; GET b; SHARD CLAIM 3300 3300",
        "new; -CLUSTERDOWN; -ERR",
    );
    client.asks("SHARD CLAIM 3300 3300; GET b", "OK; nil");
    assert_eq!(first.client().call(&["GET", "b"]), moved("b", &copy));

    // The original learns that it has been replaced, and changes nobody's map.
    first.pause();
    original.start();
    let mut waiter = original.client();
    waiter.say("BLPOP {a}queue 0");
    until("it waits", || original.info_number("blocked_clients") == 1);
    first.resume();
    assert_error(waiter.receive().unwrap(), "has been replaced");
    assert!(status(&original).fenced.is_some());
    original.client().asks("SET a 2", "-CLUSTERDOWN");
    move_key(&copy, "a", "shard0");
    first.client().asks("GET a", "kept");
}

#[test]
fn all_shards_are_restored_from_backups_of_different_moments() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let mut client = Follower::new(&shards[0][0]);
    for key in ["a", "b", "c", "d"] {
        assert_eq!(client.call(&["SET", key, key]), Reply::Ok);
    }
    let early = copy_of(&shards[0][0], temp.path(), "early");
    move_key(&shards[0][0], "b", "shard1");
    assert_eq!(client.call(&["SET", "b", "newer"]), Reply::Ok);
    let mut copies = [early, copy_of(&shards[1][0], temp.path(), "late")];
    drop(shards);
    copies.iter_mut().for_each(Node::start);
    assert_error(
        copies[0].client().call(&["SHARD", "REPLACE"]),
        "shard1 does not answer",
    );
    for (copy, other) in [(&copies[0], &copies[1]), (&copies[1], &copies[0])] {
        let reply = copy
            .client()
            .call(&["SHARD", "REPLACE", &other.raft_addr()]);
        assert!(shown(&reply).ends_with("lost []]"), "{reply:?}");
    }
    let mut client = Follower::new(&copies[0]);
    let values = ["a", "b", "c", "d"].map(|key| shown(&client.call(&["GET", key])));
    assert_eq!(values, ["a", "newer", "c", "d"]);
}

#[test]
fn an_empty_cluster_replaces_a_shard_that_has_no_backup() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let first = even(temp.path(), 2, 1, &[]).swap_remove(0).remove(0);
    let empty = start(temp.path(), 2, 1, &[]).remove(0);
    let (mut client, contact) = (empty.client(), first.raft_addr());
    assert_error(
        client.call(&["SHARD", "REPLACE", "NAME", "shard0", &contact]),
        "still running",
    );
    client.asks(
        &format!("SHARD REPLACE NAME shard1 {contact}"),
        "[name shard1 slots [] lost [8192-16383]]",
    );
    assert_eq!(status(&first).shards[1].lost_slots, [[8192, 16383]]);
    client.asks(
        "SET a 1; SHARD CLAIM 8192 16383; SET a 1",
        "-CLUSTERDOWN; OK; OK",
    );
}

#[test]
fn an_empty_replacement_needs_the_password_and_receives_users_and_functions() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let first = even(temp.path(), 2, 1, &[]).swap_remove(0).remove(0);
    let mut admin = first.client();
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    assert!(!admin.call(&["FUNCTION", "LOAD", library]).is_error());
    let sha = shown(&admin.call(&["SCRIPT", "LOAD", "return 2"]));
    admin.asks(
        "ACL SETUSER app on >secret ~* +@all; CONFIG SET requirepass pw",
        "OK; OK",
    );
    let empty = start(temp.path(), 2, 1, &[]).remove(0);
    let (mut client, contact) = (empty.client(), first.raft_addr());
    // Functions alone do not make it a backup.
    assert!(
        !client
            .call(&["FUNCTION", "LOAD", &library.replace("one", "own")])
            .is_error()
    );
    let replace = ["SHARD", "REPLACE", "NAME", "shard1", &contact];
    assert_error(client.call(&replace), "it has no requirepass");
    client.asks("CONFIG SET requirepass pw", "OK");
    for _ in 0..2 {
        let replaced = shown(&client.call(&replace));
        assert_eq!(replaced, "[name shard1 slots [] lost [8192-16383]]");
    }
    empty.client().asks(
        &format!("AUTH app secret; FCALL one 0; EVALSHA {sha} 0"),
        "OK; 1; 2",
    );
    let other = client.call(&["SHARD", "REPLACE", "NAME", "shard0", &contact]);
    assert_error(other, "is shard1 already");
}

#[test]
fn a_replacement_must_not_differ_in_whether_it_needs_a_login() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut shards = even(temp.path(), 2, 1, &[]);
    let mut copy = copy_of(&shards[1][0], temp.path(), "copy");
    shards[1][0].kill();
    let (first, empty) = (&shards[0][0], start(temp.path(), 2, 1, &[]).remove(0));
    let (protect, mut client) = ("ACL SETUSER default >pw", empty.client());
    client.asks(protect, "OK");
    let refusal = client.call(&["SHARD", "REPLACE", "NAME", "shard1", &first.raft_addr()]);
    assert_error(refusal, "it stores a default user");

    first.client().asks(protect, "OK");
    copy.start();
    let mut client = copy.client();
    assert_error(client.call(&["SHARD", "REPLACE"]), "it needs no login");
    client.asks(protect, "OK");
    assert!(!client.call(&["SHARD", "REPLACE"]).is_error());
}
