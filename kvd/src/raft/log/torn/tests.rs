//! Power losses and damage in chunks with flush marks.

use std::fs;
use std::io::Cursor;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rand::{Rng as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use super::SECTOR;
use crate::raft::fixtures::{new_journal, sync};
use crate::raft::log::check::Checked;
use crate::raft::log::chunk::chunks;
use crate::raft::log::flush_mark::FlushMark;
use crate::raft::log::record::{Body, OutlineTypes};
use crate::raft::log::{FileJournal, Journal as _};
use crate::raft::types::log_id;

struct MarkedLog {
    journal: FileJournal,
    dir: TempDir,
}

/// The last file before and after a flush.
struct Flush {
    before: Vec<u8>,
    after: Vec<u8>,
    sectors: Range<usize>,
    /// The last entry before it, and its own.
    acknowledged: u64,
    last: u64,
}

impl MarkedLog {
    fn new() -> Self {
        let (dir, mut journal) = new_journal();
        journal.append(log_id(1, 1), body(1, 10)).unwrap();
        journal.mark_flushes().unwrap();
        sync(&mut journal);
        MarkedLog { journal, dir }
    }

    fn last(&self) -> u64 {
        self.journal.state().last.unwrap().index
    }

    fn file(&self) -> (u64, PathBuf) {
        chunks(self.dir.path()).unwrap().pop().unwrap()
    }

    /// The end of the records in the last file.
    fn end(&self) -> usize {
        (self.journal.bytes() - self.file().0) as usize
    }

    fn flush(&mut self, entries: u64, len: usize) -> Flush {
        let first = self.last() + 1;
        self.flush_bodies((first..first + entries).map(|index| body(index, len)))
    }

    fn flush_bodies(&mut self, bodies: impl IntoIterator<Item = Body>) -> Flush {
        let before = fs::read(self.file().1).unwrap();
        let first_sector = self.end() / SECTOR;
        let acknowledged = self.last();
        for (index, body) in (acknowledged + 1..).zip(bodies) {
            self.journal.append(log_id(1, index), body).unwrap();
        }
        sync(&mut self.journal);
        Flush {
            before,
            after: fs::read(self.file().1).unwrap(),
            sectors: first_sector..self.end().div_ceil(SECTOR),
            acknowledged,
            last: self.last(),
        }
    }

    /// The last entry that a start would keep if the last file held `bytes`, or its refusal.
    fn verdict(&self, bytes: &[u8]) -> Result<u64, String> {
        let mut checked = Checked::new();
        let files = chunks(self.dir.path()).unwrap();
        for (start, path) in &files {
            let is_last = *start == files[files.len() - 1].0;
            let earlier = if is_last { None } else { fs::read(path).ok() };
            let contents = earlier.as_deref().unwrap_or(bytes);
            let len = contents.len() as u64;
            let file = Cursor::new(contents);
            let visit = &mut |_: &_, _, _| Ok(());
            checked
                .file::<OutlineTypes>(path.clone(), *start, file, len, is_last, visit)
                .unwrap();
        }
        checked
            .refusal()
            .map_or(Ok(checked.state.last.unwrap().index), Err)
    }

    /// Opens a copy whose last file holds `bytes`.
    fn restarted_with(&self, bytes: &[u8]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let copy_of = |path: &Path| dir.path().join(path.file_name().unwrap());
        for (_, path) in chunks(self.dir.path()).unwrap() {
            fs::copy(&path, copy_of(&path)).unwrap();
        }
        fs::write(copy_of(&self.file().1), bytes).unwrap();
        let mut journal = FileJournal::open(dir.path()).unwrap();
        assert!(!journal.can_mark_flushes());
        sync(&mut journal);
        let mut next = 1;
        let mut check = |id: crate::raft::LogId, found: &Body| {
            assert_eq!((id.index, found), (next, &body(next, found.0.len())));
            next += 1;
            ControlFlow::Continue(())
        };
        journal.read(0, u64::MAX, &mut check).unwrap();
        assert_eq!(next, journal.state().last.unwrap().index + 1);
        MarkedLog { journal, dir }
    }

    /// Checks every subset of the sectors of a small flush.
    fn survives_any_loss_in_next_flush(&mut self) {
        let flush = self.flush(5, 600);
        assert!((7..=8).contains(&flush.sectors.len()));
        for subset in 0..1 << flush.sectors.len() {
            let bytes = flush.partly(|n| subset >> n & 1 == 1);
            let last = self.verdict(&bytes).unwrap();
            assert!(last >= flush.acknowledged, "{subset:b}");
            assert_eq!(last == flush.last, bytes == flush.after, "{subset:b}");
        }
    }
}

impl Flush {
    /// The file with those sectors of the flush, counted from 0, that have reached the disk.
    fn partly(&self, mut is_written: impl FnMut(usize) -> bool) -> Vec<u8> {
        let mut bytes = self.before.clone();
        bytes.resize(self.after.len(), 0);
        for (n, sector) in self.sectors.clone().enumerate() {
            if is_written(n) {
                let range = sector * SECTOR..bytes.len().min((sector + 1) * SECTOR);
                bytes[range.clone()].copy_from_slice(&self.after[range]);
            }
        }
        bytes
    }
}

fn body(index: u64, len: usize) -> Body {
    Body(Bytes::from(vec![index as u8 | 1; len]))
}

fn without_sector(bytes: &[u8], sector: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[sector * SECTOR..][..SECTOR].fill(0);
    bytes
}

#[test]
fn any_subset_of_a_small_flush_keeps_the_acknowledged_entries() {
    let mut log = MarkedLog::new();
    // It shares a sector with the header.
    log.survives_any_loss_in_next_flush();
    // A sector ends before, within and after the mark.
    for room in [0, 1, 3, 4, 27, 28, 30] {
        let before = log.end();
        log.flush(1, 0);
        let overhead = log.end() - before;
        log.flush(1, 2 * SECTOR - (log.end() + overhead + room) % SECTOR);
        assert_eq!((log.end() + room) % SECTOR, 0);
        log.survives_any_loss_in_next_flush();
    }
}

#[test]
fn seeded_subsets_of_large_flushes_keep_the_acknowledged_entries() {
    let mut log = MarkedLog::new();
    let mut random = StdRng::seed_from_u64(99);
    // The first is within the zeros, and the second grows the file.
    for (entries, len) in [(100, 1000), (3, 100_000), (1, 300_000)] {
        let flush = log.flush(entries, len);
        for round in 0..30 {
            let lost_one_in = [2, 20, 500][round % 3];
            let mut bytes = flush.partly(|_| !random.next_u64().is_multiple_of(lost_one_in));
            if round % 2 == 1 {
                bytes.truncate(flush.before.len());
            }
            let last = log.verdict(&bytes).unwrap();
            assert!(last >= flush.acknowledged);
            if round < 4 {
                assert_eq!(log.restarted_with(&bytes).last(), last);
            }
        }
    }
}

#[test]
fn a_file_that_is_used_again_after_a_power_loss_survives_the_next() {
    let mut log = MarkedLog::new();
    log.flush(2, 100);
    let flush = log.flush(40, 1000);
    // With none or all of the flush, the zeros of the same file are used. A torn one is closed.
    for (bytes, files) in [
        (flush.partly(|_| false), 2),
        (flush.partly(|_| true), 2),
        (flush.partly(|n| n > 0), 3),
        (flush.partly(|n| n != 30), 3),
    ] {
        let mut again = log.restarted_with(&bytes);
        assert_eq!(chunks(again.dir.path()).unwrap().len(), files);
        again.survives_any_loss_in_next_flush();
    }
}

#[test]
fn a_later_flush_proves_that_a_lost_sector_is_damage() {
    for (entries, len) in [(3, 500), (40, 1000)] {
        let mut log = MarkedLog::new();
        let earlier = log.flush(entries, len);
        let later = log.flush(2, 600);
        // The later flush need not be whole.
        let torn = later.partly(|n| n < 3);
        // The first of these sectors has the header, and the last the start of the later flush.
        for sector in earlier.sectors {
            for bytes in [&later.after, &torn] {
                let refusal = log.verdict(&without_sector(bytes, sector)).unwrap_err();
                assert!(!refusal.contains("--drop-tail"), "{refusal}");
            }
        }
    }
}

#[test]
fn a_flipped_bit_is_refused_even_in_the_last_flush() {
    let mut log = MarkedLog::new();
    log.flush(2, 50);
    let end = log.flush(2, 50).after;
    // Without its last bit, the last record looks torn.
    for at in 0..log.end() - 1 {
        let mut bytes = end[..2 * SECTOR].to_vec();
        bytes[at] ^= 0x10;
        assert!(log.verdict(&bytes).is_err(), "{at}");
    }
}

#[test]
fn a_value_cannot_pass_for_a_later_flush() {
    let mut log = MarkedLog::new();
    let mut value = log.flush(3, 400).after[..log.end()].to_vec();
    let start = log.journal.bytes();
    // After a copy of the file comes a mark with the right salt, which names a later offset.
    let header = FlushMark::all_in(&value, log.file().0).next().unwrap();
    let misplaced = FlushMark {
        offset: start + (1 << 20),
        ..header
    };
    value.extend(misplaced.encode());
    // Then guess marks for every offset at which the value could begin.
    for shift in 0..100 {
        let offset = start + shift + value.len() as u64;
        let mark = FlushMark {
            salt: 7,
            offset,
            earlier_bytes: 0,
        };
        value.extend(mark.encode());
    }
    let flush = log.flush_bodies([Body(value.into())]);
    let bytes = flush.partly(|n| n > 0);
    assert_eq!(
        FlushMark::all_in(&bytes, log.file().0).last().unwrap().salt,
        7
    );
    assert_eq!(log.verdict(&bytes), Ok(flush.acknowledged));
}

#[test]
fn a_record_at_the_wrong_place_is_refused() {
    let mut log = MarkedLog::new();
    log.flush(1, 10);
    let start = log.end();
    log.journal.save_committed(log_id(1, 2)).unwrap();
    let mut bytes = log.flush(0, 0).after;
    bytes.copy_within(start..log.end(), log.end());
    assert!(log.verdict(&bytes).unwrap_err().contains("another place"));
}

#[test]
fn the_change_of_format_is_repeated_if_its_header_was_not_synced() {
    let (dir, mut journal) = new_journal();
    journal.append(log_id(1, 1), body(1, 10)).unwrap();
    for kept in [0, 10, 28, 40] {
        journal.mark_flushes().unwrap();
        sync(&mut journal);
        drop(journal);
        let (_, file) = chunks(dir.path()).unwrap().pop().unwrap();
        let mut bytes = fs::read(&file).unwrap();
        bytes[kept..].fill(0);
        fs::write(&file, bytes).unwrap();
        journal = FileJournal::open(dir.path()).unwrap();
        assert!(journal.can_mark_flushes() && !file.exists());
        assert_eq!(journal.state().last, Some(log_id(1, 1)));
    }
}
