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

/// Nearly every sync writes the file anew.
#[test]
fn keeps_the_contract_with_short_files() {
    kvd_plugin_api::testkit::check::<Files>(&[("slack", "0")]);
}

#[test]
fn keeps_its_promises_when_it_is_killed() {
    let this = "keeps_its_promises_when_it_is_killed";
    kvd_plugin_api::testkit::crash::check::<Files>(this, 5, &[]);
}

#[test]
fn keeps_its_promises_when_it_is_killed_with_short_files() {
    let this = "keeps_its_promises_when_it_is_killed_with_short_files";
    kvd_plugin_api::testkit::crash::check::<Files>(this, 5, &[("slack", "0")]);
}

#[test]
fn lost_power_takes_nothing_that_was_synced() {
    let this = "lost_power_takes_nothing_that_was_synced";
    kvd_plugin_api::testkit::crash::check_power::<Files>(this, 5, &[]);
}

#[test]
fn lost_power_takes_nothing_that_was_synced_with_short_files() {
    let this = "lost_power_takes_nothing_that_was_synced_with_short_files";
    kvd_plugin_api::testkit::crash::check_power::<Files>(this, 5, &[("slack", "0")]);
}

/// The file that is current.
fn current(dir: &Path) -> PathBuf {
    let is_current = |path: &PathBuf| path.to_string_lossy().contains("gen-");
    let mut entries = { fs::read_dir(dir).unwrap() }.map(|entry| entry.unwrap().path());
    entries.find(is_current).unwrap()
}

/// A directory whose file was synced after its second write, and has a third one; with what was
/// synced of it, and all of it.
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
fn damage_before_the_last_sync_is_refused_and_nothing_is_cut_off() {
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
fn a_torn_end_behind_the_last_sync_is_cut_off() {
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

/// Its records have one mark, so nothing of it may be missing.
#[test]
fn damage_in_a_file_that_was_written_anew_is_refused() {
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
