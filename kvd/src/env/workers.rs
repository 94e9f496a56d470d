//! Worker threads and their job queues, for work that blocks.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};

use kvd_core::lock::Locked as _;
use kvd_core::storage::ReadThreads;
use tokio::sync::oneshot;

use super::disk_share::{self, BackgroundWork};
use super::{Wake, Workers};

/// Jobs for one worker, in the order they were submitted.
pub struct Queue<J> {
    jobs: Mutex<VecDeque<J>>,
}

impl<J> Default for Queue<J> {
    fn default() -> Self {
        Queue {
            jobs: Mutex::new(VecDeque::new()),
        }
    }
}

impl<J> Queue<J> {
    /// Adds a job at the end.
    pub fn push(&self, job: J) {
        self.jobs.locked().push_back(job);
    }

    fn is_empty(&self) -> bool {
        self.jobs.locked().is_empty()
    }

    /// Takes all queued jobs.
    pub fn take_all(&self) -> VecDeque<J> {
        std::mem::take(&mut *self.jobs.locked())
    }
}

/// A worker with its queue.
pub struct Worker<J> {
    queue: Arc<Queue<J>>,
    handle: Arc<Mutex<Handle<J>>>,
    wake: Arc<dyn Wake>,
}

/// Processes the queued jobs, and returns whether the worker continues.
type Handle<J> = Box<dyn FnMut(VecDeque<J>) -> bool + Send>;

impl<J> Clone for Worker<J> {
    fn clone(&self) -> Self {
        Worker {
            queue: self.queue.clone(),
            handle: self.handle.clone(),
            wake: self.wake.clone(),
        }
    }
}

impl<J: Send + 'static> Worker<J> {
    /// Starts a worker. `handle` processes all queued jobs and returns whether to continue.
    pub fn start(
        workers: &dyn Workers,
        name: &'static str,
        handle: impl FnMut(VecDeque<J>) -> bool + Send + 'static,
    ) -> Self {
        let queue = Arc::new(Queue::default());
        let handle: Arc<Mutex<Handle<J>>> = Arc::new(Mutex::new(Box::new(handle)));
        let (jobs, own) = (queue.clone(), handle.clone());
        let run = move || {
            let mut handle = own.locked();
            let goes_on = handle(jobs.take_all());
            if !goes_on {
                *handle = Box::new(|_| false);
            }
            goes_on
        };
        let wake = workers.start(name, Box::new(run));
        Worker {
            queue,
            handle,
            wake,
        }
    }

    /// Drops the queued jobs.
    pub fn clear(&self) {
        drop(self.queue.take_all());
    }

    /// Queues a job. Never blocks.
    pub fn submit(&self, job: J) {
        self.queue.push(job);
        self.wake.wake();
    }

    /// Queues a job, and waits for what it sends; `None` if the job is dropped before that.
    pub(crate) async fn ask<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> J) -> Option<T> {
        let (done, wait) = oneshot::channel();
        self.submit(job(done));
        wait.await.ok()
    }

    /// Runs a short job inline if the worker is idle, which saves a wake-up. Otherwise submits it.
    pub fn run(&self, job: J) {
        let Ok(mut handle) = self.handle.try_lock() else {
            return self.submit(job);
        };
        if !self.queue.is_empty() {
            drop(handle);
            return self.submit(job);
        }
        if !handle(VecDeque::from([job])) {
            *handle = Box::new(|_| false);
            drop(handle);
            // Let the worker thread see the replaced handler and exit.
            self.wake.wake();
        }
    }
}

/// Workers on operating system threads.
pub struct Threads;

struct ThreadWake {
    pending: Mutex<bool>,
    signal: Condvar,
}

impl Wake for ThreadWake {
    fn wake(&self) {
        let mut pending = self.pending.locked();
        if !*pending {
            *pending = true;
            self.signal.notify_one();
        }
    }
}

impl Workers for Threads {
    fn start(&self, name: &'static str, mut run: Box<dyn FnMut() -> bool + Send>) -> Arc<dyn Wake> {
        let wake = Arc::new(ThreadWake {
            pending: Mutex::new(false),
            signal: Condvar::new(),
        });
        let own = wake.clone();
        #[expect(
            clippy::disallowed_methods,
            reason = "the one place where threads are started"
        )]
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || {
                loop {
                    let mut pending = own.pending.locked();
                    while !*pending {
                        pending = own.signal.wait(pending).expect("no panic while held");
                    }
                    *pending = false;
                    drop(pending);
                    if !run() {
                        return;
                    }
                }
            })
            .unwrap_or_else(|error| panic!("cannot start a thread: {error}"));
        wake
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the one place where jobs that block run"
    )]
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(job);
    }
}

/// Real threads for the reads of a slow engine. They borrow from their caller, so none is kept.
#[doc(hidden)]
#[expect(clippy::disallowed_methods, reason = "the real environment")]
pub const READ_THREADS: ReadThreads = ReadThreads {
    stopwatch: super::stopwatch,
    each: |count, read| {
        let work = BackgroundWork::current();
        std::thread::scope(|scope| {
            for n in 0..count {
                let thread = std::thread::Builder::new().name("kvd-ahead".to_owned());
                drop(thread.spawn_scoped(scope, move || BackgroundWork::inherit(work, || read(n))));
            }
        });
    },
    beside: |other, own| {
        let work = BackgroundWork::current();
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("kvd-probe".to_owned());
            drop(thread.spawn_scoped(scope, move || BackgroundWork::inherit(work, other)));
            own();
        });
    },
    sleep: std::thread::sleep,
    read_pacer: disk_share::read_pacer,
};

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_job_runs_inline_only_when_the_queue_is_empty() {
        let (told, jobs) = mpsc::channel();
        let (go, wait) = mpsc::channel::<()>();
        let worker = Worker::start(&Threads, "test", move |jobs| {
            for job in jobs {
                let name = std::thread::current().name().map(str::to_owned);
                told.send((job, name.as_deref() == Some("test"))).unwrap();
                if job == 2 {
                    wait.recv().unwrap();
                }
                if job == 5 {
                    return false;
                }
            }
            true
        });
        worker.run(1);
        assert_eq!(jobs.recv().unwrap(), (1, false));
        worker.submit(2);
        assert_eq!(jobs.recv().unwrap(), (2, true));
        worker.run(3);
        worker.run(4);
        go.send(()).unwrap();
        assert_eq!(jobs.recv().unwrap(), (3, true));
        assert_eq!(jobs.recv().unwrap(), (4, true));
        worker.submit(5);
        assert_eq!(jobs.recv().unwrap(), (5, true));
        worker.run(6);
        worker.submit(7);
        assert!(jobs.recv().is_err(), "nothing runs after the end");
    }
}
