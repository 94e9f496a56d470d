//! A feature's share of the blocking pool, for calls that may hang.
//!
//! A call that has begun cannot be cancelled. Without a limit, every retry and every further client
//! would leave one more thread behind.

use std::cell::RefCell;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kvd_core::lock::Locked as _;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Workers, blocking};

/// When a running job last made progress.
type LastProgress = Mutex<Instant>;

thread_local! {
    /// Of the job that this thread runs.
    static CURRENT: RefCell<Weak<LastProgress>> = const { RefCell::new(Weak::new()) };
}

/// Runs a limited number of blocking jobs at once, and knows whether one is stuck.
pub(crate) struct Lane {
    workers: Arc<dyn Workers>,
    threads: Arc<Semaphore>,
    jobs: Mutex<Vec<Weak<LastProgress>>>,
}

impl Lane {
    pub(crate) fn new(workers: Arc<dyn Workers>, threads_max: usize) -> Self {
        Lane {
            workers,
            threads: Arc::new(Semaphore::new(threads_max)),
            jobs: Mutex::default(),
        }
    }

    /// As [`blocking`]. If the future is dropped while it waits for a thread, the job never runs.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permit = self.threads.clone().acquire_owned().await.ok()?;
        let progress = Arc::new(Mutex::new(Instant::now()));
        {
            let mut jobs = self.jobs.locked();
            jobs.retain(|job| job.strong_count() > 0);
            jobs.push(Arc::downgrade(&progress));
        }
        let watched = move || {
            let _permit = permit;
            CURRENT.set(Arc::downgrade(&progress));
            job()
        };
        blocking(&*self.workers, watched).await
    }

    /// The longest time for which a running job has made no progress.
    pub(crate) fn stalled_for(&self) -> Duration {
        let jobs = self.jobs.locked();
        let running = jobs.iter().filter_map(Weak::upgrade);
        let stalls = running.map(|last| last.locked().elapsed());
        stalls.max().unwrap_or_default()
    }
}

/// A long job calls this after each step, so that it does not count as stuck. It does nothing
/// outside a [`Lane`].
pub(crate) fn note_progress() {
    if let Some(last) = CURRENT.with_borrow(Weak::upgrade) {
        *last.locked() = Instant::now();
    }
}

/// Counts each read as progress.
pub(crate) struct NotingProgress<R>(pub(crate) R);

impl<R: Read> Read for NotingProgress<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|_| note_progress())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;
    use crate::env::Threads;

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_job_keeps_its_place_and_is_stalled_between_its_steps() {
        let (lane, minute) = (Lane::new(Arc::new(Threads), 1), Duration::from_secs(60));
        let ((go, wait), (noted, step)) = (mpsc::channel(), oneshot::channel());
        let job = move || {
            wait.recv().unwrap();
            note_progress();
            noted.send(()).unwrap();
            wait.recv().unwrap();
        };
        assert_eq!(lane.run(job).now_or_never(), None);
        let (ran, runs) = mpsc::channel();
        assert_eq!(lane.run(move || ran.send(())).now_or_never(), None);
        assert!(runs.recv().is_err());
        tokio::time::advance(minute).await;
        assert_eq!(lane.stalled_for(), minute);
        go.send(()).unwrap();
        step.await.unwrap();
        assert_eq!(lane.stalled_for(), Duration::ZERO);
        go.send(()).unwrap();
        assert_eq!(lane.run(|| 7).await, Some(7));
    }
}
