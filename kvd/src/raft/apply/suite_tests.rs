//! openraft's storage test suite on kvd's state machine, and cases that the suite does not cover.

use std::path::Path;
use std::sync::Arc;

use kvd_core::resp::Reply;
use kvd_core::storage::{Engine, MemoryEngine, Memtable, Store};
use openraft::StorageError;
use openraft::storage::{RaftLogStorage as _, RaftStateMachine as _};
use openraft::testing::log::{StoreBuilder, Suite};

use super::entries::executor::Executor;
use super::position::Position;
use super::state_machine::{Observer, StateMachine, recover};
use crate::env::{Env, Random, SystemClock, Tcp, Threads, Watched as _};
use crate::raft::fixtures::log_over;
use crate::raft::log::{Journal as _, LogStore, MemoryDisk, MemoryJournal, held};
use crate::raft::snapshot::SnapshotDir;
use crate::raft::snapshot::spool::{SnapshotData, Spool};
use crate::raft::types::{TypeConfig, log_id};

pub(super) struct Unseen;

impl Observer for Unseen {
    fn applied(&self, _origin: u64, _sequence: u64, _index: u64, _replies: &[Reply]) {}

    fn stopped(&self, _code: i32, reason: &str) {
        panic!("the state machine stopped: {reason}");
    }
}

fn log() -> LogStore {
    let log = log_over(MemoryJournal::default());
    log.set_purge_floor(u64::MAX);
    log
}

/// A log that reports every index as flushed. The suite applies entries that it never appended, and
/// the state machine waits for its log before it applies.
pub(super) fn log_of_everything() -> LogStore {
    let mut journal = MemoryJournal::open(MemoryDisk::default());
    journal.purge(log_id(0, u64::MAX - 1)).unwrap();
    log_over(journal)
}

/// A state machine over an empty memory engine, with its files in `dir`.
pub(in crate::raft) fn machine(log: LogStore, dir: &Path) -> StateMachine {
    machine_over(Arc::new(MemoryEngine::new()), log, dir, Arc::new(Unseen))
}

/// A state machine over an engine, with its files in `dir`.
pub(super) fn machine_over(
    engine: Arc<dyn Engine>,
    log: LogStore,
    dir: &Path,
    observer: Arc<dyn Observer>,
) -> StateMachine {
    let store = Arc::new(Store::new(engine));
    let files = SnapshotDir::open(dir).unwrap();
    recover(&store, &files).unwrap();
    let executor = Executor::new(store).unwrap();
    machine_of(executor, log, dir, observer)
}

/// A state machine that resumes from an executor's position.
pub(super) fn machine_of(
    executor: Executor,
    log: LogStore,
    dir: &Path,
    observer: Arc<dyn Observer>,
) -> StateMachine {
    let env = Env {
        net: Arc::new(Tcp),
        workers: Arc::new(Threads),
        clock: Arc::new(SystemClock),
        random: Random::from_seed(1),
    };
    let dir = Arc::new(SnapshotDir::open(dir).unwrap());
    let store = executor.store().clone();
    let mark = store.engine().mark().unwrap();
    let durable = Position::from_mark(&mark).unwrap();
    let durable = durable.log_id.is_some().then_some(durable);
    StateMachine::start(&env, store, log, dir, durable, executor, observer)
}

struct OverMemoryEngine;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, tempfile::TempDir> for OverMemoryEngine {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let temp = tempfile::tempdir().unwrap();
        let machine = machine(log_of_everything(), temp.path());
        Ok((temp, log(), machine))
    }
}

/// A snapshot file that ends at this entry.
fn snapshot_at(files: &SnapshotDir, term: u64, index: u64) -> Spool {
    let source = Store::new(Arc::new(MemoryEngine::new()));
    let position = Position {
        log_id: Some(log_id(term, index)),
        ..Position::default()
    };
    source.write(Memtable::new(), &position.to_mark()).unwrap();
    let (_, spool) = files.spool_out(source.read().unwrap()).unwrap();
    files.take_in(spool).unwrap()
}

#[tokio::test]
async fn openrafts_suite_passes_on_the_state_machine() {
    Suite::test_all(OverMemoryEngine).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_file_stays_until_its_purge_is_synced() {
    let temp = tempfile::tempdir().unwrap();
    let (mut log, flushes) = held();
    let mut machine = machine(log.clone(), temp.path());
    let files = SnapshotDir::open(temp.path()).unwrap();
    let spool = snapshot_at(&files, 1, 5);
    machine
        .install_snapshot(&Default::default(), SnapshotData::Spool(spool))
        .await
        .unwrap();
    log.purge(log_id(1, 5)).await.unwrap();

    let retired = crate::env::spawn(async move { machine.retire_spools().await });
    tokio::task::yield_now().await;
    assert_eq!(files.complete().unwrap().len(), 1);
    while !retired.is_finished() {
        if let Ok(flush) = flushes.try_recv() {
            flush(Ok(()));
        }
        tokio::task::yield_now().await;
    }
    retired.await.unwrap().unwrap();
    assert_eq!(files.complete().unwrap(), []);
}

#[tokio::test]
async fn a_snapshot_older_than_the_state_is_ignored() {
    let temp = tempfile::tempdir().unwrap();
    let mut machine = machine(log(), temp.path());
    let files = SnapshotDir::open(temp.path()).unwrap();
    for (offered, stands) in [(5, 5), (9, 9), (7, 9), (9, 9), (12, 12)] {
        let spool = SnapshotData::Spool(snapshot_at(&files, 1, offered));
        let installed = machine.install_snapshot(&Default::default(), spool).await;
        installed.unwrap();
        assert_eq!(machine.position().index(), stands, "{offered} was offered");
        assert_eq!(machine.store().mark().unwrap().index, stands);
        assert_eq!(machine.progress().current().index, stands);
    }
}

/// Raft stops permanently if it expects a snapshot and gets none.
#[tokio::test]
async fn a_snapshot_covers_every_purgeable_entry() {
    let temp = tempfile::tempdir().unwrap();
    let mut machine = machine(log(), temp.path());
    let files = SnapshotDir::open(temp.path()).unwrap();
    assert!(machine.get_current_snapshot().await.unwrap().is_none());
    for index in [5, 9] {
        let spool = SnapshotData::Spool(snapshot_at(&files, 1, index));
        let installed = machine.install_snapshot(&Default::default(), spool).await;
        installed.unwrap();
        let durable = machine.make_durable().await.unwrap();
        assert_eq!(durable.index(), index);
        let snapshot = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, index)));
    }
}
