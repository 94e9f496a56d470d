//! Ends a proposal before a step that would pass a woken worker.
//!
//! As in Redis, the worker comes before the pusher's next command. But its pop is proposed only after
//! the push has committed, so a step that uses the worker's keys has to wait for the next proposal. A
//! step that only adds to them takes nothing from the worker. Consecutive scripts stay together,
//! because a job queue's scripts all name the same keys, and would need a commit each.

use std::collections::BTreeSet;

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::data::wait_queue::{KeyUse, crosses_databases, key_uses, may_use_any_key};
use kvd_core::command::{Spec, unwrapped};
use kvd_core::keyspace::Db;

use super::BlockedClients;
use crate::server::request::Request;

/// The keys of the waiters that the steps of one proposal can serve.
#[derive(new)]
pub(crate) struct WokenKeys<'a> {
    blocked: &'a BlockedClients,
    /// The awaited keys that may have got elements.
    #[new(default)]
    filled: BTreeSet<(Db, Bytes)>,
    /// The filled keys whose waiters have not been visited. There may be thousands, and few steps need it.
    #[new(default)]
    unvisited: Vec<(Db, Bytes)>,
    /// All keys of the visited waiters.
    #[new(default)]
    related: BTreeSet<(Db, Bytes)>,
    /// A swap of databases can serve any waiter.
    #[new(default)]
    has_swapped: bool,
    #[new(default)]
    follows_script: bool,
}

impl WokenKeys<'_> {
    /// Records the commands of the next step, and returns whether it may join the proposal.
    pub(crate) fn admits<'r>(
        &mut self,
        commands: impl Iterator<Item = &'r Request> + Clone,
        is_script: bool,
    ) -> bool {
        let has_woken = self.has_swapped || !self.filled.is_empty();
        let continues_scripts = is_script && self.follows_script;
        if has_woken && !continues_scripts && commands.clone().any(|request| self.passes(request)) {
            return false;
        }
        for request in commands {
            self.follows_script = is_script;
            self.record(request, |usage| usage != KeyUse::ProvidesNothing);
        }
        true
    }

    fn record(&mut self, request: &Request, counts: fn(KeyUse) -> bool) {
        if !request.spec.is_write() {
            return;
        }
        let args = request.args.slices();
        let (spec, args) = unwrapped(request.spec, &args);
        self.has_swapped |= crosses_databases(spec) && may_use_any_key(spec, args);
        for (key, _) in key_uses(spec, args).filter(|(_, usage)| counts(*usage)) {
            for (db, key) in self.registered(spec, request.db, key) {
                if self.blocked.awaited().is_awaited(db, &key)
                    && self.filled.insert((db, key.clone()))
                {
                    self.unvisited.push((db, key));
                }
            }
        }
    }

    /// Whether a command could see or change what a woken waiter is about to take or to leave.
    fn passes(&mut self, request: &Request) -> bool {
        let args = request.args.slices();
        let (spec, args) = unwrapped(request.spec, &args);
        if may_use_any_key(spec, args) {
            return true;
        }
        for (key, _) in key_uses(spec, args).filter(|(_, usage)| *usage != KeyUse::OnlyAdds) {
            for key in self.registered(spec, request.db, key) {
                if self.has_swapped || self.filled.contains(&key) || self.is_related(&key) {
                    return true;
                }
            }
        }
        false
    }

    fn is_related(&mut self, wanted: &(Db, Bytes)) -> bool {
        while let Some((db, key)) = self.unvisited.pop() {
            for queue in self.blocked.awaited().queues_of(db, &key) {
                let mut after = 0;
                while let Some((queued, waiter)) = self.blocked.next_in(&queue, after, u64::MAX) {
                    after = queued.ticket;
                    self.related.extend(waiter.command.awaited_keys(db));
                    // A move can serve a further waiter.
                    if let Some(destination) = waiter.command.destination()
                        && self.filled.insert((db, destination.clone()))
                    {
                        self.unvisited.push((db, destination.clone()));
                    }
                }
            }
        }
        self.related.contains(wanted) || self.filled.contains(wanted)
    }

    /// The keys of blocked clients that a command in database `own` may mean by `key`.
    fn registered(&self, spec: &Spec, own: Db, key: &[u8]) -> Vec<(Db, Bytes)> {
        let databases = self.blocked.awaited().databases_of(key).into_iter();
        databases
            .filter(|db| *db == own || crosses_databases(spec))
            .map(|db| (db, Bytes::copy_from_slice(key)))
            .collect()
    }

    /// Signals the waiters whose keys `requests` have written, and returns whether there are any. A
    /// removal counts too, since it gives the readers of a consumer group an error.
    pub(super) fn signal(mut self, requests: &[&Request], index: u64) -> bool {
        for request in requests {
            self.record(request, |_| true);
        }
        if !self.has_swapped && self.filled.is_empty() {
            return false;
        }
        // A follower may not have applied the write, so this cannot rely on apply's signals.
        self.blocked.note_applied(Some(index));
        if self.has_swapped {
            self.blocked.awaited().signal_all();
        }
        self.blocked.awaited().signal(self.filled);
        true
    }
}
