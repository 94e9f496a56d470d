//! Crashes `kvd snapshot restore` and `kvd archive restore` at each of their steps.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Command;

use kvd::exit;
use kvd_tests::{Node, built, done, refused, shared, text, until};

use super::Point;
use crate::dialogue::Dialogue as _;

/// Steps of a restore with `--replace`. The old node has three files.
pub(super) const RESTORING: &[Point] = &[
    ("aside_marked", 0),
    ("aside_moved", 0),
    ("aside_moved", 1),
    ("aside_moved", 2),
    ("file_created", 0),
    ("file_replaced", 0),
    ("dir_folder_made", 1),
    ("engine_replace_after", 0),
    ("file_created", 1),
    ("file_created", 2),
];

fn crash(args: &[&str], (name, passed): Point) {
    let ended = Command::new(built().join("kvd"))
        .args(args)
        .env("FAILPOINTS", format!("{name}={passed}*off->return"))
        .output()
        .unwrap();
    assert_eq!(ended.status.signal(), Some(9), "{name}: {ended:?}");
}

/// A stopped node with `k` in a backup and in an archive, and `later` in neither.
fn old_node(root: &Path) -> (Node, String, String) {
    let archive = text(&root.join("archive")).to_owned();
    let mut node = Node::new(root, "kvd", "redb").with(&["--archive", &archive]);
    node.start();
    node.client()
        .asks("SET k v; BGSAVE", "OK; Background saving started");
    until("both copies exist", || {
        node.info_number("rdb_saves") > 0 && node.info_number("archive_last_base_time") > 0
    });
    let backup = node.info("backup_last_file").unwrap();
    assert_eq!(node.terminate(), Some(exit::OK));
    let mut node = Node::new(root, "kvd", "redb");
    node.start();
    node.client().asks("SET later v", "OK");
    assert_eq!(node.terminate(), Some(exit::OK));
    (node, backup, archive)
}

fn keys_in(dir: &Path) -> String {
    let report = done(&["data", "verify", text(dir)]);
    let line = report.lines().find_map(|line| line.strip_prefix("keys"));
    line.unwrap().trim().to_owned()
}

#[test]
fn a_restore_in_place_can_be_repeated_after_a_crash_at_each_step() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, backup, archive) = old_node(temp.path());
    fs::write(node.dir.join("FENCED"), "").unwrap();
    for (n, point) in RESTORING.iter().copied().enumerate() {
        let mut copy = Node::new(temp.path(), &n.to_string(), "redb");
        let (dir, old) = (copy.dir.clone(), copy.dir.join("replaced-1"));
        let copied = Command::new("cp")
            .args(["-a", text(&node.dir), text(&dir)])
            .status();
        assert!(copied.unwrap().success());
        let backup = backup.replace(text(&node.dir), text(&dir));
        let restore = match n % 2 {
            0 => ["snapshot", "restore", &backup, text(&dir), "--replace"],
            _ => ["archive", "restore", &archive, text(&dir), "--replace"],
        };
        crash(&restore, point);
        // A folder that lacks some of the node's files must not pass for the old node.
        let is_moved = !point.0.starts_with("aside_");
        assert_eq!(old.exists(), is_moved, "{point:?}");
        if point != ("aside_marked", 0) {
            copy.spawn();
            until("the start is refused", || copy.exited().is_some());
            assert_eq!(copy.exited().unwrap().code(), Some(exit::CONFIG));
            let said = copy.log();
            assert!(
                said.contains("repeat the restore") && said.contains(text(&old)) == is_moved,
                "{said}"
            );
            assert!(!said.contains("remove"), "{said}");
            let part = temp.path().join("part.snap");
            let save = ["snapshot", "save", text(&part), "--from", text(&dir)];
            refused(&save, exit::CONFIG, "half rebuilt");
        }
        assert!(done(&restore).contains(text(&old)), "{point:?}");
        assert_eq!([keys_in(&dir), keys_in(&old)], ["1", "2"], "{point:?}");
        assert!(Path::new(&backup).exists() && old.join("FENCED").exists());
        for name in ["replaced-2", "replaced-partial", "FENCED", "RESTORING"] {
            assert!(!dir.join(name).exists(), "{point:?}: {name}");
        }
    }
}

#[test]
fn a_restore_into_a_new_directory_can_be_repeated_as_it_was() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, backup, _) = old_node(temp.path());
    let dir = temp.path().join("new");
    let restore = ["snapshot", "restore", &backup, text(&dir)];
    crash(&restore, ("engine_replace_after", 0));
    done(&restore);
    assert_eq!(keys_in(&dir), "1");

    let inside = node.dir.join("groups/0/snapshots/only.snap");
    fs::copy(&backup, &inside).unwrap();
    let restore = [
        "snapshot",
        "restore",
        text(&inside),
        text(&node.dir),
        "--replace",
    ];
    refused(&restore, exit::USAGE, "that --replace moves");
    assert_eq!(keys_in(&node.dir), "2");
}
