//! `kvd import`.

use std::fs;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::importer::Importer;
use kvd_tests::shards::{Follower, add, even, move_slots, start, status};
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_error, assert_says, cluster, leader, request, shared, text, until,
};

use super::{KEYS, LIBRARY, assert_filled, fill, run, size, three, two};
use crate::dialogue::Dialogue as _;
use crate::operations::import::{await_import, import, list, rdb, sized, string};
use crate::shards::move_key;

fn keys() -> Vec<u8> {
    let key = |n| string(&format!("key{n}"), &format!("{n}"));
    (0..KEYS).flat_map(key).collect()
}

#[test]
fn keys_go_to_their_shards_and_libraries_to_all() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = three(temp.path());
    move_key(&nodes[0], "b", "shard1");
    let (dump, aof) = (temp.path().join("a.rdb"), temp.path().join("b.aof"));
    // The lists span several batches, and the shards' batches fill alternately.
    let library = [vec![245], sized(LIBRARY)].concat();
    let records = [&library, &list("a", 1200), &keys(), &list("c", 700)];
    fs::write(&dump, rdb(&records.map(Vec::as_slice))).unwrap();
    let commands = [request(&["SELECT", "3"]), request(&["SET", "b", "x"])];
    fs::write(&aof, commands.concat()).unwrap();
    let with = |flag| ["import", text(&dump), text(&aof), flag];

    run(&nodes[2], &with("--dry-run"), 0, &["everything fits"]);
    let said = ["(3 shards)", "no differences; keys compared: 303"];
    run(&nodes[2], &with("--verify"), 0, &said);
    assert_filled(&nodes[2]);
    assert_eq!(nodes.iter().map(size).sum::<usize>(), KEYS + 2);
    nodes[0].client().asks("LLEN c", "700");
    nodes[1]
        .client()
        .asks("LLEN a; SELECT 3; GET b", "1200; OK; x");
    for node in &nodes {
        node.client().asks("FCALL f 0", "7");
    }

    nodes[1].client().asks("LPUSH a x; SET d 1", "1201; OK");
    nodes[2].client().asks("FUNCTION FLUSH", "OK");
    let said = [
        "the values differ",
        "only in kvd: 1",
        "shard2: library",
        "differences: 3",
    ];
    run(&nodes[0], &with("--verify"), exit::FINDINGS, &said);
}

#[test]
fn data_on_any_shard_needs_replace() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = two(temp.path(), &[]);
    nodes[1].client().asks("SET a old", "OK");
    let file = rdb(&[&string("b", "new")]);
    import(
        &nodes[0],
        &file,
        &["--dry-run"],
        0,
        &["shard1 is not empty"],
    );
    import(&nodes[0], &file, &[], exit::CONFIG, &["has data on shard1"]);
    nodes[0].client().asks("GET b; SET c old", "nil; OK");
    import(&nodes[0], &file, &["--replace"], 0, &["keys: 1 "]);
    nodes[0].client().asks("GET b; DBSIZE", "new; 1");
    nodes[1].client().asks("DBSIZE; SET a 1", "0; OK");
}

#[test]
fn what_does_not_fit_one_shard_fails_on_all_or_is_skipped() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = two(temp.path(), &[]);
    nodes[1].terminate();
    nodes[1].set_env("KVD_MAX_ENTRY_BYTES", Some("1mb"));
    nodes[1].start();
    until("both shards are up", || {
        status(&nodes[0]).shards[1].leader.is_some() && status(&nodes[0]).shards[1].reachable
    });
    let file = rdb(&[&keys(), &list("c", 700), &string("b", &"x".repeat(2 << 20))]);
    import(
        &nodes[0],
        &file,
        &[],
        exit::CONFIG,
        &["all shards are unchanged"],
    );
    for node in &nodes {
        node.client().asks("DBSIZE; FLUSHALL", "0; OK");
    }
    let flags = ["--skip-incompatible", "--verify"];
    import(
        &nodes[0],
        &file,
        &flags,
        0,
        &["no differences", "skipped: 1"],
    );
    assert_filled(&nodes[0]);
}

#[test]
fn an_import_excludes_moves_and_publishes_nowhere_if_one_shard_fails() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = two(temp.path(), &[]);
    let file = rdb(&[&keys(), &list("b", 1200)]);
    let (head, tail) = file.split_at(file.len() - 9);
    let mut importer = Importer::start(&nodes[0], &["/dev/stdin"]);
    importer.feed(head);
    nodes.iter().for_each(|node| await_import(node, "loading"));
    let said = ["shard0: loading /dev/stdin", "shard1: loading"];
    run(&nodes[1], &["import", "--status"], 0, &said);
    until("the importer has released its reservation", || {
        let reply = nodes[0]
            .client()
            .call(&["SHARD", "MOVE", "0", "0", "shard1"]);
        reply.error_prefix() != Some("BUSY") && {
            assert_error(reply, "an import is in progress");
            true
        }
    });
    nodes[1].client().asks("IMPORT ABORT", "1");
    importer.feed(tail);
    assert_says(
        &importer.ends(exit::CONFIG),
        &["shard1: ", "all shards are unchanged"],
    );
    nodes[0].client().asks("DBSIZE; SET b 1", "0; OK");
}

#[test]
fn an_import_that_was_killed_between_the_publishes_is_repeated_or_aborted() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = three(temp.path());
    let file = temp.path().join("dump.rdb");
    fs::write(&file, rdb(&[&keys()])).unwrap();
    // The steps of an importer that dies after the first shard has published.
    let interrupt = |nodes: &[Node], number: u32| {
        for node in nodes {
            until("the import begins", || {
                let begin = [
                    "IMPORT",
                    "BEGIN",
                    "t",
                    &number.to_string(),
                    text(&file),
                    "REPLACE",
                ];
                node.client().call(&begin) == Reply::Ok
            });
            node.client().asks("IMPORT STAGE t 1", "OK");
        }
        nodes[0].client().asks("IMPORT PUBLISH t 2 published", "OK");
    };
    interrupt(&nodes, 1);
    run(&nodes[1], &["import", text(&file)], 0, &["keys: 300 "]);
    assert_filled(&nodes[0]);

    interrupt(&nodes, 3);
    nodes[1].kill();
    let said = [
        "the imported keys remain",
        "shard2: aborted",
        "--replace",
        "shard1 is down",
    ];
    run(&nodes[2], &["import", "--abort"], exit::IO, &said);
    nodes[0].client().asks("SET b 1", "OK");
    let again = ["import", text(&file), "--replace"];
    run(&nodes[0], &again, exit::IO, &["shard1 is down"]);
    nodes[0].client().asks("GET b", "1");
}

#[test]
fn a_cluster_is_scanned_into_shards_but_not_followed() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (source, nodes) = (two(&temp.path().join("source"), &[]), three(temp.path()));
    fill(&source);
    move_key(&nodes[0], "b", "shard2");
    source[0].client().asks("SET b 1 EX 9000", "OK");
    let url = format!("redis://{}", source[0].addr());
    run(
        &nodes[1],
        &["import", &url],
        exit::CONFIG,
        &["3 shards", "--scan"],
    );
    let scan = ["import", &url, "--scan", "--verify"];
    run(&nodes[1], &scan, 0, &["no differences; keys compared: 301"]);
    assert_filled(&nodes[0]);
    nodes[2].client().asks("GET b; SET {b}extra 1", "1; OK");
    run(
        &nodes[1],
        &scan,
        exit::FINDINGS,
        &["{b}extra", "only in kvd"],
    );
}

#[test]
fn the_importer_stays_with_each_shard_through_a_failover() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let first = start(temp.path(), 0, 1, &[QUICK_TIMEOUTS]).remove(0);
    let mut second = start(temp.path(), 1, 3, &[QUICK_TIMEOUTS]);
    add(&first, &second[0]);
    move_slots(&first, 8192, 16383, "shard1");
    let file = rdb(&[&list("a", 1200), &keys()]);
    let (head, tail) = file.split_at(1 << 20);
    let mut importer = Importer::start(&first, &["/dev/stdin"]);
    importer.feed(head);
    await_import(&second[0], "sequence 2");
    let at = leader(&second);
    second.remove(at).kill();
    importer.feed(tail);
    importer.ends(0);
    second[0].client().asks("LLEN a", "1200");
    assert_eq!(size(&first) + size(&second[0]), KEYS + 1);
}

#[test]
fn only_a_cluster_with_shards_needs_the_permission_to_list_them() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (sharded, whole) = (
        even(temp.path(), 2, 1, &[]),
        cluster(temp.path(), &["redb"]),
    );
    let (file, login) = (rdb(&[&keys()]), ["--user", "u", "--password", "p"]);
    let allow = |node: &Node, rules: &str| {
        node.client()
            .asks(&format!("ACL SETUSER u on >p {rules}"), "OK");
    };
    for node in sharded.iter().flatten().chain(&whole) {
        allow(node, "+import +config|get +time +cluster|slots");
    }
    import(&whole[0], &file, &login, 0, &["keys: 300 "]);
    import(&sharded[0][0], &file, &login, exit::IO, &["+shard|status"]);
    sharded
        .iter()
        .for_each(|shard| allow(&shard[0], "+shard|status"));
    import(&sharded[0][0], &file, &login, 0, &["(2 shards)"]);
    assert_eq!(
        Follower::new(&sharded[0][0]).call(&["GET", "key7"]),
        Reply::bulk("7")
    );
}

#[test]
fn a_failure_between_the_publishes_names_the_shards_with_the_new_keys() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = three(temp.path());
    nodes[1]
        .client()
        .asks("ACL SETUSER default -import|publish", "OK");
    let file = rdb(&[&keys()]);
    let said = [
        "the new keys on shard0",
        "the old keys on shard2",
        "--replace",
    ];
    import(&nodes[0], &file, &[], exit::CONFIG, &said);
    nodes[1]
        .client()
        .asks("DBSIZE; SET a 1; ACL SETUSER default +import", "0; OK; OK");
    import(&nodes[0], &file, &["--replace"], 0, &["keys: 300 "]);
    assert_filled(&nodes[0]);
}
