use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};

use super::*;
use crate::raft::fixtures::{new_journal, sync};
use crate::raft::log::chunk::chunks;
use crate::raft::log::journal::Journal as _;
use crate::raft::log::record::Body;
use crate::raft::log::torn::{SECTOR, without_zeros};
use crate::raft::log::{End, FileJournal, scan};
use crate::raft::types::log_id;

fn body(of: u64, len: usize) -> Body {
    Body(Bytes::from(vec![of as u8 | 1; len]))
}

fn add(journal: &mut FileJournal, indexes: std::ops::RangeInclusive<u64>, len: usize) {
    for index in indexes {
        journal.append(log_id(1, index), body(index, len)).unwrap();
    }
    sync(journal);
}

/// The last index, after checking that all entries are intact.
fn last(journal: &FileJournal) -> u64 {
    let mut next = 1;
    journal
        .read(0, u64::MAX, &mut |id, found| {
            assert_eq!((id.index, found.0[0]), (next, next as u8 | 1));
            next += 1;
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    next - 1
}

fn file(dir: &Path) -> PathBuf {
    chunks(dir).unwrap().pop().unwrap().1
}

/// A copy of the files as a killed process would leave them.
fn killed(journal: &FileJournal, dir: &Path) -> (tempfile::TempDir, Vec<u8>) {
    let bytes = fs::read(file(dir)).unwrap();
    assert!(bytes.len() as u64 >= journal.bytes());
    (left(dir, &bytes), bytes)
}

fn left(dir: &Path, bytes: &[u8]) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    fs::write(copy.path().join(file(dir).file_name().unwrap()), bytes).unwrap();
    copy
}

fn length(dir: &Path) -> u64 {
    fs::metadata(file(dir)).unwrap().len()
}

#[test]
fn short_flushes_do_not_change_the_file_length() {
    let (temp, mut journal) = new_journal();
    add(&mut journal, 1..=1, 100);
    let long = length(temp.path());
    assert!(long >= STEP_BYTES_MIN);
    for index in 2..=50 {
        add(&mut journal, index..=index, 100);
    }
    assert_eq!(length(temp.path()), long);
    add(&mut journal, 51..=51, UNMARKED_BYTES_MAX);
    assert_eq!(
        length(temp.path()),
        journal.bytes(),
        "a long flush drops the preallocation"
    );
    add(&mut journal, 52..=52, 100);
    assert_eq!(
        length(temp.path()),
        journal.bytes(),
        "preallocation does not resume at once"
    );
    for index in 53..53 + u64::from(PAUSE_FLUSHES) {
        add(&mut journal, index..=index, 10);
    }
    assert!(length(temp.path()) > journal.bytes());
    let end = journal.bytes();
    drop(journal);
    assert_eq!(length(temp.path()), end);
}

/// How many lengths a file with marks has after `flushes` of this size, and the zeros at its end.
fn growths(flushes: u64, len: usize) -> (usize, u64) {
    let (temp, mut journal) = new_journal();
    journal.mark_flushes().unwrap();
    let mut lengths = Vec::new();
    for index in 1..=flushes {
        add(&mut journal, index..=index, len);
        lengths.push(length(temp.path()));
    }
    lengths.dedup();
    let records = journal.bytes() - chunks(temp.path()).unwrap()[1].0;
    (lengths.len(), length(temp.path()) - records)
}

#[test]
fn flushes_with_marks_rarely_grow_the_file_unless_they_are_very_large() {
    assert!(growths(100, 20_000).0 <= 3);
    assert!(growths(40, 90_000).0 <= 7);
    assert_eq!(growths(10, 1 << 20).1, 0, "a bulk load writes no zeros");
}

#[test]
fn large_flushes_get_zeros_only_on_a_disk_with_slow_syncs() {
    let growths = |sync_us| {
        let file = tempfile::tempfile().unwrap();
        let mut preallocation = Preallocation::new(0, true);
        preallocation.set_sync_time(Duration::from_micros(sync_us));
        let flush = vec![1; 250_000];
        let mut lengths = BTreeSet::new();
        for at in (0..).step_by(flush.len()).take(40) {
            preallocation.write(&file, &flush, at).unwrap();
            lengths.insert(file.metadata().unwrap().len());
        }
        lengths.len()
    };
    assert!(growths(900) <= 7);
    assert!(growths(200) >= 35);
}

#[test]
fn preallocated_zeros_are_reused_after_a_kill() {
    let (temp, mut journal) = new_journal();
    add(&mut journal, 1..=9, 300);
    let (copy, bytes) = killed(&journal, temp.path());
    assert!(bytes.ends_with(&[0; 100_000]));
    let mut again = FileJournal::open(copy.path()).unwrap();
    assert_eq!((last(&again), again.bytes()), (9, journal.bytes()));
    add(&mut again, 10..=12, 300);
    assert_eq!(length(copy.path()), bytes.len() as u64);
    let (copy, _) = killed(&again, copy.path());
    assert_eq!(last(&FileJournal::open(copy.path()).unwrap()), 12);
}

#[test]
fn a_partial_flush_is_truncated_in_any_sector_order() {
    let (temp, mut journal) = new_journal();
    add(&mut journal, 1..=5, 333);
    let (_, before) = killed(&journal, temp.path());
    let from = journal.bytes() as usize / SECTOR;
    add(&mut journal, 6..=20, 333);
    let (_, after) = killed(&journal, temp.path());
    let to = (journal.bytes() as usize).div_ceil(SECTOR);
    let mut random = StdRng::seed_from_u64(7);
    let (mut lasts, mut cut) = ([false; 21], false);
    for _ in 0..300 {
        let mut bytes = before.clone();
        for sector in from..to {
            let range = sector * SECTOR..(sector + 1) * SECTOR;
            if random.next_u64().is_multiple_of(4) {
                continue;
            }
            bytes[range.clone()].copy_from_slice(&after[range]);
        }
        let copy = left(temp.path(), &bytes);
        let found = FileJournal::open(copy.path()).unwrap();
        lasts[last(&found) as usize] = true;
        cut |= chunks(copy.path()).unwrap().len() > 1;
        drop(found);
        // The truncated log opens again.
        FileJournal::open(copy.path()).unwrap();
    }
    assert!(cut && !lasts[..5].contains(&true));
    assert!(lasts[5..].iter().filter(|found| **found).count() > 3);
}

#[test]
fn a_record_torn_within_a_sector_is_truncated() {
    let (temp, mut journal) = new_journal();
    add(&mut journal, 1..=3, 50);
    let (from, to) = (journal.bytes() as usize, {
        add(&mut journal, 4..=4, 50);
        journal.bytes() as usize
    });
    let (_, bytes) = killed(&journal, temp.path());
    let whole = without_zeros(&bytes).len();
    for end in from + 4..whole.min(to) {
        let mut bytes = bytes.clone();
        bytes[end..].fill(0);
        let copy = left(temp.path(), &bytes);
        assert_eq!(last(&FileJournal::open(copy.path()).unwrap()), 3, "{end}");
    }
}

#[test]
fn corruption_of_synced_records_is_not_mistaken_for_a_torn_tail() {
    let (temp, mut journal) = new_journal();
    add(&mut journal, 1..=40, 333);
    let used = journal.bytes() as usize;
    let (_, bytes) = killed(&journal, temp.path());
    // Skip the last byte: flipped to zero, it looks like a torn write.
    for at in (used - 3000..used - 1).step_by(7) {
        let mut bytes = bytes.clone();
        bytes[at] ^= 0x10;
        let copy = left(temp.path(), &bytes);
        assert!(FileJournal::open(copy.path()).is_err(), "{at}");
    }
    // Trailing garbage does not invalidate the records before it.
    let mut foreign = bytes.clone();
    foreign.extend([7; 100]);
    let copy = left(temp.path(), &foreign);
    assert_eq!(last(&FileJournal::open(copy.path()).unwrap()), 40);
    // A lost sector is corruption if more follows it than one flush can hold.
    add(&mut journal, 41..=100, 333);
    let (_, mut bytes) = killed(&journal, temp.path());
    bytes[SECTOR..2 * SECTOR].fill(0);
    let copy = left(temp.path(), &bytes);
    assert!(FileJournal::open(copy.path()).is_err());
}

#[test]
fn a_scan_ignores_trailing_zeros() {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path().join(crate::raft::log::store::CHUNKS);
    fs::create_dir(&folder).unwrap();
    let mut journal = FileJournal::open(&folder).unwrap();
    journal
        .save_vote(crate::raft::types::Vote::new(1, 1))
        .unwrap();
    sync(&mut journal);
    let end = |journal: &FileJournal| {
        assert!(length(&folder) > journal.bytes());
        scan(temp.path(), &mut |_| {}).unwrap().end
    };
    assert_eq!(end(&journal), End::Whole);
    let torn = File::options().write(true).open(file(&folder)).unwrap();
    torn.write_all_at(&[0, 0, 0, 1, 7, 7, 7], journal.bytes())
        .unwrap();
    let found = end(&journal);
    assert!(matches!(found, End::Torn { offset, bytes: 7, .. } if offset == journal.bytes()));
}
