//! Mixed pipelines, whose steps append their ids to a shared list, read it, and publish.
//!
//! The final list is the order in which the steps were applied, so every reply can be checked
//! against it. Transactions and scripts also push a job, for which workers wait.
//!
//! A driver has two connections to one node, of which one subscribes to a new channel. It sends a
//! pipeline on the other in one piece, and reads the replies and then the messages.

mod check;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

use kvd::resp::Reply;

use self::step::{DONE, JOBS, Kind, Outcome, Step, WIDE};
use super::exchange::{Command, command};
use crate::{history, request};

/// The clients that a driver runs.
pub const CLIENTS: usize = 5;

/// This many of the clients only wait for jobs.
const WORKERS: usize = 2;

/// A list is used for this many ids, so that its reads stay small.
const IDS_PER_LIST: u64 = 100;

const STEPS_MAX: u64 = 8;

/// A pipeline, and what its client has seen of it.
#[derive(Debug)]
pub struct Pipeline {
    list: String,
    /// The last one is a PUBLISH, whose message shows that no other is under way.
    steps: Vec<Step>,
    began: u64,
    ended: u64,
    replies: Vec<Reply>,
    messages: Vec<u64>,
}

impl Pipeline {
    /// All its requests.
    pub fn bytes(&self) -> Vec<u8> {
        self.commands()
            .flat_map(|command| request(command))
            .collect()
    }

    /// Whether a request is still without its reply.
    pub fn awaits_reply(&self) -> bool {
        self.replies.len() < self.commands().count()
    }

    /// Records the next reply.
    pub fn add_reply(&mut self, reply: Reply) {
        self.replies.push(reply);
    }

    /// Whether the last message was published, and has not arrived yet.
    pub fn awaits_message(&self) -> bool {
        let is_published = !self.awaits_reply() && self.replies.last() == Some(&Reply::Int(1));
        is_published && !self.is_complete()
    }

    /// Records the subscriber's next message.
    pub fn add_message(&mut self, message: &Reply) {
        let id = step::ids(message).pop();
        self.messages
            .push(id.unwrap_or_else(|| panic!("{message:?} is no message")));
    }

    /// Whether all replies and messages have arrived, so that the connections can be used again.
    pub fn is_complete(&self) -> bool {
        self.messages.last() == self.steps.last().map(|step| &step.id)
    }

    fn commands(&self) -> impl Iterator<Item = &Command> {
        self.steps.iter().flat_map(|step| &step.commands)
    }

    /// Each step with the outcome that the reply to its last command gives.
    fn outcomes(&self) -> impl Iterator<Item = (&Step, Outcome<'_>)> {
        self.steps.iter().scan(0, |sent, step| {
            *sent += step.commands.len();
            Some((step, step.outcome(self.replies.get(*sent - 1))))
        })
    }
}

/// The history of all pipelines in a run.
#[derive(Default)]
pub struct Pipelines {
    /// The source of times and of ids.
    clock: u64,
    history: Vec<Pipeline>,
    lists: BTreeSet<String>,
    overlapped: usize,
}

impl Pipelines {
    /// The command that must succeed before the first pipeline.
    pub fn setup() -> Vec<String> {
        command(&format!("SADD {WIDE} {}", "x".repeat(step::WIDE_BYTES)))
    }

    /// A channel for a new pair of connections.
    pub fn new_channel(&mut self) -> String {
        format!("pipeline:channel{}", self.tick())
    }

    /// Picks the pipeline that a client is about to send.
    pub fn begin(
        &mut self,
        client: usize,
        channel: &str,
        mut random: impl FnMut() -> u64,
    ) -> Pipeline {
        if client < WORKERS {
            return self.begin_with(channel, &[Kind::TakeJob]);
        }
        let kinds: Vec<_> = (0..=random() % STEPS_MAX)
            .map(|_| Kind::pick(random()))
            .collect();
        self.begin_with(channel, &kinds)
    }

    fn begin_with(&mut self, channel: &str, kinds: &[Kind]) -> Pipeline {
        let began = self.tick();
        let list = format!("pipeline:list{}", began / IDS_PER_LIST);
        let kinds = kinds.iter().chain([&Kind::Publish]);
        let steps = kinds.map(|kind| Step::new(*kind, self.tick(), &list, channel));
        Pipeline {
            steps: steps.collect(),
            list,
            began,
            ended: u64::MAX,
            replies: Vec::new(),
            messages: Vec::new(),
        }
    }

    /// Records a pipeline. Steps without a reply have an unknown outcome.
    pub fn end(&mut self, mut pipeline: Pipeline) {
        pipeline.ended = self.tick();
        self.lists.insert(pipeline.list.clone());
        self.history.push(pipeline);
    }

    /// A client's pause between two pipelines. Workers are quicker, so that they mostly wait.
    pub fn pause(client: usize, chance: u64) -> Duration {
        let ms_max = if client < WORKERS { 20 } else { 120 };
        Duration::from_millis(chance % ms_max)
    }

    /// Records a node's `INFO raft`. Drivers ask all the time, since a restart resets its counters.
    pub fn add_info(&mut self, info: &Reply) {
        let text = history::text(info).unwrap_or_default();
        let count = text
            .lines()
            .find_map(|line| line.strip_prefix("raft_entries_overlapped:")?.parse().ok());
        self.overlapped = self.overlapped.max(count.unwrap_or(0));
    }

    /// The most entries that one process has appended while another entry was uncommitted.
    pub fn overlapped(&self) -> usize {
        self.overlapped
    }

    /// The commands that read all lists at one point. They end with an EXEC.
    pub fn final_reads(&self) -> Vec<Vec<String>> {
        let mut reads = vec![command("MULTI")];
        reads.extend(
            self.keys()
                .map(|key| command(&format!("LRANGE {key} 0 -1"))),
        );
        reads.push(command("EXEC"));
        reads
    }

    /// Checks the history against the results of the [final reads](Self::final_reads). Returns how
    /// often each behaviour under test occurred.
    ///
    /// # Errors
    ///
    /// A reply or a message contradicts the lists.
    pub fn check(&self, results: &[Reply]) -> Result<Vec<(&'static str, usize)>, String> {
        let lists = self.keys().zip(results.iter().map(step::ids)).collect();
        check::check(&self.history, &lists).map_err(|error| format!("pipelines: {error}"))
    }

    /// The history as text, one pipeline per line.
    pub fn lines(&self) -> String {
        self.history
            .iter()
            .map(|pipeline| format!("{pipeline:?}\n"))
            .collect()
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        self.lists.iter().map(String::as_str).chain([JOBS, DONE])
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}
