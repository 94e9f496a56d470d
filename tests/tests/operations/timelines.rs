//! One archive, and a cluster whose directories are rolled back or copied.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, copy_folder, done, env_number, join, leader, refused, rounds, shared,
    text, until,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::archive::{archived, archiving, restored};
use crate::dialogue::Dialogue as _;

fn list(root: &Path) -> String {
    done(&["archive", "list", text(&root.join("archive"))])
}

fn timelines(root: &Path) -> Vec<String> {
    let list = list(root);
    let ids = list.lines().filter_map(|it| it.strip_prefix("timeline "));
    ids.map(|rest| rest[..32].to_owned()).collect()
}

fn get(node: &Node, key: &str) -> String {
    match node.client().call(&["GET", key]) {
        Reply::Bulk(value) => String::from_utf8(value.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// The value of `key` at the end of each timeline.
fn ends(root: &Path, key: &str) -> BTreeSet<String> {
    let ids = timelines(root).into_iter();
    let ends = ids.map(|id| get(&restored(root, "redb", &["--timeline", &id]), key));
    ends.collect()
}

fn assert_refused_without_a_branch(root: &Path, cluster: &str) {
    let (archive, target) = (root.join("archive"), root.join("elsewhere"));
    let restore = ["archive", "restore", text(&archive), text(&target)];
    for flags in [&[][..], &["--timeline", cluster]] {
        let command = [&restore[..], flags].concat();
        refused(&command, exit::CONFIG, "choose one with --timeline");
    }
}

/// Stops the nodes, copies their directories to `name`, and starts them again.
fn snapshot(nodes: &mut [Node], name: &str) {
    nodes.iter_mut().for_each(Node::kill);
    for node in nodes.iter() {
        copy_folder(&node.dir, &node.dir.with_extension(name));
    }
    nodes.iter_mut().for_each(Node::start);
}

fn roll_back(nodes: &mut [Node], name: &str) {
    nodes.iter_mut().for_each(Node::kill);
    for node in nodes.iter() {
        fs::remove_dir_all(&node.dir).unwrap();
        copy_folder(&node.dir.with_extension(name), &node.dir);
    }
    nodes.iter_mut().for_each(Node::start);
}

/// Sends a command to the leader, and waits until the archive has it.
fn write(nodes: &[Node], times: usize, command: &[&str]) {
    let node = &nodes[leader(nodes)];
    let mut client = node.client();
    for _ in 0..times {
        let reply = client.call(command);
        assert!(!reply.is_error(), "{reply:?}");
    }
    archived(node);
}

fn rolled_back(members: usize, flags: &[&str], debits: usize) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (root, names) = (temp.path(), ["a", "b", "c"]);
    let mut nodes = Vec::from_iter(
        names[..members]
            .iter()
            .map(|it| archiving(root, it, flags).with(&[QUICK_TIMEOUTS])),
    );
    join(&mut nodes);
    write(&nodes, 1, &["SET", "balance", "100"]);
    let shared_entry = archived(&nodes[leader(&nodes)]).to_string();
    let cluster = nodes[0].info("raft_cluster_id").unwrap();
    snapshot(&mut nodes, "copy");
    write(&nodes, 10, &["INCRBY", "balance", "1000"]);
    roll_back(&mut nodes, "copy");
    write(&nodes, debits, &["DECRBY", "balance", "1"]);

    let balance = (100 - debits).to_string();
    assert_eq!(ends(root, "balance"), ["10100".to_owned(), balance].into());
    let fork = format!("forks from {cluster} after entry");
    assert_eq!(list(root).matches(&fork).count(), 2, "{}", list(root));
    assert_refused_without_a_branch(root, &cluster);
    let before = restored(root, "redb", &["--index", &shared_entry]);
    before.client().asks("GET balance", "100");
    let says_so = |node: &Node| node.log().contains("beginning a new timeline");
    assert!(nodes.iter().any(says_so));
    let new = timelines(root).pop();
    until("every member names the new timeline", || {
        nodes.iter().all(|it| it.info("archive_timeline") == new)
    });
    assert_eq!(nodes[0].info("raft_cluster_id"), Some(cluster));
}

#[test]
fn a_node_that_is_rolled_back_begins_a_new_timeline() {
    rolled_back(1, &[], 15);
}

#[test]
fn a_rolled_back_node_archives_before_it_passes_the_old_end() {
    rolled_back(1, &[], 2);
}

#[test]
fn three_members_that_are_rolled_back_begin_a_new_timeline() {
    rolled_back(3, &[], 15);
}

#[test]
fn a_rollback_below_the_level_of_hashes_begins_a_new_timeline() {
    rolled_back(1, &["--max-feature-level=9"], 15);
}

fn copied(flags: &[&str], original_writes: bool) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path();
    let mut nodes = ["a", "b"].map(|name| archiving(root, name, flags));
    nodes[0].start();
    write(&nodes[..1], 1, &["MSET", "owner", "original", "kept", "1"]);
    let cluster = nodes[0].info("raft_cluster_id").unwrap();
    nodes[0].kill();
    copy_folder(&nodes[0].dir, &nodes[1].dir);
    nodes.iter_mut().for_each(Node::start);
    let mut clients = nodes.each_ref().map(Node::client);
    clients[1].asks("FLUSHALL; SET owner copy", "OK; OK");
    // With a short retention, both go on until they have expired their first pieces.
    let expires = !flags.is_empty();
    until("each has a timeline of its own", || {
        let writers = &mut clients[usize::from(!original_writes)..];
        writers
            .iter_mut()
            .for_each(|it| _ = it.call(&["INCR", "n"]));
        let has_left = |node: &Node| {
            let id = node.info("archive_timeline").unwrap();
            !id.is_empty() && id != cluster
        };
        nodes.iter().all(has_left) && !(expires && has_all_pieces(root, &nodes))
    });
    let expected = nodes.each_ref().map(|node| {
        archived(node);
        (node.info("archive_timeline").unwrap(), node.digest())
    });
    drop(nodes);
    for (id, digest) in expected {
        assert_eq!(
            restored(root, "redb", &["--timeline", &id]).digest(),
            digest
        );
    }
    assert_refused_without_a_branch(root, &cluster);
}

/// Whether the timeline of one of the nodes still reaches back to the cluster's first entry.
fn has_all_pieces(root: &Path, nodes: &[Node]) -> bool {
    nodes.iter().any(|node| {
        let (archive, id) = (root.join("archive"), node.info("archive_timeline").unwrap());
        let list = kvd_tests::kvd(&["archive", "list", text(&archive), "--timeline", &id]);
        !list.status.success() || String::from_utf8_lossy(&list.stdout).contains("from entry 0")
    })
}

#[test]
fn a_copy_beside_the_original_neither_alters_nor_expires_its_history() {
    copied(&["--archive-retention=1s"], true);
}

#[test]
fn an_idle_original_notices_a_copy_that_continues_its_log() {
    copied(&[], false);
}

#[test]
fn random_rollbacks_and_failovers_restore_only_states_that_existed() {
    let _shared = shared();
    let seed = env_number("KVD_SEED").unwrap_or(1);
    println!("KVD_SEED={seed}");
    let (temp, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
    let root = temp.path();
    let mut nodes =
        ["a", "b", "c"].map(|it| archiving(root, it, &["--max-log-bytes=1mb", QUICK_TIMEOUTS]));
    join(&mut nodes);
    let (mut states, mut copies, mut abandoned) = (BTreeSet::new(), 0, BTreeSet::new());
    let filler = "v".repeat(600_000);
    for step in 0..rounds(6, 40) {
        write(&nodes, 1, &["APPEND", "writes", &format!("{step},")]);
        let state = get(&nodes[leader(&nodes)], "writes");
        states.insert(state.clone());
        match random.random_range(0..5) {
            _ if copies == 0 => {}
            0 | 1 => {
                roll_back(&mut nodes, &random.random_range(0..copies).to_string());
                abandoned.insert(state);
                continue;
            }
            2 | 3 => {
                // Enough for a purge.
                write(&nodes, 2, &["SET", "filler", &filler]);
                let old = leader(&nodes);
                nodes[old].kill();
                nodes[old].start();
                continue;
            }
            _ => {}
        }
        snapshot(&mut nodes, &copies.to_string());
        copies += 1;
    }
    write(&nodes, 1, &["APPEND", "writes", "end"]);
    let last = get(&nodes[leader(&nodes)], "writes");
    drop(nodes);
    assert!(!abandoned.is_empty(), "this seed has no rollback");
    abandoned.insert(last.clone());
    states.insert(last);
    let ends = ends(root, "writes");
    assert!(ends.is_subset(&states), "{ends:?} {states:?}");
    assert!(abandoned.is_subset(&ends), "{abandoned:?} {ends:?}");
}

#[test]
fn a_load_refuses_a_moment_that_only_a_rehearsal_reaches() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = ["production", "rehearsal"].map(|name| archiving(temp.path(), name, &[]));
    let archive = temp.path().join("archive");
    nodes[0].start();
    for _ in 0..2 {
        write(&nodes[..1], 1, &["SET", "k", "real"]);
    }
    done(&["archive", "restore", text(&archive), text(&nodes[1].dir)]);
    nodes[1].start();
    write(&nodes[1..], 5, &["SET", "k", "rehearsed"]);
    let (index, addr) = (format!("--index={}", archived(&nodes[1])), nodes[0].addr());
    let load = [
        "archive",
        "load",
        text(&archive),
        &index,
        "--replace",
        "--addr",
        &addr,
    ];
    refused(&load, exit::CONFIG, "choose one with --timeline");
    assert_eq!(get(&nodes[0], "k"), "real");
    let rehearsal = nodes[1].info("archive_timeline").unwrap();
    let found = done(&["archive", "find", text(&archive), "--addr", &addr]);
    assert!(
        found.contains("SET k real") && !found.contains(&rehearsal),
        "{found}"
    );
    done(&[&load[..], &["--timeline", &rehearsal]].concat());
    assert_eq!(get(&nodes[0], "k"), "rehearsed");
}

#[test]
fn a_load_refuses_an_older_cluster_and_an_abandoned_rebuild() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let mut nodes = ["older", "abandoned", "ours"].map(|name| archiving(temp.path(), name, &[]));
    let archive = temp.path().join("archive");
    let refuses = |source: &Node, destination: &Node| {
        let (index, addr) = (format!("--index={}", archived(source)), destination.addr());
        let load = [
            "archive",
            "load",
            text(&archive),
            &index,
            "--replace",
            "--addr",
            &addr,
        ];
        refused(&load, exit::CONFIG, "but the destination writes");
    };
    nodes[0].start();
    for _ in 0..2 {
        write(&nodes[..1], 1, &["SET", "k", "real"]);
    }
    for node in &nodes[1..] {
        done(&["archive", "restore", text(&archive), text(&node.dir)]);
    }
    nodes[1].start();
    write(&nodes[1..2], 10, &["SET", "k", "abandoned"]);
    write(&nodes[..1], 30, &["SET", "k", "older"]);
    refuses(&nodes[0], &nodes[1]);
    write(&nodes[1..2], 40, &["SET", "k", "abandoned"]);
    nodes[2].start();
    write(&nodes[2..], 1, &["SET", "k", "ours"]);
    refuses(&nodes[1], &nodes[2]);
    assert_eq!(get(&nodes[2], "k"), "ours");
}
