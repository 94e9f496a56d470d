//! Finds the steps of a command batch that would pass a woken worker.
//!
//! As in Redis, the worker comes before the pusher's next command. But its pop is proposed only after
//! the push has committed, so a step that uses the worker's keys has to wait for the next proposal.
//!
//! That costs two commits. Only a waiter counts that has arrived before the batch, so one that comes
//! back for its next job costs no more. These steps stay in the proposal:
//!
//! | step | reason |
//! | --- | --- |
//! | it only adds to the keys | it takes nothing from the worker |
//! | a script behind a script | a job queue's scripts all name the same keys |
//! | a long TTL, after [`EXACT_YIELDS`] | the worker still gets its job |
//! | a trim, likewise | apply ends the batch if the trim would remove a job |
//! | any, once the batch has ended in vain | apply ends the batch if there is a job |
//!
//! Only apply can decide the last two, since other clients' commands may come before the batch. A waiter
//! for which apply has ended the batch has had its turn, even if another node's worker was quicker.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use derive_new::new;
use kvd_core::command::data::supply::Supply;
use kvd_core::command::data::wait_queue::{
    KeyUse, Queue, crosses_databases, is_trim, key_uses, may_use_any_key, sets_long_ttl,
};
use kvd_core::command::{self, Flags, Role, Spec};
use kvd_core::keyspace::Db;
use smallvec::SmallVec;

use super::BlockedClients;
use super::yields::Yields;
use crate::raft::entry::Group;
use crate::raft::steps::StepCondition;

/// So many workers get exactly the jobs that Redis would give them. Behind a TTL or a trim that stays in
/// the proposal, a worker at the same end as the pusher gets a newer job.
const EXACT_YIELDS: usize = 4;

/// Apply looks at each of a batch's queues for each step with a condition.
const QUEUES_MAX: usize = 64;

type Key = (Db, Bytes);

/// A command of a batch, without a ONCE around it.
pub(super) struct Command<'g> {
    spec: &'static Spec,
    args: SmallVec<&'g [u8], 6>,
    db: Db,
}

impl<'g> Command<'g> {
    /// The commands of a batch that this node has encoded.
    pub(super) fn all(group: &'g Group) -> impl Iterator<Item = Command<'g>> {
        let mut commands = group.commands();
        let mut db = group.db;
        let mut request = Vec::new();
        std::iter::from_fn(move || {
            if !commands.next_into(&mut request).ok()? {
                return None;
            }
            let (spec, inner) = command::unwrapped(command::lookup(&request).ok()?, &request);
            let args = SmallVec::from(&request[request.len() - inner.len()..]);
            db = command::selected(spec, &args).unwrap_or(db);
            Some(Command { spec, args, db })
        })
    }

    fn is_select(&self) -> bool {
        self.spec.is(Role::Select)
    }
}

/// What becomes of a step that may pass a waiter.
pub(super) enum Passing {
    /// The proposal ends before it, for the waiter with this ticket.
    Waits(u64),
    /// Apply decides.
    If(StepCondition),
}

/// The keys of the waiters that the steps of one proposal can serve.
#[derive(new)]
pub(super) struct WokenKeys<'a> {
    blocked: &'a BlockedClients,
    yields: &'a Yields,
    /// Whether the steps can have conditions.
    allows_conditions: bool,
    /// The awaited keys that may have got elements, each with its oldest waiter that counts.
    #[new(default)]
    filled: BTreeMap<Key, u64>,
    /// The oldest waiter of the key that was filled last.
    #[new(default)]
    last_woken: Option<u64>,
    /// The queues of the filled keys, each with its oldest waiter, while `allows_conditions` holds.
    #[new(default)]
    pub(super) queues: Vec<(Queue, u64)>,
    /// The keys whose waiters have not been visited. There may be thousands, and few steps need it.
    #[new(default)]
    unvisited: Vec<Key>,
    /// All keys of the visited waiters.
    #[new(default)]
    related: BTreeSet<Key>,
    /// The lists that those waiters move their elements to.
    #[new(default)]
    destinations: BTreeSet<Key>,
    /// A swap of databases can serve any waiter.
    #[new(default)]
    has_swapped: bool,
    #[new(default)]
    follows_script: bool,
    /// The ticket of the batch that the current step comes from.
    #[new(default)]
    batch: u64,
}

impl WokenKeys<'_> {
    /// Records the next step, and returns whether it may pass a waiter. Its `batch` has this ticket.
    pub(super) fn add(&mut self, step: &[Command<'_>], batch: u64) -> Option<Passing> {
        self.batch = batch;
        let commands = || step.iter().filter(|command| !command.is_select());
        commands().next()?;
        let is_script = commands().all(|command| command.spec.has(Flags::INTERPRETED));
        let continues_scripts = is_script && self.follows_script;
        self.follows_script = is_script;
        let passing = if continues_scripts {
            None
        } else {
            self.passing(step)
        };
        for command in commands().filter(|command| command.spec.is_write()) {
            self.record(command);
        }
        passing
    }

    fn passing(&mut self, step: &[Command<'_>]) -> Option<Passing> {
        self.last_woken?;
        let is_relaxed = self.yields.has_reached(EXACT_YIELDS, self.batch);
        let mut has_trim = false;
        for command in step.iter().filter(|command| !command.is_select()) {
            let Some(waiter) = self.passed_waiter(command) else {
                continue;
            };
            let may_stay = is_relaxed && !self.has_swapped && !self.uses_destination(command);
            if may_stay && sets_long_ttl(command.spec, &command.args) {
                continue;
            }
            if may_stay && self.allows_conditions && is_trim(command.spec, &command.args) {
                has_trim = true;
                continue;
            }
            if self.allows_conditions && self.yields.has_tried(waiter, self.batch) {
                return Some(Passing::If(StepCondition::NoSupply));
            }
            return Some(Passing::Waits(waiter));
        }
        has_trim.then_some(Passing::If(StepCondition::KeepsSupply))
    }

    /// The woken waiter whose job, or whose other keys, a command could see or change.
    fn passed_waiter(&mut self, command: &Command<'_>) -> Option<u64> {
        if may_use_any_key(command.spec, &command.args) {
            return self.last_woken;
        }
        for key in registered_keys(self.blocked, command, |usage| usage != KeyUse::OnlyAdds) {
            if let Some(waiter) = self.filled.get(&key) {
                return Some(*waiter);
            }
            self.visit_waiters();
            if self.has_swapped || self.related.contains(&key) || self.destinations.contains(&key) {
                return self.last_woken;
            }
        }
        None
    }

    /// Whether a command concerns a list that a woken waiter is about to push to.
    fn uses_destination(&mut self, command: &Command<'_>) -> bool {
        self.visit_waiters();
        let keys = registered_keys(self.blocked, command, |_| true);
        keys.iter().any(|key| self.destinations.contains(key))
    }

    fn record(&mut self, write: &Command<'_>) {
        if swaps_databases(write)
            && let Some(waiter) = self.blocked.oldest_ticket(|waiter| self.counts(waiter))
        {
            self.has_swapped = true;
            self.allows_conditions = false;
            self.last_woken = Some(waiter);
        }
        let provides = |usage| usage != KeyUse::ProvidesNothing;
        for key in registered_keys(self.blocked, write, provides) {
            if let Some(waiter) = self.filled.get(&key) {
                self.last_woken = Some(*waiter);
                continue;
            }
            let mut queues = Vec::new();
            for queue in self.blocked.awaited().queues_of(key.0, &key.1) {
                queues.extend(self.oldest_in(&queue).map(|waiter| (queue, waiter)));
            }
            let Some(waiter) = queues.iter().map(|(_, waiter)| *waiter).min() else {
                continue;
            };
            self.allows_conditions &= queues.iter().all(|(queue, _)| Supply::is_known_for(queue))
                && self.queues.len() + queues.len() <= QUEUES_MAX;
            if self.allows_conditions {
                self.queues.extend(queues);
            }
            self.last_woken = Some(waiter);
            self.filled.insert(key.clone(), waiter);
            self.unvisited.push(key);
        }
    }

    fn counts(&self, waiter: u64) -> bool {
        self.yields.counts(waiter, self.batch)
    }

    /// The ticket of a queue's oldest waiter that counts.
    fn oldest_in(&self, queue: &Queue) -> Option<u64> {
        let mut after = 0;
        while after < self.batch {
            after = self.blocked.next_in(queue, after, u64::MAX)?.0.ticket;
            if self.counts(after) {
                return Some(after);
            }
        }
        None
    }

    fn visit_waiters(&mut self) {
        while let Some((db, key)) = self.unvisited.pop() {
            for queue in self.blocked.awaited().queues_of(db, &key) {
                let mut after = 0;
                while let Some((queued, waiter)) = self.blocked.next_in(&queue, after, u64::MAX)
                    && queued.ticket < self.batch
                {
                    after = queued.ticket;
                    self.related.extend(waiter.command.awaited_keys(db));
                    // A move can serve a further waiter.
                    if let Some(destination) = waiter.command.destination()
                        && self.destinations.insert((db, destination.clone()))
                    {
                        self.unvisited.push((db, destination.clone()));
                    }
                }
            }
        }
    }
}

fn swaps_databases(write: &Command<'_>) -> bool {
    crosses_databases(write.spec) && may_use_any_key(write.spec, &write.args)
}

/// The keys of blocked clients that a command may mean, among those whose use `is_wanted`.
fn registered_keys(
    blocked: &BlockedClients,
    command: &Command<'_>,
    is_wanted: fn(KeyUse) -> bool,
) -> Vec<Key> {
    let mut keys = Vec::new();
    for (key, usage) in key_uses(command.spec, &command.args) {
        if !is_wanted(usage) {
            continue;
        }
        for db in blocked.awaited().databases_of(key) {
            if db == command.db || crosses_databases(command.spec) {
                keys.push((db, Bytes::copy_from_slice(key)));
            }
        }
    }
    keys
}

/// Signals the waiters whose keys entry `index` may have written for `group`, and returns whether there
/// are any. A removal counts too, since it gives the readers of a consumer group an error.
pub(super) fn signal_written(blocked: &BlockedClients, group: &Group, index: u64) -> bool {
    let awaited = blocked.awaited();
    let mut has_swapped = false;
    let mut written = BTreeSet::new();
    for write in Command::all(group).filter(|command| command.spec.is_write()) {
        has_swapped |= swaps_databases(&write);
        written.extend(registered_keys(blocked, &write, |_| true));
    }
    written.retain(|(db, key)| awaited.is_awaited(*db, key));
    if !has_swapped && written.is_empty() {
        return false;
    }
    // A follower may not have applied the write, so this cannot rely on apply's signals.
    blocked.note_applied(Some(index));
    if has_swapped {
        awaited.signal_all();
    }
    awaited.signal(written);
    true
}
