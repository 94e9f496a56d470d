//! Tests of applying entries while the engine stalls or fails.

use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::Duration;

use futures_util::{FutureExt as _, stream};
use kvd_core::keyspace::View;
use kvd_core::resp::Reply;
use kvd_core::storage::test_engine::TestEngine;
use kvd_core::storage::{Budget, Caps, Engine, Error, ErrorKind, MemoryEngine, Store};
use kvd_plugin_api::tuning::{CONCURRENT_READS, MERGE_DEBT};
use openraft::RaftSnapshotBuilder as _;
use openraft::storage::{EntryResponder, RaftStateMachine as _};
use tempfile::TempDir;

use super::backlog::{Backlog, BacklogLimit, ReplayWork};
use super::engine_speed::EngineSpeed;
use super::replay::replay;
use crate::env::{Threads, Watched as _};
use crate::exit_code;
use crate::raft::apply::entries::executor::Executor;
use crate::raft::apply::state_machine::{Observer, StateMachine};
use crate::raft::apply::suite_tests::{Unseen, log_of_everything, machine_of, machine_over};
use crate::raft::fixtures::{group, log_over, stamp, stamped};
use crate::raft::log::{Body, Journal as _, LogStore, MemoryDisk, MemoryJournal};
use crate::raft::types::{Entry, TypeConfig, log_id};

/// The limit on unflushed bytes in the tests that set one. A checkpoint is due at half of it.
const UNFLUSHED_MAX: usize = 32 << 20;

const BUDGET: Budget = Budget {
    total: 48 << 20,
    cache: usize::MAX,
    unflushed: UNFLUSHED_MAX,
};

/// Blocks the engine's writes until it is opened.
#[derive(Default)]
struct Barrier {
    /// How many writes have arrived, and whether they may proceed.
    state: Mutex<(usize, bool)>,
    changed: Condvar,
}

impl Barrier {
    fn pass(&self) {
        let mut state = self.state.lock().unwrap();
        state.0 += 1;
        self.changed.notify_all();
        while !state.1 {
            state = self.changed.wait(state).unwrap();
        }
    }

    fn wait_for_one(&self) {
        let mut state = self.state.lock().unwrap();
        while state.0 == 0 {
            state = self.changed.wait(state).unwrap();
        }
    }

    fn open(&self) {
        self.state.lock().unwrap().1 = true;
        self.changed.notify_all();
    }
}

/// Records the backlog at each applied command batch, and why applying stopped.
#[derive(Default)]
struct Watching {
    store: OnceLock<Arc<Store>>,
    waiting: Mutex<Vec<usize>>,
    stopped: Mutex<Vec<(i32, String)>>,
}

impl Observer for Watching {
    fn applied(&self, _origin: u64, _sequence: u64, _index: u64, _replies: &[Reply]) {
        if let Some(store) = self.store.get() {
            self.waiting.lock().unwrap().push(store.waiting().bytes);
        }
    }

    fn stopped(&self, code: i32, reason: &str) {
        let mut stopped = self.stopped.lock().unwrap();
        stopped.push((code, reason.to_owned()));
    }
}

fn engine_behind(barrier: &Arc<Barrier>) -> Arc<TestEngine> {
    let barrier = barrier.clone();
    let caps = Caps::DURABLE.with(Caps::VIEW);
    Arc::new(TestEngine::new(caps, move |memory, batch, mark| {
        barrier.pass();
        memory.write(batch, mark)
    }))
}

fn set(index: u64, key: &str, value: &str) -> Entry {
    let mut group = group(&["SET", key, value]);
    group.origin = 1;
    stamped(index, stamp(1, 1_700_000_000_000 + index), &[group])
}

/// A state machine whose files last as long as the folder.
fn machine(engine: Arc<dyn Engine>, observer: Arc<dyn Observer>) -> (TempDir, StateMachine) {
    let temp = tempfile::tempdir().unwrap();
    let machine = machine_over(engine, log_of_everything(), temp.path(), observer);
    (temp, machine)
}

/// Applies an entry, and waits for its replies.
async fn apply(machine: &mut StateMachine, entry: Entry) {
    let item: EntryResponder<TypeConfig> = (entry, None);
    machine.apply(stream::iter([Ok(item)])).await.unwrap();
}

fn get(store: &Store, key: &str) -> Option<String> {
    let view = store.read().unwrap();
    let value = View::new(&view, 0, 0).unwrap().get_string(key.as_bytes());
    value
        .unwrap()
        .map(|value| String::from_utf8(value.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_engine_delays_no_reply() {
    let barrier = Arc::new(Barrier::default());
    let engine = engine_behind(&barrier);
    let (_temp, mut machine) = machine(engine.clone(), Arc::new(Unseen));
    apply(&mut machine, set(1, "a", "1")).await;
    let storing = machine.clone();
    let storing = crate::env::spawn(async move { storing.store_all().await });
    tokio::task::block_in_place(|| barrier.wait_for_one());
    // The engine is now blocked in a write.
    for index in 2..=100 {
        apply(&mut machine, set(index, "a", &index.to_string())).await;
        assert_eq!(get(machine.store(), "a"), Some(index.to_string()));
    }
    assert_eq!(machine.progress().current().index, 100);
    assert_eq!(machine.store().mark().unwrap().index, 100);
    assert!(engine.memory.is_empty());
    barrier.open();
    storing.await.unwrap();
    // The engine never sees a key's intermediate values. Its mark records the position.
    assert_eq!(machine.make_durable().await.unwrap().index(), 100);
    assert_eq!(machine.durable().unwrap().index(), 100);
    machine.close().await.unwrap();
    assert_eq!(barrier.state.lock().unwrap().0, 2);
    assert_eq!(get(&Store::new(engine), "a").as_deref(), Some("100"));
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_blocks_at_the_unflushed_limit_until_a_flush_ends() {
    let barrier = Arc::new(Barrier::default());
    let observer = Arc::new(Watching::default());
    let (_temp, mut machine) = machine(engine_behind(&barrier), observer.clone());
    drop(observer.store.set(machine.store().clone()));
    machine.store().set_budget(BUDGET);
    let value = "x".repeat(1_000_000);
    let mut index = 0;
    while machine.store().waiting().bytes < UNFLUSHED_MAX {
        index += 1;
        apply(&mut machine, set(index, &format!("key:{index}"), &value)).await;
    }
    assert!(machine.store().waiting().bytes < UNFLUSHED_MAX + (2 << 20));
    let watched = machine.clone();
    let mut applying = Box::pin(apply(&mut machine, set(index + 1, "last", "1")));
    // Without an upkeep, the hard stop itself asks for the checkpoint.
    assert!((&mut applying).now_or_never().is_none());
    tokio::task::block_in_place(|| barrier.wait_for_one());
    for _ in 0..1000 {
        assert!((&mut applying).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    // The stall is reported while it lasts.
    let before = watched.flusher().stalled().total;
    assert!(watched.flusher().is_checkpointing());
    assert!(watched.flusher().stalled().total > before);
    assert_eq!(
        watched.flusher().stalled().limit,
        Some(BacklogLimit::Memory)
    );
    barrier.open();
    applying.await;
    // It stops growing once it has ended.
    let at_the_end = watched.flusher().stalled().total;
    tokio::task::yield_now().await;
    assert_eq!(watched.flusher().stalled().total, at_the_end);
    let seen = observer.waiting.lock().unwrap().clone();
    assert_eq!(seen.len() as u64, index + 1);
    assert!(seen[seen.len() - 1] < UNFLUSHED_MAX);
    machine.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_flush_stops_the_node_once() {
    let observer = Arc::new(Watching::default());
    let engine = TestEngine::new(Caps::DURABLE.with(Caps::VIEW), |_, _, _| {
        Err(Error::new(ErrorKind::Io, "the disk is gone"))
    });
    let (_temp, mut machine) = machine(Arc::new(engine), observer.clone());
    apply(&mut machine, set(1, "a", "1")).await;
    assert!(machine.make_durable().await.is_err());
    let item: EntryResponder<TypeConfig> = (set(2, "a", "2"), None);
    assert!(machine.apply(stream::iter([Ok(item)])).await.is_err());
    assert_eq!(machine.store().mark().unwrap().index, 1);
    let stopped = observer.stopped.lock().unwrap();
    assert_eq!(stopped.len(), 1);
    let (code, reason) = &stopped[0];
    assert_eq!(*code, exit_code::IO);
    assert!(reason.contains("the disk is gone"), "{stopped:?}");
}

/// After a crash between apply and flush, the engine is unchanged, and applying the entries again
/// gives the same contents.
#[test]
fn unflushed_entries_are_applied_again_after_a_crash() {
    let memory = Arc::new(MemoryEngine::new());
    let entries: Vec<Entry> = (1..=9)
        .map(|index| set(index, &format!("key:{}", index % 4), &index.to_string()))
        .collect();
    let mut digests = Vec::new();
    for stored in [2, 5, 9] {
        let store = Arc::new(Store::new(memory.clone()));
        let mut executor = Executor::new(store.clone()).unwrap();
        let behind = executor.position().index() as usize;
        executor.apply(entries[behind..stored].iter()).unwrap();
        store.sync().unwrap();
        executor.apply(entries[stored..].iter()).unwrap();
        let view = store.read().unwrap();
        assert_eq!(view.mark().index, 9);
        digests.push(View::new(&view, 0, 0).unwrap().digest().unwrap());
        drop((view, executor, store));
        memory.crash();
        assert_eq!(memory.mark().unwrap().index, stored as u64);
    }
    digests.dedup();
    assert_eq!(digests.len(), 1);
}

/// A log of `count` committed SETs of a million bytes, and one more that is not committed.
fn log_of_large_sets(count: u64) -> LogStore {
    let value = "x".repeat(1_000_000);
    let mut journal = MemoryJournal::open(MemoryDisk::default());
    for index in 0..=count {
        let entry = set(index, &format!("key:{index}"), &value);
        let body = Body::of(&entry.payload);
        journal.append(entry.log_id, body).unwrap();
    }
    journal.save_committed(log_id(1, count - 1)).unwrap();
    log_over(journal)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_within_the_budget_does_not_wait_for_the_engine() {
    let temp = tempfile::tempdir().unwrap();
    let barrier = Arc::new(Barrier::default());
    let engine = engine_behind(&barrier);
    let (count, log) = (24, log_of_large_sets(24));
    let store = Arc::new(Store::new(engine.clone()));
    store.set_budget(BUDGET);
    let mut executor = Executor::new(store.clone()).unwrap();
    assert_eq!(replay(&log, &mut executor, &Threads).await.unwrap(), count);
    assert_eq!(replay(&log, &mut executor, &Threads).await.unwrap(), 0);
    assert_eq!(store.mark().unwrap().index, count - 1);
    let mut machine = machine_of(executor, log, temp.path(), Arc::new(Unseen));
    assert!(machine.flusher().backlog().due_share >= 1.0);
    apply(&mut machine, set(count, "last", "1")).await;
    assert_eq!(get(machine.store(), "last").as_deref(), Some("1"));
    let first = get(machine.store(), "key:0").map(|value| value.len());
    assert_eq!(first, Some(1_000_000));
    assert!(engine.memory.is_empty());
    barrier.open();
    assert_eq!(machine.make_durable().await.unwrap().index(), count);
    machine.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_beyond_the_budget_makes_checkpoints() {
    let largest = Arc::new(Mutex::new(0));
    let seen = largest.clone();
    let caps = Caps::DURABLE.with(Caps::VIEW);
    let engine = Arc::new(TestEngine::new(caps, move |memory, batch, mark| {
        let mut largest = seen.lock().unwrap();
        *largest = batch.len().max(*largest);
        memory.write(batch, mark)
    }));
    let store = Arc::new(Store::new(engine.clone()));
    store.set_budget(Budget {
        unflushed: 8 << 20,
        ..BUDGET
    });
    let mut executor = Executor::new(store.clone()).unwrap();
    let log = log_of_large_sets(40);
    assert_eq!(replay(&log, &mut executor, &Threads).await.unwrap(), 40);
    assert!(store.waiting().bytes < 8 << 20);
    // Eight values, the key count and the state.
    assert!((1..=10).contains(&*largest.lock().unwrap()));
    engine.memory.crash();
    assert!(engine.mark().unwrap().index >= 31);
}

#[tokio::test]
async fn apply_after_close_is_ignored() {
    let engine = Arc::new(MemoryEngine::new());
    let (_temp, mut machine) = machine(engine, Arc::new(Unseen));
    apply(&mut machine, set(1, "a", "1")).await;
    machine.close().await.unwrap();
    apply(&mut machine, set(2, "a", "2")).await;
    assert_eq!(machine.position().index(), 1);
}

fn work_of(time_ms: u64) -> ReplayWork {
    ReplayWork {
        entries: 1,
        log_bytes: 0,
        apply_time: Duration::from_millis(time_ms),
    }
}

fn backlog_after(replayed_ms: u64) -> Backlog {
    let store = Arc::new(Store::new(Arc::new(MemoryEngine::new())));
    Backlog::new(store, work_of(replayed_ms))
}

#[test]
fn the_recovery_target_decides_when_a_checkpoint_is_due() {
    let backlog = backlog_after(0);
    backlog.add(work_of(4000));
    assert!((0.75..0.8).contains(&backlog.status().due_share));
    assert_eq!(backlog.gauges().pressure(), 0.0);
    backlog.set_target(Duration::from_secs(6));
    assert!(backlog.status().due_share > 1.0 && backlog.gauges().reached_limit().is_none());
    // Work that arrives during the checkpoint stops at the target, and is left after it.
    let covered = backlog.flush_begins();
    backlog.add(work_of(2000));
    backlog.set_flushed(covered, 0);
    let reached = backlog.gauges().reached_limit();
    assert_eq!(reached, Some(BacklogLimit::RecoveryTarget));
    backlog.set_synced();
    assert_eq!(backlog.replay_time(), Some(Duration::from_secs(2)));
    assert!(backlog.status().due_share < 1.0);
}

#[test]
fn an_engines_merge_debt_delays_writes_in_proportion_and_never_stops_them() {
    let engine = Arc::new(TestEngine::new(Caps::DURABLE, MemoryEngine::write));
    let set = |name, value| engine.properties.lock().unwrap().insert(name, value);
    let delay_at = |debt| {
        set(MERGE_DEBT, "none");
        let backlog = Backlog::new(Arc::new(Store::new(engine.clone())), work_of(0));
        for _ in 0..2 {
            backlog.add(work_of(5));
        }
        set(MERGE_DEBT, debt);
        backlog.update_merge_debt();
        for _ in 0..3 {
            backlog.add(work_of(5));
        }
        let gauges = backlog.gauges();
        assert_eq!(gauges.reached_limit(), None);
        let debt = gauges.largest_debt(&EngineSpeed::default(), tokio::time::Instant::now());
        debt.map(|debt| debt.delay())
    };
    assert_eq!(delay_at("2 1000000000"), None, "its property might wait");
    set(CONCURRENT_READS, "yes");
    assert_eq!(delay_at("none"), None);
    assert_eq!(delay_at("12 1000000000"), None);
    let delays = [
        "6 100000000",
        "6 1000000000",
        "2 1000000000",
        "0 18446744073709551615",
    ]
    .map(|debt| delay_at(debt).unwrap());
    assert!(delays.is_sorted_by(|a, b| a < b), "{delays:?}");
    assert!(delays[0] < Duration::from_millis(1), "{delays:?}");
}

#[test]
fn a_long_replay_leaves_headroom_for_writes() {
    let backlog = backlog_after(20_000);
    backlog.add(work_of(500));
    assert!(backlog.status().due_share > 1.0 && backlog.gauges().reached_limit().is_none());
    backlog.add(work_of(500));
    assert!(backlog.gauges().reached_limit().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_few_large_values_make_the_node_busy() {
    let backlog = backlog_after(0);
    for (log_bytes, is_busy) in [(1000, false), (400_000, true)] {
        for _ in 0..100 {
            tokio::time::advance(Duration::from_millis(100)).await;
            backlog.add(ReplayWork {
                log_bytes,
                ..work_of(1)
            });
        }
        let quiet_for = backlog.status().busy_at.elapsed();
        assert_eq!(quiet_for < Duration::from_secs(1), is_busy);
    }
}

/// Otherwise a volatile engine would need a second file of the whole state.
#[tokio::test]
async fn build_snapshot_reuses_the_snapshot_made_for_a_purge() {
    let volatile = Arc::new(MemoryEngine::with_caps(Caps::VIEW));
    let (_temp, mut machine) = machine(volatile, Arc::new(Unseen));
    apply(&mut machine, set(1, "a", "1")).await;
    assert_eq!(machine.make_durable().await.unwrap().index(), 1);
    apply(&mut machine, set(2, "a", "2")).await;
    for index in [1, 2] {
        let snapshot = machine.build_snapshot().await.unwrap();
        assert_eq!(snapshot.meta.last_log_id.map(|id| id.index), Some(index));
    }
}
