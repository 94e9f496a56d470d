//! Backups, the archive, and the tools for a stopped node.

use std::collections::BTreeSet;
use std::thread;

use kvd::exit;
use kvd_tests::shards::{move_slots, status};
use kvd_tests::{Node, assert_says, done, refused, shared, text, until};

use super::{KEYS, assert_filled, fill, replace_by_empty, run, size, two};
use crate::dialogue::Dialogue as _;

#[test]
fn a_load_sends_keys_to_their_present_shards_while_slots_move() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = two(temp.path(), &[]);
    fill(&nodes);
    let files = ["0.snap", "1.snap"].map(|name| temp.path().join(name));
    for (node, file) in nodes.iter().zip(&files) {
        run(
            node,
            &["snapshot", "save", text(file)],
            0,
            &["one shard of several"],
        );
        node.client().asks("FLUSHALL", "OK");
    }
    move_slots(&nodes[0], 1000, 3000, "shard1");
    thread::scope(|scope| {
        let loads = scope.spawn(|| {
            for (node, file) in nodes.iter().rev().zip(&files) {
                run(
                    node,
                    &["snapshot", "load", text(file)],
                    0,
                    &["because they exist: 0"],
                );
            }
        });
        while !loads.is_finished() {
            move_slots(&nodes[1], 9000, 14000, "shard0");
            move_slots(&nodes[0], 9000, 14000, "shard1");
        }
    });
    assert_filled(&nodes[0]);
    assert_eq!(size(&nodes[0]) + size(&nodes[1]), KEYS);
}

#[test]
fn claimed_slots_are_refilled_from_a_backup() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = two(temp.path(), &[]);
    nodes[1]
        .client()
        .asks("SET a 1; SET d 2; SELECT 4; SET d 3", "OK; OK; OK; OK");
    let file = temp.path().join("backup");
    run(&nodes[1], &["snapshot", "save", text(&file)], 0, &[]);
    nodes[1].kill();
    let (first, empty) = (&nodes[0], replace_by_empty(temp.path(), &nodes[0]));
    let load = |slots| ["snapshot", "load", text(&file), "--slots", slots];
    run(
        first,
        &load("0-16383"),
        1,
        &["serves their slots: 3", "kvd shard claim"],
    );
    empty.client().asks("SHARD CLAIM 8192 16383", "OK");
    run(
        first,
        &load("5, 11000-12000"),
        0,
        &["it holds shard1", "keys added: 2,"],
    );
    empty
        .client()
        .asks("GET a; GET d; SELECT 4; GET d", "nil; 2; OK; 3");
    run(first, &load("9-16384"), exit::USAGE, &["0 to 16383"]);
}

#[test]
fn the_tools_name_the_shard_and_the_next_step() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = two(temp.path(), &[]);
    nodes[1].client().asks("SET a 1", "OK");
    nodes[1].terminate();
    let (label, next) = ("shard1 (slots: 8192-16383)", "kvd shard replace");
    let (file, dir) = (temp.path().join("backup"), text(&nodes[1].dir));
    let saved = done(&["snapshot", "save", text(&file), "--from", dir]);
    for said in [saved, done(&["snapshot", "verify", text(&file)])] {
        assert_says(&said, &[label, "no snapshot across shards"]);
    }
    let mut copy = Node::new(temp.path(), "copy", "redb");
    let restored = done(&["snapshot", "restore", text(&file), text(&copy.dir)]);
    assert_says(&restored, &[label, next]);

    // A copy that does not serve can be exported alone, and takes no keys.
    copy.start();
    let dump = temp.path().join("dump.rdb");
    run(
        &copy,
        &["export", text(&dump)],
        exit::CONFIG,
        &[next, "--shard shard1"],
    );
    run(
        &copy,
        &["export", text(&dump), "--shard=shard1"],
        0,
        &["keys: 1 "],
    );
    run(
        &copy,
        &["import", text(&dump), "--replace"],
        exit::CONFIG,
        &[next],
    );
    run(
        &copy,
        &["snapshot", "load", text(&file)],
        exit::CONFIG,
        &[next],
    );
    copy.kill();

    let moved = temp.path().join("fjall");
    let migrate = [
        "backend",
        "migrate",
        "--backend=fjall",
        "--from",
        dir,
        "--to",
        text(&moved),
    ];
    assert_says(&done(&migrate), &["shard1, one of several"]);
    let node = &mut nodes[1];
    node.change_to(moved.clone(), "fjall");
    node.start();
    node.client().asks("GET a", "1");
    node.kill();
    let recovered = done(&["recover", "--force-new-cluster", text(&moved)]);
    assert_says(&recovered, &[label, next]);
    node.start();
    node.client().asks(
        "GET a; SHARD REPLACE; GET a",
        "-CLUSTERDOWN; [name shard1 slots [8192-16383] lost []]; 1",
    );
}

#[test]
fn shards_share_an_archive_and_no_moment_of_a_move_shows_a_hidden_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let nodes = two(temp.path(), &["--archive", archive, "--archive-max-lag=1s"]);
    let applied = |node: &Node| node.info_number("raft_applied_index");
    nodes[0].client().asks("SET b 1", "OK");
    let before = applied(&nodes[1]);
    move_slots(&nodes[0], 3300, 3300, "shard1");
    nodes[1].client().asks("DEL b", "1");
    let after = applied(&nodes[1]);
    let names = status(&nodes[0]).shards.into_iter();
    let names = Vec::from_iter(names.map(|it| format!("{} ({})", it.cluster_id, it.name)));
    until("the archive has caught up", || {
        nodes[1].info_number("archive_index") >= after && {
            let listed = done(&["archive", "list", archive]);
            names.iter().all(|name| listed.contains(name))
        }
    });
    let found = done(&["archive", "find", archive, "--shard=shard1", "--key=b"]);
    assert_says(&found, &["(shard1)", "DEL b"]);
    assert!(!found.contains("shard0"), "{found}");

    // Each entry of the target's log gives a backup in another phase of the move.
    let (dir, file) = (temp.path().join("restored"), temp.path().join("backup"));
    let restore = ["archive", "restore", archive, text(&dir), "--replace"];
    refused(&restore, exit::CONFIG, "choose one with --shard");
    refused(
        &[&restore[..], &["--shard=x"]].concat(),
        exit::CONFIG,
        "(shard0)",
    );
    let mut seen = BTreeSet::new();
    for index in before..after {
        let moment = ["--shard=shard1", &format!("--index={index}")];
        let restored = done(&[&restore[..], &moment].concat());
        assert_says(&restored, &["copy of shard1", "kvd shard replace"]);
        done(&["snapshot", "save", text(&file), "--from", text(&dir)]);
        let verified = done(&["snapshot", "verify", text(&file)]);
        let (is_stored, is_own) = (
            verified.contains("keys        1"),
            verified.contains("3300,"),
        );
        let count = format!("keys to add: {},", u8::from(is_own));
        run(
            &nodes[0],
            &["snapshot", "load", text(&file), "--dry-run"],
            0,
            &[&count],
        );
        std::fs::remove_file(&file).unwrap();
        seen.insert((is_stored, is_own));
    }
    assert_eq!(seen, [(false, false), (true, false), (true, true)].into());
    let moment = format!("--index={}", after - 1);
    let load = ["archive", "load", archive, "--shard=shard1", &moment];
    run(&nodes[0], &load, 0, &["keys added: 1,"]);
    nodes[1].client().asks("GET b", "1");
}
