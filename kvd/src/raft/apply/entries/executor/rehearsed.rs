//! Executes the leader's next entry before its append, to learn whether it changes anything.
//!
//! The proposer hears of the first effect at once, so the rest of the entry executes during its commit.
//! Apply then publishes the result, and no command executes twice.

use std::time::Duration;

use bytes::Bytes;
use kvd_core::keyspace::{Finished, Lookups, Txn};
use kvd_core::resp::Reply;
use openraft::EntryPayload;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ApplyCursor, Executor, Outcome, Stop, apply_proposal, wants_events};
use crate::metrics::command_times::CommandTimes;
use crate::push::Audience;
use crate::raft::entry::Group;
use crate::raft::types::Entry;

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
    /// Executes `proposal` as the next entry, and publishes nothing. `unchanged` gets the replies if it
    /// has no effect, and is dropped as soon as it has one.
    pub(crate) fn rehearse(
        &mut self,
        proposal: Bytes,
        unchanged: oneshot::Sender<UnchangedEntry>,
    ) -> Result<(), Stop> {
        self.next_entry = None;
        let began = Instant::now();
        let applied = self.position().index();
        let with_events = wants_events(&self.audience);
        let databases = self.databases()?;
        let base = self.store.latest();
        let mut cursor = self.cursor.clone();
        let mut txn = self.begin(&base, databases, with_events);
        let mut unchanged = Some(unchanged);
        let mut watch = |txn: &Txn<'_>| drop(unchanged.take_if(|_| txn.has_effect()));
        let run = |group: &Group, txn: &mut Txn<'_>, seed, asked: &mut bool| {
            let outcome = self.run_measured(group, txn, seed, asked, &mut watch)?;
            watch(txn);
            Ok(outcome)
        };
        let outcome = apply_proposal(applied + 1, proposal.clone(), &mut txn, &mut cursor, run)?;
        let mut lookups = outcome.lookups.iter();
        let is_noticed = outcome.reports_misses(&self.audience)
            || lookups.any(|(origin, lookups)| cursor.concerns_peers(*origin, *lookups));
        // A proposer that has stopped waiting has appended the entry.
        if let Some(sender) = unchanged.filter(|sender| !is_noticed && !sender.is_closed()) {
            drop(sender.send(UnchangedEntry::new(applied, outcome)));
            return Ok(());
        }
        let changes = txn.end();
        self.next_entry = Some(RehearsedEntry {
            proposal,
            with_events,
            changes,
            cursor,
            outcome,
            time: began.elapsed(),
        });
        Ok(())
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
    use kvd_core::level::FEATURE_LEVEL;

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

    /// The reply, if the proposal changes nothing.
    fn rehearse(executor: &mut Executor, proposal: Bytes) -> Option<Reply> {
        let (sender, mut verdict) = oneshot::channel();
        executor.rehearse(proposal, sender).unwrap();
        Some(verdict.try_recv().ok()?.batches.remove(0).remove(0))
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
