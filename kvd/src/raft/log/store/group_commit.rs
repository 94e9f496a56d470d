//! Group commit: one flush runs at a time, and covers every change made before it began.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLockWriteGuard};

use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::{Inner, SYNCED_IN_PLACE_WITHIN, Waiter, Waiting, next_index};
use crate::raft::log::Journal;

impl Inner {
    pub(super) fn check(&self) -> io::Result<()> {
        match self.failed.get() {
            None => Ok(()),
            Some(reason) => Err(io::Error::other(reason.clone())),
        }
    }

    /// Makes a change that the next flush covers, and returns the locked journal.
    pub(super) fn record(
        &self,
        change: impl FnOnce(&mut dyn Journal) -> io::Result<()>,
    ) -> io::Result<RwLockWriteGuard<'_, Box<dyn Journal>>> {
        let mut journal = self.journal.write().expect("no panic while held");
        self.check()?;
        if let Err(error) = change(&mut **journal) {
            drop(journal);
            self.fail(&error, []);
            return Err(error);
        }
        self.summarize(&**journal);
        Ok(journal)
    }

    fn summarize(&self, journal: &dyn Journal) {
        *self.summary.locked() = (journal.state(), journal.bytes());
    }

    pub(super) fn probe(self: &Arc<Self>) {
        let Ok(mut journal) = self.journal.try_write() else {
            return;
        };
        let mut waiting = self.waiting.locked();
        if !waiting.flushing && self.check().is_ok() {
            self.begin(&mut **journal, &mut waiting);
        }
    }

    /// Makes a change and registers `waiter` for the flush that covers it.
    pub(super) fn submit(
        self: &Arc<Self>,
        waiter: Waiter,
        change: impl FnOnce(&mut dyn Journal) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut journal = match self.record(change) {
            Ok(journal) => journal,
            Err(error) => {
                waiter.complete(&Err(error.to_string()));
                return Err(error);
            }
        };
        let mut waiting = self.waiting.locked();
        waiting.waiters.push_back(waiter);
        if waiting.flushing {
            return Ok(());
        }
        let in_place_max = self.in_place_max.load(Ordering::Relaxed);
        if in_place_max == 0
            || self.appender_has_other_work.load(Ordering::Relaxed)
            || self.slow.load(Ordering::Relaxed)
        {
            self.begin(&mut **journal, &mut waiting);
            return Ok(());
        }
        let Some((covered, waiters)) = self.gather(&mut **journal, &mut waiting) else {
            return Ok(());
        };
        let began = Instant::now();
        let job = match journal.write_out(in_place_max) {
            Ok(Some(job)) => job,
            Ok(None) => {
                self.flush(&mut **journal, covered, waiters);
                return Ok(());
            }
            Err(error) => {
                drop(waiting);
                drop(journal);
                self.fail(&error, waiters);
                return Ok(());
            }
        };
        drop(waiting);
        drop(journal);
        let _waiting = self.standing.wait_for_disk();
        let result = match job() {
            Ok(()) => {
                self.end(covered, began);
                Ok(())
            }
            Err(error) => Err(self.fail(&error, [])),
        };
        for waiter in waiters {
            waiter.complete(&result);
        }
        Ok(())
    }

    /// Starts a flush for all waiters.
    pub(super) fn begin(self: &Arc<Self>, journal: &mut dyn Journal, waiting: &mut Waiting) {
        if let Some((covered, waiters)) = self.gather(journal, waiting) {
            self.flush(journal, covered, waiters);
        }
    }

    /// The extent and waiters of a flush that starts now; none if the log has failed.
    fn gather(
        self: &Arc<Self>,
        journal: &mut dyn Journal,
        waiting: &mut Waiting,
    ) -> Option<(u64, VecDeque<Waiter>)> {
        if let Some(committed) = waiting.committed.take()
            && journal.state().last >= Some(committed)
            && let Err(error) = journal.save_committed(committed)
        {
            self.fail(&error, waiting.waiters.drain(..));
            return None;
        }
        let state = journal.state();
        let covered = next_index(state.last.max(state.purged));
        waiting.flushing = true;
        waiting.is_probe = waiting.waiters.is_empty();
        self.summarize(journal);
        self.activity
            .flush_begins(self.metrics.bytes.load(Ordering::Relaxed));
        Some((covered, std::mem::take(&mut waiting.waiters)))
    }

    /// Starts an asynchronous journal flush.
    fn flush(self: &Arc<Self>, journal: &mut dyn Journal, covered: u64, waiters: VecDeque<Waiter>) {
        let (inner, began) = (self.clone(), Instant::now());
        // The waiters are shared so that they can be notified if the flush fails to start.
        let shared = Arc::new(Mutex::new(Some(waiters)));
        let own = shared.clone();
        let begun = journal.flush(Box::new(move |result| {
            let waiters = own.locked().take();
            let waiters = waiters.unwrap_or_default();
            let result = match result {
                Ok(()) => {
                    inner.end(covered, began);
                    Ok(())
                }
                Err(error) => Err(inner.fail(&error, [])),
            };
            // A notified waiter may drop the last other handle and reopen the files. This thread
            // cannot close them itself, so it must drop its handle first.
            drop(inner);
            for waiter in waiters {
                waiter.complete(&result);
            }
        }));
        if let Err(error) = begun {
            let waiters = shared.locked().take();
            self.fail(&error, waiters.unwrap_or_default());
        }
    }

    /// Completes a flush, and starts the next one if there are waiters.
    pub(super) fn end(self: &Arc<Self>, covered: u64, began: Instant) {
        let took = began.elapsed();
        self.activity.flush_ended(took);
        self.slow
            .store(took > SYNCED_IN_PLACE_WITHIN, Ordering::Relaxed);
        // Start the next flush before notifying this one's waiters, to keep the disk busy.
        let mut journal = self.journal.write().expect("no panic while held");
        let mut waiting = self.waiting.locked();
        if !waiting.is_probe {
            self.phases.fsync.note(took);
        }
        // A truncation during the flush may have lowered the last index.
        let state = journal.state();
        let covered = covered.min(next_index(state.last.max(state.purged)));
        self.flushed.send_replace(covered);
        waiting.flushing = false;
        if !waiting.waiters.is_empty() {
            self.begin(&mut **journal, &mut waiting);
        }
    }

    /// Stops the log permanently and returns the error.
    pub(super) fn fail(
        &self,
        error: &io::Error,
        waiters: impl IntoIterator<Item = Waiter>,
    ) -> String {
        let reason = format!("the Raft log could not be written: {error}");
        if self.failed.set(reason.clone()).is_ok() {
            // Report this first: a task that finds Raft stopped would give a different reason.
            (self.on_fatal)(&reason);
        }
        // Wakes the flush waiters, which check `failed` first.
        self.flushed.send_modify(|_| {});
        for waiter in waiters {
            waiter.complete(&Err(reason.clone()));
        }
        let left = match self.waiting.try_lock() {
            Ok(mut waiting) => std::mem::take(&mut waiting.waiters),
            Err(_) => VecDeque::new(),
        };
        for waiter in left {
            waiter.complete(&Err(reason.clone()));
        }
        reason
    }
}
