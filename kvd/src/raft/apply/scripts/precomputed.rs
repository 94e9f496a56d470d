//! The results of entries that the leader has executed before their append, until they are applied.
//!
//! The apply worker publishes such a result instead of executing the entry again, and the next
//! entry's scripts read through it meanwhile. A result is only a cache: the entry has all that is
//! needed to compute it, as followers and a replay do.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::replicated::acl::USERS_KEY;
use kvd_core::keyspace::Finished;
use kvd_core::keyspace::encoding::system_key;
use kvd_core::lock::Locked as _;
use kvd_core::storage::Memtable;
use openraft::EntryPayload;

use crate::raft::apply::entries::executor::{ApplyCursor, Outcome};
use crate::raft::types::Entry;

/// The result of applying one entry.
pub(crate) struct Computed {
    pub(crate) state: Arc<Overlay>,
    pub(crate) outcome: Outcome,
    /// Whether keyspace events were collected.
    pub(crate) has_events: bool,
    /// How long it took.
    pub(crate) time: Duration,
    /// The part of that which a replay is spared: the scripts' Lua and their reads.
    pub(crate) unlogged_time: Duration,
}

/// The changes of one entry.
#[derive(Clone)]
pub(crate) struct Overlay {
    pub(crate) index: u64,
    pub(crate) changes: Finished,
    /// After the entry, except for its log id.
    pub(crate) cursor: ApplyCursor,
}

impl Overlay {
    pub(crate) fn memtable(&self) -> &Memtable {
        &self.changes.memtable
    }

    /// Scripts are checked against the applied users, so none may run on top of such an entry.
    fn changes_users(&self) -> bool {
        let key = system_key(USERS_KEY);
        self.memtable().get(key.as_slice()).is_some()
    }
}

/// Results with their encoded entries, by ascending index.
#[derive(Default)]
pub(crate) struct Precomputed(Mutex<VecDeque<(Bytes, Computed)>>);

impl Precomputed {
    /// Adds the result of an entry that is about to be appended. The state that it was computed on
    /// must be committed.
    pub(crate) fn add(&self, entry: Bytes, computed: Computed) {
        let mut results = self.0.locked();
        results.retain(|(_, earlier)| earlier.state.index < computed.state.index);
        results.push_back((entry, computed));
    }

    /// The changes of the entries after `applied` up to `last`, if scripts can run on all of them.
    pub(crate) fn overlays(&self, applied: u64, last: u64) -> Option<Vec<Arc<Overlay>>> {
        let results = self.0.locked();
        let overlay = |index| {
            let mut states = results.iter().map(|(_, computed)| &computed.state);
            states.find(|state| state.index == index && !state.changes_users())
        };
        (applied + 1..=last)
            .map(|index| overlay(index).cloned())
            .collect()
    }

    /// Removes the result for the index of `entry`, and returns it if it is that entry's.
    pub(crate) fn take(&self, entry: &Entry) -> Option<Computed> {
        let (bytes, computed) = self
            .0
            .locked()
            .pop_front_if(|(_, computed)| computed.state.index == entry.log_id.index)?;
        matches!(&entry.payload, EntryPayload::Normal(proposal) if proposal.bytes == bytes)
            .then_some(computed)
    }

    /// Drops the results up to `index`.
    pub(crate) fn discard_through(&self, index: u64) {
        self.0
            .locked()
            .retain(|(_, computed)| computed.state.index > index);
    }
}

/// Panics unless a precomputed result is exactly what executing its entry has given.
#[cfg(debug_assertions)]
pub(crate) fn assert_same(precomputed: (&Finished, &Outcome), executed: (&Finished, &Outcome)) {
    // Encoded, because a reply may hold a NaN.
    let replies = |outcome: &Outcome| {
        let encode = |replies: &Vec<_>| {
            let mut bytes = Vec::new();
            for reply in replies {
                crate::raft::reply_codec::put_reply(&mut bytes, reply);
            }
            bytes
        };
        Vec::from_iter(outcome.applied.groups.iter().map(encode))
    };
    let ((ours, outcome), (theirs, expected)) = (precomputed, executed);
    assert!(ours.memtable.points().eq(theirs.memtable.points()));
    assert_eq!(ours.databases, theirs.databases);
    assert_eq!(ours.events, theirs.events);
    assert_eq!(ours.flushed, theirs.flushed);
    assert_eq!(replies(outcome), replies(expected));
    assert_eq!(outcome.origins, expected.origins);
    assert_eq!(outcome.expired, expected.expired);
}
