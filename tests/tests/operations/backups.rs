//! BGSAVE, scheduled backups, and `kvd snapshot save -`.

use std::fs;
use std::path::{Path, PathBuf};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Node, assert_error, done, free_bytes, kvd, refused, shared, text, until};

fn start(root: &Path, name: &str, flags: &[&str]) -> Node {
    let mut node = Node::new(root, name, "redb").with(flags);
    node.start();
    assert_eq!(node.client().call(&["SET", "k", "v"]), Reply::Ok);
    node
}

/// Runs BGSAVE to its end, and returns the newest backup.
fn bgsave(node: &Node) -> PathBuf {
    assert_eq!(
        node.client().call(&["BGSAVE"]),
        Reply::simple("Background saving started")
    );
    until("the backup ends", || {
        node.info_number("rdb_bgsave_in_progress") == 0
    });
    node.info("backup_last_file").unwrap().into()
}

fn assert_restores(root: &Path, backup: &Path) {
    let mut node = Node::new(root, "restored", "redb");
    done(&["snapshot", "restore", text(backup), text(&node.dir)]);
    node.start();
    assert_eq!(node.client().call(&["GET", "k"]), Reply::bulk("v"));
}

#[test]
fn bgsave_writes_a_backup_that_a_restart_remembers() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = start(temp.path(), "node", &[]);
    assert_eq!(node.info_number("backup_last_success_time"), 0);
    assert!(node.info_number("rdb_changes_since_last_save") > 0);
    let backup = bgsave(&node);
    assert!(backup.starts_with(node.dir.join("backups")));
    let saved = node.info_number("backup_last_success_time");

    node.kill();
    node.set_env("KVD_BACKUP_INTERVAL", Some("1h"));
    node.start();
    assert_restores(temp.path(), &backup);
    assert_eq!(node.client().call(&["LASTSAVE"]), Reply::Int(saved as i64));
    assert_eq!(node.info("backup_last_file").unwrap(), text(&backup));
    assert_eq!(node.info_number("rdb_saves"), 0);
}

#[test]
fn without_redis_files_save_is_refused_and_no_dump_is_written() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let node = start(temp.path(), "node", &[]);
    assert_error(node.client().call(&["SAVE"]), "SAVE is not supported");
    bgsave(&node);
    assert!(!node.dir.join("dump.rdb").exists());
    let name = node.client().call(&["CONFIG", "GET", "dbfilename"]);
    assert_eq!(name, Reply::Array(Vec::new()));
}

#[test]
fn retention_deletes_only_the_nodes_own_backups() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("shared/backups");
    let flags = ["--backup-dir", text(&dir), "--backup-keep=2", "--name=same"];
    let foreign = bgsave(&start(temp.path(), "other", &flags));
    let node = start(temp.path(), "node", &flags);
    let oldest = bgsave(&node);
    let copy = oldest.with_extension("keep.snap");
    fs::copy(&oldest, &copy).unwrap();

    let schedule = |interval| {
        node.client()
            .call(&["CONFIG", "SET", "backup-interval", interval])
    };
    assert_eq!(schedule("100ms"), Reply::Ok);
    until("the schedule runs", || node.info_number("rdb_saves") >= 4);
    assert_eq!(schedule("0"), Reply::Ok);
    until("two backups and two other files are left", || {
        fs::read_dir(&dir).unwrap().count() == 4
    });
    assert!(foreign.exists() && copy.exists() && !oldest.exists());
}

#[test]
fn a_failed_backup_is_reported_and_retried() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("backups");
    fs::write(&dir, "not a directory").unwrap();
    let node = start(
        temp.path(),
        "node",
        &["--backup-dir", text(&dir), "--backup-interval=200ms"],
    );
    until("a backup fails", || node.info_number("backup_failures") > 0);
    assert_eq!(node.info("rdb_last_bgsave_status").unwrap(), "err");
    assert!(node.info("backup_last_error").unwrap().contains(text(&dir)));
    assert_eq!(node.info_number("backup_last_success_time"), 0);
    node.await_log("backup failed");

    fs::remove_file(&dir).unwrap();
    until("a backup succeeds", || node.info_number("rdb_saves") > 0);
    assert_eq!(node.info("rdb_last_bgsave_status").unwrap(), "ok");
}

#[test]
fn a_running_or_stopped_node_is_saved_to_standard_output() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = start(temp.path(), "node", &[]);
    let mut client = node.client();
    assert_eq!(
        client.call(&["SET", "large", &"x".repeat(3 << 20)]),
        Reply::Ok
    );
    assert_eq!(
        client.call(&["CONFIG", "SET", "requirepass", "secret"]),
        Reply::Ok
    );
    let addr = format!("--addr={}", node.addr());
    refused(&["snapshot", "save", "-", &addr], exit::CONFIG, "NOAUTH");
    let running = kvd(&["snapshot", "save", "-", &addr, "--requirepass=secret"]);
    node.terminate();
    let stopped = kvd(&["snapshot", "save", "-", "--from", text(&node.dir)]);
    for output in [running, stopped] {
        assert!(output.status.success() && output.stderr.starts_with(b"saved "));
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("piped.snap");
        fs::write(&file, output.stdout).unwrap();
        assert_restores(temp.path(), &file);
    }
}

#[test]
fn a_backup_does_not_take_the_last_disk_space() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let floor = (free_bytes(temp.path()) / 2 * 3).to_string();
    let mut node = Node::new(temp.path(), "node", "memory").with(&["--min-free-bytes", &floor]);
    node.start();
    bgsave(&node);
    assert!(
        node.info("backup_last_error")
            .unwrap()
            .contains("too little disk space")
    );
}
