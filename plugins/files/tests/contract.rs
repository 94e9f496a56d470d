//! The conformance suite, and recovery after kills and power losses.

use std::fs;
use std::path::{Path, PathBuf};

use kvd_files::Files;
use kvd_plugin_api::testkit::fixture;
use kvd_plugin_api::testkit::history::mark;
use kvd_plugin_api::{Backend as _, ErrorKind, Op};
use tempfile::TempDir;

#[test]
fn keeps_the_contract() {
    kvd_plugin_api::testkit::check::<Files>(&[]);
}

/// Nearly every sync rewrites the file.
#[test]
fn keeps_the_contract_with_short_files() {
    kvd_plugin_api::testkit::check::<Files>(&[("slack", "0")]);
}

#[test]
fn recovers_after_a_kill() {
    let this = "recovers_after_a_kill";
    kvd_plugin_api::testkit::crash::check::<Files>(this, 5, &[]);
}

#[test]
fn recovers_after_a_kill_with_short_files() {
    let this = "recovers_after_a_kill_with_short_files";
    kvd_plugin_api::testkit::crash::check::<Files>(this, 5, &[("slack", "0")]);
}

#[test]
fn power_loss_keeps_synced_writes() {
    let this = "power_loss_keeps_synced_writes";
    kvd_plugin_api::testkit::crash::check_power::<Files>(this, 5, &[]);
}

#[test]
fn power_loss_keeps_synced_writes_with_short_files() {
    let this = "power_loss_keeps_synced_writes_with_short_files";
    kvd_plugin_api::testkit::crash::check_power::<Files>(this, 5, &[("slack", "0")]);
}

/// The path of the current generation's file.
fn current(dir: &Path) -> PathBuf {
    let is_current = |path: &PathBuf| path.to_string_lossy().contains("gen-");
    let mut entries = { fs::read_dir(dir).unwrap() }.map(|entry| entry.unwrap().path());
    entries.find(is_current).unwrap()
}

/// A directory with two synced writes and an unsynced third, the file's contents at the sync, and
/// its final contents.
fn synced_in_part() -> (TempDir, Vec<u8>, Vec<u8>) {
    let dir = tempfile::tempdir().unwrap();
    let files: Files = fixture::open(dir.path(), &[]).unwrap();
    let put = |index| files.write(&[Op::Put(b"key", b"value")], &mark(index));
    put(1).unwrap();
    put(2).unwrap();
    files.sync().unwrap();
    let synced = fs::read(current(dir.path())).unwrap();
    put(3).unwrap();
    let whole = fs::read(current(dir.path())).unwrap();
    assert!(whole.starts_with(&synced) && whole.len() > synced.len());
    (dir, synced, whole)
}

#[test]
fn damage_before_the_last_sync_is_refused_without_truncation() {
    let (dir, synced, whole) = synced_in_part();
    for at in 0..synced.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &whole[..at]] {
            fs::write(current(dir.path()), damaged).unwrap();
            let error = fixture::open::<Files>(dir.path(), &[]).err().unwrap();
            assert_eq!(error.kind(), ErrorKind::Corruption, "byte {at}: {error}");
            let left = fs::read(current(dir.path())).unwrap();
            assert!(left == damaged, "byte {at}");
        }
    }
}

#[test]
fn torn_tail_after_the_last_sync_is_truncated() {
    let (dir, synced, whole) = synced_in_part();
    for at in synced.len()..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        for torn in [&flipped[..], &whole[..at]] {
            fs::write(current(dir.path()), torn).unwrap();
            let files: Files = fixture::open(dir.path(), &[]).unwrap();
            assert_eq!(files.mark().unwrap(), mark(2), "byte {at}");
            let left = fs::read(current(dir.path())).unwrap();
            assert!(left == synced, "byte {at}");
        }
    }
}

/// All its records have the same mark, so none may be dropped.
#[test]
fn damage_in_a_rewritten_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let files: Files = fixture::open(dir.path(), &[]).unwrap();
    let value = vec![b'x'; 100_000];
    for n in 0..50_u64 {
        let put = Op::Put(&n.to_be_bytes(), &value);
        files.write(&[put], &mark(n + 1)).unwrap();
    }
    files.compact().unwrap();
    drop(files);
    let file = current(dir.path());
    let mut bytes = fs::read(&file).unwrap();
    bytes[3_000_000] ^= 1;
    fs::write(&file, bytes).unwrap();
    let error = fixture::open::<Files>(dir.path(), &[]).err().unwrap();
    assert_eq!(error.kind(), ErrorKind::Corruption, "{error}");
}
