//! Recovery as an operator does it: in the service's directory, as root, and in a hurry.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvd::exit;
use kvd_tests::{Node, built, done, join, kvd, leave_out, refused, shared, text, until};

use crate::dialogue::Dialogue as _;

/// The user `nobody`, or the one who runs the tests if that is not root.
fn service_user() -> u32 {
    let own = rustix::process::geteuid();
    if own.is_root() { 65_534 } else { own.as_raw() }
}

/// A directory and all below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let below = fs::read_dir(path).into_iter().flatten();
    let below = below.flat_map(|entry| tree(&entry.unwrap().path()));
    below.chain([path.to_owned()]).collect()
}

fn give_to_service(directory: &Path) {
    for path in tree(directory) {
        chown(path, Some(service_user()), None).unwrap();
    }
}

fn last_backup(node: &Node, count: u64) -> String {
    until("the backup is written", || {
        node.info_number("rdb_saves") >= count
    });
    node.info("backup_last_file").unwrap()
}

/// A stopped node that has backed up one key in its own directory, and then lost it.
fn flushed(root: &Path) -> (Node, String) {
    let mut node = Node::new(root, "kvd", "redb");
    node.start();
    node.client()
        .asks("SET k v; BGSAVE", "OK; Background saving started");
    let backup = last_backup(&node, 1);
    node.client().asks("FLUSHALL", "OK");
    assert_eq!(node.terminate(), Some(exit::OK));
    (node, backup)
}

#[test]
fn a_restore_in_place_keeps_the_backups_and_the_old_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, backup) = flushed(temp.path());
    let dir = node.dir.clone();
    let verified = done(&["snapshot", "verify", &backup]);
    assert!(
        verified.contains("\ntime        20") && verified.ends_with("keys        1\n"),
        "{verified}"
    );
    refused(
        &["snapshot", "restore", &backup, text(&dir)],
        exit::IO,
        "it holds a node",
    );
    let said = kvd(&["snapshot", "restore", &backup, text(&dir)]).stderr;
    assert!(String::from_utf8_lossy(&said).contains("add --replace"));
    let not_a_backup = dir.join("NODE");
    assert!(
        !kvd(&[
            "snapshot",
            "restore",
            text(&not_a_backup),
            text(&dir),
            "--replace"
        ])
        .status
        .success()
    );
    assert!(!dir.join("replaced-1").exists());

    fs::write(dir.join("notes.txt"), "").unwrap();
    for folder in ["replaced-1", "replaced-2"] {
        let said = done(&["snapshot", "restore", &backup, text(&dir), "--replace"]);
        assert!(said.contains(folder), "{said}");
        done(&["data", "verify", text(&dir.join(folder))]);
    }
    node.start();
    node.client().asks("GET k", "v");
    assert!(Path::new(&backup).exists());
    refused(
        &["snapshot", "restore", &backup, text(&dir), "--replace"],
        exit::LOCKED,
        "in use",
    );
}

#[test]
fn a_restored_node_takes_the_name_of_its_first_start() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (mut node, backup) = flushed(temp.path());
    done(&["snapshot", "restore", &backup, text(&node.dir), "--replace"]);
    for name in ["a", "later"] {
        node.kill();
        node.set_env("KVD_NAME", Some(name));
        node.start();
        let status = || done(&["status", "--json", "--addr", &node.addr()]);
        until("the member has its name", || {
            status().contains(r#""leader":"a""#)
        });
    }
    node.kill();
    let mut nodes = [node, Node::new(temp.path(), "b", "redb")];
    join(&mut nodes);
    nodes[1].client().asks("LEAVE a; GET k", "OK; v");
}

#[test]
fn offline_tools_keep_the_owner_of_a_directory() {
    let _shared = shared();
    if !rustix::process::geteuid().is_root() {
        leave_out(
            "a directory of another user",
            "the tests do not run as root",
        );
    }
    let temp = tempfile::tempdir().unwrap();
    let (node, backup) = flushed(temp.path());
    let (dir, copy) = (text(&node.dir), temp.path().join("copy"));
    give_to_service(&node.dir);
    // A link must not pass the ownership on.
    let outside = temp.path().join("outside");
    fs::write(&outside, "").unwrap();
    std::os::unix::fs::symlink(&outside, node.dir.join("groups/link")).unwrap();
    let owner = |path: &Path| fs::symlink_metadata(path).unwrap().uid();
    let before = owner(&outside);
    for args in [
        &["recover", "--force-new-cluster", dir][..],
        &["data", "compact", dir],
        &["snapshot", "restore", &backup, &format!("{dir}/new")],
        &[
            "backend",
            "migrate",
            "--from",
            dir,
            "--to",
            text(&copy),
            "--backend",
            "fjall",
        ],
        &["snapshot", "restore", &backup, dir, "--replace"],
    ] {
        done(args);
        let paths = [tree(&node.dir), tree(&copy)].concat();
        let foreign = paths
            .iter()
            .find(|path| path.exists() && !path.is_symlink() && owner(path) != service_user());
        assert_eq!(foreign, None, "{args:?}");
    }
    assert_eq!(owner(&outside), before);
}

#[test]
fn a_file_that_the_node_may_not_read_is_named() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, _) = flushed(temp.path());
    // The user may be unable to reach the build folder.
    let program = temp.path().join("program");
    fs::copy(built().join("kvd"), &program).unwrap();
    give_to_service(temp.path());
    let file = tree(&node.dir.join("groups/0/log")).remove(0);
    fs::set_permissions(&file, Permissions::from_mode(0o000)).unwrap();
    let mut start = Command::new(program);
    start.args([
        "--addr",
        &node.addr(),
        "--raft-addr",
        &node.raft_addr(),
        text(&node.dir),
    ]);
    start.current_dir(temp.path()).uid(service_user());
    // A process that another test spawns may still hold the new file open for writing.
    let mut output = None;
    until("the copy can be executed", || {
        output = start.output().ok();
        output.is_some()
    });
    let output = output.unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        said.contains(text(&file)) && said.contains("chown -R"),
        "{said}"
    );
    assert_eq!(output.status.code(), Some(exit::IO));
}

#[test]
fn log_repair_refuses_to_drop_what_the_engine_has_applied() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (node, _) = flushed(temp.path());
    let dir = text(&node.dir);
    let log = done(&["log", "inspect", dir]);
    let line = log.lines().find(|line| line.contains("FLUSHALL")).unwrap();
    let index = line.split_whitespace().nth(4).unwrap();
    let repair = [
        "log",
        "repair",
        dir,
        "--drop-from",
        index,
        "--accept-data-loss",
    ];
    refused(&repair, exit::CONFIG, "cannot undo them");
    assert!(String::from_utf8_lossy(&kvd(&repair).stderr).contains("kvd snapshot restore"));
    assert_eq!(done(&["log", "inspect", dir]), log);
}

#[test]
fn an_empty_backup_does_not_use_up_the_interval() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = Node::new(temp.path(), "node", "redb").with(&["--backup-interval=24h"]);
    node.start();
    last_backup(&node, 1);
    node.kill();
    node.start();
    node.client().asks("SELECT 3; SET k v", "OK; OK");
    let verified = done(&["snapshot", "verify", &last_backup(&node, 1)]);
    assert!(verified.ends_with("keys        1\n"), "{verified}");
}
