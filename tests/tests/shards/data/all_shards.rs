//! One command for all shards: backup sets, and loads from the archive.

use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::shards::{Follower, add, move_slots};
use kvd_tests::{Node, StopAtEnd, assert_says, done, refused, shared, text, until};

use super::{KEYS, assert_filled, fill, run, size, two};
use crate::dialogue::{Dialogue as _, shown};
use crate::preload::preload;
use crate::shards::cli::shard;

/// Three shards of one node, whose clocks differ by less than stops a move.
fn skewed(root: &Path, flags: &[&str]) -> [Node; 3] {
    let nodes = [0, 300, -300].map(|off_ms| {
        let mut node = Node::new(root, &format!("node{off_ms}"), "redb").with(flags);
        let clock = node.dir.with_extension("clock");
        std::fs::write(&clock, off_ms.to_string()).unwrap();
        node.set_env("LD_PRELOAD", preload("clock").to_str());
        node.set_env("KVD_CLOCK", clock.to_str());
        node.start();
        node
    });
    add(&nodes[0], &nodes[1]);
    add(&nodes[0], &nodes[2]);
    shard(&nodes[0], "rebalance");
    nodes
}

pub(super) fn time_ms(node: &Node) -> u64 {
    let time = shown(&node.client().call(&["TIME"]));
    let (seconds, micros) = time.trim_matches(['[', ']']).split_once(' ').unwrap();
    seconds.parse::<u64>().unwrap() * 1000 + micros.parse::<u64>().unwrap() / 1000
}

fn moves(nodes: &[Node]) -> u64 {
    nodes.iter().map(|it| it.info_number("shard_moves")).sum()
}

/// Runs `work` while a client writes the key `busy`, and slots move all the time.
fn while_busy<T>(nodes: &[Node], work: impl FnOnce() -> T) -> T {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopAtEnd(&stop);
        scope.spawn(|| {
            let mut client = Follower::new(&nodes[0]);
            while !stop.load(SeqCst) {
                assert!(matches!(client.call(&["INCR", "busy"]), Reply::Int(_)));
            }
        });
        scope.spawn(|| {
            for heavy in (0..3).cycle().take_while(|_| !stop.load(SeqCst)) {
                shard(
                    &nodes[0],
                    &format!("rebalance --rate 20kb --weight shard{heavy}=4"),
                );
            }
        });
        let before = moves(nodes);
        until("slots move", || moves(nodes) > before + 1);
        work()
    })
}

/// Waits for the first base too, which a fast node would take only after the next writes.
fn await_archive(nodes: &[Node]) {
    for node in nodes {
        let applied = node.info_number("raft_applied_index");
        until("the archive has caught up", || {
            node.info_number("archive_index") >= applied
                && node.info_number("archive_last_base_time") > 0
        });
    }
}

/// Follows the runbook for a cluster that has lost every machine, and checks that it has each key once.
fn rebuild(root: &Path, restore: [&str; 3]) -> [Node; 3] {
    let copies = [0, 1, 2].map(|n| {
        let mut copy = Node::new(root, &format!("copy{n}"), "redb");
        done(
            &[
                &restore[..],
                &[text(&copy.dir), &format!("--shard=shard{n}")],
            ]
            .concat(),
        );
        copy.start();
        copy
    });
    shard(
        &copies[0],
        &format!("replace {} {}", copies[1].addr(), copies[2].addr()),
    );
    assert_filled(&copies[0]);
    assert_eq!(copies.iter().map(size).sum::<usize>(), KEYS + 1);
    copies
}

/// The flag that `kvd archive find` suggests for undoing FLUSHALL.
pub(super) fn before_flushall(archive: &str) -> String {
    before_first(archive, "FLUSHALL")
}

/// The flag for the last millisecond before the first entry with this command.
fn before_first(archive: &str, command: &str) -> String {
    let found = done(&["archive", "find", archive, "--command", command]);
    let (_, time) = found.rsplit_once("--time ").expect(&found);
    format!("--time={}", time.trim())
}

#[test]
fn one_find_and_one_load_undo_a_flushall_on_all_shards_during_a_rebalance() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let nodes = skewed(temp.path(), &["--archive", archive, "--archive-max-lag=1s"]);
    fill(&nodes);
    await_archive(&nodes);
    let filled_ms = time_ms(&nodes[1]);
    while_busy(&nodes, || {
        until("the keys are older than the slowest clock", || {
            time_ms(&nodes[2]) > filled_ms
        });
        let flush = |node: &Node| {
            until("it is flushed", || {
                node.client().call(&["FLUSHALL"]) == Reply::Ok
            })
        };
        // Keys may escape to a shard that has been flushed.
        until("all keys are gone", || {
            nodes.iter().for_each(flush);
            nodes.iter().map(size).sum::<usize>() <= 1
        });
        await_archive(&nodes);
        let load = ["archive", "load", archive, &before_flushall(archive)];
        // The moves and the clocks decide which shards the slots come from.
        run(&nodes[1], &load, 0, &[": timeline ", "keys added: "]);
    });
    assert_filled(&nodes[0]);
    assert_eq!(nodes.iter().map(size).sum::<usize>(), KEYS + 1);

    await_archive(&nodes);
    drop(nodes);
    rebuild(temp.path(), ["archive", "restore", archive]);
}

#[test]
fn rebuilt_shards_load_a_time_at_which_a_lost_one_was_idle() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let flags = ["--archive", archive, "--archive-max-lag=1s"];
    let nodes = two(temp.path(), &flags);
    fill(&nodes);
    await_archive(&nodes);
    nodes[0].client().asks("FLUSHALL", "OK");
    await_archive(&nodes);
    drop(nodes);
    let load = ["archive", "load", archive, &before_flushall(archive)];
    let copies = [0, 1].map(|n| {
        let mut copy = Node::new(temp.path(), &format!("copy{n}"), "redb").with(&flags);
        let name = format!("--shard=shard{n}");
        done(&["archive", "restore", archive, text(&copy.dir), &name]);
        copy.start();
        copy
    });
    shard(&copies[0], &format!("replace {}", copies[1].addr()));
    await_archive(&copies);
    run(
        &copies[0],
        &load,
        0,
        &["shard1 ends before", "has been replaced"],
    );
    assert_filled(&copies[0]);
    await_archive(&copies);
    run(&copies[0], &load[..3], 0, &["keys added: 0"]);
}

#[test]
fn a_load_takes_no_keys_of_other_clusters_in_the_archive() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let flags = ["--archive", archive, "--archive-max-lag=1s"];
    let (ours, theirs) = (
        two(&temp.path().join("a"), &flags),
        two(&temp.path().join("b"), &flags),
    );
    let mut single = [Node::new(temp.path(), "single", "redb").with(&flags)];
    single[0].start();
    single[0].client().asks("SET mine 1", "OK");
    fill(&theirs);
    ours[0].client().asks("SET b 1", "OK");
    [&ours[..], &theirs, &single]
        .into_iter()
        .for_each(await_archive);
    let load = ["archive", "load", archive];
    run(
        &single[0],
        &load,
        exit::CONFIG,
        &["not one of those shards"],
    );
    run(
        &ours[0],
        &load,
        0,
        &["keys added: 0, left because they exist: 1"],
    );
}

#[test]
fn a_load_refuses_slots_whose_arrival_is_not_archived() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let mut nodes = two(temp.path(), &["--archive", archive]);
    nodes[0].client().asks("SET b old", "OK");
    for (node, lag) in nodes.iter_mut().zip(["1s", "1h"]) {
        node.terminate();
        node.set_env("KVD_ARCHIVE_MAX_LAG", Some(lag));
        node.start();
    }
    // A node archives what it has at its start, whatever its lag may be.
    until("the target has its first base", || {
        nodes[1].info_number("archive_last_base_time") > 0
    });
    await_archive(&nodes[..1]);
    move_slots(&nodes[0], 3300, 3300, "shard1");
    nodes[1].client().asks("SET b new", "OK");
    let set_ms = time_ms(&nodes[1]);
    until("the write is in the past", || time_ms(&nodes[0]) > set_ms);
    nodes[0].client().asks("SET f 1; FLUSHALL", "OK; OK");
    await_archive(&nodes[..1]);
    nodes[1].kill();
    let time = before_flushall(archive);
    let load = ["archive", "load", archive, &time, "--slots=3300"];
    run(&nodes[0], &load, exit::CONFIG, &["shard1 ends before"]);
}

#[test]
fn a_load_refuses_a_time_that_an_idle_shard_may_have_had_twice() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let nodes = skewed(temp.path(), &["--archive", archive, "--archive-max-lag=1s"]);
    await_archive(&nodes);
    let started_ms = time_ms(&nodes[1]);
    until("the fastest clock's first entries are in the past", || {
        time_ms(&nodes[0]) > started_ms
    });
    for off_ms in [3_600_000, 0] {
        std::fs::write(nodes[1].dir.with_extension("clock"), off_ms.to_string()).unwrap();
        (nodes[1].client()).asks("RAFT.RESETTIME; FLUSHDB", "OK; OK");
    }
    await_archive(&nodes);
    let time = format!("--time={}", kvd::date::iso(time_ms(&nodes[0])));
    let load = ["archive", "load", archive, &time];
    run(&nodes[0], &load, exit::CONFIG, &["shard1", "it was reset"]);
}

#[test]
fn a_load_has_every_key_at_each_time_around_a_move_between_skewed_clocks() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let nodes = skewed(temp.path(), &["--archive", archive, "--archive-max-lag=1s"]);
    nodes[0].client().asks("SET b kept", "OK");
    await_archive(&nodes);
    let set_ms = time_ms(&nodes[0]);
    until("the key is older than the slowest clock", || {
        time_ms(&nodes[2]) > set_ms
    });
    // By the target's clock the slot arrives later, so no shard has it just after the move.
    move_slots(&nodes[0], 3300, 3300, "shard1");
    let unowned_ms = time_ms(&nodes[0]);
    until("the next move is later by every clock", || {
        time_ms(&nodes[2]) > unowned_ms
    });
    // By the target's clock the slot arrives before its key was deleted, so both shards have it.
    nodes[1].client().asks("DEL b", "1");
    let deleted_ms = time_ms(&nodes[1]);
    move_slots(&nodes[1], 3300, 3300, "shard2");
    until("that time has passed", || time_ms(&nodes[2]) > deleted_ms);
    await_archive(&nodes);
    let unowned = format!("--time={}", kvd::date::iso(unowned_ms));
    let shared = before_first(archive, "DEL");
    for time in [unowned, shared] {
        // A shard may still learn of the move, and then has to archive that.
        until("the load is accepted", || {
            let output = kvd_tests::kvd(&[
                "archive",
                "load",
                archive,
                &time,
                "--addr",
                &nodes[0].addr(),
            ]);
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() || error.contains("does not confirm"),
                "{error}"
            );
            output.status.success()
        });
        nodes[2].client().asks("GETDEL b", "kept");
    }
}

#[test]
fn a_timeline_that_ends_early_counts_only_if_its_shard_confirms_that() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let archive = text(&archive);
    let mut nodes = two(temp.path(), &["--archive", archive, "--archive-max-lag=1s"]);
    fill(&nodes);
    await_archive(&nodes);
    nodes[0].client().asks("FLUSHALL", "OK");
    await_archive(&nodes);
    let load = ["archive", "load", archive, &before_flushall(archive)];
    let future = ["archive", "load", archive, "--time=2999-01-01T00:00:00Z"];
    run(&nodes[0], &future, exit::CONFIG, &["in the future"]);
    let by_index = ["archive", "load", archive, "--index=3"];
    run(
        &nodes[0],
        &by_index,
        exit::CONFIG,
        &["choose one with --shard"],
    );
    let dry_run = [&load[..], &["--dry-run"]].concat();
    let counts = format!("to add: {}, to leave", KEYS - size(&nodes[1]));
    run(&nodes[0], &dry_run, 0, &["shard1: timeline", &counts]);

    nodes[1].kill();
    run(
        &nodes[0],
        &load,
        exit::CONFIG,
        &["the timeline of shard1 ends before", "--shard"],
    );
    assert_eq!(size(&nodes[0]), 0);
    run(
        &nodes[0],
        &[&load[..], &["--slots=0-8191"]].concat(),
        0,
        &[],
    );
    assert!(size(&nodes[0]) > 0);
}

#[test]
fn a_set_from_during_a_rebalance_restores_to_a_cluster_with_every_key_once() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = skewed(temp.path(), &[]);
    fill(&nodes);
    let sets = ["first", "second", "third"].map(|name| temp.path().join(name));
    while_busy(&nodes, || {
        for set in &sets {
            let before = moves(&nodes);
            until("slots move", || moves(&nodes) > before);
            run(
                &nodes[2],
                &["snapshot", "save", text(set), "--all-shards"],
                0,
                &["each slot once"],
            );
        }
    });
    let set = text(&sets[2]);
    run(
        &nodes[0],
        &["snapshot", "save", set, "--all-shards"],
        exit::IO,
        &["not empty"],
    );
    drop(nodes);

    assert_says(
        &done(&["snapshot", "verify", set]),
        &["shard2", "no snapshot across shards"],
    );
    let unused = temp.path().join("unused");
    refused(
        &["snapshot", "restore", set, text(&unused)],
        exit::USAGE,
        "--shard: shard0, shard1, shard2",
    );
    let copies = rebuild(temp.path(), ["snapshot", "restore", set]);

    copies
        .iter()
        .for_each(|it| it.client().asks("FLUSHALL", "OK"));
    let added = format!("keys added: {}, left because they exist: 0", KEYS + 1);
    run(
        &copies[1],
        &["snapshot", "load", text(&sets[0])],
        0,
        &[&added],
    );
    assert_filled(&copies[0]);

    std::fs::remove_file(sets[1].join("shard1.snap")).unwrap();
    refused(
        &["snapshot", "verify", text(&sets[1])],
        exit::CONFIG,
        "no backup has",
    );
}

#[test]
fn a_move_waits_for_the_end_of_a_pause() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let nodes = two(temp.path(), &[]);
    let mut client = nodes[0].client();
    client.asks(
        "SHARD PAUSE one 60000; SHARD PAUSE two 60000; SHARD PAUSE one 0",
        "OK; OK; OK",
    );
    client.asks("SHARD MOVE 5 5 shard1", "-TRYAGAIN");
    let mut mover = Importer::subcommand("shard", &nodes[0], &["move", "5", "--to=shard1"]);
    mover.says("RANGES");
    client.asks("SHARD PAUSE two 0", "OK");
    assert_says(&mover.ends(0), &["moved 1 slot"]);
}

#[test]
fn a_cluster_without_shards_is_a_set_of_one() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [mut node, mut copy] = ["node", "copy"].map(|name| Node::new(temp.path(), name, "redb"));
    node.start();
    node.client().asks("SET a 1", "OK");
    let set = temp.path().join("set");
    run(
        &node,
        &["snapshot", "save", text(&set), "--all-shards"],
        0,
        &["0-16383"],
    );
    done(&["snapshot", "restore", text(&set), text(&copy.dir)]);
    copy.start();
    copy.client().asks("GET a", "1");
}
