//! The workers of a program, each on a thread, and the queue that they empty.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{pause, until};

use super::pipeline::push_command;
use super::program::{Habit, Program, Workers};
use super::shape::Queue;
use super::traffic::{Connection, Traffic};
use crate::dialogue::shown;

/// The jobs that busy workers have at the start.
const BACKLOG_JOBS: usize = 30;

const BUSY_JOB_TIME: Duration = Duration::from_millis(3);

pub(super) struct WorkerPool {
    queue: Queue,
    /// Each worker's client id, and its thread, which returns its jobs or what went wrong.
    threads: Vec<(String, JoinHandle<Result<Vec<String>, String>>)>,
    shared: Arc<SharedState>,
}

#[derive(Default)]
struct SharedState {
    /// Pops and acknowledgements, counted before they are sent.
    writes: AtomicU64,
    is_stopping: AtomicBool,
}

/// The jobs that are queued before a program begins.
pub(super) fn backlog(program: &Program) -> Vec<String> {
    let Workers { count, habit, .. } = program.workers;
    let has_backlog = count > 0 && habit == Habit::Busy;
    let jobs = if has_backlog { BACKLOG_JOBS } else { 0 };
    (0..jobs).map(|n| format!("old{n}")).collect()
}

impl WorkerPool {
    /// Creates the queue, and returns when the workers are as their habit says.
    pub(super) fn start(program: &Program, traffic: &Traffic, admin: &mut Connection) -> Self {
        let queue = program.shape.queue;
        let workers = program.workers;
        if queue == Queue::Stream {
            admin.run("XGROUP CREATE q workers 0 MKSTREAM");
        }
        for (score, job) in backlog(program).iter().enumerate() {
            admin.run(&push_command(queue, job, &score.to_string()));
        }
        let shared = Arc::new(SharedState::default());
        let start = |number| {
            let mut connection = traffic.connect();
            let id = shown(&connection.run("CLIENT ID"));
            let worker = Worker {
                number,
                queue,
                workers,
                connection,
                shared: shared.clone(),
            };
            (id, thread::spawn(move || worker.work()))
        };
        let threads = (0..workers.count).map(start).collect();
        if workers.habit != Habit::Busy {
            until("the workers are blocked", || {
                admin.info("clients", "blocked_clients") == Some(workers.count as u64)
            });
        }
        WorkerPool {
            queue,
            threads,
            shared,
        }
    }

    /// How many writes the workers have begun.
    pub(super) fn writes(&self) -> u64 {
        self.shared.writes.load(Ordering::SeqCst)
    }

    /// Waits until the workers have taken all that they will. Returns the jobs of each, in their order.
    pub(super) fn finish(self, admin: &mut Connection) -> Vec<Vec<String>> {
        let have_ended = || self.threads.iter().all(|(_, thread)| thread.is_finished());
        until("the workers get the queued jobs", || {
            have_ended() || queued_jobs(self.queue, admin).is_empty()
        });
        self.shared.is_stopping.store(true, Ordering::SeqCst);
        until("the workers end", || {
            for (id, thread) in &self.threads {
                if !thread.is_finished() {
                    admin.run(&format!("CLIENT UNBLOCK {id}"));
                }
            }
            have_ended()
        });
        let threads = self.threads.into_iter();
        let results = threads.map(|(_, thread)| thread.join().expect("the reply has its form"));
        results
            .map(|jobs| jobs.expect("a worker succeeds"))
            .collect()
    }
}

/// The jobs that no worker has got yet, the oldest first.
pub(super) fn queued_jobs(queue: Queue, admin: &mut Connection) -> Vec<String> {
    match queue {
        Queue::List => {
            let jobs = admin.run("LRANGE q 0 -1");
            items(&jobs).iter().rev().map(shown).collect()
        }
        Queue::SortedSet => {
            let jobs = admin.run("ZRANGE q 0 -1");
            items(&jobs).iter().map(shown).collect()
        }
        Queue::Stream => {
            let last = group_field(admin, "last-delivered-id");
            let entries = admin.run(&format!("XRANGE q ({last} +"));
            items(&entries).iter().map(last_text).collect()
        }
    }
}

/// How many jobs a worker has got, and not acknowledged.
pub(super) fn unacknowledged_jobs(queue: Queue, admin: &mut Connection) -> String {
    if queue == Queue::Stream {
        group_field(admin, "pending")
    } else {
        shown(&admin.run("LLEN taken"))
    }
}

fn group_field(admin: &mut Connection, name: &str) -> String {
    let groups = admin.run("XINFO GROUPS q");
    let mut fields = items(&items(&groups)[0]).chunks(2);
    let field = fields.find(|field| shown(&field[0]) == name);
    shown(&field.expect(name)[1])
}

pub(super) fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        other => panic!("no array: {other:?}"),
    }
}

/// The last string in nested arrays.
pub(super) fn last_text(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => last_text(items.last().expect("the array has an item")),
        other => shown(other),
    }
}

struct Worker {
    number: usize,
    queue: Queue,
    workers: Workers,
    connection: Connection,
    shared: Arc<SharedState>,
}

impl Worker {
    fn work(mut self) -> Result<Vec<String>, String> {
        let mut jobs = Vec::new();
        while !self.shared.is_stopping.load(Ordering::SeqCst) {
            let Some(job) = self.take_job()? else {
                if self.shared.is_stopping.load(Ordering::SeqCst) {
                    break;
                }
                return Err("a pop without a timeout got a null reply".to_owned());
            };
            jobs.push(job);
            match self.workers.habit {
                Habit::Idle => {}
                Habit::Busy => pause("the job takes a moment", BUSY_JOB_TIME),
                Habit::OneJob => break,
            }
        }
        Ok(jobs)
    }

    /// `None` if the worker was unblocked.
    fn take_job(&mut self) -> Result<Option<String>, String> {
        let acknowledges = self.workers.acknowledge;
        let pop = match self.queue {
            Queue::List if acknowledges => "BLMOVE q taken RIGHT LEFT 0".to_owned(),
            Queue::List => "BRPOP q 0".to_owned(),
            Queue::SortedSet => "BZPOPMIN q 0".to_owned(),
            Queue::Stream => format!(
                "XREADGROUP GROUP workers {} COUNT 1 BLOCK 0 {}STREAMS q >",
                self.number,
                if acknowledges { "" } else { "NOACK " }
            ),
        };
        let reply = self.write(&pop)?;
        if matches!(reply, Reply::Null | Reply::NullArray) {
            return Ok(None);
        }
        if self.queue == Queue::SortedSet {
            return Ok(Some(shown(&items(&reply)[1])));
        }
        let job = last_text(&reply);
        if acknowledges {
            let acknowledgement = if self.queue == Queue::Stream {
                let entries = &items(&items(&reply)[0])[1];
                let id = shown(&items(&items(entries)[0])[0]);
                format!("XACK q workers {id}")
            } else {
                format!("LREM taken 1 {job}")
            };
            if self.write(&acknowledgement)? != Reply::Int(1) {
                return Err(format!("{acknowledgement} does not find its job"));
            }
        }
        Ok(Some(job))
    }

    fn write(&mut self, line: &str) -> Result<Reply, String> {
        self.shared.writes.fetch_add(1, Ordering::SeqCst);
        self.connection.try_run(line)
    }
}
