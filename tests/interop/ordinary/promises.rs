//! Checks what must hold whatever the timing: `docs/internals/promises.md` has them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kvd::resp::Reply;

use super::finding::{FaultKind, Finding};
use super::pipeline::{Expects, Pipeline, job_name, job_origin};
use super::program::{Ending, Program};
use super::run::{COUNTER, Outcome, hits_of};
use super::shape::Operation;
use super::workers::{backlog, last_text};

/// What has to become of a sender's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Applied,
    NeverApplied,
    /// They are behind a blocking pop that the sender has abandoned.
    Either,
}

/// One run of a program.
pub(super) struct Record<'r> {
    pub(super) program: &'r Program,
    pub(super) pipelines: &'r [Pipeline],
    pub(super) outcome: &'r Outcome,
}

/// The reply to one command, which may be inside a transaction or a script.
pub(super) struct Answer<'r> {
    pub(super) sender: usize,
    pub(super) round: usize,
    pub(super) expects: &'r Expects,
    pub(super) reply: &'r Reply,
}

impl<'r> Record<'r> {
    /// At most one finding of each check.
    pub(super) fn broken_promises(&self) -> Vec<Finding> {
        let findings = [
            self.check_replies(),
            self.check_effects(),
            self.check_inbox(),
            self.check_job_order(),
            self.check_increments(),
            self.check_lock(),
        ];
        findings.into_iter().flatten().collect()
    }

    pub(super) fn fate(&self, sender: usize) -> Fate {
        let ending = self.program.endings[sender];
        if self.program.leaves_in_pause(sender) {
            return Fate::NeverApplied;
        }
        if !self.program.pops_first || ending == Ending::Waits {
            return Fate::Applied;
        }
        let mut answers = self.answers_of(sender);
        match answers.find(|answer| matches!(answer.expects, Expects::Job)) {
            Some(answer) if answer.reply.is_error() => Fate::NeverApplied,
            Some(_) => Fate::Applied,
            None => Fate::Either,
        }
    }

    pub(super) fn answers_of(&self, sender: usize) -> impl Iterator<Item = Answer<'r>> + use<'r> {
        let requests = self.pipelines[sender].requests.iter();
        let pairs = requests.zip(&self.outcome.replies[sender]);
        pairs.flat_map(move |(request, reply)| {
            let parts = request.expects.parts(reply).into_iter();
            parts.map(move |(expects, reply)| Answer {
                sender,
                round: request.round,
                expects,
                reply,
            })
        })
    }

    fn answers(&self) -> impl Iterator<Item = Answer<'r>> {
        (0..self.pipelines.len()).flat_map(|sender| self.answers_of(sender))
    }

    fn answers_to(&self, wanted: Operation) -> impl Iterator<Item = Answer<'r>> {
        self.answers().filter(
            move |answer| matches!(answer.expects, Expects::One(operation) if *operation == wanted),
        )
    }

    /// A sender that reads gets all its replies, or `TRYAGAIN` for a pop that was withdrawn.
    fn check_replies(&self) -> Option<Finding> {
        for (sender, ending) in self.program.endings.iter().enumerate() {
            let fate = self.fate(sender);
            let may_be_refused = |answer: &Answer<'_>| {
                fate == Fate::NeverApplied && answer.reply.error_prefix() == Some("TRYAGAIN")
            };
            let mut errors = self.answers_of(sender).filter(|one| one.reply.is_error());
            if let Some(error) = errors.find(|error| !may_be_refused(error)) {
                let detail = format!("sender {sender}, round {}: {:?}", error.round, error.reply);
                return Some(FaultKind::ErrorReply.found(detail));
            }
            let replies = self.outcome.replies[sender].len();
            let unanswered = self.pipelines[sender].requests.get(replies);
            if let Some(request) = unanswered
                && ending.reads_replies()
                && fate != Fate::NeverApplied
            {
                let words = request.words.join(" ");
                let detail = format!("sender {sender} ({ending:?}), request {replies}: {words}");
                return Some(FaultKind::MissingReply.found(detail));
            }
        }
        None
    }

    /// How often each job and each increment may be found in the end.
    fn expected_effects(&self) -> BTreeMap<String, RangeInclusive<u64>> {
        let mut effects = BTreeMap::new();
        let mut expect = |name: String, fate: Fate, may_vanish: bool| {
            let range: &mut RangeInclusive<u64> = effects.entry(name).or_insert(0..=0);
            let least = range.start() + u64::from(fate == Fate::Applied && !may_vanish);
            *range = least..=range.end() + u64::from(fate != Fate::NeverApplied);
        };
        let trims = self.program.shape.trims_jobs_away();
        for job in backlog(self.program) {
            expect(format!("the job {job}"), Fate::Applied, trims);
        }
        for (sender, pipeline) in self.pipelines.iter().enumerate() {
            let fate = self.fate(sender);
            for request in &pipeline.requests {
                for operation in request.expects.operations() {
                    if operation.is_push() {
                        let job = job_name(sender, request.round);
                        expect(format!("the job {job}"), fate, trims);
                    } else if operation == Operation::Increment {
                        expect(COUNTER.to_owned(), fate, false);
                    } else if operation == Operation::CountForUser {
                        expect(hits_of(&sender.to_string()), fate, false);
                    }
                }
            }
        }
        effects
    }

    fn check_effects(&self) -> Option<Finding> {
        let outcome = self.outcome;
        let mut found = outcome.counters.clone();
        for job in outcome.deliveries.iter().flatten().chain(&outcome.queued) {
            *found.entry(format!("the job {job}")).or_default() += 1;
        }
        let mut expected = self.expected_effects();
        for name in found.keys() {
            expected.entry(name.clone()).or_insert(0..=0);
        }
        expected.iter().find_map(|(name, range)| {
            let count = found.get(name).copied().unwrap_or(0);
            self.check_count(name, count, range)
        })
    }

    fn check_count(&self, name: &str, count: u64, range: &RangeInclusive<u64>) -> Option<Finding> {
        let mut senders = 0..self.pipelines.len();
        let kind = if range.contains(&count) {
            return None;
        } else if count < *range.start() {
            FaultKind::Dropped
        } else if senders.any(|sender| self.program.leaves_in_pause(sender)) {
            FaultKind::RanAfterPause
        } else {
            FaultKind::Repeated
        };
        Some(kind.found(format!("{name} is found {count} times, and not {range:?}")))
    }

    /// Only a pop whose reply nobody read may lose its job.
    fn check_inbox(&self) -> Option<Finding> {
        if !self.program.pops_first {
            return None;
        }
        let senders = self.pipelines.len();
        let pops = self
            .answers()
            .filter(|answer| matches!(answer.expects, Expects::Job));
        let delivered = pops.filter(|pop| !pop.reply.is_error());
        let mut jobs: Vec<String> = delivered.map(|pop| last_text(pop.reply)).collect();
        jobs.extend(self.outcome.inbox.iter().cloned());
        jobs.sort();
        if let Some(pair) = jobs.windows(2).find(|pair| pair[0] == pair[1]) {
            let detail = format!("the job {} of the inbox is found twice", pair[0]);
            return Some(FaultKind::Repeated.found(detail));
        }
        let with_fate = |fate| (0..senders).filter(|n| self.fate(*n) == fate).count() as u64;
        let applied = with_fate(Fate::Applied);
        let popped = (senders - self.outcome.inbox.len()) as u64;
        let range = applied..=applied + with_fate(Fate::Either);
        self.check_count("a pop from the inbox", popped, &range)
    }

    /// The first pair of a sequence of senders and rounds that is in the wrong order.
    fn check_order(&self, what: &str, sequence: &[(usize, usize)]) -> Option<Finding> {
        for (at, early) in sequence.iter().enumerate() {
            let has_to_precede = |late: &&(usize, usize)| {
                *late < early && (late.0 == early.0 || self.program.precedes_later_senders(late.0))
            };
            if let Some(late) = sequence[at..].iter().find(has_to_precede) {
                let detail = format!("the {what} of (sender, round) {early:?} is before {late:?}");
                return Some(FaultKind::Disorder.found(detail));
            }
        }
        None
    }

    fn check_job_order(&self) -> Option<Finding> {
        let nobody = Vec::new();
        let mut workers = self.outcome.deliveries.iter().chain([&nobody]);
        workers.find_map(|delivered| {
            let jobs = delivered.iter().chain(&self.outcome.queued);
            let sequence: Vec<_> = jobs.filter_map(|job| job_origin(job)).collect();
            self.check_order("job", &sequence)
        })
    }

    /// The replies to `INCR` give the order in which the increments were applied.
    fn check_increments(&self) -> Option<Finding> {
        let mut by_value = BTreeMap::new();
        for answer in self.answers_to(Operation::Increment) {
            if let Reply::Int(value) = answer.reply
                && by_value
                    .insert(value, (answer.sender, answer.round))
                    .is_some()
            {
                return Some(FaultKind::Dropped.found(format!("two increments return {value}")));
            }
        }
        let sequence: Vec<_> = by_value.into_values().collect();
        self.check_order("increment", &sequence)
    }

    fn check_lock(&self) -> Option<Finding> {
        let attempts = self.answers_to(Operation::Lock);
        let holders = attempts.filter(|answer| *answer.reply == Reply::Ok).count();
        (holders > 1 && !self.program.shape.has(Operation::Unlock))
            .then(|| FaultKind::Repeated.found(format!("the lock has {holders} holders")))
    }
}
