//! Applies log entries: a batch of them becomes one memtable with one mark.
//!
//! Replies depend only on the entry and the state, never on a clock or a random source. An engine
//! failure stops this node. A command failure is a reply, the same on every node.

use std::sync::Arc;

use openraft::EntryPayload;

use super::batch::{GroupError, resets_time, run_group};
pub use super::batch::{META_DELETE, META_DIGEST, META_SET};
use super::notify::{Authored, Notifications};
use super::position::Position;
use crate::keyspace::{Databases, Db, Failure, Finished, State, Txn};
use crate::push::Audience;
use crate::raft::entry::{self, Group, Stamp};
use crate::raft::types::{Applied, Entry, StoredMembership};
use crate::storage::{self, Store};

/// How many due keys one entry removes, so that a wave of expiries cannot make an entry long.
pub const REMOVED_PER_ENTRY_MAX: usize = 256;

/// Receives the state after an entry that requested a digest.
pub type OnAsked = Box<dyn FnMut(&Position, &Store) -> storage::Result<()> + Send>;

/// Why a node must stop applying.
#[derive(Debug, thiserror::Error)]
pub enum Stop {
    /// The engine failed.
    #[error("engine: {0}")]
    Engine(#[from] storage::Error),
    /// An entry is damaged, or from a version that this one does not understand.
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
    progress: Progress,
    /// The keyspace's state, once it is known.
    databases: Option<Databases>,
    on_asked: OnAsked,
    /// The receivers of keyspace events and invalidations.
    audience: Arc<Audience>,
    /// Bytes applied since the last `take_applied_bytes`.
    applied_bytes: usize,
}

/// How far entries were applied.
#[derive(Debug, Clone, Default)]
struct Progress {
    position: Position,
    /// Expired keys remain after the last batch of entries.
    due_left: bool,
    /// No key expires before this.
    expired_ms: u64,
    /// The last entry that carried a time; 0 before the first.
    stamped: u64,
}

/// The result of applying one entry.
pub struct Outcome {
    /// One list of replies for each batch.
    pub applied: Applied,
    /// Origin and sequence of each batch.
    pub origins: Vec<(u64, u64)>,
    /// How many keys it removed because they had expired.
    pub expired: usize,
    /// The entry requested a digest.
    asked: bool,
    authored: Vec<Authored>,
}

impl Executor {
    /// Resumes from the engine's mark.
    ///
    /// # Errors
    ///
    /// An engine error, or a mark of a newer version.
    pub fn new(store: Arc<Store>) -> Result<Self, Stop> {
        let position = read_position(&store)?;
        Ok(Executor {
            store,
            progress: Progress {
                position,
                ..Progress::default()
            },
            databases: None,
            on_asked: Box::new(|_, _| Ok(())),
            audience: Arc::default(),
            applied_bytes: 0,
        })
    }

    /// Shows the state that an entry asks for to `on_asked`, which must not wait for anything to be
    /// applied.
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

    /// The last entry that carried a time; 0 while none was applied.
    pub fn stamped(&self) -> u64 {
        self.progress.stamped
    }

    /// How many bytes were given to the store since this was asked for last.
    pub fn take_applied_bytes(&mut self) -> usize {
        std::mem::take(&mut self.applied_bytes)
    }

    /// The applied position.
    pub fn position(&self) -> &Position {
        &self.progress.position
    }

    /// The store, for reads.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Whether expired keys remain after the last batch of entries.
    pub fn due_left(&self) -> bool {
        self.progress.due_left
    }

    /// Whether some keys may have an expiry.
    pub fn expiring(&self) -> bool {
        self.databases.as_ref().is_none_or(Databases::any_expiring)
    }

    /// Reads the position again, after the whole contents were replaced.
    ///
    /// # Errors
    ///
    /// As for [`new`](Self::new).
    pub fn reload(&mut self) -> Result<(), Stop> {
        let position = read_position(&self.store)?;
        self.progress = Progress {
            stamped: position.index(),
            position,
            ..Progress::default()
        };
        self.databases = None;
        self.audience.all_changed();
        Ok(())
    }

    /// Applies `entries` in order and makes their changes visible as one memtable, or as several
    /// where the state in between is asked for.
    ///
    /// The replies may be given out once this has returned.
    ///
    /// # Errors
    ///
    /// See [`Stop`]; nothing of the last memtable is then visible.
    pub fn apply<'e>(
        &mut self,
        entries: impl Iterator<Item = &'e Entry>,
    ) -> Result<Vec<Outcome>, Stop> {
        let mut entries = entries.peekable();
        let mut outcomes = Vec::new();
        while entries.peek().is_some() {
            self.apply_batch(&mut entries, &mut outcomes)?;
        }
        Ok(outcomes)
    }

    fn apply_batch<'e>(
        &mut self,
        entries: &mut impl Iterator<Item = &'e Entry>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), Stop> {
        let databases = self.databases()?;
        let base = self.store.latest();
        let mut progress = self.progress.clone();
        let mut txn = Txn::begin(
            &base,
            databases,
            progress.position.index(),
            progress.position.time_ms,
        );
        if self.audience.topics.hear_events() || self.audience.tracking.needs_authors() {
            txn.note_events();
        }
        let first = outcomes.len();
        let asked = progress.apply_entries(entries, &mut txn, outcomes)?;
        let changes = txn.end();
        self.show(changes, progress, &outcomes[first..])?;
        if asked {
            (self.on_asked)(&self.progress.position, &self.store)?;
        }
        Ok(())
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
        progress: Progress,
        outcomes: &[Outcome],
    ) -> Result<(), Stop> {
        let mark = progress.position.to_mark();
        let notifications =
            Notifications::prepare(&self.audience, self.databases.as_ref(), &changes);
        self.applied_bytes += self.store.apply(changes.memtable, mark)?;
        (self.progress, self.databases) = (progress, Some(changes.databases));
        notifications.send(
            &changes.events,
            outcomes.iter().flat_map(|outcome| &outcome.authored),
        );
        Ok(())
    }
}

impl Progress {
    /// Applies `entries` up to the first that requests a digest, and returns whether one did.
    fn apply_entries<'e>(
        &mut self,
        entries: &mut impl Iterator<Item = &'e Entry>,
        txn: &mut Txn<'_>,
        outcomes: &mut Vec<Outcome>,
    ) -> Result<bool, Stop> {
        for entry in entries {
            let outcome = apply(entry, txn, self)?;
            self.position.log_id = Some(entry.log_id);
            if matches!(entry.payload, EntryPayload::Normal(_)) {
                self.stamped = entry.log_id.index;
            }
            let asked = outcome.asked;
            outcomes.push(outcome);
            if asked {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn read_position(store: &Store) -> Result<Position, Stop> {
    let mark = store.mark()?;
    Position::from_mark(&mark).map_err(|error| Stop::Entry {
        index: mark.index,
        reason: error.to_string(),
    })
}

fn apply(entry: &Entry, txn: &mut Txn<'_>, progress: &mut Progress) -> Result<Outcome, Stop> {
    let position = &mut progress.position;
    let index = entry.log_id.index;
    let damaged = |reason: String| Stop::Entry { index, reason };
    match &entry.payload {
        EntryPayload::Blank => {}
        EntryPayload::Membership(membership) => {
            crash_point!("apply_membership");
            position.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
        EntryPayload::Normal(proposal) => {
            let (stamp, groups) = entry::decode(proposal.bytes.clone())
                .map_err(|error| damaged(error.to_string()))?;
            let Stamp {
                level,
                time_ms,
                seed,
                limits,
            } = stamp;
            if groups.iter().any(resets_time) {
                txn.rewind_time();
                (position.time_ms, progress.expired_ms) = (0, 0);
            }
            // A deposed leader's clock may have been ahead; only a reset makes time fall.
            position.time_ms = position.time_ms.max(time_ms);
            if position.level < entry::REMOVAL_HISTORY_LEVEL
                && level >= entry::REMOVAL_HISTORY_LEVEL
            {
                txn.create_removal_history();
            }
            // A leader may stamp an entry before it has applied the raise.
            position.level = position.level.max(level);
            if position.level >= entry::REMOVAL_HISTORY_LEVEL {
                txn.collect_removals();
            }
            txn.begin_entry(index, position.time_ms, seed);
            txn.obey(limits);
            txn.set_level(position.level);
            // Remove more keys than the entry can add, so that expiry keeps up with writes.
            let commands: usize = groups.iter().map(Group::len).sum();
            let max = REMOVED_PER_ENTRY_MAX.max(2 * commands);
            let removed;
            (removed, progress.expired_ms) =
                txn.remove_due(progress.expired_ms, max).map_err(stop)?;
            txn.record_removals().map_err(stop)?;
            progress.due_left = removed == max;
            let mut outcome = Outcome {
                applied: Applied::default(),
                origins: Vec::new(),
                expired: removed,
                asked: false,
                authored: Vec::new(),
            };
            for (ordinal, group) in groups.iter().enumerate() {
                // Each batch has its own random numbers, whatever else shares the entry.
                let seed = seed.wrapping_add((ordinal as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
                let first_event = txn.event_count();
                let replies = run_group(group, txn, position.level, seed, &mut outcome.asked)
                    .map_err(|error| match error {
                        GroupError::Engine(error) => Stop::Engine(error),
                        GroupError::Malformed(reason) => damaged(reason),
                    })?;
                if let Some(author) = group.author {
                    let events = first_event..txn.event_count();
                    outcome.authored.push(Authored { author, events });
                }
                outcome.applied.groups.push(replies);
                outcome.origins.push((group.origin, group.sequence));
            }
            return Ok(outcome);
        }
    }
    Ok(Outcome {
        applied: Applied::default(),
        origins: Vec::new(),
        expired: 0,
        asked: false,
        authored: Vec::new(),
    })
}

fn stop(failure: Failure) -> Stop {
    match failure {
        Failure::Engine(error) => Stop::Engine(error),
        other => unreachable!("no command is running: {other}"),
    }
}
