//! Replaces members while other faults are active: LEAVE, wipe the disk, JOIN.
//!
//! A request is retried only after its connection closes, and may have succeeded by then. It is
//! never abandoned on a timeout, because a delayed LEAVE could remove the next member of that name.

use std::fs;
use std::io;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Client, PATIENCE, until};
use rand::Rng as _;
use rand::rngs::StdRng;

use super::cluster::Cluster;

/// The stage of a member's replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Leave,
    Join,
}

/// A replacement in progress.
pub(super) struct Change {
    n: usize,
    step: Step,
    /// The connection on which the current step awaits its reply.
    call: Option<Client>,
}

impl Cluster<'_> {
    /// Starts replacing a member, unless a replacement is in progress.
    pub(super) fn begin_change(&mut self, n: usize) -> bool {
        if self.change.is_some() {
            return false;
        }
        self.change = Some(Change {
            n,
            step: Step::Leave,
            call: None,
        });
        true
    }

    /// Advances the current replacement as far as possible without waiting.
    pub(super) fn administer(&mut self, random: &mut StdRng) {
        let count = self.nodes.len();
        let Some(Change { n, step, call }) = &mut self.change else {
            return;
        };
        if call.is_none() {
            let by = (*n + 1 + random.next_u64() as usize % (count - 1)) % count;
            let (n, step) = (*n, *step);
            let asked = self.awake(by).then(|| self.request(n, step, by));
            self.change.as_mut().expect("it is under way").call = asked.flatten();
            return;
        }
        if let Some(reply) = self.answer(Duration::from_millis(1)) {
            self.answered(&reply);
        }
    }

    /// Sends the command for a step to a node.
    fn request(&self, n: usize, step: Step, by: usize) -> Option<Client> {
        let mut client = Client::connect(&self.nodes[by].addr()).ok()?;
        let name = format!("node{n}");
        let sent = match step {
            Step::Leave => client.send(&["LEAVE", &name]),
            Step::Join => client.send(&["JOIN", &name, &self.states[n].addr]),
        };
        sent.ok().map(|()| client)
    }

    /// The reply to the pending command, if it arrives in time.
    fn answer(&mut self, patience: Duration) -> Option<Reply> {
        let change = self.change.as_mut()?;
        let client = change.call.as_mut()?;
        client.set_patience(patience);
        let answer = client.receive();
        if answer.as_ref().is_err_and(is_late) {
            return None;
        }
        change.call = None;
        answer.ok()
    }

    /// Handles the reply to a replacement step.
    fn answered(&mut self, reply: &Reply) {
        let change = self.change.as_mut().expect("a change is under way");
        let n = change.n;
        let gone = matches!(reply, Reply::Error(text) if text.starts_with("ERR no member"));
        match change.step {
            Step::Leave if *reply == Reply::Ok || gone => {
                change.step = Step::Join;
                self.begin_anew(n);
            }
            Step::Join if *reply == Reply::Ok => {
                self.change = None;
                self.happened("members replaced");
            }
            // Retry later.
            _ => {}
        }
    }

    /// A member that has left is wiped, and starts as a node that waits to be added.
    fn begin_anew(&mut self, n: usize) {
        self.kill(n);
        self.mend_disk(n);
        fs::remove_dir_all(&self.nodes[n].dir).unwrap();
        // The sync notes refer to files that no longer exist.
        drop(fs::remove_file(self.beside(n, "notes")));
        let state = &mut self.states[n];
        (state.armed, state.damaged, state.fallible) = (None, false, false);
        self.nodes[n].start();
        self.learn_id(n);
    }

    /// Completes the current replacement.
    pub(super) fn finish_change(&mut self) {
        let mut by = 0;
        until("a member is replaced", || {
            let Some(Change { n, step, call }) = &self.change else {
                return true;
            };
            if call.is_none() {
                by = (by + 1) % self.nodes.len();
                let by = if by == *n {
                    (by + 1) % self.nodes.len()
                } else {
                    by
                };
                let asked = self.request(*n, *step, by);
                self.change.as_mut().expect("it is under way").call = asked;
            }
            if let Some(reply) = self.answer(PATIENCE) {
                self.answered(&reply);
            }
            self.change.is_none()
        });
    }

    /// Adds a node through another member.
    pub(super) fn join(&self, n: usize) {
        let by = if n == 0 { 1 } else { 0 };
        let call = ["JOIN", &format!("node{n}"), &self.states[n].addr];
        until("a node is added", || {
            self.ask(by, &call, PATIENCE) == Some(Reply::Ok)
        });
    }
}

/// Whether the error is a read timeout.
fn is_late(error: &io::Error) -> bool {
    let kinds = [io::ErrorKind::WouldBlock, io::ErrorKind::TimedOut];
    kinds.contains(&error.kind())
}
