//! Which shard serves a request, and what may become a shard.

use kvd::resp::Reply;
use kvd_tests::shards::{Follower, add, even, move_slots, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_error, join, leader, shared, until};

use super::{move_key, moved, text};
use crate::dialogue::{Dialogue as _, shown};

#[test]
fn a_shard_serves_its_own_slots_and_redirects_the_others() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let (first, second) = (&shards[0][0], &shards[1][0]);
    let mut client = first.client();
    assert_eq!(client.call(&["SET", "a", "1"]), moved("a", second));
    assert_eq!(second.client().call(&["GET", "b"]), moved("b", first));
    client.asks(
        "SET b 1; GET a; INCR b; MSET {b}1 x {b}2 y",
        "OK; -MOVED; 2; OK",
    );
    client.asks(
        "MGET b c; DEL a b; BLPOP b c 0; WATCH b c",
        "-CROSSSLOT; -CROSSSLOT; -CROSSSLOT; -CROSSSLOT",
    );
    client.asks(
        "BLPOP a 0; WATCH a; SSUBSCRIBE a; SPUBLISH a x",
        "-MOVED; -MOVED; -MOVED; -MOVED",
    );
    client.asks(
        "MULTI; SET b 5; SET a 5; EXEC",
        "OK; QUEUED; -MOVED; -EXECABORT",
    );
    client.asks(
        "MULTI; SET b 5; SET c 5; EXEC; GET b",
        "OK; QUEUED; QUEUED; -CROSSSLOT; 2",
    );
    client.asks(
        "SWAPDB 0 1; SENTINEL MASTERS; SORT {b}l BY w*",
        "-ERR; -ERR; -ERR",
    );
    client.asks("SELECT 3; SET b 3; GET a; DBSIZE", "OK; OK; -MOVED; 1");

    // A script is undone when it touches a key of another shard, even under pcall.
    let script = "redis.call('SET', KEYS[1], 'lost'); redis.pcall('GET', 'a'); return 1";
    assert_error(client.call(&["EVAL", script, "1", "b"]), "non local key");
    assert_error(
        client.call(&["EVAL_RO", "return redis.call('GET', 'a')", "0"]),
        "non local key",
    );
    client.asks("GET b", "3");
    assert_error(
        client.call(&["CLUSTER", "MEET", "127.0.0.1", "1"]),
        "kvd shard add",
    );
}

#[test]
fn every_node_describes_all_shards_and_follows_their_leaders() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (first, mut second) = (
        start(temp.path(), 0, 1, &[QUICK_TIMEOUTS]),
        start(temp.path(), 1, 3, &[QUICK_TIMEOUTS]),
    );
    assert_eq!(add(&first[0], &second[1]), "shard1");
    move_slots(&first[0], 100, 16383, "shard1");
    // A follower passes the command on.
    move_slots(&second[2], 200, 200, "shard0");
    let listing = |node: &Node| {
        let nodes = text(node.client().call(&["CLUSTER", "NODES"])).replace("myself,", "");
        (nodes, shown(&node.client().call(&["CLUSTER", "SLOTS"])))
    };
    until("all nodes agree", || {
        second
            .iter()
            .all(|node| listing(node) == listing(&first[0]))
    });
    let nodes = listing(&first[0]).0;
    assert_eq!(nodes.lines().count(), 4);
    assert!(
        nodes.contains(" 0-99 200\n") && nodes.contains(" 100-199 201-16383\n"),
        "{nodes}"
    );
    let info = text(second[1].client().call(&["CLUSTER", "INFO"]));
    assert!(
        info.contains("slots_ok:16384") && info.contains("cluster_size:2"),
        "{info}"
    );
    let listed = shown(&first[0].client().call(&["CLUSTER", "SHARDS"]));
    assert!(
        listed.starts_with("[[slots [0 99 200 200] nodes"),
        "{listed}"
    );

    let old = leader(&second);
    second.remove(old).kill();
    let new = &second[leader(&second)];
    until("redirects name the new leader", || {
        first[0].client().call(&["GET", "a"]) == moved("a", new)
    });
    // A shard serves while the others are down.
    drop(first);
    assert_eq!(new.client().call(&["SET", "a", "1"]), Reply::Ok);
    assert!(!status(new).shards[0].reachable);
}

#[test]
fn publish_reaches_all_shards_and_spublish_follows_its_slot() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let (first, second) = (&shards[0][0], &shards[1][0]);
    let (mut far, mut near) = (second.client(), first.client());
    far.asks("SUBSCRIBE b", "[subscribe b 1]");
    near.asks(
        "SSUBSCRIBE b; SSUBSCRIBE c",
        "[ssubscribe b 1]; [ssubscribe c 2]",
    );
    first
        .client()
        .asks("SPUBLISH b own; PUBLISH b one; PUBLISH b two", "1; 0; 0");
    far.hears("[message b one]; [message b two]");
    near.hears("[smessage b own]");
    move_key(first, "b", "shard1");
    near.hears("[sunsubscribe b 1]");
}

#[test]
fn a_new_shard_receives_users_functions_and_scripts() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let [first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    let mut client = first.client();
    let library = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)";
    assert_eq!(text(client.call(&["FUNCTION", "LOAD", library])), "lib");
    let sha = text(client.call(&["SCRIPT", "LOAD", "return 8"]));
    client.asks(
        "ACL SETUSER app on >secret ~* +@all; MSET a 1 b 2",
        "OK; OK",
    );
    add(&first, &second);
    move_key(&first, "a", "shard1");
    second.client().asks(
        &format!("AUTH app secret; FCALL seven 1 a; EVALSHA {sha} 1 a; GET a"),
        "OK; 7; 8; 1",
    );
    client.asks("FUNCTION FLUSH", "OK");
    assert_error(
        client.call(&["SHARD", "MOVE", "0", "0", "shard1"]),
        "function libraries",
    );
    assert_eq!(status(&first).shards[1].slot_count(), 1);
}

#[test]
fn an_unfit_cluster_is_not_added_and_nothing_changes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let secret = temp.path().join("secret");
    std::fs::write(&secret, "a secret of another cluster, long enough").unwrap();
    let flags: [&[&str]; 5] = [
        &[],
        &[],
        &["--cluster-secret-file", secret.to_str().unwrap()],
        &["--max-feature-level", "7"],
        &["--max-entry-bytes", "1mb"],
    ];
    let nodes = Vec::from_iter((0..5).map(|n| start(temp.path(), n, 1, flags[n]).remove(0)));
    nodes[1].client().asks("SELECT 9; SET key value", "OK; OK");
    let mut client = nodes[0].client();
    let causes = [
        "itself",
        "not empty",
        "secret",
        "too old",
        "max-entry-bytes",
    ];
    for (node, cause) in nodes.iter().zip(causes) {
        assert_error(client.call(&["SHARD", "ADD", &node.raft_addr()]), cause);
        assert!(!status(node).sharded && !status(&nodes[0]).sharded);
    }
    assert_error(
        nodes[3]
            .client()
            .call(&["SHARD", "ADD", &nodes[0].raft_addr()]),
        "feature level 8",
    );
    client.asks(
        "MSET a 1 b 2; SHARD MOVE 0 1 shard1; SHARD MOVE 5 4 x",
        "OK; -ERR; -ERR",
    );
}

#[test]
fn a_drained_shard_is_removed_and_can_be_added_again() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 2, 1, &[]);
    let (first, second) = (&shards[0][0], &shards[1][0]);
    let mut client = first.client();
    assert_eq!(Follower::new(first).call(&["SET", "a", "1"]), Reply::Ok);
    assert_error(
        client.call(&["SHARD", "REMOVE", "shard1"]),
        "still has slots",
    );
    move_slots(second, 8192, 16383, "shard0");
    client.asks("SHARD REMOVE shard1; SHARD REMOVE shard1", "OK; OK");
    // One shard has none of the limits of several.
    client.asks("MGET a b; SWAPDB 1 2", "[1 nil]; OK");
    assert_eq!(second.client().call(&["GET", "a"]), moved("a", first));
    until("the removed shard is added", || {
        client.call(&["SHARD", "ADD", &second.raft_addr(), "NAME", "again"]) == Reply::bulk("again")
    });
    assert_eq!(add(first, second), "again");
    move_key(first, "a", "again");
    second.client().asks("GET a; DBSIZE", "1; 1");
}

#[test]
fn shards_link_and_redirect_with_tls() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes =
        ["node0", "other", "plain"].map(|name| Node::new(temp.path(), name, "redb").with_tls());
    for node in &mut nodes[..2] {
        node.set_env("KVD_TLS_RAFT", Some("require"));
    }
    nodes.chunks_mut(1).for_each(join);
    let refusal = nodes[0]
        .client()
        .call(&["SHARD", "ADD", &nodes[2].raft_addr()]);
    assert_error(refusal, "cannot add");
    add(&nodes[0], &nodes[1]);
    move_key(&nodes[0], "a", "shard1");
    let tls_port = nodes[1].tls_addr().rsplit(':').next().unwrap().to_owned();
    assert_error(
        nodes[0].tls_client().call(&["GET", "a"]),
        &format!(":{tls_port}"),
    );
    assert_eq!(nodes[0].client().call(&["GET", "a"]), moved("a", &nodes[1]));
}
