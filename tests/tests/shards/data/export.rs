//! `kvd export`. The interop tests load its file into Redis.

use std::path::Path;
use std::{fs, thread};

use kvd::exit;
use kvd_core::keyspace::Limits;
use kvd_core::rdb::file::{FileReader, Record};
use kvd_tests::shards::move_slots;
use kvd_tests::{assert_says, kvd, shared, text};

use super::{KEYS, LIBRARY, fill, replace_by_empty, run, size, three, two};
use crate::dialogue::Dialogue as _;

/// The sorted keys of a file with a right checksum, and the number of its libraries.
fn contents(path: &Path) -> (Vec<String>, usize) {
    let file = fs::read(path).unwrap();
    let mut reader = FileReader::open(&file[..], Limits::default()).unwrap();
    let (mut keys, mut libraries) = (Vec::new(), 0);
    loop {
        match reader.record().unwrap() {
            Record::Key(key, value) => {
                value.read(|_, _| Ok(())).unwrap();
                keys.push(format!("{}:{}", key.db, String::from_utf8_lossy(&key.name)));
            }
            Record::Library(_) => libraries += 1,
            Record::End { has_checksum } => break assert!(has_checksum),
            _ => {}
        }
    }
    keys.sort();
    (keys, libraries)
}

fn filled(more: &[&str]) -> Vec<String> {
    let mut keys = Vec::from_iter((0..KEYS).map(|n| format!("0:key{n}")));
    keys.extend(more.iter().map(|key| key.to_string()));
    keys.sort();
    keys
}

#[test]
fn one_file_has_every_key_and_library_once() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = three(temp.path());
    fill(&nodes);
    nodes[0]
        .client()
        .asks("SELECT 5; SET b 1 EX 9000", "OK; OK");
    for node in &nodes {
        assert!(
            !node
                .client()
                .call(&["FUNCTION", "LOAD", LIBRARY])
                .is_error()
        );
    }
    let file = temp.path().join("dump.rdb");
    let export = ["export", text(&file)];
    let said = [
        "keys: 301 (1 with a TTL)",
        "libraries: 1",
        "no snapshot across shards",
    ];
    run(&nodes[2], &export, 0, &said);
    assert_eq!(contents(&file), (filled(&["5:b"]), 1));
    assert!(fs::read(&file).unwrap().starts_with(b"REDIS0010"));

    // One shard needs a later version, and another has other code.
    nodes[1]
        .client()
        .asks("HSET a f 1; HEXPIRE a 9000 FIELDS 1 f", "1; [1]");
    let other = ["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace('7', "8")];
    assert!(!nodes[2].client().call(&other).is_error());
    run(
        &nodes[0],
        &export,
        0,
        &["Redis 7.4", "of shard2 is left out"],
    );
    assert_eq!(contents(&file), (filled(&["5:b", "0:a"]), 1));
    assert!(fs::read(&file).unwrap().starts_with(b"REDIS0012"));
    run(
        &nodes[0],
        &["export", text(&file), "--valkey"],
        0,
        &["Valkey 9"],
    );
    assert!(fs::read(&file).unwrap().starts_with(b"VALKEY080"));

    let only = |name| ["export", text(&file), "--shard", name];
    run(
        &nodes[0],
        &only("shard1"),
        0,
        &["shard1 (slots: 8192-16383)"],
    );
    assert_eq!(contents(&file).0.len(), size(&nodes[1]));
    run(
        &nodes[0],
        &only("other"),
        exit::USAGE,
        &["shard0, shard1, shard2"],
    );
    // The reservations have ended.
    nodes[0].client().asks("SHARD RESERVE other 0", "OK");
}

#[test]
fn a_concurrent_move_neither_loses_nor_doubles_a_key() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = two(temp.path(), &[]);
    fill(&nodes);
    // This user cannot reserve the shards, so the slots keep moving.
    for node in &nodes {
        let user = "ACL SETUSER u on >p +replconf +sync +shard|status";
        node.client().asks(user, "OK");
    }
    let (file, addr) = (temp.path().join("dump.rdb"), nodes[0].addr());
    let export = [
        "export",
        text(&file),
        "--addr",
        &addr,
        "--user=u",
        "-a",
        "p",
    ];
    let export_and_check = || {
        let output = kvd(&export);
        match output.status.success() {
            true => assert_eq!(contents(&file).0, filled(&[])),
            false => assert_says(&String::from_utf8_lossy(&output.stderr), &["being moved"]),
        }
        output.status.success()
    };
    thread::scope(|scope| {
        let exports = scope.spawn(|| (0..10).for_each(|_| _ = export_and_check()));
        while !exports.is_finished() {
            move_slots(&nodes[0], 0, 4000, "shard1");
            move_slots(&nodes[1], 0, 4000, "shard0");
        }
    });
    assert!(export_and_check());
}

#[test]
fn a_shard_that_is_reserved_or_down_refuses_and_lost_slots_are_a_warning() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = two(temp.path(), &[]);
    fill(&nodes);
    let file = temp.path().join("dump.rdb");
    let export = ["export", text(&file)];
    nodes[1].client().asks("SHARD RESERVE other 60000", "OK");
    run(
        &nodes[0],
        &export,
        exit::LOCKED,
        &["shard1: ", "moving slots"],
    );
    nodes[1].kill();
    run(&nodes[0], &export, exit::IO, &["shard1 is down", "--shard"]);
    nodes[0]
        .client()
        .asks("ACL SETUSER u on >p +replconf +sync", "OK");
    let restricted = ["export", text(&file), "--user=u", "-a", "p"];
    run(&nodes[0], &restricted, exit::CONFIG, &["+shard|status"]);
    assert!(!file.exists());

    let _empty = replace_by_empty(temp.path(), &nodes[0]);
    run(
        &nodes[0],
        &export,
        0,
        &["warning: shard1 has lost the slots 8192-16383"],
    );
    assert_eq!(contents(&file).0.len(), size(&nodes[0]));
    let import = ["import", text(&file), "--replace"];
    run(&nodes[0], &import, exit::CONFIG, &["kvd shard claim"]);
    nodes[0].client().asks("SET b 1", "OK");
}
