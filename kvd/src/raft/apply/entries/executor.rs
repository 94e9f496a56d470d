//! Applies log entries: a batch of them becomes one memtable with one mark.
//!
//! Replies depend only on the entry and the state, never on a clock or a random source. An engine
//! failure stops this node. A command failure is a reply, the same on every node.

mod cursor;
mod rehearsed;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::replicated::acl::USERS_KEY;
use kvd_core::eviction::RULE_KEY;
use kvd_core::keyspace::encoding::system_key;
use kvd_core::keyspace::{
    Databases, Db, ExpiryFloor, Failure, Finished, Lookups, State, Txn, View,
};
use kvd_core::level::{DOCUMENTS_LEVEL, OPERATIONS_LEVEL, SHARDS_LEVEL};
use kvd_core::storage::{Read, Store};
use kvd_core::work::RunningCommand;
use kvd_core::{crash_point, shards, storage};
use openraft::EntryPayload;
use tokio::time::Instant;

pub(crate) use self::cursor::ApplyCursor;
use self::rehearsed::RehearsedEntry;
pub(crate) use self::rehearsed::UnchangedEntry;
use super::batch::{GroupError, Watch, prefetch, resets_time, run_group_watched};
pub use super::batch::{META_DELETE, META_DIGEST, META_SET};
use super::notify::{Authored, Notifications};
use super::outcome::{BatchOutcome, TimedOutcome};
use crate::access::Access;
use crate::metrics::command_times::CommandTimes;
use crate::push::Audience;
use crate::raft::apply::cache::{Cache, CacheState};
use crate::raft::apply::checkpoints::backlog::ReplayWork;
use crate::raft::apply::costs::BatchCosts;
use crate::raft::apply::position::Position;
use crate::raft::apply::scripts::precomputed::{Computed, Precomputed};
use crate::raft::apply::scripts::prepared::ScriptGuard;
use crate::raft::entry::{self, Group};
use crate::raft::large::LargeChanges;
use crate::raft::steps::Sender;
use crate::raft::types::{Applied, Entry, StoredMembership, proposal_bytes};
use crate::routing::Routing;

/// The most expired keys that one entry removes, so that a wave of expiries cannot make an entry
/// slow.
pub const REMOVED_PER_ENTRY_MAX: usize = 256;

/// A memtable takes no further entry at this size. Members need not agree on it.
const MEMTABLE_BYTES: usize = 4 << 20;

/// Receives the state after an entry that requested a digest.
pub type OnAsked = Box<dyn FnMut(&Position, &Store) -> storage::Result<()> + Send>;

/// Why a node must stop applying.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// The engine failed.
    #[error("engine: {0}")]
    Engine(#[from] storage::Error),
    /// An entry is damaged, or was written by a newer version.
    #[error("entry {index}: {reason}")]
    Entry {
        /// The entry's index.
        index: u64,
        /// What is wrong with it.
        reason: String,
    },
}

/// The single writer of a store.
pub struct Executor {
    store: Arc<Store>,
    cursor: ApplyCursor,
    /// The keyspace's state, once it is known.
    databases: Option<Databases>,
    on_asked: OnAsked,
    /// The receivers of keyspace events and invalidations.
    audience: Arc<Audience>,
    /// Receives the users whenever they change.
    access: Arc<Access>,
    /// Receives the shard's state whenever it changes.
    routing: Arc<Routing>,
    /// Bytes applied since the last `take_applied_bytes`.
    applied_bytes: usize,
    /// The last that were applied.
    pub(crate) large_changes: Option<LargeChanges>,
    precomputed: Arc<Precomputed>,
    pub(crate) running: Arc<RunningCommand>,
    pub(crate) costs: Arc<BatchCosts>,
    pub(crate) cache: Arc<Cache>,
    /// See [`Self::take_evicted`].
    evicted: u64,
    /// See [`Self::take_replay_work`].
    replay_work: ReplayWork,
    /// See [`Self::take_rehearsed`].
    rehearsed: Duration,
    /// The result of [`Self::rehearse`], until the next entry is applied.
    next_entry: Option<RehearsedEntry>,
    /// The entries that were applied last have changed nothing.
    pub(crate) has_changed_nothing: bool,
}

/// The result of applying one entry.
pub struct Outcome {
    /// One list of replies for each batch; none if its scripts were run for another index.
    pub applied: Applied,
    /// Origin and sequence of each batch.
    pub origins: Vec<(u64, u64)>,
    /// How many keys it removed because they had expired.
    pub expired: usize,
    /// The origin and the key lookups of each batch that has reads.
    pub(crate) lookups: Vec<(u64, Lookups)>,
    /// The times of each batch's commands on this node.
    pub(crate) times: Vec<CommandTimes>,
    /// The entry requested a digest.
    asked: bool,
    /// Its memtable has grown large, or it has done all the work that an entry may do.
    is_full: bool,
    authored: Vec<Authored>,
}

impl Outcome {
    pub(crate) fn for_batches(count: usize) -> Self {
        Outcome {
            applied: Applied {
                groups: Vec::with_capacity(count),
            },
            origins: Vec::with_capacity(count),
            expired: 0,
            lookups: Vec::new(),
            times: Vec::with_capacity(count),
            asked: false,
            is_full: false,
            authored: Vec::new(),
        }
    }

    /// Adds the outcome of the batch that `txn` has just executed.
    pub(crate) fn add(
        &mut self,
        group: &Group,
        (batch, times): TimedOutcome,
        txn: &mut Txn<'_>,
        first_event: usize,
    ) {
        let lookups = txn.take_lookups();
        if lookups != Lookups::default() {
            self.lookups.push((group.origin, lookups));
        }
        // The origin of a deferred batch goes on waiting.
        self.origins.push(match batch {
            BatchOutcome::Deferred => (0, 0),
            _ => (group.origin, group.sequence),
        });
        self.applied.groups.push(batch.encode());
        self.times.push(times);
        if let Some(author) = group.author {
            let events = first_event..txn.event_count();
            self.authored.push(Authored { author, events });
        }
        if !group.senders().is_empty() {
            self.add_authors(group.senders(), txn);
        }
    }

    fn add_authors(&mut self, senders: &[Sender], txn: &mut Txn<'_>) {
        let mut bounds = txn.take_sender_events();
        bounds.push(txn.event_count());
        for (sender, bounds) in senders.iter().zip(bounds.windows(2)) {
            if let Some(author) = sender.author {
                let events = bounds[0]..bounds[1];
                self.authored.push(Authored { author, events });
            }
        }
    }
}

impl Executor {
    /// Resumes from the engine's mark.
    ///
    /// # Errors
    ///
    /// An engine error, or a mark of a newer version.
    pub fn new(store: Arc<Store>) -> Result<Self, Stop> {
        Ok(Executor {
            cursor: ApplyCursor::read(&store)?,
            store,
            databases: None,
            on_asked: Box::new(|_, _| Ok(())),
            audience: Arc::default(),
            access: Arc::default(),
            routing: Arc::default(),
            applied_bytes: 0,
            large_changes: None,
            precomputed: Arc::default(),
            running: Arc::default(),
            costs: Arc::default(),
            cache: Arc::default(),
            evicted: 0,
            replay_work: ReplayWork::default(),
            rehearsed: Duration::ZERO,
            next_entry: None,
            has_changed_nothing: false,
        })
    }

    /// Calls `on_asked` with the state at each entry that requests a digest. It must not wait for
    /// an apply.
    #[must_use]
    pub fn with_on_asked(self, on_asked: OnAsked) -> Self {
        Executor { on_asked, ..self }
    }

    /// Notifies `audience` of changes once they are visible. Invalidates all tracked keys first.
    #[must_use]
    pub fn with_audience(self, audience: Arc<Audience>) -> Self {
        audience.all_changed();
        Executor { audience, ..self }
    }

    /// Gives `access` the stored users, now and after each change.
    pub(crate) fn with_access(self, access: Arc<Access>) -> Result<Self, Stop> {
        let executor = Executor { access, ..self };
        executor.publish_users()?;
        Ok(executor)
    }

    /// Gives `routing` the shard's state, now and after each change.
    pub(crate) fn with_routing(self, routing: Arc<Routing>) -> Result<Self, Stop> {
        let executor = Executor { routing, ..self };
        executor.publish_shard()?;
        Ok(executor)
    }

    /// Gives [`Self::cache`] the stored state. Apply does that again after each change.
    pub(crate) fn publish_cache_state(&self) -> Result<(), Stop> {
        let state = CacheState::read(&self.store.latest()).map_err(stop)?;
        self.cache.set_state(state);
        Ok(())
    }

    fn publish_shard(&self) -> Result<(), Stop> {
        if self.position().level >= SHARDS_LEVEL {
            let stored = self.store.latest();
            let state = View::new(&stored, 0, 0).and_then(|view| shards::ShardState::read(&view));
            self.routing.install(state.map_err(stop)?);
            self.audience.topics.interrupt_shard_subscribers();
        }
        Ok(())
    }

    fn publish_users(&self) -> Result<(), Stop> {
        if self.position().level < OPERATIONS_LEVEL {
            return Ok(());
        }
        let state = self.store.latest();
        let stored = View::new(&state, 0, 0).and_then(|view| view.system(USERS_KEY));
        Ok(self
            .access
            .install(stored.map_err(stop)?.unwrap_or_default())?)
    }

    /// The index of the last applied entry with a timestamp; 0 if there was none.
    pub fn stamped(&self) -> u64 {
        self.cursor.stamped
    }

    /// The bytes written to the store since the last call.
    pub fn take_applied_bytes(&mut self) -> usize {
        std::mem::take(&mut self.applied_bytes)
    }

    /// The keys that were evicted since the last call.
    pub(crate) fn take_evicted(&mut self) -> u64 {
        std::mem::take(&mut self.evicted)
    }

    /// What a replay would have to do for the entries that were applied since the last call.
    pub(crate) fn take_replay_work(&mut self) -> ReplayWork {
        std::mem::take(&mut self.replay_work)
    }

    /// The time that the scripts took whose results were published since the last call.
    pub(crate) fn take_rehearsed(&mut self) -> Duration {
        std::mem::take(&mut self.rehearsed)
    }

    /// The applied position.
    pub fn position(&self) -> &Position {
        &self.cursor.position
    }

    /// Gives a state the membership that it lacks. The next entry's mark stores it.
    pub(crate) fn set_membership(&mut self, membership: StoredMembership) {
        self.cursor.position.membership = membership;
        self.next_entry = None;
    }

    /// Takes the results of entries that this node has executed before their append.
    pub(crate) fn precomputed(&self) -> &Arc<Precomputed> {
        &self.precomputed
    }

    /// The store, for reads.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Whether expired keys remain after the last batch of entries.
    pub fn due_left(&self) -> bool {
        self.cursor.due_left
    }

    pub(crate) fn expiry_floor(&self) -> ExpiryFloor {
        self.cursor.expiry_floor.clone()
    }

    /// Whether some keys may have an expiry.
    pub fn expiring(&self) -> bool {
        self.databases.as_ref().is_none_or(Databases::any_expiring)
    }

    /// Whether a database may have a search index. If so, every member knows indexes.
    pub(crate) fn has_indexes(&self) -> bool {
        self.position().level >= DOCUMENTS_LEVEL
            && self.databases.as_ref().is_none_or(Databases::any_indexed)
    }

    pub(crate) fn routing(&self) -> &Arc<Routing> {
        &self.routing
    }

    /// Reloads the position after the contents were replaced.
    ///
    /// # Errors
    ///
    /// As for [`new`](Self::new).
    pub fn reload(&mut self) -> Result<(), Stop> {
        self.cursor = ApplyCursor::read(&self.store)?;
        self.cursor.stamped = self.position().index();
        self.databases = None;
        self.next_entry = None;
        self.precomputed.discard_through(u64::MAX);
        self.cache.meter.restart();
        self.publish_cache_state()?;
        self.publish_shard()?;
        self.audience.all_changed();
        self.publish_users()
    }

    /// Applies `entries` in order and publishes their changes as one or more memtables.
    ///
    /// The replies may be sent once this has returned.
    ///
    /// # Errors
    ///
    /// See [`Stop`]; nothing of the last memtable is then visible.
    pub fn apply<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Result<Vec<Outcome>, Stop> {
        let (mut entries, mut outcomes) = (entries.peekable(), Vec::new());
        while entries.peek().is_some() {
            outcomes.extend(self.apply_some(&mut entries)?);
        }
        Ok(outcomes)
    }

    /// Applies the first entries, until they have changed or cost much. The caller can then send their
    /// replies, and wait for room in the table.
    pub(crate) fn apply_some<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Result<Vec<Outcome>, Stop> {
        let (began, mut log_bytes) = (Instant::now(), 0);
        let mut entries = entries
            .inspect(|entry| log_bytes += proposal_bytes(entry))
            .peekable();
        let (mut outcomes, mut changed_bytes) = (Vec::<Outcome>::new(), 0);
        while changed_bytes < MEMTABLE_BYTES
            && !outcomes.last().is_some_and(|last| last.is_full)
            && let Some(&entry) = entries.peek()
        {
            let first = outcomes.len();
            // Decided once, because clients change it at any time.
            let with_events = wants_events(&self.audience);
            let precomputed = self.precomputed.take(entry);
            let (changes, cursor) = match (precomputed, self.next_entry.take()) {
                (Some(computed), _) if computed.has_events == with_events => {
                    entries.next();
                    self.adopt(entry, computed, &mut outcomes)?
                }
                (_, Some(rehearsed)) if rehearsed.is_result_of(entry, with_events) => {
                    entries.next();
                    self.adopt_rehearsed(entry, rehearsed, &mut outcomes)
                }
                _ => self.execute(&mut entries, with_events, &mut outcomes)?,
            };
            changed_bytes += changes.memtable.bytes();
            self.has_changed_nothing = changes.memtable.is_empty();
            self.show(changes, cursor, &outcomes[first..])?;
            self.precomputed.discard_through(self.position().index());
            if outcomes.last().is_some_and(|outcome| outcome.asked) {
                (self.on_asked)(&self.cursor.position, &self.store)?;
            }
        }
        drop(entries);
        self.replay_work += ReplayWork {
            entries: outcomes.len() as u64,
            log_bytes: log_bytes as u64,
            apply_time: began.elapsed(),
        };
        Ok(outcomes)
    }

    /// Executes `entries` up to one that is full or requests a digest. Nothing is visible yet.
    fn execute<'e>(
        &mut self,
        entries: &mut impl Iterator<Item = &'e Entry>,
        with_events: bool,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(Finished, ApplyCursor), Stop> {
        let databases = self.databases()?;
        let base = self.store.latest();
        let mut cursor = self.cursor.clone();
        let mut txn = self.begin(&base, databases, with_events);
        for entry in entries {
            let outcome = apply(entry, &mut txn, &mut cursor, |group, txn, seed, asked| {
                self.run_measured(group, txn, seed, asked, &mut |_| {})
            })?;
            cursor.passed(entry);
            let is_last = outcome.asked || outcome.is_full;
            outcomes.push(outcome);
            if is_last {
                break;
            }
        }
        Ok((txn.end(), cursor))
    }

    /// A transaction on the applied state, which `base` and `databases` must hold.
    fn begin<'a>(&'a self, base: &'a dyn Read, databases: Databases, with_events: bool) -> Txn<'a> {
        let position = self.position();
        let mut txn = Txn::begin(base, databases, position.index(), position.time_ms);
        txn.report_commands(&self.running);
        txn.record_reads(self.cache.reads());
        if with_events {
            txn.note_events();
        }
        txn
    }

    /// Executes a batch, and records what its kind costs.
    fn run_measured(
        &self,
        group: &Group,
        txn: &mut Txn<'_>,
        seed: u64,
        asked: &mut bool,
        watch: Watch<'_>,
    ) -> Result<TimedOutcome, GroupError> {
        let (outcome, times) = run_group_watched(group, txn, seed, asked, None, watch)?;
        if let Some(time) = times.total() {
            self.costs.record(group, time);
        }
        Ok((outcome, times))
    }

    /// Executes the next entry with `run` in place of [`run_group_watched`], and discards its changes.
    pub(super) fn try_out(
        &mut self,
        entry: &Entry,
        run: impl FnMut(&Group, &mut Txn<'_>, u64, &mut bool) -> Result<TimedOutcome, GroupError>,
    ) -> Result<(), Stop> {
        let databases = self.databases()?;
        let (base, position) = (self.store.latest(), self.position());
        let mut txn = Txn::begin(&base, databases, position.index(), position.time_ms);
        apply(entry, &mut txn, &mut self.cursor.clone(), run).map(drop)
    }

    /// Gives what [`Self::execute`] would give for `entry`. A debug build checks that.
    fn adopt(
        &mut self,
        entry: &Entry,
        computed: Computed,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(Finished, ApplyCursor), Stop> {
        // Notifications compare with the state before the entry.
        self.databases()?;
        self.replay_work.apply_time += computed.time.saturating_sub(computed.unlogged_time);
        self.rehearsed += computed.time;
        // It is shared while the next entry's scripts read it.
        let mut state = Arc::unwrap_or_clone(computed.state);
        // The entries before it had no log id when it was computed.
        state.cursor.history = self.cursor.history;
        state.cursor.passed(entry);
        #[cfg(debug_assertions)]
        {
            let (entries, mut expected) = (&mut std::iter::once(entry), Vec::new());
            let (changes, cursor) = self.execute(entries, computed.has_events, &mut expected)?;
            let ours = (&state.changes, &computed.outcome);
            crate::raft::apply::scripts::precomputed::assert_same(ours, (&changes, &expected[0]));
            assert_eq!(state.cursor.position, cursor.position);
        }
        outcomes.push(computed.outcome);
        Ok((state.changes, state.cursor))
    }

    /// The state of database 0 after the last entry.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn state(&mut self) -> Result<State, Stop> {
        Ok(self.databases()?.state(Db::FIRST))
    }

    fn databases(&mut self) -> Result<Databases, Stop> {
        let databases = match self.databases {
            Some(databases) => databases,
            None => Databases::read(&self.store.latest()).map_err(stop)?,
        };
        Ok(*self.databases.insert(databases))
    }

    fn show(
        &mut self,
        changes: Finished,
        cursor: ApplyCursor,
        outcomes: &[Outcome],
    ) -> Result<(), Stop> {
        let mark = cursor.position.to_mark_with(cursor.history);
        // First, so that no client reads the new state with older permissions.
        if let Some(Some(users)) = changes.memtable.get(system_key(USERS_KEY).as_slice()) {
            self.access.install(users.clone())?;
        }
        let notifications =
            Notifications::prepare(&self.audience, self.databases.as_ref(), &changes);
        let slots = changes.databases.slots;
        let has_new_slots = self.databases.is_none_or(|before| before.slots != slots);
        if has_new_slots && slots.is_shared {
            self.routing.expect_shards();
        }
        let rule_key = system_key(RULE_KEY);
        let has_new_cache_state = changes.memtable.get(rule_key.as_slice()).is_some()
            || self
                .databases
                .as_ref()
                .is_none_or(|before| CacheState::differs(before, &changes.databases));
        let bytes = self
            .cache
            .apply(&self.store, changes.memtable, mark, &changes.databases)?;
        self.evicted += changes.evicted;
        self.applied_bytes = self.applied_bytes.saturating_add(bytes);
        self.large_changes =
            LargeChanges::of(cursor.position.index(), bytes).or(self.large_changes);
        (self.cursor, self.databases) = (cursor, Some(changes.databases));
        if has_new_slots {
            self.publish_shard()?;
        }
        if has_new_cache_state {
            self.publish_cache_state()?;
        }
        notifications.send(
            &changes.events,
            outcomes.iter().flat_map(|outcome| &outcome.authored),
        );
        Ok(())
    }
}

/// Whether some client needs keyspace events.
pub(crate) fn wants_events(audience: &Audience) -> bool {
    audience.topics.hear_events() || audience.tracking.needs_authors()
}

/// More than the entry can add, so that expiry keeps up with writes.
pub(crate) fn expiry_limit(commands: usize) -> usize {
    REMOVED_PER_ENTRY_MAX.max(2 * commands)
}

/// Each batch has its own random numbers, whatever else shares the entry.
pub(crate) fn group_seed(entry_seed: u64, ordinal: usize) -> u64 {
    entry_seed.wrapping_add((ordinal as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn apply(
    entry: &Entry,
    txn: &mut Txn<'_>,
    cursor: &mut ApplyCursor,
    run: impl FnMut(&Group, &mut Txn<'_>, u64, &mut bool) -> Result<TimedOutcome, GroupError>,
) -> Result<Outcome, Stop> {
    match &entry.payload {
        EntryPayload::Normal(proposal) => {
            apply_proposal(entry.log_id.index, proposal.bytes.clone(), txn, cursor, run)
        }
        EntryPayload::Blank => Ok(Outcome::for_batches(0)),
        EntryPayload::Membership(membership) => {
            crash_point!("apply_membership");
            cursor.position.membership =
                StoredMembership::new(Some(entry.log_id), membership.clone());
            Ok(Outcome::for_batches(0))
        }
    }
}

fn apply_proposal(
    index: u64,
    proposal: Bytes,
    txn: &mut Txn<'_>,
    cursor: &mut ApplyCursor,
    mut run: impl FnMut(&Group, &mut Txn<'_>, u64, &mut bool) -> Result<TimedOutcome, GroupError>,
) -> Result<Outcome, Stop> {
    let (header, mut groups) =
        entry::decode_with_header(proposal).map_err(|error| Stop::Entry {
            index,
            reason: error.to_string(),
        })?;
    let guard = ScriptGuard::take(&mut groups);
    if guard.is_some_and(|guard| guard.index != index) {
        groups.clear();
    }
    if groups.iter().any(resets_time) {
        txn.rewind_time();
        cursor.position.time_ms = 0;
        cursor.expiry_floor = ExpiryFloor::default();
    }
    let limit = guard.map_or_else(
        || expiry_limit(groups.iter().map(Group::len).sum()),
        |guard| guard.expiry_limit,
    );
    let mut outcome = Outcome::for_batches(groups.len());
    outcome.expired = cursor.begin_entry(txn, index, header, limit)?;
    if guard.is_none_or(|guard| guard.defers) {
        txn.limit_work();
    }
    prefetch(&groups, false, txn);
    for (ordinal, group) in groups.iter().enumerate() {
        let first_event = txn.event_count();
        let batch = run(
            group,
            txn,
            group_seed(header.stamp.seed, ordinal),
            &mut outcome.asked,
        );
        let batch = batch.map_err(|error| error.at(index))?;
        outcome.add(group, batch, txn, first_event);
    }
    cursor.end_entry(txn);
    outcome.is_full = txn.room().any == 0 || txn.bytes() >= MEMTABLE_BYTES;
    Ok(outcome)
}

fn stop(failure: Failure) -> Stop {
    match failure {
        Failure::Engine(error) => Stop::Engine(error),
        other => unreachable!("no command is running: {other}"),
    }
}
