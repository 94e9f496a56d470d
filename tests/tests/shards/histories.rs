//! Shards that are restored in any order, put back in time, or started on an empty disk.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::http::{get, listening};
use kvd_tests::shards::{Follower, add, even, move_slots, start, status};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_error, pause, shared, until};

use super::cli::{refuses, says, shard};
use super::replacement::copy_of;
use super::{move_key, moved};
use crate::dialogue::{Dialogue as _, shown};

/// Shards of one member each.
fn singles(root: &Path, count: usize, flags: &[&str]) -> Vec<Node> {
    even(root, count, 1, flags).into_iter().flatten().collect()
}

/// What a client reads that begins at each of the nodes.
fn values<'n>(nodes: impl IntoIterator<Item = &'n Node>, key: &str) -> Vec<String> {
    let read = |node| shown(&Follower::new(node).call(&["GET", key]));
    nodes.into_iter().map(read).collect()
}

/// Backs up shard0, moves `b` to shard1 and changes it, backs up shard1, and stops both. Then the
/// first copy replaces shard0. Returns both copies, and the shards that still run.
fn restore_the_older_first(root: &Path, count: usize, flags: &[&str]) -> ([Node; 2], Vec<Node>) {
    let mut shards = singles(root, count, flags);
    shards[0].client().asks("SET b older", "OK");
    let early = copy_of(&shards[0], root, "early");
    move_key(&shards[0], "b", "shard1");
    shards[1].client().asks("SET b newer; SHARD SYNC", "OK; []");
    let mut copies = [early, copy_of(&shards[1], root, "late")];
    shards.drain(..2);
    copies[0].start();
    let replaced = shard(&copies[0], "replace --gone shard1");
    assert_eq!(replaced.contains("an old copy of slot 3300"), count > 2);
    copies[1].start();
    (copies, shards)
}

#[test]
fn the_newer_copy_of_a_slot_wins_although_it_is_restored_last() {
    let _shared = shared();
    for (count, flags) in [(2, &[][..]), (3, &["--max-feature-level=9"])] {
        let temp = tempfile::tempdir().unwrap();
        let ([early, late], rest) = restore_the_older_first(temp.path(), count, flags);
        if count > 2 {
            refuses(
                &early,
                "move --key b --to shard2",
                exit::CONFIG,
                "replace shard1 first",
            );
        }
        // Writes to other slots are no reason to ask.
        early.client().asks("SET 3 1", "OK");
        let replace = format!("replace {}", late.addr());
        says(
            &shard(&early, &format!("{replace} --dry-run")),
            "would take slot 3300",
        );
        early.client().asks("GET b", "older");
        says(&shard(&early, &replace), "takes slot 3300");
        assert_eq!(early.client().call(&["SET", "b", "1"]), moved("b", &late));
        let all = [&early, &late].into_iter().chain(&rest);
        assert_eq!(values(all, "b"), ["newer"].repeat(count));
        move_key(&early, "3", "shard1");
        assert_eq!(values([&early], "3"), ["1"]);
    }
}

#[test]
fn an_older_copy_that_has_taken_writes_stays_until_the_operator_chooses() {
    let _shared = shared();
    for (count, flag, value) in [
        (2, "--keep-writes", "meanwhile"),
        (3, "--discard-writes", "newer"),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let ([early, late], rest) = restore_the_older_first(temp.path(), count, &[]);
        let script = [
            "EVAL",
            "return redis.call('SET', KEYS[1], 'meanwhile')",
            "1",
            "b",
        ];
        assert_eq!(early.client().call(&script), Reply::Ok);
        let replace = format!("replace {}", late.addr());
        refuses(
            &early,
            &replace,
            exit::CONFIG,
            "newer copy of the slots 3300 than shard0",
        );
        early.client().asks("GET b", "meanwhile");
        late.client()
            .asks("GET b; READONLY; GET b", "-CLUSTERDOWN; OK; newer");
        shard(&early, &format!("{replace} {flag}"));
        let all = || [&early, &late].into_iter().chain(&rest);
        assert_eq!(values(all(), "b"), [value].repeat(count));
        for node in all() {
            node.client().asks("SHARD SYNC", "[]");
            assert_eq!(status(node).fenced, None);
        }
    }
}

/// Stops the node, copies its directory, and starts it again. Returns what puts the copy back.
fn snapshot_volume(node: &mut Node) -> impl Fn(&mut Node) + use<> {
    let copy = node.dir.with_extension("volume");
    let replace = |from: &Path, to: &Path| {
        drop(std::fs::remove_dir_all(to));
        let copied = Command::new("cp").arg("-a").args([from, to]).status();
        assert!(copied.unwrap().success());
    };
    node.kill();
    replace(&node.dir, &copy);
    node.start();
    move |node| {
        node.kill();
        replace(&copy, &node.dir);
        node.start();
    }
}

#[test]
fn a_shard_that_is_put_back_before_a_move_is_fenced_until_it_replaces_itself() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, mut second] = <[Node; 2]>::try_from(singles(temp.path(), 2, &[]))
        .ok()
        .unwrap();
    let (mut first, port) = listening(first, "127.0.0.1");
    first.client().asks("SET b old; SET c kept", "OK; OK");
    let put_back = snapshot_volume(&mut first);
    // Without a move in between there is nothing to notice, and nothing is served twice.
    put_back(&mut first);
    first.client().asks("GET b; SHARD SYNC", "old; []");
    move_key(&first, "b", "shard1");
    move_key(&second, "a", "shard0");
    second.client().asks("SET b new", "OK");

    put_back(&mut first);
    first
        .client()
        .asks("SET b 1; GET a", "-CLUSTERDOWN; -CLUSTERDOWN");
    says(
        &status(&first).fenced.unwrap(),
        "shard1 knows of later changes to the slots 3300,15495",
    );
    says(&get(port, "/metrics").body, "kvd_shard_fenced 1");
    says(&shard(&second, "list"), "shard0 is fenced");
    second.client().asks("GET b", "new");

    until("the fence outlasts a restart without its witness", || {
        // The kill may come before the fence is committed.
        second.kill();
        first.kill();
        first.start();
        let is_fenced = first.client().call(&["GET", "c"]).is_error();
        second.start();
        until("it is fenced", || status(&first).fenced.is_some());
        is_fenced
    });
    let replaced = shard(&second, &format!("replace {}", first.addr()));
    says(&replaced, "shard0 has lost slot 15495");
    says(&replaced, "deletes its keys of slot 3300");
    assert_eq!(values([&first, &second], "b"), ["new", "new"]);
    shard(&second, "claim");
    move_key(&first, "c", "shard1");
    assert_eq!(values([&first, &second], "c"), ["kept", "kept"]);
    assert_eq!(values([&first, &second], "a"), ["nil", "nil"]);
}

#[test]
fn a_start_without_the_other_shards_serves_but_moves_nothing_until_they_have_answered() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = singles(temp.path(), 3, &[QUICK_TIMEOUTS]);
    let put_back = snapshot_volume(&mut shards[0]);
    shards[0].client().asks("SET b 1; SHARD SYNC", "OK; []");
    shards[2].kill();
    move_key(&shards[0], "b", "shard1");
    shards[..2].iter_mut().for_each(Node::kill);
    shards[2].start();

    put_back(&mut shards[0]);
    let mut client = shards[0].client();
    client.asks("GET b", "nil");
    let refusal = client.call(&["SHARD", "MOVE", "3300", "3300", "shard2"]);
    assert_error(refusal, "shard1 has not answered since this node started");
    shards[1].start();
    until("it is fenced", || status(&shards[0]).fenced.is_some());
    assert_eq!(values([&shards[1]], "b"), ["1"]);
    assert_eq!(status(&shards[2]).fenced, None);
}

/// Starts the node with its usual command line on an empty disk, and has it take writes before the
/// other shard can reach it.
fn lose_disk(node: &mut Node, other: &Node, writes: &str, replies: &str) {
    node.kill();
    std::fs::remove_dir_all(&node.dir).unwrap();
    other.pause();
    node.start();
    node.client().asks(writes, replies);
    other.resume();
    until("it is fenced", || status(node).fenced.is_some());
}

#[test]
fn a_shard_on_an_empty_disk_is_fenced_and_keeps_what_it_has_taken() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, mut second] = <[Node; 2]>::try_from(singles(temp.path(), 2, &[QUICK_TIMEOUTS]))
        .ok()
        .unwrap();
    second.client().asks("SET d lost", "OK");
    lose_disk(&mut second, &first, "SET a stray", "OK");
    first.client().asks("GET a", "-CLUSTERDOWN");
    second.client().asks(
        "GET d; SET a 1; CLUSTER SLOTS; READONLY; GET a",
        "-CLUSTERDOWN; -CLUSTERDOWN; -CLUSTERDOWN; OK; stray",
    );
    says(&status(&second).fenced.unwrap(), "keeps the 1 key");
    let replaced = shard(&first, &format!("replace shard1={}", second.addr()));
    says(&replaced, "shard1 has lost 8192 slots (8192-16383)");
    says(
        &replaced,
        "keeps the keys that clients wrote to it in slot 15495",
    );
    shard(&first, "claim");
    assert_eq!(values([&first], "a"), ["stray"]);

    // A key in another shard's slot has nowhere to stay.
    first.client().asks("SET b own", "OK");
    lose_disk(&mut second, &first, "SET a again; SET b stray", "OK; OK");
    let replace = format!("replace {}", second.addr());
    refuses(
        &first,
        &replace,
        exit::CONFIG,
        "has taken keys in the slots 3300,",
    );
    shard(&first, &format!("{replace} --discard-writes"));
    shard(&first, "claim");
    assert_eq!(
        ["a", "b"].map(|key| values([&second], key)),
        [["again"], ["own"]]
    );
    second.client().asks("DBSIZE", "1");
}

#[test]
fn a_cluster_that_was_fenced_for_its_address_can_be_released_or_added() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [first, mut second] = [0, 1].map(|n| start(temp.path(), n, 1, &[QUICK_TIMEOUTS]).remove(0));
    add(&first, &second);
    lose_disk(&mut second, &first, "SET a 1", "OK");
    first.pause();
    second
        .client()
        .asks("SHARD REMOVE shard1; GET a; DEL a", "OK; 1; 1");
    first.resume();
    until("it is fenced again", || status(&second).fenced.is_some());
    shard(&first, "remove shard1");
    assert_eq!(add(&first, &second), "shard2");
    move_key(&first, "a", "shard2");
    second.client().asks("SET a 2", "OK");
}

#[test]
fn a_backup_from_before_there_were_shards_is_still_a_copy_at_the_old_address() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [mut first, second] = [0, 1].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    first.client().asks("SET a moved; SET b kept", "OK; OK");
    let copy = copy_of(&first, temp.path(), "copy");
    add(&first, &second);
    move_key(&first, "a", "shard1");
    first.kill();
    first.change_to(copy.dir.clone(), "redb");
    first.start();
    until("it is fenced", || status(&first).fenced.is_some());
    let replaced = shard(&second, &format!("replace shard0={}", first.addr()));
    assert!(!replaced.contains("lost"), "{replaced}");
    // It served all slots until it was fenced, so it may have taken writes to these.
    says(&replaced, "deletes its keys of slot 15495");
    assert_eq!(values([&second], "b"), ["kept"]);
}

#[test]
fn an_empty_replacement_acknowledges_no_write_before_its_slots_are_claimed() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut shards = singles(temp.path(), 3, &[]);
    shards.pop();
    let (empty, is_done) = (
        start(temp.path(), 3, 1, &[]).remove(0),
        AtomicBool::new(false),
    );
    let redirect = moved("a", &empty);
    let follow = |node: &Node| {
        let (mut first, mut next, mut replies) = (node.client(), empty.client(), Vec::new());
        while !is_done.load(SeqCst) {
            if first.call(&["GET", "a"]) == redirect {
                replies.push(shown(&next.call(&["SET", "a", "1"])));
            }
        }
        replies
    };
    std::thread::scope(|scope| {
        let clients = Vec::from_iter(shards.iter().map(|node| scope.spawn(|| follow(node))));
        let contact = shards[0].raft_addr();
        let reply = (empty.client()).try_call(&["SHARD", "REPLACE", "NAME", "shard2", &contact]);
        is_done.store(true, SeqCst);
        assert_eq!(
            shown(&reply.unwrap()),
            "[name shard2 slots [] lost [10922-16383]]"
        );
        for reply in clients.into_iter().flat_map(|it| it.join().unwrap()) {
            assert_eq!(reply, "-CLUSTERDOWN");
        }
    });
}

#[test]
fn a_replaced_member_serves_nothing_after_its_start_even_without_a_quorum() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (first, mut old) = (
        start(temp.path(), 0, 1, &[QUICK_TIMEOUTS]).remove(0),
        start(temp.path(), 1, 2, &[QUICK_TIMEOUTS]),
    );
    add(&first, &old[0]);
    move_slots(&first, 8192, 16383, "shard1");
    let mut copy = copy_of(&old[0], temp.path(), "copy");
    old.iter_mut().for_each(Node::kill);
    copy.start();
    shard(&first, &format!("replace {}", copy.addr()));
    old[0].start();
    until("it knows", || status(&old[0]).fenced.is_some());
    old[1].start();
    for member in old.iter().rev() {
        member.client().asks("SET a 1", "-CLUSTERDOWN");
    }

    // A sole member needs no election, and has not heard of its replacement either.
    let mut next = copy_of(&copy, temp.path(), "next");
    copy.kill();
    next.start();
    shard(&first, &format!("replace {}", next.addr()));
    copy.start();
    assert_error(copy.client().call(&["SET", "a", "1"]), "has been replaced");
}

#[test]
fn a_removal_that_races_with_a_move_either_succeeds_or_changes_nothing() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [owner, remover, target] = [0, 1, 2].map(|n| start(temp.path(), n, 1, &[]).remove(0));
    add(&owner, &remover);
    owner.client().asks("SET a 1", "OK");
    for round in 0..6 {
        let mut name = String::new();
        until("it is added", || {
            name = shown(&owner.client().call(&["SHARD", "ADD", &target.raft_addr()]));
            !name.starts_with('-')
        });
        let (mut mover, mut removal) = (owner.client(), remover.client());
        removal.say(&format!("SHARD REMOVE {name}"));
        // Each round begins the move a little later.
        (0..round).for_each(|_| mover.asks("SET b 1", "OK"));
        let has_moved = !(mover.call(&["SHARD", "MOVE", "15495", "15495", &name])).is_error();
        if removal.receive().unwrap() == Reply::Ok {
            assert!(!has_moved);
        } else {
            // It is still a shard that takes slots.
            move_key(&owner, "b", &name);
            shard(&remover, &format!("move --from {name} --to shard0"));
            shard(&remover, &format!("remove {name}"));
        }
        owner.client().asks("GET a", "1");
    }
}

#[test]
fn a_removal_never_succeeds_for_a_shard_that_has_received_slots_meanwhile() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [owner, remover, target, slow] =
        [0, 1, 2, 3].map(|n| start(temp.path(), n, 1, &[QUICK_TIMEOUTS]).remove(0));
    for node in [&remover, &target, &slow] {
        add(&owner, node);
    }
    for node in [&owner, &remover, &target] {
        node.client().asks("SHARD SYNC", "[]");
    }
    owner.client().asks("SET a 1", "OK");
    slow.pause();
    let mut removal = remover.client();
    removal.say("SHARD REMOVE shard2");
    pause(
        "the remover has seen no move, and waits for the slow shard",
        Duration::from_millis(200),
    );
    remover.pause();
    slow.resume();
    for node in [&owner, &target] {
        until("no news reaches the remover", || {
            !status(node).named("shard1").is_some_and(|it| it.reachable)
        });
    }
    let moved = owner
        .client()
        .call(&["SHARD", "MOVE", "15495", "15495", "shard2"]);
    [&owner, &target, &slow].into_iter().for_each(Node::pause);
    remover.resume();
    let removed = removal.receive().unwrap();
    assert!(
        moved.is_error() || removed.is_error(),
        "{moved:?} {removed:?}"
    );
    [&owner, &target, &slow].into_iter().for_each(Node::resume);
    assert_eq!(values([&owner], "a"), ["1"]);
}
