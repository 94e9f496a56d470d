use std::fs;
use std::sync::mpsc;

use bytes::Bytes;
use raft_log::api::raft_log_writer::RaftLogWriter as _;
use raft_log::{ChunkId, RaftLog};

use super::super::chunk::{CACHE_BYTES, chunks};
use super::super::record::Callback;
use super::*;
use crate::raft::fixtures::{new_journal, sync};
use crate::raft::types::log_id;

fn body(of: u64, len: usize) -> Body {
    Body(Bytes::from(vec![of as u8; len]))
}

fn entries(journal: &FileJournal) -> Vec<(LogId, Body)> {
    let mut entries = Vec::new();
    journal
        .read(0, u64::MAX, &mut |id, body| {
            entries.push((id, body.clone()));
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    entries
}

/// Opens the same files with the `raft-log` crate.
fn crates(dir: &Path) -> RaftLog<LogTypes> {
    let mut config = raft_log::Config::new(dir.display());
    config.wal.chunk_max_size = Some(CHUNK_BYTES as usize);
    RaftLog::open(Arc::new(config)).unwrap()
}

fn crates_state(log: &RaftLog<LogTypes>) -> JournalState {
    let state = log.log_state();
    JournalState {
        vote: state.vote().map(|vote| vote.0),
        last: state.last().map(|id| id.0),
        committed: state.committed().map(|id| id.0),
        purged: state.purged().map(|id| id.0),
    }
}

fn crates_entries(log: &RaftLog<LogTypes>) -> Vec<(LogId, Body)> {
    log.read(0, u64::MAX)
        .map(|entry| entry.map(|(id, body)| (id.0, body)).unwrap())
        .collect()
}

/// Writes every kind of record, across several chunks.
fn history(journal: &mut FileJournal) {
    journal.save_vote(Vote::new(1, 7)).unwrap();
    for index in 1..=40 {
        journal
            .append(log_id(1, index), body(index, 1 << 20))
            .unwrap();
        if index % 7 == 0 {
            journal.save_committed(log_id(1, index)).unwrap();
            sync(journal);
        }
    }
    journal.truncate_after(Some(log_id(1, 36))).unwrap();
    journal.save_vote(Vote::new_committed(2, 8)).unwrap();
    for index in 37..=45 {
        journal.append(log_id(2, index), body(index, 100)).unwrap();
    }
    journal.purge(log_id(1, 20)).unwrap();
    sync(journal);
}

#[test]
fn the_raft_log_crate_reads_our_files() {
    let (temp, mut journal) = new_journal();
    history(&mut journal);
    let (state, held) = (journal.state(), entries(&journal));
    assert_eq!(state.purged, Some(log_id(1, 20)));
    assert_eq!(held.len(), 25);
    drop(journal);
    let files = chunks(temp.path()).unwrap();
    assert_eq!(files.len(), 2, "the first chunk is purged: {files:?}");
    let log = crates(temp.path());
    assert_eq!(crates_state(&log), state);
    assert_eq!(crates_entries(&log), held);
    drop(log);
    let journal = FileJournal::open(temp.path()).unwrap();
    assert_eq!(journal.state(), state);
    assert_eq!(entries(&journal), held);
}

#[test]
fn files_of_the_raft_log_crate_can_be_read_and_extended() {
    let temp = tempfile::tempdir().unwrap();
    let mut log = crates(temp.path());
    log.save_vote(StoredVote(Vote::new(1, 7))).unwrap();
    for index in 1..=20 {
        let entry = (Id(log_id(1, index)), body(index, 1 << 20));
        log.append([entry]).unwrap();
    }
    log.commit(Id(log_id(1, 18))).unwrap();
    log.truncate(20).unwrap();
    let (done, wait) = mpsc::channel();
    let done = Callback(Box::new(move |result| done.send(result).unwrap()));
    log.flush(true, Some(done)).unwrap();
    wait.recv().unwrap().unwrap();
    let (state, held) = (crates_state(&log), crates_entries(&log));
    drop(log);

    let mut journal = FileJournal::open(temp.path()).unwrap();
    assert_eq!(journal.state(), state);
    assert_eq!(entries(&journal), held);
    for index in 20..=40 {
        journal
            .append(log_id(2, index), body(index, 1 << 20))
            .unwrap();
    }
    sync(&mut journal);
    let (state, held) = (journal.state(), entries(&journal));
    drop(journal);
    let log = crates(temp.path());
    assert_eq!(crates_state(&log), state);
    assert_eq!(crates_entries(&log), held);
}

#[test]
fn chunks_with_marks_follow_those_without_and_stay_in_use_after_a_start() {
    let (temp, mut journal) = new_journal();
    history(&mut journal);
    journal.mark_flushes().unwrap();
    journal.mark_flushes().unwrap();
    for index in 46..=65 {
        let id = log_id(2, index);
        if index % 10 == 0 {
            let proposal = Proposal::new(body(index, LARGE_ENTRY_BYTES).0);
            journal.append_large(id, proposal).unwrap();
        } else {
            journal.append(id, body(index, 1 << 20)).unwrap();
        }
        if index % 3 != 0 {
            sync(&mut journal);
        }
    }
    let (state, held) = (journal.state(), entries(&journal));
    drop(journal);
    let opened = Opened::open(temp.path()).unwrap();
    let have_marks: Vec<_> = opened.chunks.iter().map(Chunk::has_marks).collect();
    assert_eq!(have_marks, [false, false, true, true]);
    assert_ne!(opened.chunks[2].file.salt, opened.chunks[3].file.salt);
    let journal = FileJournal::open(temp.path()).unwrap();
    assert!(!journal.can_mark_flushes());
    assert_eq!(journal.state(), state);
    assert!(entries(&journal) == held);
}

#[test]
fn entries_evicted_from_the_cache_are_read_from_disk() {
    let (temp, mut journal) = new_journal();
    for index in 1..=100 {
        journal
            .append(log_id(1, index), body(index, 1 << 20))
            .unwrap();
        if index % 5 == 0 {
            sync(&mut journal);
        }
    }
    let in_memory = |journal: &FileJournal| {
        let held = journal.entries.iter().filter(|slot| slot.body.is_some());
        held.map(|slot| slot.len as usize).sum::<usize>()
    };
    assert!(in_memory(&journal) <= CACHE_BYTES);
    assert_eq!(in_memory(&journal), journal.cache.bytes);
    let held = entries(&journal);
    assert_eq!(held.len(), 100);
    for (n, (id, found)) in held.iter().enumerate() {
        assert_eq!(id.index, n as u64 + 1);
        assert_eq!(found, &body(id.index, 1 << 20));
    }
    sync(&mut journal);
    drop(journal);
    let mut journal = FileJournal::open(temp.path()).unwrap();
    assert!(in_memory(&journal) <= CACHE_BYTES);
    assert_eq!(entries(&journal), held);
    journal.truncate_after(Some(log_id(1, 2))).unwrap();
    assert_eq!((journal.cache.entries, journal.cache.bytes), (0, 0));
    assert_eq!(entries(&journal), held[..2]);
}

#[test]
fn write_out_writes_pending_records_within_its_limit() {
    let (temp, mut journal) = new_journal();
    journal.append(log_id(1, 1), body(1, 1000)).unwrap();
    assert!(
        journal.write_out(100).unwrap().is_none(),
        "the record exceeds the limit"
    );
    let job = journal
        .write_out(10_000)
        .unwrap()
        .expect("the record fits the limit");
    job().unwrap();
    let (_, file) = chunks(temp.path()).unwrap().pop().unwrap();
    let written = fs::read(file).unwrap();
    let (records, zeros) = written.split_at(journal.bytes() as usize);
    assert!(records.windows(1000).any(|bytes| bytes == [1; 1000]));
    assert!(zeros.iter().all(|byte| *byte == 0));
}

#[test]
fn flushes_keep_failing_after_the_first_failure() {
    let (_temp, mut journal) = new_journal();
    journal
        .append(log_id(1, 1), body(1, CHUNK_BYTES as usize))
        .unwrap();
    let next = journal.open.file.path.clone();
    fs::create_dir(&next).unwrap();
    assert!(journal.sync_job()().is_err());
    fs::remove_dir(&next).unwrap();
    assert!(journal.sync_job()().is_err());
}

#[test]
fn a_last_chunk_without_a_header_is_removed() {
    let (temp, mut journal) = new_journal();
    journal.append(log_id(1, 1), body(1, 1000)).unwrap();
    sync(&mut journal);
    let end = journal.bytes();
    drop(journal);
    let next = temp.path().join(Config::chunk_file_name(ChunkId(end)));
    for contents in [&[][..], &[0; 100], &[0, 0, 0, 5, 1]] {
        fs::write(&next, contents).unwrap();
        let journal = FileJournal::open(temp.path()).unwrap();
        assert!(!next.exists());
        assert_eq!(entries(&journal).len(), 1);
    }
    fs::write(&next, [7; 100]).unwrap();
    assert!(FileJournal::open(temp.path()).is_err());
}

#[test]
fn records_that_contradict_the_log_are_refused() {
    let (_temp, mut journal) = new_journal();
    journal.save_vote(Vote::new(3, 1)).unwrap();
    for index in 5..=9 {
        journal.append(log_id(2, index), body(index, 10)).unwrap();
    }
    journal.save_committed(log_id(2, 7)).unwrap();
    let before = (journal.state(), journal.bytes());
    assert!(journal.save_vote(Vote::new(2, 1)).is_err());
    assert!(journal.append(log_id(2, 9), body(9, 1)).is_err());
    assert!(journal.append(log_id(2, 11), body(11, 1)).is_err());
    assert!(journal.append(log_id(1, 10), body(10, 1)).is_err());
    assert!(journal.save_committed(log_id(2, 10)).is_err());
    assert!(journal.save_committed(log_id(2, 6)).is_err());
    assert!(journal.truncate_after(Some(log_id(2, 6))).is_err());
    assert!(journal.truncate_after(Some(log_id(1, 8))).is_err());
    assert_eq!((journal.state(), journal.bytes()), before);
    journal.truncate_after(Some(log_id(2, 8))).unwrap();
    assert_eq!(entries(&journal).len(), 4);
}

#[test]
fn only_a_flush_on_the_logs_thread_rotates_the_files() {
    let (temp, mut journal) = new_journal();
    for index in 1..=3 {
        journal
            .append(log_id(1, index), body(index, CHUNK_BYTES as usize))
            .unwrap();
    }
    // This also retires a chunk that has no file yet.
    journal.purge(log_id(1, 2)).unwrap();
    assert_eq!(chunks(temp.path()).unwrap().len(), 1);
    assert!(journal.write_out(usize::MAX).unwrap().is_none());
    assert_eq!(entries(&journal).len(), 1);
    sync(&mut journal);
    let held = entries(&journal);
    drop(journal);
    let journal = FileJournal::open(temp.path()).unwrap();
    assert_eq!(entries(&journal), held);
}

#[test]
fn an_empty_flush_writes_a_zero_that_is_no_torn_record() {
    let (temp, mut journal) = new_journal();
    // Too long for preallocation.
    journal.append(log_id(1, 1), body(1, 1 << 20)).unwrap();
    sync(&mut journal);
    sync(&mut journal);
    assert_eq!(
        fs::metadata(&journal.open.file.path).unwrap().len(),
        journal.bytes() + 1
    );
    let opened = Opened::open(temp.path()).unwrap();
    assert!(!opened.truncated);
    assert_eq!(opened.state, journal.state());
}
