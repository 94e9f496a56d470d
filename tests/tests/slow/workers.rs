//! Workers that block again after each job, as those of a job queue do.

use std::thread::JoinHandle;

use kvd::resp::Reply;
use kvd_tests::{Node, until, words};

use crate::dialogue::shown;

pub(super) const LIST_WORKER: &str = "BRPOP q 0";
pub(super) const STREAM_WORKER: &str = "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS x >";

/// The job that ends a worker.
const STOP: &str = "stop";

pub(super) struct Workers {
    command: &'static str,
    threads: Vec<JoinHandle<Vec<String>>>,
}

impl Workers {
    /// Returns when all are blocked.
    pub(super) fn start(node: &Node, command: &'static str, count: u64) -> Self {
        let before = node.info_number("blocked_clients");
        let worker = |_| {
            let mut client = node.client();
            std::thread::spawn(move || {
                let jobs = std::iter::repeat_with(|| job_of(&client.call(&words(command))));
                jobs.take_while(|job| job != STOP).collect()
            })
        };
        let threads = (0..count).map(worker).collect();
        until("the workers are blocked", || {
            node.info_number("blocked_clients") == before + count
        });
        Workers { command, threads }
    }

    /// Lets them empty their queue, and returns the jobs that they have got, sorted.
    pub(super) fn finish(self, node: &Node) -> Vec<String> {
        let push = match self.command {
            LIST_WORKER => format!("LPUSH q {STOP}"),
            STREAM_WORKER => format!("XADD x * f {STOP}"),
            other => panic!("no queue is known for {other}"),
        };
        let mut client = node.client();
        for _ in &self.threads {
            assert!(!client.run(&push).is_error());
        }
        let mut jobs = Vec::new();
        for thread in self.threads {
            jobs.extend(thread.join().unwrap());
        }
        jobs.sort();
        jobs
    }

    /// Makes them one group with workers that have the same command.
    pub(super) fn and(mut self, others: Workers) -> Self {
        self.threads.extend(others.threads);
        self
    }
}

/// The last word of a reply.
fn job_of(reply: &Reply) -> String {
    assert!(!reply.is_error(), "{reply:?}");
    let text = shown(reply);
    let last = text.trim_end_matches(']').rsplit(' ').next().unwrap();
    last.to_owned()
}

/// The names of `count` jobs, sorted.
pub(super) fn jobs(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("job{n:04}")).collect()
}
