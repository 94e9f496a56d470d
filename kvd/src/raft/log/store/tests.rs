use std::sync::atomic::AtomicUsize;
use std::sync::mpsc;

use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::super::journal::{Flushed, MemoryDisk, MemoryJournal, SyncJob, Visit};
use super::*;
use crate::env::spawn;
use crate::raft::codec::Payload;
use crate::raft::fixtures::{entry_of, log_over};
use crate::raft::large::LARGE_ENTRY_BYTES;
use crate::raft::types::{Vote, log_id};

fn entry(term: u64, index: u64) -> Entry {
    entry_of(term, index, vec![index as u8; 1000])
}

fn ignore() -> OnFatal {
    Arc::new(|_| {})
}

fn identity() -> Identity {
    Identity {
        cluster: 7,
        group: 0,
        node: 9,
    }
}

pub(in crate::raft::log) fn open(dir: &Path) -> Result<LogStore, OpenError> {
    LogStore::open(dir, identity(), ignore())
}

async fn fill(log: &mut LogStore, entries: u64) {
    log.save_vote(&Vote::new_committed(1, 9)).await.unwrap();
    for index in 0..entries {
        log.blocking_append([entry(1, index)]).await.unwrap();
    }
}

/// The files of a log with some entries, as a crash would leave them.
async fn files(entries: u64) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    fill(&mut log, entries).await;
    let copy = tempfile::tempdir().unwrap();
    super::super::copy(dir.path(), copy.path()).unwrap();
    copy
}

fn damage(dir: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let chunks = super::super::chunk::chunks(&dir.join(CHUNKS)).unwrap();
    let (_, chunk) = chunks.last().expect("a log has a chunk");
    let mut bytes = std::fs::read(chunk).unwrap();
    change(&mut bytes);
    std::fs::write(chunk, bytes).unwrap();
}

/// Where the payload of an entry begins in a chunk.
fn payload_of(bytes: &[u8], index: u8) -> usize {
    let pattern = [index; 200];
    bytes
        .windows(pattern.len())
        .position(|window| window == pattern)
        .expect("the entry is there")
}

#[tokio::test]
async fn entries_votes_and_purges_survive_a_restart() {
    let dir = files(20).await;
    let mut log = open(dir.path()).unwrap();
    assert_eq!(
        log.read_vote().await.unwrap(),
        Some(Vote::new_committed(1, 9))
    );
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 20);
    log.set_purge_floor(10);
    log.truncate_after(Some(log_id(1, 15))).await.unwrap();
    log.purge(log_id(1, 10)).await.unwrap();
    log.sync().await.unwrap();
    drop(log);
    let mut log = open(dir.path()).unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 10)));
    assert_eq!(state.last_log_id, Some(log_id(1, 15)));
    assert_eq!(
        log.try_get_log_entries(11..).await.unwrap(),
        (11..16).map(|i| entry(1, i)).collect::<Vec<_>>()
    );
}

/// A caller that waited for the close may open the files before the flush's own thread runs on.
#[tokio::test]
async fn a_closed_log_can_be_opened_again_at_once() {
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..100 {
        let log = open(dir.path()).unwrap();
        log.sync().await.unwrap();
        drop(log);
    }
}

#[tokio::test]
async fn an_open_log_cannot_be_opened_again() {
    let dir = tempfile::tempdir().unwrap();
    let _first = open(dir.path()).unwrap();
    assert!(open(dir.path()).is_err());
}

#[tokio::test]
async fn a_log_of_another_cluster_or_node_is_refused() {
    let dir = files(1).await;
    for (cluster, node, reason) in [(8, 9, "cluster is"), (7, 10, "node is")] {
        let other = Identity {
            cluster,
            node,
            ..identity()
        };
        let opened = LogStore::open(dir.path(), other, ignore());
        let error = opened.err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn a_damaged_payload_is_refused() {
    let dir = files(20).await;
    damage(dir.path(), |bytes| {
        let at = payload_of(bytes, 5);
        bytes[at + 3] ^= 1;
    });
    assert!(matches!(open(dir.path()), Err(OpenError::Damaged { .. })));
}

#[tokio::test]
async fn a_damaged_length_is_not_mistaken_for_a_torn_tail() {
    let dir = files(20).await;
    damage(dir.path(), |bytes| {
        // The payload is preceded by its kind, version, checksum and length.
        let length = payload_of(bytes, 5) - 1 - 1 - 4 - 4;
        assert_eq!(bytes[length..length + 4], 1001u32.to_be_bytes());
        bytes[length] ^= 0x01;
    });
    assert!(matches!(open(dir.path()), Err(OpenError::Damaged { .. })));
}

#[tokio::test]
async fn a_torn_tail_is_truncated() {
    for longer in [false, true] {
        let dir = files(20).await;
        damage(dir.path(), |bytes| {
            let last = bytes.iter().rposition(|byte| *byte != 0).unwrap();
            if longer {
                bytes[last - 500..].fill(0);
            } else {
                bytes.truncate(last - 500);
            }
        });
        let mut log = open(dir.path()).unwrap();
        assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 19);
    }
}

#[tokio::test]
async fn an_append_that_leaves_a_gap_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    fill(&mut log, 3).await;
    let error = log
        .blocking_append([entry(1, 4)])
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("entry 4 cannot be appended to a log that ends at 2"),
        "{error}"
    );
}

#[tokio::test]
async fn purging_above_the_floor_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    fill(&mut log, 10).await;
    log.set_purge_floor(4);
    assert!(log.purge(log_id(1, 5)).await.is_err());
    log.purge(log_id(1, 4)).await.unwrap();
}

#[tokio::test]
async fn reads_stop_at_their_budget_but_give_at_least_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    for index in 0..5 {
        let entry = entry_of(1, index, vec![7; 600 * 1024]);
        log.blocking_append([entry]).await.unwrap();
    }
    assert_eq!(log.limited_get_log_entries(0, 5).await.unwrap().len(), 1);
    assert_eq!(log.try_get_log_entries(0..5).await.unwrap().len(), 5);
    let streamed: Vec<_> = futures_util::StreamExt::collect(log.entries_stream(0..5).await).await;
    assert_eq!(streamed.len(), 5);
    assert!(streamed.iter().all(Result::is_ok));
}

/// A memory journal whose flushes and inline syncs the test controls.
#[derive(Default)]
struct Staged {
    inner: MemoryJournal,
    /// Receives the flushes, which then end only when the test completes them.
    held: Option<mpsc::Sender<Flushed>>,
    flushes: Arc<AtomicUsize>,
    /// The result of an inline sync. Without it there are none.
    inline: Option<fn() -> io::Result<()>>,
}

impl Staged {
    fn held() -> (Self, mpsc::Receiver<Flushed>) {
        let (flushes, begun) = mpsc::channel();
        let journal = Staged {
            held: Some(flushes),
            ..Staged::default()
        };
        (journal, begun)
    }

    /// Also returns the count of its flushes.
    fn inline(result: fn() -> io::Result<()>) -> (Self, Arc<AtomicUsize>) {
        let journal = Staged {
            inline: Some(result),
            ..Staged::default()
        };
        let flushes = journal.flushes.clone();
        (journal, flushes)
    }
}

impl Journal for Staged {
    fn append(&mut self, id: LogId, body: Body) -> io::Result<()> {
        self.inner.append(id, body)
    }
    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.inner.truncate_after(last)
    }
    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.inner.purge(upto)
    }
    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        self.inner.save_vote(vote)
    }
    fn save_committed(&mut self, committed: LogId) -> io::Result<()> {
        self.inner.save_committed(committed)
    }
    fn flush(&mut self, done: Flushed) -> io::Result<()> {
        self.flushes.fetch_add(1, Ordering::Relaxed);
        match &self.held {
            Some(held) => held
                .send(done)
                .map_err(|_| io::Error::other("the test has ended")),
            None => self.inner.flush(done),
        }
    }
    fn write_out(&mut self, _bytes_max: usize) -> io::Result<Option<SyncJob>> {
        Ok(self.inline.map(|sync| Box::new(sync) as SyncJob))
    }
    fn read(&self, from: u64, to: u64, visit: Visit<'_>) -> io::Result<()> {
        self.inner.read(from, to, visit)
    }
    fn state(&self) -> JournalState {
        self.inner.state()
    }
    fn bytes(&self) -> u64 {
        self.inner.bytes()
    }
}

pub(crate) fn held() -> (LogStore, mpsc::Receiver<Flushed>) {
    let (journal, begun) = Staged::held();
    (log_over(journal), begun)
}

/// A log, and how often it has reported a failure.
fn watched(journal: Staged) -> (LogStore, Arc<AtomicUsize>) {
    let told = Arc::new(AtomicUsize::new(0));
    let count = told.clone();
    let fatal: OnFatal = Arc::new(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
    });
    (LogStore::over(Box::new(journal), fatal), told)
}

#[tokio::test]
async fn writes_complete_only_after_their_flush() {
    let (log, begun) = held();
    let waits_for_flush = async |write: JoinHandle<io::Result<()>>| {
        tokio::task::yield_now().await;
        let flush = begun.recv().unwrap();
        tokio::task::yield_now().await;
        assert!(!write.is_finished());
        flush(Ok(()));
        write.await.unwrap().unwrap();
    };
    let mut own = log.clone();
    waits_for_flush(spawn(async move { own.save_vote(&Vote::new(1, 9)).await })).await;
    let mut own = log.clone();
    let append = async move { own.blocking_append([entry(1, 0)]).await };
    waits_for_flush(spawn(async { append.await.map_err(io::Error::other) })).await;
    log.wait_flushed(0).await.unwrap();
    let mut own = log.clone();
    waits_for_flush(spawn(async move { own.truncate_after(None).await })).await;
}

#[tokio::test]
async fn appends_during_a_flush_share_the_next_one() {
    let (mut log, begun) = held();
    log.append([entry(1, 0)], IOFlushed::noop()).await.unwrap();
    let first = begun.recv().unwrap();
    for index in 1..50 {
        log.append([entry(1, index)], IOFlushed::noop())
            .await
            .unwrap();
    }
    assert!(begun.try_recv().is_err(), "only one flush is outstanding");
    first(Ok(()));
    let second = begun.recv().unwrap();
    second(Ok(()));
    assert!(
        begun.try_recv().is_err(),
        "one flush covers all that waited"
    );
    log.wait_flushed(49).await.unwrap();
}

#[tokio::test]
async fn a_short_append_can_be_durable_when_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    log.append([entry(1, 0)], IOFlushed::noop()).await.unwrap();
    log.wait_flushed(0).await.unwrap();
    log.sync_in_place(64 << 10);
    for index in 1..10 {
        // Ignore slow syncs caused by other load on the disk.
        log.inner.slow.store(false, Ordering::Relaxed);
        log.append([entry(1, index)], IOFlushed::noop())
            .await
            .unwrap();
        assert_eq!(log.flushed(), index + 1);
    }
    let long = entry_of(1, 10, vec![1; 64 << 10]);
    log.blocking_append([long]).await.unwrap();
    assert_eq!(log.phases().fsync.count(), 11);
    drop(log);
    let mut log = open(dir.path()).unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 11);
}

#[tokio::test]
async fn a_failed_inline_sync_is_fatal() {
    let (journal, flushes) = Staged::inline(|| Err(io::Error::other("no such luck")));
    let (mut log, told) = watched(journal);
    log.sync_in_place(64 << 10);
    assert!(log.blocking_append([entry(1, 0)]).await.is_err());
    assert_eq!(log.flushed(), 0);
    assert!(log.save_vote(&Vote::new(2, 9)).await.is_err());
    assert!(log.wait_flushed(0).await.is_err());
    assert_eq!(told.load(Ordering::Relaxed), 1);
    assert_eq!(flushes.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn inline_sync_is_skipped_after_a_slow_sync() {
    let (journal, flushes) = Staged::inline(|| Ok(()));
    let mut log = log_over(journal);
    log.sync_in_place(64 << 10);
    log.blocking_append([entry(1, 0)]).await.unwrap();
    assert_eq!(flushes.load(Ordering::Relaxed), 0);
    log.inner
        .end(1, Instant::now() - 2 * SYNCED_IN_PLACE_WITHIN);
    log.blocking_append([entry(1, 1)]).await.unwrap();
    assert_eq!(flushes.load(Ordering::Relaxed), 1);
    // That flush was fast, so the next sync is inline again.
    log.blocking_append([entry(1, 2)]).await.unwrap();
    assert_eq!(flushes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn inline_sync_is_skipped_while_the_appender_has_other_work() {
    let (journal, flushes) = Staged::inline(|| Ok(()));
    let mut log = log_over(journal);
    log.sync_in_place(64 << 10);
    log.set_appender_has_other_work(true);
    log.blocking_append([entry(1, 0)]).await.unwrap();
    assert_eq!(flushes.load(Ordering::Relaxed), 1);

    log.set_appender_has_other_work(false);
    // That flush may have been slow on a busy machine.
    log.inner.slow.store(false, Ordering::Relaxed);
    log.blocking_append([entry(1, 1)]).await.unwrap();
    assert_eq!(flushes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_failed_flush_is_fatal() {
    let (journal, begun) = Staged::held();
    let (mut log, told) = watched(journal);
    let mut own = log.clone();
    let append = spawn(async move { own.blocking_append([entry(1, 0)]).await });
    tokio::task::yield_now().await;
    let flush = begun.recv().unwrap();
    let mut own = log.clone();
    let second = spawn(async move { own.blocking_append([entry(1, 1)]).await });
    tokio::task::yield_now().await;
    flush(Err(io::Error::other("no such luck")));
    assert!(append.await.unwrap().is_err());
    assert!(second.await.unwrap().is_err());
    assert!(log.save_vote(&Vote::new(2, 9)).await.is_err());
    assert!(log.wait_flushed(0).await.is_err());
    assert!(
        begun.try_recv().is_err(),
        "nothing is flushed after a failure"
    );
    assert_eq!(told.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_memory_log_keeps_flushed_entries_after_reopening() {
    let disk = MemoryDisk::default();
    let mut log = log_over(MemoryJournal::open(disk.clone()));
    log.blocking_append([entry(1, 0)]).await.unwrap();
    drop(log);
    let mut log = log_over(MemoryJournal::open(disk));
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_tail_that_conflicts_with_a_snapshot_is_truncated_to_the_commit_index() {
    let dir = files(20).await;
    let mut log = open(dir.path()).unwrap();
    log.save_committed(Some(log_id(1, 7))).await.unwrap();
    log.drop_contradicted(log_id(1, 12)).await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last, Some(log_id(1, 19)), "nothing contradicts");
    log.save_vote(&Vote::new_committed(3, 9)).await.unwrap();
    log.drop_contradicted(log_id(3, 12)).await.unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last, Some(log_id(1, 7)));
    log.check_restart(Some(log_id(3, 12)), Some(12), true)
        .unwrap();
}

/// Entries of a megabyte each, so that the log's cache is soon full.
fn large(term: u64, index: u64) -> Entry {
    entry_of(term, index, vec![index as u8; 1 << 20])
}

#[tokio::test]
async fn a_tail_longer_than_the_cache_is_truncated_and_rewritten() {
    let count = (super::super::chunk::CACHE_BYTES >> 20) as u64 + 10;
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    log.save_vote(&Vote::new_committed(1, 9)).await.unwrap();
    for index in 0..count {
        log.blocking_append([large(1, index)]).await.unwrap();
    }
    log.truncate_after(Some(log_id(1, 2))).await.unwrap();
    log.save_vote(&Vote::new_committed(2, 9)).await.unwrap();
    for index in 3..6 {
        log.blocking_append([large(2, index)]).await.unwrap();
    }
    let expected: Vec<Entry> = (0..6)
        .map(|index| large(if index < 3 { 1 } else { 2 }, index))
        .collect();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), expected);
    drop(log);
    let mut log = open(dir.path()).unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), expected);
}

#[tokio::test]
async fn large_entries_keep_their_places_and_are_not_copied_by_the_append() {
    let sizes = [
        9,
        LARGE_ENTRY_BYTES,
        5,
        3 * LARGE_ENTRY_BYTES,
        LARGE_ENTRY_BYTES - 1,
        LARGE_ENTRY_BYTES,
        7,
    ];
    let entries: Vec<Entry> = (0..)
        .zip(sizes)
        .map(|(index, len)| entry_of(1, index, vec![index as u8 + 1; len]))
        .collect();
    let address = |entry: &Entry| match &entry.payload {
        Payload::Normal(proposal) => proposal.bytes.as_ptr(),
        _ => panic!("not a proposal"),
    };
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    log.save_vote(&Vote::new_committed(1, 9)).await.unwrap();
    log.blocking_append(entries[..4].to_vec()).await.unwrap();
    let read = log.limited_get_log_entries(1, 4).await.unwrap();
    assert_eq!(address(&read[0]), address(&entries[1]));
    log.blocking_append(entries[4..].to_vec()).await.unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
    drop(log);
    let mut log = open(dir.path()).unwrap();
    assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries);
}

#[tokio::test]
async fn vote_and_commit_index_survive_a_purge_of_their_chunk() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    let oldest = || {
        let files = std::fs::read_dir(dir.path().join(CHUNKS)).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.ends_with(".wal")).min().unwrap()
    };
    log.save_vote(&Vote::new_committed(7, 9)).await.unwrap();
    log.blocking_append([large(7, 0)]).await.unwrap();
    log.save_committed(Some(log_id(7, 0))).await.unwrap();
    let first = oldest();
    for index in 1..40 {
        log.blocking_append([large(7, index)]).await.unwrap();
    }
    log.set_purge_floor(30);
    log.purge(log_id(7, 30)).await.unwrap();
    log.sync().await.unwrap();
    drop(log);
    assert_ne!(oldest(), first, "the first chunk is gone");
    let mut log = open(dir.path()).unwrap();
    let vote = log.read_vote().await.unwrap();
    assert_eq!(vote, Some(Vote::new_committed(7, 9)));
    assert!(log.read_committed().await.unwrap() >= Some(log_id(7, 0)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(7, 30)));
    assert_eq!(state.last_log_id, Some(log_id(7, 39)));
}
