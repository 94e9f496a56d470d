//! Simulated disks, which have latency and lose unsynced data in a crash, and simulated workers.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvd::env::{Random, Wake, Workers, spawn};
use kvd::raft::log::{
    Body, Flushed, Journal, JournalState, MemoryDisk, MemoryJournal, SyncJob, Visit,
};
use kvd::raft::{LogId, Vote};
use kvd::storage::Costs;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::bugs::{Plant, planted};
use crate::engine::RunningWrite;

enum Record {
    Append(LogId, Body),
    Truncate(Option<LogId>),
    Purge(LogId),
    Vote(Vote),
    Commit(LogId),
}

/// When an entry reached one node's log.
pub(crate) struct TracedAppend {
    pub(crate) id: LogId,
    pub(crate) body: Body,
    pub(crate) written_at: Instant,
    pub(crate) synced_at: Option<Instant>,
}

/// The disk of one node's log.
pub(crate) struct LogDisk {
    /// The synced records.
    durable: MemoryJournal,
    /// The number of synced records.
    synced: usize,
    /// The records written since the last sync.
    written: Vec<Record>,
    /// The number of truncations.
    pub(crate) truncations: u64,
    /// The additional time of each sync. A change also applies to a running one.
    pub(crate) delay: Duration,
    /// `None` unless a scenario has asked for it.
    pub(crate) trace: Option<Vec<TracedAppend>>,
}

impl Default for LogDisk {
    fn default() -> Self {
        LogDisk {
            durable: MemoryJournal::open(MemoryDisk::default()),
            synced: 0,
            written: Vec::new(),
            truncations: 0,
            delay: Duration::ZERO,
            trace: None,
        }
    }
}

impl LogDisk {
    /// The log that a restore leaves: a vote, and no entries.
    pub(crate) fn restored(state: &JournalState) -> Self {
        let mut disk = LogDisk::default();
        disk.written.extend(state.vote.map(Record::Vote));
        disk.written.extend(state.purged.map(Record::Purge));
        disk.sync(disk.end());
        disk
    }

    /// The total number of records written.
    fn end(&self) -> usize {
        self.synced + self.written.len()
    }

    /// Marks all records up to number `end` as synced.
    fn sync(&mut self, end: usize) {
        let count = end.saturating_sub(self.synced);
        self.synced += count;
        for record in self.written.drain(..count) {
            let done = match record {
                Record::Append(id, body) => {
                    let mut trace = self.trace.iter_mut().flatten();
                    if let Some(append) = trace.rfind(|append| append.id == id) {
                        append.synced_at.get_or_insert_with(Instant::now);
                    }
                    self.durable.append(id, body)
                }
                Record::Truncate(last) => self.durable.truncate_after(last),
                Record::Purge(upto) => self.durable.purge(upto),
                Record::Vote(vote) => self.durable.save_vote(vote),
                Record::Commit(committed) => self.durable.save_committed(committed),
            };
            done.expect("a write to memory cannot fail");
        }
    }

    /// Whether a truncation has not reached the disk yet.
    fn truncates(&self) -> bool {
        let mut written = self.written.iter();
        written.any(|record| matches!(record, Record::Truncate(_)))
    }

    /// Visits the synced entries, starting at `from`.
    pub(crate) fn entries(&self, from: u64, show: &mut dyn FnMut(LogId, &[u8])) {
        let read = self.durable.read(from, u64::MAX, &mut |id, body| {
            show(id, &body.0);
            ControlFlow::Continue(())
        });
        read.expect("a read from memory cannot fail");
    }

    /// Simulates a power loss: a random prefix of the unsynced records survives.
    pub(crate) fn crash(&mut self, random: &Random) {
        let kept = random.next() as usize % (self.written.len() + 1);
        self.sync(self.synced + kept);
        self.written.clear();
    }
}

/// A log on a simulated disk.
pub(crate) struct SimJournal {
    now: MemoryJournal,
    disk: Arc<Mutex<LogDisk>>,
    random: Random,
}

impl SimJournal {
    pub(crate) fn open(disk: Arc<Mutex<LogDisk>>, random: Random) -> Self {
        let mut now = MemoryJournal::open(MemoryDisk::default());
        {
            let disk = disk.lock().unwrap();
            let state = disk.durable.state();
            if let Some(purged) = state.purged {
                now.purge(purged).expect("a write to memory cannot fail");
            }
            disk.durable
                .read(0, u64::MAX, &mut |id, body| {
                    now.append(id, body.clone())
                        .expect("a write to memory cannot fail");
                    ControlFlow::Continue(())
                })
                .expect("a read from memory cannot fail");
            if let Some(vote) = state.vote {
                now.save_vote(vote).expect("a write to memory cannot fail");
            }
            if let Some(committed) = state.committed {
                now.save_committed(committed)
                    .expect("a write to memory cannot fail");
            }
        }
        SimJournal { now, disk, random }
    }

    fn write(&self, record: Record) {
        self.disk.lock().unwrap().written.push(record);
    }
}

impl Journal for SimJournal {
    fn append(&mut self, id: LogId, body: Body) -> io::Result<()> {
        if let Some(trace) = &mut self.disk.lock().unwrap().trace {
            trace.push(TracedAppend {
                id,
                body: body.clone(),
                written_at: Instant::now(),
                synced_at: None,
            });
        }
        self.write(Record::Append(id, body.clone()));
        self.now.append(id, body)
    }

    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(Record::Truncate(last));
        self.disk.lock().unwrap().truncations += 1;
        self.now.truncate_after(last)
    }

    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.write(Record::Purge(upto));
        self.now.purge(upto)
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        if planted(Plant::EarlyVote) {
            let disk = self.disk.clone();
            spawn(async move {
                sleep(EARLY_TIME).await;
                disk.lock().unwrap().written.push(Record::Vote(vote));
            });
        } else if !planted(Plant::ForgottenVote) {
            self.write(Record::Vote(vote));
        }
        self.now.save_vote(vote)
    }

    fn save_committed(&mut self, committed: LogId) -> io::Result<()> {
        self.write(Record::Commit(committed));
        if planted(Plant::EagerPurge) && self.now.state().purged.is_some() {
            self.write(Record::Purge(committed));
        }
        self.now.save_committed(committed)
    }

    fn flush(&mut self, done: Flushed) -> io::Result<()> {
        let (disk, random) = (self.disk.clone(), self.random.clone());
        let end = disk.lock().unwrap().end();
        spawn(async move {
            let early = planted(Plant::EarlySync)
                || planted(Plant::EarlyTruncation) && disk.lock().unwrap().truncates();
            if early {
                done(Ok(()));
                sleep(EARLY_TIME).await;
                disk.lock().unwrap().sync(end);
                return;
            }
            sleep(latency(&random)).await;
            wait_out(|| disk.lock().unwrap().delay).await;
            disk.lock().unwrap().sync(end);
            done(Ok(()));
        });
        Ok(())
    }

    fn write_out(&mut self, _bytes_max: usize) -> io::Result<Option<SyncJob>> {
        let late = planted(Plant::EarlySync) || planted(Plant::EarlyTruncation);
        // All nodes share one thread, so only a flush can wait.
        let is_delayed = !self.disk.lock().unwrap().delay.is_zero();
        if late || is_delayed || self.random.next().is_multiple_of(4) {
            return Ok(None);
        }
        let disk = self.disk.clone();
        let end = disk.lock().unwrap().end();
        Ok(Some(Box::new(move || {
            disk.lock().unwrap().sync(end);
            Ok(())
        })))
    }

    fn read(&self, from: u64, to: u64, visit: Visit<'_>) -> io::Result<()> {
        self.now.read(from, to, visit)
    }

    fn state(&self) -> JournalState {
        self.now.state()
    }

    fn bytes(&self) -> u64 {
        self.now.bytes()
    }
}

/// How long before its time An injected bug reports something: crashes must meet that moment.
const EARLY_TIME: Duration = Duration::from_millis(700);

/// One job in 200 stalls for at least this long.
pub(crate) const STALL_MIN: Duration = Duration::from_millis(50);

/// The duration of a sync or another worker job.
fn latency(random: &Random) -> Duration {
    let us = match random.next() % 200 {
        0 => STALL_MIN.as_micros() as u64 + random.next() % 300_000,
        1..=19 => 2000 + random.next() % 8000,
        _ => 50 + random.next() % 700,
    };
    Duration::from_micros(us)
}

/// Waits for a delay that may change meanwhile.
async fn wait_out(delay: impl Fn() -> Duration) {
    let began = Instant::now();
    while began.elapsed() < delay() {
        sleep((delay() - began.elapsed()).min(Duration::from_millis(100))).await;
    }
}

/// Workers as tasks.
pub(crate) struct Tasks {
    pub(crate) random: Random,
    /// The delay of each engine job, in milliseconds.
    pub(crate) slow_store_ms: Arc<AtomicU64>,
    /// Where that delay shows as a call to the engine.
    pub(crate) engine_costs: Arc<Costs>,
    /// The delay of each batch of entries that is applied, in milliseconds.
    pub(crate) slow_apply_ms: Arc<AtomicU64>,
    /// An additional delay for every job, such as an entry's scripts.
    pub(crate) job_time: Duration,
}

struct TaskWake(Notify);

impl Wake for TaskWake {
    fn wake(&self) {
        self.0.notify_one();
    }
}

impl Workers for Tasks {
    fn start(&self, name: &'static str, mut run: Box<dyn FnMut() -> bool + Send>) -> Arc<dyn Wake> {
        let wake = Arc::new(TaskWake(Notify::new()));
        let (own, random) = (wake.clone(), self.random.clone());
        let (slow, costs) = match name {
            "kvd-store" => (self.slow_store_ms.clone(), Some(self.engine_costs.clone())),
            "kvd-apply" => (self.slow_apply_ms.clone(), None),
            _ => (Arc::default(), None),
        };
        spawn(async move {
            loop {
                own.0.notified().await;
                sleep(latency(&random)).await;
                if slow.load(Ordering::Relaxed) > 0 {
                    let _write = costs.clone().map(RunningWrite::begin);
                    wait_out(|| Duration::from_millis(slow.load(Ordering::Relaxed))).await;
                }
                if !run() {
                    return;
                }
            }
        });
        wake
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let (random, job_time) = (self.random.clone(), self.job_time);
        spawn(async move {
            sleep(latency(&random) + job_time).await;
            job();
        });
    }
}

/// Empties a node's directory.
pub(crate) fn wipe(dir: &Path) {
    if dir.exists() {
        std::fs::remove_dir_all(dir).expect("the folder can be removed");
    }
}
