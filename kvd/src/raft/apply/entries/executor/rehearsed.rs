//! Executes the leader's next entry before its append, to learn whether it changes anything.
//!
//! The proposer hears of the first effect at once, so the rest of the entry executes during its commit.
//! Apply then publishes the result, and no command executes twice.

use std::time::Duration;

use bytes::Bytes;
use kvd_core::keyspace::{Databases, Finished, Lookups, Txn};
use kvd_core::resp::Reply;
use kvd_core::storage::Read;
use openraft::EntryPayload;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ApplyCursor, Executor, Outcome, Stop, apply_proposal, wants_events};
use crate::metrics::command_times::CommandTimes;
use crate::push::Audience;
use crate::raft::entry::Group;
use crate::raft::types::Entry;

/// How much a rehearsal may do.
#[derive(Clone, Copy)]
pub(crate) enum Effort {
    /// It stops before it would wait or work for long, so any thread may run it.
    Brief,
    Full,
}

/// What a rehearsal tells the proposer. For an entry with an effect, it drops the sender.
pub(crate) enum Verdict {
    Unchanged(UnchangedEntry),
    NeedsFullEffort,
}

/// The replies of an entry that has no effect on the state at `index`.
pub(crate) struct UnchangedEntry {
    pub(crate) index: u64,
    /// An encoded outcome for each batch.
    pub(crate) batches: Vec<Vec<Reply>>,
    pub(crate) times: Vec<CommandTimes>,
    /// Those of this node's clients.
    pub(crate) lookups: Lookups,
}

impl UnchangedEntry {
    /// The entry must have no effect, which includes that of its lookups.
    pub(crate) fn new(index: u64, outcome: Outcome) -> Self {
        let mut lookups = Lookups::default();
        // Those of other members are their scripts', which no node counts.
        for (_, of_batch) in outcome.lookups.iter().filter(|(origin, _)| *origin == 0) {
            lookups.hits += of_batch.hits;
            lookups.misses += of_batch.misses;
        }
        UnchangedEntry {
            index,
            batches: outcome.applied.groups,
            times: outcome.times,
            lookups,
        }
    }
}

impl Outcome {
    /// Whether its reads cause `keymiss` events on this node.
    pub(crate) fn reports_misses(&self, audience: &Audience) -> bool {
        audience.topics.events().has_misses()
            && self.lookups.iter().any(|(_, lookups)| lookups.misses > 0)
    }
}

impl ApplyCursor {
    /// Whether the reads among the writes of a batch from `origin` have an effect on another member.
    /// Their client's node counts their `lookups`, and any member may have `keymiss` events.
    pub(crate) fn concerns_peers(&self, origin: u64, lookups: Lookups) -> bool {
        let has_peers = || self.position.membership.nodes().count() > 1;
        origin != 0 && lookups != Lookups::default() || lookups.misses > 0 && has_peers()
    }
}

/// The result of a proposal, if it becomes the next entry.
pub(super) struct RehearsedEntry {
    proposal: Bytes,
    with_events: bool,
    changes: Finished,
    cursor: ApplyCursor,
    outcome: Outcome,
    time: Duration,
}

impl RehearsedEntry {
    /// `entry` must be the first that is applied since the rehearsal.
    pub(super) fn is_result_of(&self, entry: &Entry, with_events: bool) -> bool {
        // A client that has stopped listening is not worth a second execution.
        (self.with_events || !with_events)
            && matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.bytes == self.proposal)
    }
}

impl Executor {
    /// Executes `proposal` as the next entry, and publishes nothing. `verdict` is dropped as soon as
    /// the entry has an effect.
    pub(crate) fn rehearse(
        &mut self,
        proposal: Bytes,
        effort: Effort,
        verdict: oneshot::Sender<Verdict>,
    ) -> Result<(), Stop> {
        self.next_entry = None;
        let mut verdict = Some(verdict);
        let rehearsed = match effort {
            Effort::Full => {
                let databases = self.databases()?;
                Some(self.execute_next(proposal, &self.store.latest(), databases, &mut verdict))
            }
            Effort::Brief => self.databases.and_then(|databases| {
                let execute =
                    |base: &dyn Read| self.execute_next(proposal, base, databases, &mut verdict);
                self.store.read_briefly(execute).ok()
            }),
        };
        // A proposer that has stopped waiting has appended the entry.
        let verdict = verdict.filter(|sender| !sender.is_closed());
        match (rehearsed.transpose()?, verdict) {
            (None, Some(sender)) => drop(sender.send(Verdict::NeedsFullEffort)),
            (Some(rehearsed), Some(sender)) if !self.is_noticed(&rehearsed) => {
                let entry = UnchangedEntry::new(self.position().index(), rehearsed.outcome);
                drop(sender.send(Verdict::Unchanged(entry)));
            }
            (rehearsed, _) => self.next_entry = rehearsed,
        }
        Ok(())
    }

    fn execute_next(
        &self,
        proposal: Bytes,
        base: &dyn Read,
        databases: Databases,
        verdict: &mut Option<oneshot::Sender<Verdict>>,
    ) -> Result<RehearsedEntry, Stop> {
        let began = Instant::now();
        let index = self.position().index() + 1;
        let with_events = wants_events(&self.audience);
        let mut cursor = self.cursor.clone();
        let mut txn = self.begin(base, databases, with_events);
        let run = |group: &Group, txn: &mut Txn<'_>, seed, asked: &mut bool| {
            let outcome = self.run_measured(group, txn, seed, asked)?;
            verdict.take_if(|_| txn.has_effect());
            Ok(outcome)
        };
        let outcome = apply_proposal(index, proposal.clone(), &mut txn, &mut cursor, run)?;
        Ok(RehearsedEntry {
            proposal,
            with_events,
            changes: txn.end(),
            cursor,
            outcome,
            time: began.elapsed(),
        })
    }

    /// Whether the reads among its writes have an effect.
    fn is_noticed(&self, rehearsed: &RehearsedEntry) -> bool {
        let mut lookups = rehearsed.outcome.lookups.iter();
        rehearsed.outcome.reports_misses(&self.audience)
            || lookups.any(|(origin, lookups)| rehearsed.cursor.concerns_peers(*origin, *lookups))
    }

    /// Gives what executing `entry` would give.
    pub(super) fn adopt_rehearsed(
        &mut self,
        entry: &Entry,
        mut rehearsed: RehearsedEntry,
        outcomes: &mut Vec<Outcome>,
    ) -> (Finished, ApplyCursor) {
        self.replay_work.apply_time += rehearsed.time;
        rehearsed.cursor.passed(entry);
        outcomes.push(rehearsed.outcome);
        (rehearsed.changes, rehearsed.cursor)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvd_core::level::FEATURE_LEVEL;
    use kvd_core::storage::Store;

    use super::*;
    use crate::raft::entry::encode;
    use crate::raft::fixtures::{entry_of, executor, group, stamp};

    fn proposal(time_ms: u64, line: &str) -> Bytes {
        let args: Vec<&str> = line.split(' ').collect();
        encode(stamp(FEATURE_LEVEL, time_ms), &[group(&args)])
    }

    fn apply(executor: &mut Executor, proposal: Bytes) -> Reply {
        let entry = entry_of(1, executor.position().index() + 1, proposal);
        let mut outcomes = executor.apply([&entry].into_iter()).unwrap();
        outcomes.remove(0).applied.groups.remove(0).remove(0)
    }

    fn verdict(executor: &mut Executor, proposal: Bytes, effort: Effort) -> Option<Verdict> {
        let (sender, mut verdict) = oneshot::channel();
        executor.rehearse(proposal, effort, sender).unwrap();
        verdict.try_recv().ok()
    }

    /// The reply, if the proposal changes nothing.
    fn rehearse(executor: &mut Executor, proposal: Bytes) -> Option<Reply> {
        match verdict(executor, proposal, Effort::Full)? {
            Verdict::Unchanged(mut entry) => Some(entry.batches.remove(0).remove(0)),
            Verdict::NeedsFullEffort => panic!("it had the full effort"),
        }
    }

    #[test]
    fn a_brief_rehearsal_reads_neither_the_engine_nor_a_large_value() {
        let mut executor = executor();
        let large = format!("SET large {}", "x".repeat(40_000));
        apply(&mut executor, proposal(1000, &large));
        apply(&mut executor, proposal(1000, "SET n 1"));
        let mut briefly = |line| verdict(&mut executor, proposal(1001, line), Effort::Brief);
        assert!(matches!(briefly("SET n 2 NX"), Some(Verdict::Unchanged(_))));
        for line in ["GETEX large", "RANDOMKEY"] {
            assert!(
                matches!(briefly(line), Some(Verdict::NeedsFullEffort)),
                "{line}"
            );
        }
        assert!(briefly("INCR n").is_none());
        assert!(executor.next_entry.is_some());
        assert_eq!(
            apply(&mut executor, proposal(1001, "INCR n")),
            Reply::Int(2)
        );

        executor.store().store_all().unwrap();
        let uncached = Store::new(executor.store().engine().clone());
        let mut executor = Executor::new(Arc::new(uncached)).unwrap();
        apply(&mut executor, proposal(1002, "SET other 1"));
        let stopped = verdict(&mut executor, proposal(1003, "SET n 2 NX"), Effort::Brief);
        assert!(matches!(stopped, Some(Verdict::NeedsFullEffort)));
    }

    #[test]
    fn a_key_that_only_the_new_time_expires_is_an_effect() {
        let mut executor = executor();
        apply(&mut executor, proposal(1000, "SET k v PX 500"));
        apply(&mut executor, proposal(1000, "HSET h f v g w"));
        apply(&mut executor, proposal(1000, "HPEXPIRE h 300 FIELDS 1 f"));
        for (time_ms, reply) in [(1299, Some(Reply::Int(0))), (1300, None)] {
            let unchanged = rehearse(&mut executor, proposal(time_ms, "HDEL h x"));
            assert_eq!(unchanged, reply);
        }
        apply(&mut executor, proposal(1400, "DEL h"));
        for (time_ms, reply) in [(1499, Some(Reply::Null)), (1500, None)] {
            let unchanged = rehearse(&mut executor, proposal(time_ms, "SET other w XX"));
            assert_eq!(unchanged, reply);
        }
    }

    #[test]
    fn a_token_that_only_the_new_time_expires_is_an_effect() {
        let mut executor = executor();
        let Reply::Bulk(token) = apply(&mut executor, proposal(1000, "ONCE.TOKEN 1")) else {
            panic!("a token is a string");
        };
        let once = |token: &[u8]| proposal(9000, &format!("ONCE {} 1 DEL k", token.escape_ascii()));
        let unknown = rehearse(&mut executor, once(&[b'0'; 32]));
        assert!(unknown.is_some_and(|reply| reply.is_error()));
        assert_eq!(rehearse(&mut executor, once(&token)), None);
    }

    #[test]
    fn apply_publishes_the_result_of_the_same_proposal_without_executing_it() {
        let mut executor = executor();
        apply(&mut executor, proposal(1000, "SET n 1"));
        let increment = proposal(1001, "INCR n");
        assert_eq!(rehearse(&mut executor, increment.clone()), None);
        let name = executor.running.clone();
        assert_eq!(name.lock().unwrap().take(), Some("incr"));
        assert_eq!(apply(&mut executor, increment), Reply::Int(2));
        assert_eq!(*name.lock().unwrap(), None);

        // Another entry takes its place, and it comes later.
        let late = proposal(1002, "INCR n");
        assert_eq!(rehearse(&mut executor, late.clone()), None);
        let other = proposal(1002, "INCRBY n 10");
        assert_eq!(apply(&mut executor, other), Reply::Int(12));
        assert_eq!(apply(&mut executor, late), Reply::Int(13));
    }
}
