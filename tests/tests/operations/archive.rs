//! The continuous archive in a directory, and the ways back from it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, done, join, kvd, leader, pause, refused, shared, text, until,
};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::dialogue::Dialogue as _;

pub(crate) fn archiving(root: &Path, name: &str, flags: &[&str]) -> Node {
    let archive = root.join("archive");
    Node::new(root, name, "redb")
        .with(&["--archive", text(&archive), "--archive-max-lag=1s"])
        .with(flags)
}

fn started(root: &Path, flags: &[&str]) -> (Node, String) {
    let mut node = archiving(root, "kvd", flags);
    node.start();
    (node, text(&root.join("archive")).to_owned())
}

/// Waits until everything is archived, and returns the last index.
pub(crate) fn archived(node: &Node) -> u64 {
    let applied = node.info_number("raft_applied_index");
    until("the archive has caught up", || {
        node.info_number("archive_index") >= applied
            && node.info_number("archive_last_base_time") > 0
    });
    applied
}

fn pieces(archive: &str, kind: &str) -> Vec<PathBuf> {
    let timeline = fs::read_dir(archive).unwrap().next().unwrap().unwrap();
    let files = fs::read_dir(timeline.path().join(kind))
        .into_iter()
        .flatten();
    let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "lz4"));
    files.sort();
    files
}

/// The position and the time of the first command that `find` shows.
fn located(archive: &str, flags: &[&str]) -> (String, String) {
    let found = done(&[&["archive", "find", archive], flags].concat());
    let mut words = found.lines().nth(2).expect(&found).split_whitespace();
    (words.next().unwrap().into(), words.next().unwrap().into())
}

pub(crate) fn restored(root: &Path, backend: &str, moment: &[&str]) -> Node {
    let mut node = Node::new(root, "restored", backend);
    let archive = root.join("archive");
    let restore = [
        "archive",
        "restore",
        text(&archive),
        text(&node.dir),
        "--replace",
    ];
    done(&[&restore[..], &["--backend", backend], moment].concat());
    node.start();
    node
}

/// Puts a file in the archive's place, or the archive back, in one step.
fn toggle_outage(archive: &Path) {
    let other = archive.with_extension("away");
    if !other.exists() {
        fs::write(&other, "").unwrap();
    }
    renameat_with(CWD, archive, CWD, &other, RenameFlags::EXCHANGE).unwrap();
}

fn fill(node: &Node, megabytes: usize) {
    let (mut client, value) = (node.client(), "v".repeat(1 << 18));
    for _ in 0..4 * megabytes {
        assert_eq!(client.call(&["SET", "filler", &value]), Reply::Ok);
    }
}

#[test]
fn the_runbook_undoes_a_flushall_and_rebuilds_a_lost_cluster() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["a", "b", "c"].map(|name| archiving(temp.path(), name, &[]));
    let archive = text(&temp.path().join("archive")).to_owned();
    // As the package and the pods are configured.
    let [a, b, c] = nodes.each_ref().map(Node::raft_addr);
    for (node, name) in nodes.iter_mut().zip(["a", "b", "c"]) {
        node.set_env("KVD_INITIAL_MEMBERS", Some(&format!("a={a},b={b},c={c}")));
        node.set_env("KVD_NAME", Some(name));
    }
    let form = |nodes: &mut [Node; 3]| {
        nodes.iter_mut().for_each(Node::start);
        until("all nodes vote", || {
            nodes
                .iter()
                .all(|node| node.info_number("raft_num_voting_nodes") == 3)
        });
    };
    form(&mut nodes);
    let mut client = nodes[1].client();
    client.asks(
        "SET k v; RPUSH l a b; SET t v EX 1000; SELECT 2; SADD s m",
        "OK; 2; OK; OK; 1",
    );
    client.asks("FLUSHALL", "OK");
    client.asks("SET later 1", "OK");
    archived(&nodes[1]);
    let (position, _) = located(&archive, &["--command", "FLUSHALL", "--since", "10m ago"]);
    let addr = nodes[2].addr();
    let said = done(&[
        "archive", "load", &archive, "--before", &position, "--addr", &addr,
    ]);
    assert!(said.contains("keys added: 4,"), "{said}");
    let holds_all = |node: &Node| {
        node.client().asks(
            "GET k; LRANGE l 0 -1; EXPIRE t 2000 XX; SELECT 2; SMEMBERS s; GET later",
            "v; [a b]; 1; OK; [m]; 1",
        );
    };
    holds_all(&nodes[1]);

    archived(&nodes[1]);
    nodes.iter_mut().for_each(Node::kill);
    nodes
        .iter()
        .for_each(|node| fs::remove_dir_all(&node.dir).unwrap());
    done(&["archive", "restore", &archive, text(&nodes[0].dir)]);
    form(&mut nodes);
    holds_all(&nodes[2]);
    archived(&nodes[2]);
    let elsewhere = temp.path().join("elsewhere");
    let restore = ["archive", "restore", &archive, text(&elsewhere)];
    refused(&restore, exit::CONFIG, "choose one with --timeline");
    let id = nodes[0].info("raft_cluster_id").unwrap();
    let node = restored(temp.path(), "sled", &["--timeline", &id[..8]]);
    holds_all(&node);
}

#[test]
fn a_moment_is_restored_on_any_engine_by_index_or_time() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, archive) = started(temp.path(), &[]);
    let mut moments = Vec::new();
    for backend in ["redb", "fjall", "memory"] {
        node.client().asks(&format!("SET {backend} 1"), "OK");
        moments.push((backend, archived(&node).to_string(), node.digest()));
    }
    // A graceful stop archives the rest.
    node.client().asks("SET last 1", "OK");
    assert_eq!(node.terminate(), Some(exit::OK));
    for (backend, index, digest) in moments {
        let (_, time) = located(&archive, &["--key", backend]);
        for moment in [["--index", &index], ["--time", &time]] {
            assert_eq!(restored(temp.path(), backend, &moment).digest(), digest);
        }
    }
    restored(temp.path(), "redb", &[])
        .client()
        .asks("DBSIZE", "4");
}

#[test]
fn a_restore_stops_before_any_batch_of_an_entry() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, archive) = started(temp.path(), &[]);
    let mut clients = Vec::from_iter((0..20).map(|_| node.client()));
    let mut shared_entry = None;
    until("two batches share an entry", || {
        clients.iter_mut().for_each(|client| client.say("INCR n"));
        clients.iter_mut().for_each(|client| drop(client.receive()));
        archived(&node);
        let found = done(&["archive", "find", &archive, "--quick"]);
        let positions = found
            .lines()
            .skip(2)
            .map(|line| line.split(' ').next().unwrap().to_owned());
        shared_entry = positions
            .enumerate()
            .find(|(_, position)| position.ends_with(".2"));
        shared_entry.is_some()
    });
    let (earlier, position) = shared_entry.unwrap();
    let node = restored(temp.path(), "redb", &["--before", &position]);
    node.client().asks("GET n", &earlier.to_string());
}

#[test]
fn find_looks_into_scripts_and_marks_commands_without_effect() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, archive) = started(temp.path(), &[]);
    let mut client = node.client();
    client.asks(
        "SET k 1; SET k 2 NX; SADD k m; SET other 1; DEL k; DEL k",
        "OK; nil; -WRONGTYPE; OK; 1; 0",
    );
    client.asks("SELECT 3; SADD k m; SADD k m; WATCH k", "OK; 1; 0; OK");
    let script = "redis.call('SREM', 'k', 'absent') return redis.call('SADD', 'k', ARGV[1])";
    assert_eq!(
        client.call(&["EVAL", script, "0", "a\x1b b"]),
        Reply::Int(1)
    );
    client.asks("MULTI; UNLINK k; EXEC; FLUSHDB", "OK; QUEUED; *nil; OK");
    archived(&node);
    let found = done(&["archive", "find", &archive, "--key", "k"]);
    let rows = found.lines().skip(2);
    let rows = rows.map(|row| Vec::from_iter(row.split_whitespace().skip(2)).join(" "));
    let expected = [
        "0 SET k 1",
        "0 no effect SET k 2 NX",
        "0 no effect SADD k m",
        "0 DEL k",
        "0 no effect DEL k",
        "3 SADD k m",
        "3 no effect SADD k m",
        "3 in a script, no effect SREM k absent",
        "3 in a script SADD k \"a\\x1b b\"",
        "3 no effect UNLINK k",
        "3 FLUSHDB",
    ];
    assert_eq!(Vec::from_iter(rows), expected);
    let library = "#!lua name=lib\nredis.register_function('f', function() end)";
    client.call(&["FUNCTION", "LOAD", library]);
    archived(&node);
    let found = done(&["archive", "find", &archive, "--command=EVAL,function load"]);
    let notes = found.matches("no effect").count();
    assert!(
        found.ends_with(" FUNCTION LOAD lib\n") && notes == 1,
        "{found}"
    );
    assert_eq!(found.lines().count(), 5, "{found}");
    let misspelt = kvd(&["archive", "find", &archive, "--command=flushal"]);
    assert_eq!(misspelt.status.code(), Some(exit::USAGE));
    let found = done(&["archive", "find", &archive, "--until", "1h ago"]);
    assert!(found.contains("no command matches"), "{found}");
}

#[test]
fn a_lost_or_damaged_piece_is_named_and_nothing_is_restored() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, archive) = started(temp.path(), &[]);
    let ends = [1, 2, 3].map(|n| {
        node.client().asks("INCR n", &n.to_string());
        archived(&node)
    });
    node.kill();
    let base = pieces(&archive, "base").remove(0);
    fs::write(&base, &fs::read(&base).unwrap()[..100]).unwrap();
    let other = temp.path().join("other");
    let output = kvd(&["archive", "restore", &archive, text(&other)]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && said.contains("is damaged"),
        "{said}"
    );

    let piece = pieces(&archive, "log").into_iter().nth_back(1).unwrap();
    let name = piece.file_name().unwrap().to_str().unwrap();
    let restore = ["archive", "restore", &archive, text(&node.dir), "--replace"];
    let last_moment = format!("can be reached is entry {} at", ends[0]);
    fs::write(&piece, "").unwrap();
    refused(&restore, exit::CONFIG, name);
    refused(
        &["archive", "find", &archive],
        exit::CONFIG,
        "not searched: 1",
    );
    refused(&restore, exit::CONFIG, &last_moment);
    fs::remove_file(&piece).unwrap();
    refused(&restore, exit::CONFIG, &name[..21]);
    refused(&restore, exit::CONFIG, &last_moment);
    assert!(done(&["archive", "list", &archive]).contains("missing: entries"));
    assert!(!node.dir.join("replaced-1").exists());

    // The leader notices too, and takes a new base.
    node.start();
    until("there is a second base", || {
        pieces(&archive, "base").len() == 2
    });
    restored(temp.path(), "redb", &[])
        .client()
        .asks("GET n", "3");
}

#[test]
fn an_outage_leaves_a_gap_only_beyond_the_backlog() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let flags = [
        "--max-log-bytes=1mb",
        "--archive-max-backlog=8mb",
        QUICK_TIMEOUTS,
    ];
    let mut nodes = ["a", "b", "c"].map(|name| archiving(temp.path(), name, &flags));
    let archive = temp.path().join("archive");
    join(&mut nodes);
    nodes[0].client().asks("SET k v", "OK");
    for (megabytes, gaps) in [(4, 0), (16, 1)] {
        let first = leader(&nodes);
        let before = archived(&nodes[first]);
        toggle_outage(&archive);
        // Only growth beyond --max-log-bytes causes a purge, which covers what was applied before.
        for _ in 0..megabytes / 2 {
            let start = nodes[first].info_number("raft_applied_index");
            let reached = |field| nodes.iter().all(|node| node.info_number(field) >= start);
            until("every member has caught up", || {
                reached("raft_applied_index")
            });
            fill(&nodes[first], 2);
            until("every member has tried to purge", || {
                reached("raft_snapshot_index")
            });
        }
        until(
            "every member reports the outage, and has purged only beyond the backlog",
            || {
                nodes.iter().all(|node| {
                    node.info("archive_last_status").unwrap() == "err"
                        && node
                            .info("archive_lag_seconds")
                            .unwrap()
                            .parse::<f64>()
                            .unwrap()
                            > 2.0
                        && (node.info_number("raft_purged_index") > before) == (gaps > 0)
                })
            },
        );
        nodes[first].kill();
        nodes[first].start();
        let second = leader(&nodes);
        toggle_outage(&archive);
        nodes[second].client().asks(&format!("SET k {gaps}"), "OK");
        archived(&nodes[second]);
        until("the gaps are reported, and the end is recoverable", || {
            let list = done(&["archive", "list", text(&archive)]);
            list.matches("gap: entries").count() as u64 == gaps
                && list.lines().last().unwrap().contains("recoverable from")
                && nodes[second].info_number("archive_gaps") == gaps
        });
        assert_eq!(
            restored(temp.path(), "redb", &[]).digest(),
            nodes[second].digest()
        );
    }
}

#[test]
fn a_follower_archives_the_entries_that_a_new_leader_lacks() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["a", "b"].map(|name| archiving(temp.path(), name, &["--max-log-bytes=1mb"]));
    let archive = temp.path().join("archive");
    nodes[0].start();
    until("the log is purged", || {
        fill(&nodes[0], 1);
        archived(&nodes[0]);
        nodes[0].info_number("raft_purged_index") > 0
    });
    toggle_outage(&archive);
    nodes[0].client().asks("SET k 1", "OK");
    let index = nodes[0].info_number("raft_applied_index").to_string();
    nodes[1].start();
    let join = format!("JOIN b {}", nodes[1].raft_addr());
    nodes[0].client().asks(&join, "OK");
    assert_eq!(nodes[1].info_number("raft_snapshots_installed"), 1);
    nodes[0].client().asks("RAFT.TRANSFER_LEADER b", "OK");
    nodes[1].client().asks("SET k 2", "OK");
    toggle_outage(&archive);
    archived(&nodes[1]);
    until("the gap is filled", || {
        !done(&["archive", "list", text(&archive)]).contains("gap")
    });
    let node = restored(temp.path(), "redb", &["--index", &index]);
    node.client().asks("GET k", "1");
}

#[test]
fn old_pieces_are_deleted_and_the_rest_restores() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, archive) = started(temp.path(), &["--archive-retention=1s"]);
    node.client().asks("SET k v", "OK");
    archived(&node);
    let oldest = ["base", "log"].map(|kind| pieces(&archive, kind).remove(0));
    until("the oldest pieces are gone", || {
        node.client().call(&["INCR", "n"]);
        !oldest.iter().any(|piece| piece.exists())
    });
    let digest = node.digest();
    archived(&node);
    drop(node);
    assert_eq!(restored(temp.path(), "redb", &[]).digest(), digest);
}

#[test]
fn a_backup_is_loaded_by_database_and_pattern() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["a", "b"].map(|name| Node::new(temp.path(), name, "redb"));
    join(&mut nodes);
    let mut client = nodes[0].client();
    client.asks(
        "MSET a:1 old a:2 old b old; SELECT 1; SET a:1 old EX 1000",
        "OK; OK; OK",
    );
    let (file, addr) = (temp.path().join("backup.snap"), nodes[1].addr());
    done(&["snapshot", "save", text(&file), "--addr", &addr]);
    client.asks(
        "FLUSHALL; SELECT 0; MSET a:1 new c new; ACL SETUSER later",
        "OK; OK; OK; OK",
    );
    nodes[1]
        .client()
        .asks("CONFIG SET follower-writes redirect", "OK");
    let load = |flags: &[&str], report: &str| {
        let said = done(&[&["snapshot", "load", text(&file), "--addr", &addr], flags].concat());
        assert!(said.contains(report), "{said}");
    };
    load(&["--dry-run", "--replace"], "keys to add: 3, to replace: 1");
    load(
        &["--db=0", "--match=a:*"],
        "keys added: 1, left because they exist: 1",
    );
    client.asks("MGET a:1 a:2 b c", "[new old nil new]");
    load(&["--replace"], "keys added or replaced: 4");
    client.asks(
        "MGET a:1 b c; ACL USERS; SELECT 1; PERSIST a:1",
        "[old old new]; [default later]; OK; 1",
    );
}

#[test]
fn a_load_names_long_values_and_spares_a_key_whose_saved_fields_have_expired() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, archive) = started(temp.path(), &["--max-entry-bytes=64kb"]);
    let mut client = node.client();
    for letter in ["a", "b", "c"] {
        client.call(&["RPUSH", "long", &letter.repeat(30_000)]);
    }
    client.asks("HSET h f 1; HPEXPIRE h 1 FIELDS 1 f", "1; [1]");
    until("the hash expires", || {
        client.call(&["EXISTS", "h"]) == Reply::Int(0)
    });
    client.asks("HSET h new 1", "1");
    archived(&node);
    let (position, _) = located(&archive, &["--command=hpexpire"]);
    let (index, addr) = (position.split('.').next().unwrap(), node.addr());
    for mode in ["--dry-run", "--replace"] {
        let output = kvd(&[
            "archive", "load", &archive, "--index", index, "--addr", &addr, mode,
        ]);
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(
            said.contains("\"long\" in database 0: it does not fit"),
            "{said}"
        );
        assert!(said.contains("expired since: 1"), "{said}");
        assert_eq!(output.status.code(), Some(1));
    }
    client.asks("HGET h new", "1");
}

#[test]
fn an_emptied_archive_counts_as_a_gap_and_gets_a_new_base() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, archive) = started(temp.path(), &[]);
    node.client().asks("SET k 1", "OK");
    archived(&node);
    pause(
        "the leader lists once more after a base",
        Duration::from_secs(6),
    );
    fs::rename(&archive, temp.path().join("away")).unwrap();
    node.client().asks("SET k 2", "OK");
    until("the loss is reported and repaired", || {
        node.info_number("archive_gaps") == 1 && node.info_number("archive_last_base_time") > 0
    });
    // The new base can be older than the last write.
    archived(&node);
    restored(temp.path(), "redb", &[])
        .client()
        .asks("GET k", "2");
}
