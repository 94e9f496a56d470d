//! Keyspace writes: a transaction over one batch of log entries.

mod effects;
mod expiry;
mod import;
mod indexes;
mod keys;
mod long_savepoint;
mod paged_values;
mod pages;
mod records;
mod room;
mod run;
mod slots;

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;

pub use self::long_savepoint::LongSavepoint;
pub(super) use self::pages::ChangedPages;
pub use self::room::Room;
pub use self::run::Step;
use super::databases::Space;
use super::encoding::Place;
use super::lookahead::RowPosition;
use super::record::{State, Version};
use super::source::Source;
use super::view::{Lookups, View};
use super::watch::History;
use super::{Databases, Db, Failure, Limits, ReadStamps, What, encoding, record, watch};
use crate::command_limit::CommandLimit;
use crate::level::SWAP_HISTORY_LEVEL;
use crate::storage::{Memtable, Read, Undo};
use crate::work::RunningCommand;

/// How setting a value affects the key's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expire {
    /// The key keeps the expiry that it has.
    Keep,
    /// The key has none.
    Clear,
    /// The key expires at this time, in milliseconds since the Unix epoch. A time that has passed
    /// removes the key.
    At(u64),
}

/// The changes of consecutive log entries over a base. Its own reads see them at once.
///
/// It applies entries in order ([`Self::begin_entry`]), each with its own index, time and seed, and
/// ends as one batch ([`Self::finish`]). After an `Engine` failure it must be dropped.
pub struct Txn<'a> {
    base: &'a dyn Read,
    layer: Memtable,
    /// Newer than `layer`, into which they move at the end.
    pages: ChangedPages,
    /// The undo log of `layer`.
    undo: Vec<Undo>,
    databases: Databases,
    /// The table of databases as `base` stores it.
    stored: Databases,
    /// See [`Finished::base_index`].
    base_index: u64,
    /// The selected database.
    db: Db,
    /// The cluster's feature level.
    level: u16,
    /// See [`Self::count_derived`].
    derived_bytes: u64,
    version: Version,
    replicated_ms: u64,
    seed: u64,
    limits: Limits,
    command_limit: CommandLimit,
    /// Keyspace events, by their Redis names; `None` while disabled.
    events: Option<Vec<Event>>,
    /// It has an effect that its changes need not show, such as an event. A rollback keeps that.
    must_be_logged: bool,
    /// Removals that are not in the history yet; `None` while no history is kept.
    removed: Option<Vec<(Db, Place)>>,
    /// See [`Finished::flushed`].
    flushed: bool,
    /// The time of the imported write that is running; see [`Self::as_replica`].
    replica_ms: Option<u64>,
    /// See [`Self::take_resumed_expiry`].
    resumed_expiry: bool,
    /// See [`Self::lower_expiry_floor`].
    overdue_rows: Vec<(u32, RowPosition)>,
    /// The keys of indexed databases that were written since the indexes last followed.
    touched: Vec<(Db, Box<[u8]>)>,
    /// See [`Self::take_lookups`].
    lookups: Lookups,
    /// See [`Self::record_reads`].
    reads: Option<Arc<ReadStamps>>,
    /// See [`Finished::evicted`].
    evicted: u64,
    /// See [`Self::begin_sender`].
    sender_events: Vec<usize>,
    room: Room,
    /// See [`Self::is_past_room`].
    is_past_room: bool,
    /// See [`Self::report_commands`], and the name that it has.
    running: Option<(&'a RunningCommand, &'static str)>,
    /// The size limit at which the running command has failed, in bytes. The released
    /// `command::Failure` can carry only the error's text.
    pub(crate) exceeded_limit: Cell<Option<u64>>,
}

/// A position that a [`Txn`] can roll back to, within one entry.
#[derive(Debug, Clone, Copy)]
pub struct Savepoint {
    undo: usize,
    pages: usize,
    events: usize,
    removed: usize,
    touched: usize,
    lookups: Lookups,
    databases: Databases,
    derived_bytes: u64,
    index: u64,
}

/// A keyspace event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub db: Db,
    /// Its Redis name.
    pub name: &'static str,
    pub key: Bytes,
}

/// The result of a [`Txn`]: the successor of [`Changes`].
#[derive(Clone)]
pub struct Finished {
    pub memtable: Memtable,
    pub databases: Databases,
    pub events: Vec<Event>,
    /// A flush was executed, even if it changed nothing.
    pub flushed: bool,
    /// The number of keys that were evicted.
    pub evicted: u64,
    /// The index of the last entry before the transaction. A rewritten record whose version is not
    /// newer has changed only its encoding.
    base_index: u64,
}

impl Finished {
    /// The keys that were removed, then the others in the order of their last writes.
    pub fn changed_keys(&self) -> Vec<(Db, Vec<u8>)> {
        let changes = self.memtable.unsorted_points().filter_map(|(key, value)| {
            let (space, _, key) = encoding::split_record(key)?;
            let version =
                value.and_then(|value| Some(record::decode(value).ok()?.0.meta.version()));
            Some((version, self.databases.with_space(space)?, key))
        });
        let mut changes: Vec<_> = changes.collect();
        changes.retain(|(version, ..)| version.is_none_or(|last| last.index > self.base_index));
        changes.sort_unstable();
        changes
            .into_iter()
            .map(|(_, db, key)| (db, key.to_vec()))
            .collect()
    }

    /// Whether it has written or removed the record of any key.
    pub fn has_records(&self) -> bool {
        let mut points = self.memtable.unsorted_points();
        points.any(|(key, _)| encoding::split_record(key).is_some())
    }

    /// The names of the system keys that were set.
    pub fn written_system_keys(&self) -> Vec<Vec<u8>> {
        let points = self.memtable.unsorted_points();
        let names =
            points.filter_map(|(key, value)| value.and(key.strip_prefix(encoding::SYSTEM_PREFIX)));
        let mut names: Vec<_> = names.map(<[u8]>::to_vec).collect();
        names.sort_unstable();
        names
    }
}

impl<'a> Txn<'a> {
    /// Starts with the entry at `index`, stamped `replicated_ms` (milliseconds since the Unix
    /// epoch) and `seed`, over a base that holds all earlier ones.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn new(
        base: &'a dyn Read,
        index: u64,
        replicated_ms: u64,
        seed: u64,
        limits: Limits,
    ) -> Result<Self, Failure> {
        let mut txn = Self::begin(base, Databases::read(base)?, index, replicated_ms);
        (txn.seed, txn.limits) = (seed, limits);
        Ok(txn)
    }

    /// As [`Self::new`] before an entry begins. `databases` must be the table that `base` holds.
    #[doc(hidden)]
    pub fn begin(base: &'a dyn Read, databases: Databases, index: u64, replicated_ms: u64) -> Self {
        Txn {
            base,
            layer: Memtable::new(),
            pages: ChangedPages::default(),
            undo: Vec::new(),
            databases,
            stored: databases,
            base_index: index,
            db: Db::FIRST,
            level: u16::MAX,
            derived_bytes: 0,
            version: Version { index, ordinal: 0 },
            replicated_ms,
            seed: 0,
            limits: Limits::default(),
            command_limit: CommandLimit::FIXED,
            events: None,
            must_be_logged: false,
            removed: None,
            flushed: false,
            replica_ms: None,
            resumed_expiry: false,
            overdue_rows: Vec::new(),
            touched: Vec::new(),
            lookups: Lookups::default(),
            reads: None,
            evicted: 0,
            sender_events: Vec::new(),
            room: Room::UNLIMITED,
            is_past_room: false,
            running: None,
            exceeded_limit: Cell::new(None),
        }
    }

    /// Advances to the next entry, and invalidates all savepoints. A stamp below the previous one
    /// is raised to it.
    pub fn begin_entry(&mut self, index: u64, replicated_ms: u64, seed: u64) {
        assert!(index >= self.version.index, "entries are applied in order");
        if index > self.version.index {
            self.version = Version { index, ordinal: 0 };
        }
        self.replicated_ms = self.replicated_ms.max(replicated_ms);
        self.seed = seed;
        self.derived_bytes = 0;
        self.room = Room::UNLIMITED;
        self.release_savepoints();
    }

    /// Lets the next entry begin at an earlier time than the last.
    #[doc(hidden)]
    pub fn rewind_time(&mut self) {
        self.replicated_ms = 0;
    }

    /// Whether an import or a move has ended since the last call. It may have left keys that are
    /// long overdue.
    #[doc(hidden)]
    pub fn take_resumed_expiry(&mut self) -> bool {
        std::mem::take(&mut self.resumed_expiry)
    }

    pub(crate) fn count_lookups(&mut self, lookups: Lookups) {
        self.lookups.hits += lookups.hits;
        self.lookups.misses += lookups.misses;
    }

    /// What [`Self::take_lookups`] would return.
    #[doc(hidden)]
    pub fn lookups(&self) -> Lookups {
        self.lookups
    }

    /// The lookups of read commands since the last call, without those that were rolled back.
    #[doc(hidden)]
    pub fn take_lookups(&mut self) -> Lookups {
        std::mem::take(&mut self.lookups)
    }

    /// Records in `reads` the keys that its commands read.
    #[doc(hidden)]
    pub fn record_reads(&mut self, reads: Option<Arc<ReadStamps>>) {
        self.reads = reads;
    }

    /// Starts collecting keyspace events.
    pub fn note_events(&mut self) {
        self.events = Some(Vec::new());
    }

    pub(crate) fn collects_events(&self) -> bool {
        self.events.is_some()
    }

    #[doc(hidden)]
    pub fn event_count(&self) -> usize {
        self.events.as_ref().map_or(0, Vec::len)
    }

    /// Records that the following events are those of the batch's next sender.
    #[doc(hidden)]
    pub fn begin_sender(&mut self) {
        self.sender_events.push(self.event_count());
    }

    /// The first event of each sender that has begun since the last call.
    #[doc(hidden)]
    pub fn take_sender_events(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.sender_events)
    }

    /// Records a keyspace event, by its Redis name.
    pub fn tell(&mut self, event: &'static str, key: &[u8]) {
        // Another member may collect the event. Only the caller knows who hears a miss.
        self.must_be_logged |= event != "keymiss";
        if let Some(events) = &mut self.events {
            events.push(Event {
                db: self.db,
                name: event,
                key: Bytes::copy_from_slice(key),
            });
        }
    }

    /// Sets the size limits for later writes.
    #[doc(hidden)]
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    #[doc(hidden)]
    pub fn set_command_limit(&mut self, limit: CommandLimit) {
        self.command_limit = limit;
    }

    #[doc(hidden)]
    pub fn command_limit(&self) -> CommandLimit {
        self.command_limit
    }

    /// The cluster's feature level. Unless it was set, all features are on.
    #[doc(hidden)]
    pub fn level(&self) -> u16 {
        self.level
    }

    #[doc(hidden)]
    pub fn set_level(&mut self, level: u16) {
        self.level = level;
    }

    /// The database that reads and writes use.
    #[doc(hidden)]
    pub fn db(&self) -> Db {
        self.db
    }

    /// Selects a database. A rollback does not undo this.
    #[doc(hidden)]
    pub fn select(&mut self, db: Db) {
        self.db = db;
    }

    /// Runs `f` with `db` selected.
    #[doc(hidden)]
    pub fn in_database<T>(&mut self, db: Db, f: impl FnOnce(&mut Self) -> T) -> T {
        let selected = std::mem::replace(&mut self.db, db);
        let result = f(self);
        self.db = selected;
        result
    }

    /// Adds to the bytes that commands derive from other keys, and returns the total of the batch.
    /// Below level 11 that is the total of the entry.
    pub(crate) fn count_derived(&mut self, bytes: u64) -> u64 {
        self.derived_bytes = self.derived_bytes.saturating_add(bytes);
        self.derived_bytes
    }

    /// The selected database with all changes so far.
    pub fn view(&self) -> View<'_> {
        View::within(
            self.source(),
            &self.databases,
            self.db,
            self.replicated_ms,
            self.now_ms(),
        )
        .at_level(self.level())
        .with_command_limit(self.command_limit)
        .recording_reads(self.reads.as_deref())
    }

    /// The log index of the entry.
    pub fn index(&self) -> u64 {
        self.version.index
    }

    /// Replicated time, in milliseconds since the Unix epoch.
    pub fn replicated_ms(&self) -> u64 {
        self.replicated_ms
    }

    /// The time at which relative times start: replicated time, except for an imported write.
    pub(crate) fn now_ms(&self) -> u64 {
        self.replica_ms.unwrap_or(self.replicated_ms)
    }

    /// The entry's random seed, the same on every node.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The size limits for writes.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The counters and the epoch, with all changes so far.
    pub fn state(&self) -> &State {
        &self.space().state
    }

    /// The size of all changed keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.layer.bytes() + self.pages.bytes()
    }

    /// Removes the keys of all databases at once.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn flush_all(&mut self) -> Result<(), Failure> {
        self.databases
            .in_use()
            .try_for_each(|db| self.in_database(db, Self::flush_database))
    }

    /// Moves the selected database to a fresh space, unless it is empty.
    pub(crate) fn flush_database(&mut self) -> Result<(), Failure> {
        self.flushed = true;
        self.interrupt_move();
        self.note_write_to_all();
        if self.is_indexed() || !self.view().is_bare()? {
            self.note_all_removed()?;
            self.databases.flush(self.db);
        }
        Ok(())
    }

    /// Exchanges the contents of two databases.
    pub(crate) fn swap_databases(&mut self, a: Db, b: Db) -> Result<(), Failure> {
        if a == b {
            return Ok(());
        }
        if self.level < SWAP_HISTORY_LEVEL {
            self.in_database(a, Self::note_all_removed)?;
            self.in_database(b, Self::note_all_removed)?;
        } else if self.removed.is_some() {
            let places = watch::swapped_places(&self.view(), a, b)?;
            self.removed.get_or_insert_default().extend(places);
        }
        self.databases.swap(a, b, self.version.index);
        Ok(())
    }

    fn note_all_removed(&mut self) -> Result<(), Failure> {
        if self.removed.is_some() {
            let places = watch::flushed_places(&self.view())?.into_iter();
            self.removed
                .get_or_insert_default()
                .extend(places.map(|place| (self.db, place)));
        }
        Ok(())
    }

    /// Records that a client's entry was applied: the node is not blank any more.
    pub fn set_used(&mut self) {
        self.databases[Db::FIRST].state.used = true;
    }

    /// Sets or removes cluster metadata; see [`View::system`].
    pub fn set_system(&mut self, name: &str, value: Option<&[u8]>) {
        self.change(
            encoding::system_key(name).as_slice(),
            value.map(Bytes::copy_from_slice),
        );
    }

    /// A savepoint for [`Self::rollback`], valid until the next entry.
    pub fn savepoint(&self) -> Savepoint {
        Savepoint {
            undo: self.undo.len(),
            pages: self.pages.savepoint(),
            events: self.event_count(),
            removed: self.removed.as_ref().map_or(0, Vec::len),
            touched: self.touched.len(),
            lookups: self.lookups,
            databases: self.databases,
            derived_bytes: self.derived_bytes,
            index: self.version.index,
        }
    }

    /// Whether anything was written since `savepoint`, which must still be valid.
    #[doc(hidden)]
    pub fn has_changed_since(&self, savepoint: Savepoint) -> bool {
        self.undo.len() != savepoint.undo
            || self.pages.savepoint() != savepoint.pages
            || self.databases != savepoint.databases
    }

    /// Undoes all changes since `savepoint`, which stays valid.
    pub fn rollback(&mut self, savepoint: Savepoint) {
        assert!(
            savepoint.index == self.version.index && savepoint.undo <= self.undo.len(),
            "a savepoint serves its own entry"
        );
        while self.undo.len() > savepoint.undo {
            let undo = self.undo.pop().expect("longer than the savepoint");
            self.layer.undo(undo);
        }
        self.pages.rollback(savepoint.pages);
        if let Some(events) = &mut self.events {
            events.truncate(savepoint.events);
        }
        if let Some(removed) = &mut self.removed {
            removed.truncate(savepoint.removed);
        }
        self.touched.truncate(savepoint.touched);
        self.lookups = savepoint.lookups;
        (self.databases, self.derived_bytes) = (savepoint.databases, savepoint.derived_bytes);
    }

    /// Creates the empty history of removals.
    #[doc(hidden)]
    pub fn create_removal_history(&mut self) {
        History::new(&self.databases).append(&self.databases, &[], &mut self.layer);
    }

    /// Starts collecting removals for [`Self::record_removals`].
    #[doc(hidden)]
    pub fn collect_removals(&mut self) {
        self.removed.get_or_insert_default();
    }

    /// Appends the collected removals to the history. All savepoints are void afterwards.
    #[doc(hidden)]
    pub fn record_removals(&mut self) -> Result<(), Failure> {
        let removed = self
            .removed
            .as_mut()
            .map(std::mem::take)
            .unwrap_or_default();
        if !removed.is_empty() {
            History::expect(&self.view())?.append(&self.databases, &removed, &mut self.layer);
        }
        self.release_savepoints();
        Ok(())
    }

    /// Frees the values that were kept for rollback. All savepoints are void afterwards.
    #[doc(hidden)]
    pub fn release_savepoints(&mut self) {
        self.undo.clear();
        self.pages.release_savepoints();
    }

    /// Ends the transaction and returns its changes.
    #[doc(hidden)]
    pub fn end(mut self) -> Finished {
        self.pages.drain_into(&mut self.layer);
        self.databases.write(&self.stored, &mut self.layer);
        if !self.layer.is_empty() {
            self.layer.count_all(
                self.databases
                    .live_spaces()
                    .into_iter()
                    .map(encoding::tally)
                    .collect(),
            );
        }
        Finished {
            memtable: self.layer,
            flushed: self.flushed,
            evicted: self.evicted,
            base_index: self.base_index,
            databases: self.databases,
            events: self.events.unwrap_or_default(),
        }
    }

    pub(crate) fn check(&self, what: What, bytes: usize) -> Result<(), Failure> {
        let limit = match what {
            What::Key => self.limits.key_bytes_max,
            What::Value => self.limits.value_bytes_max,
        };
        if bytes as u64 > limit {
            self.exceeded_limit.set(Some(limit));
            return Err(Failure::TooLarge { what, limit });
        }
        Ok(())
    }

    fn source(&self) -> Source<'_> {
        Source::with_changes(self.base, &self.layer, &self.pages)
    }

    fn space(&self) -> &Space {
        &self.databases[self.db]
    }

    fn space_mut(&mut self) -> &mut Space {
        &mut self.databases[self.db]
    }

    fn change(&mut self, key: &[u8], value: Option<Bytes>) {
        self.undo.push(self.layer.set(key, value));
    }
}

/// The changes of a finished [`Txn`].
#[derive(Debug, Clone)]
pub struct Changes {
    /// The changes, as a memtable.
    pub layer: Memtable,
    /// The keyspace's state after it.
    pub state: State,
    /// Keyspace events, if enabled.
    pub events: Vec<(&'static str, Bytes)>,
}

impl Changes {
    /// The size of the changed keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.layer.bytes()
    }

    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        self.layer.is_empty()
    }
}
