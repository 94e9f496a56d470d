//! Reads of the keyspace.

mod ahead;
mod count;
mod expiry;
mod scan;
mod system;

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::encoding::Place;
use super::record::{Header, Kind, RecordMeta, State, Version};
use super::source::Source;
use super::{Databases, Db, Failure, KEY_BYTES_MAX, ReadStamps, corruption, encoding, record};
use crate::command_limit::CommandLimit;
use crate::level::{FEATURE_LEVEL, Redis};
use crate::storage::{self, Flow, Read, between, continue_if};
use crate::work::{self, Work};

/// The lower bound of [`View::modified`] for absent keys, above any log index.
pub(super) const ABSENT: u64 = 1 << 63;
/// Combined with the epoch for a slot that has had no removal in it.
const NEVER: u64 = 1 << 62;

/// Hit and miss counts of single-key lookups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Lookups that found the key.
    pub hits: u64,
    /// Lookups that did not.
    pub misses: u64,
}

/// A read of one database at one state and one replicated time.
///
/// A key exists while its expiry is later than replicated time. Callbacks get slices that are valid
/// only during the call, and must not call back into the view.
pub struct View<'a> {
    source: Source<'a>,
    /// The table of databases, if it is known without a read.
    databases: Option<&'a Databases>,
    db: Db,
    state: State,
    replicated_ms: u64,
    now_ms: u64,
    level: u16,
    command_limit: CommandLimit,
    met_due: Cell<bool>,
    lookups: Cell<Lookups>,
    /// Present while eviction needs to know the reads.
    reads: Option<&'a ReadStamps>,
}

impl<'a> View<'a> {
    /// A view of database 0 in `read`, whose last applied entry has the stamp `replicated_ms`; TTLs are computed
    /// with `now_ms`, or with `replicated_ms` where that is later.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn new(read: &'a dyn Read, replicated_ms: u64, now_ms: u64) -> Result<Self, Failure> {
        let state = State::read(read)?;
        Ok(Self::with_state(read, state, replicated_ms, now_ms))
    }

    /// As [`Self::new`], without reading the state: it must be the one that `read` holds.
    pub fn with_state(read: &'a dyn Read, state: State, replicated_ms: u64, now_ms: u64) -> Self {
        Self::of(Source::new(read), state, replicated_ms, now_ms)
    }

    /// A view of any database. `databases` must be the table that `read` holds.
    #[doc(hidden)]
    pub fn of_database(
        read: &'a dyn Read,
        databases: &'a Databases,
        db: Db,
        replicated_ms: u64,
        now_ms: u64,
    ) -> Self {
        Self::within(Source::new(read), databases, db, replicated_ms, now_ms)
    }

    pub(super) fn within(
        source: Source<'a>,
        databases: &'a Databases,
        db: Db,
        replicated_ms: u64,
        now_ms: u64,
    ) -> Self {
        View {
            databases: Some(databases),
            db,
            ..Self::of(source, databases.state(db), replicated_ms, now_ms)
        }
    }

    /// The same moment in another database, with its own [`Self::met_due`] and [`Self::lookups`].
    pub(crate) fn select(&self, db: Db) -> Result<View<'a>, Failure> {
        Ok(self.sibling(&self.databases()?, db))
    }

    /// Reads another database on behalf of this view, whose [`Self::met_due`] it updates.
    #[doc(hidden)]
    pub fn in_database<T>(&self, db: Db, read: impl FnOnce(&View<'a>) -> T) -> Result<T, Failure> {
        if db == self.db {
            return Ok(read(self));
        }
        let other = self.select(db)?;
        let result = read(&other);
        self.met_due.set(self.met_due() || other.met_due());
        Ok(result)
    }

    /// A view of each database that may hold keys.
    #[doc(hidden)]
    pub fn databases_in_use(&self) -> Result<impl Iterator<Item = View<'a>>, Failure> {
        let databases = self.databases()?;
        Ok(databases
            .in_use()
            .map(move |db| self.sibling(&databases, db)))
    }

    fn sibling(&self, databases: &Databases, db: Db) -> View<'a> {
        View {
            databases: self.databases,
            db,
            level: self.level,
            command_limit: self.command_limit,
            reads: self.reads,
            ..Self::of(
                self.source,
                databases.state(db),
                self.replicated_ms,
                self.now_ms,
            )
        }
    }

    pub(crate) fn databases(&self) -> Result<Databases, Failure> {
        self.databases
            .map_or_else(|| Databases::read(self.read()), |known| Ok(*known))
    }

    pub(super) fn known_databases(&self) -> Option<&'a Databases> {
        self.databases
    }

    /// The database that it reads.
    #[doc(hidden)]
    pub fn db(&self) -> Db {
        self.db
    }

    fn of(source: Source<'a>, state: State, replicated_ms: u64, now_ms: u64) -> Self {
        View {
            source,
            databases: None,
            db: Db::FIRST,
            state,
            replicated_ms,
            now_ms: now_ms.max(replicated_ms),
            level: FEATURE_LEVEL,
            command_limit: CommandLimit::FIXED,
            met_due: Cell::new(false),
            lookups: Cell::default(),
            reads: None,
        }
    }

    /// The same contents with every stored key and field, expired or not.
    pub(crate) fn timeless(&self) -> View<'a> {
        View {
            databases: self.databases,
            db: self.db,
            level: self.level,
            command_limit: self.command_limit,
            ..Self::of(self.source, self.state, 0, 0)
        }
    }

    pub(crate) fn level(&self) -> u16 {
        self.level
    }

    /// The same view, for commands that execute at this feature level instead of the newest.
    #[doc(hidden)]
    #[must_use]
    pub fn at_level(self, level: u16) -> Self {
        View { level, ..self }
    }

    /// Makes the commands on this view execute under `command_limit`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_command_limit(self, command_limit: CommandLimit) -> Self {
        View {
            command_limit,
            ..self
        }
    }

    /// Records in `reads` the keys whose values are read through this view.
    #[doc(hidden)]
    #[must_use]
    pub fn recording_reads(self, reads: Option<&'a ReadStamps>) -> Self {
        View { reads, ..self }
    }

    #[doc(hidden)]
    pub fn command_limit(&self) -> CommandLimit {
        self.command_limit
    }

    /// The release of Redis that commands on this view follow.
    #[doc(hidden)]
    pub fn redis(&self) -> Redis {
        Redis::at(self.level)
    }

    /// The time from which TTLs are computed, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time that decides whether a key has expired, in milliseconds since the Unix epoch.
    pub fn replicated_ms(&self) -> u64 {
        self.replicated_ms
    }

    /// Whether the view read a key that has expired by `now_ms` but not by replicated time. The
    /// read must then wait for a tick and run again.
    pub fn met_due(&self) -> bool {
        self.met_due.get()
    }

    /// Counts of key lookups, excluding iteration, [`Self::modified`] and [`Self::version`].
    pub fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// A hint that `keys` are about to be used.
    #[doc(hidden)]
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        /// Hashing a longer key twice would cost more than the hint saves.
        const PREFETCHED_KEY_BYTES_MAX: usize = 256;
        let mut last: &[u8] = &[];
        let is_worth = |key: &&'k [u8]| {
            key.len() <= PREFETCHED_KEY_BYTES_MAX && std::mem::replace(&mut last, key) != *key
        };
        let engine_key = |key| {
            encoding::record_key(self.state.epoch, key)
                .as_slice()
                .into()
        };
        let mut keys = keys.filter(is_worth).map(engine_key);
        self.read().prefetch(&mut keys, record::first_page_key);
    }

    /// The counters and the epoch.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Calls `out` once with the string at `key`, if it exists, and returns whether it does.
    ///
    /// # Errors
    ///
    /// `WrongType`, or an engine error.
    pub fn string(&self, key: &[u8], mut out: impl FnMut(&[u8])) -> Result<bool, Failure> {
        Ok(self
            .whole_value(key, Kind::String, |value| out(&value))?
            .is_some())
    }

    /// The string at `key`.
    ///
    /// # Errors
    ///
    /// `WrongType`, or an engine error.
    pub fn get_string(&self, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        self.whole_value(key, Kind::String, |value| value.into_owned().into())
    }

    /// The metadata of `key`, of any type.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn meta(&self, key: &[u8]) -> Result<Option<RecordMeta>, Failure> {
        self.look_up(key, &mut |header, _| header.meta)
    }

    /// As [`Self::exists`], but it counts as a use of the key.
    pub(crate) fn touch(&self, key: &[u8]) -> Result<bool, Failure> {
        Ok(self.record(key, &mut |_, _| ())?.is_some())
    }

    /// The type of `key`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn kind(&self, key: &[u8]) -> Result<Option<Kind>, Failure> {
        Ok(self.meta(key)?.map(|meta| meta.kind))
    }

    /// As [`Self::kind`], but not counted as a hit or miss, for a caller that then opens the key.
    pub(crate) fn peek_kind(&self, key: &[u8]) -> Result<Option<Kind>, Failure> {
        self.peek(key, &mut |header, _| header.meta.kind)
    }

    /// Whether the value of `key` has pages beside its record.
    pub(crate) fn has_pages(&self, key: &[u8]) -> Result<bool, Failure> {
        Ok(self
            .peek(key, &mut |header, _| header.layout.pages)?
            .flatten()
            .is_some())
    }

    /// Whether `key` exists.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn exists(&self, key: &[u8]) -> Result<bool, Failure> {
        Ok(self.meta(key)?.is_some())
    }

    /// A token that changes whenever `key` is written, removed or flushed. For an existing key it
    /// is the log index of the last write. For an absent key it is at least 2^63 and identifies the
    /// last removal in its slot, so it may change spuriously, but never misses a change.
    ///
    /// If reads may run between two commands of one entry, compare [`Self::version`] instead.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn modified(&self, key: &[u8]) -> Result<u64, Failure> {
        if let Some(meta) = self.peek(key, &mut |header, _| header.meta)? {
            return Ok(meta.modified.max(self.databases()?[self.db].swapped_at));
        }
        let epoch = self.state.epoch;
        let mut removed = Some(NEVER + u64::from(epoch));
        self.read().get(
            encoding::removal_key(epoch, Place::of(key)).as_slice(),
            &mut |value| removed = value.try_into().ok().map(u64::from_le_bytes),
        )?;
        match removed {
            Some(removed) => Ok(ABSENT | removed),
            None => Err(Failure::corrupt("a removal is not readable")),
        }
    }

    /// The version of the last write to `key`; the default if it is absent.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn version(&self, key: &[u8]) -> Result<Version, Failure> {
        Ok(self
            .peek(key, &mut |header, _| header.meta.version())?
            .unwrap_or_default())
    }

    /// Visits all keys in stored order, until `out` breaks.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn for_each(
        &self,
        mut out: impl FnMut(&[u8], &RecordMeta) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        self.live_records(Place::first_of(0), None, &mut |_, key, meta, _| {
            continue_if(out(key, meta).is_continue())
        })
    }

    /// A random key, chosen by `seed`; `None` only if the database is empty.
    ///
    /// It picks a random slot, then a random hash in the next non-empty slot, so every key can be
    /// chosen even if all share a hash tag.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn random_key(&self, seed: u64) -> Result<Option<Bytes>, Failure> {
        let first = |from: Place, to: Option<Place>| {
            let mut found = None;
            self.live_records(from, to, &mut |place, key, _, _| {
                found = Some((place, Bytes::copy_from_slice(key)));
                Flow::Stop
            })?;
            Ok::<_, Failure>(found)
        };
        let slot = Place::first_of((seed >> 48) as u16 % encoding::SLOTS);
        let found = match first(slot, None)? {
            Some(found) => Some(found),
            None => first(Place::first_of(0), Some(slot))?,
        };
        let Some((place, fallback)) = found else {
            return Ok(None);
        };
        let end = Place::first_of(place.slot() + 1);
        let within = first(place.with_hash(seed), Some(end))?;
        Ok(Some(within.map_or(fallback, |(_, key)| key)))
    }

    /// The keys of a slot in stored order, while `more` returns `true`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn keys_in_slot(
        &self,
        slot: u16,
        mut more: impl FnMut(&[u8]) -> bool,
    ) -> Result<(), Failure> {
        let (from, to) = (Place::first_of(slot), Place::first_of(slot + 1));
        self.live_records(from, Some(to), &mut |_, key, _, _| continue_if(more(key)))
    }

    pub(super) fn read(&self) -> &dyn Read {
        &self.source
    }

    pub(super) fn source(&self) -> Source<'a> {
        self.source
    }

    /// Whether a record exists at this view's time. Updates [`Self::met_due`].
    fn live(&self, header: &Header) -> bool {
        header.deadlines().is_none_or(|(_, gone_at)| {
            self.meet_deadline(gone_at);
            gone_at > self.replicated_ms
        })
    }

    /// Notes that the read depends on something that expires at `at_ms`.
    pub(crate) fn meet_deadline(&self, at_ms: u64) {
        if self.replicated_ms < at_ms && at_ms <= self.now_ms {
            self.met_due.set(true);
        }
    }

    pub(crate) fn restore_lookups(&self, earlier: Lookups) {
        self.lookups.set(earlier);
    }

    /// As [`Self::look_up`], and a use of the key.
    #[inline]
    pub(super) fn record<T>(
        &self,
        key: &[u8],
        f: &mut dyn FnMut(&Header, &[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        let found = self.look_up(key, f)?;
        if let Some(reads) = self.reads
            && found.is_some()
        {
            reads.record(self.state.epoch, key);
        }
        Ok(found)
    }

    /// As [`Self::peek`], counted as a hit or miss.
    fn look_up<T>(
        &self,
        key: &[u8],
        f: &mut dyn FnMut(&Header, &[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        let found = self.peek(key, f)?;
        let mut lookups = self.lookups.get();
        match found {
            Some(_) => lookups.hits += 1,
            None => lookups.misses += 1,
        }
        self.lookups.set(lookups);
        Ok(found)
    }

    /// Maps the record of `key` through `f`, if the key exists.
    pub(super) fn peek<T>(
        &self,
        key: &[u8],
        f: &mut dyn FnMut(&Header, &[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        // Such a key may exceed the engine's limit.
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        let mut result = Ok(None);
        self.read().get(
            encoding::record_key(self.state.epoch, key).as_slice(),
            &mut |bytes| {
                result = record::decode(bytes).map(|(header, payload)| {
                    if self.live(&header) {
                        // A collection counts when it is opened, which needs no read within a run.
                        if !header.layout.structured {
                            Work::Read.count(payload.len());
                        }
                        work::check_limit().is_ok().then(|| f(&header, payload))
                    } else {
                        None
                    }
                });
            },
        )?;
        work::check_limit().map_err(storage::Error::from)?;
        Ok(result?)
    }

    /// Visits the records in a half-open range of places, including expired ones, with their
    /// liveness. Those of other shards are left out.
    pub(super) fn records(
        &self,
        mut from: Place,
        to: Option<Place>,
        out: &mut dyn FnMut(Place, &[u8], &Header, &[u8], bool) -> Flow,
    ) -> Result<(), Failure> {
        let end = to.unwrap_or(Place::first_of(encoding::SLOTS));
        let gaps = self.hidden_ranges()?.into_iter();
        let gaps = gaps.map(|gap| [gap.first, gap.last + 1].map(Place::first_of));
        let mut flow = Flow::Continue;
        for [gap, resume_at] in gaps.chain([[end, end]]) {
            if flow == Flow::Continue && from < gap.min(end) {
                self.stored_records(from, gap.min(end), &mut |place, key, header, payload| {
                    Work::Scanned.count(1);
                    Work::Read.count(payload.len());
                    flow = match work::check_limit() {
                        Ok(()) => out(place, key, header, payload, self.live(header)),
                        Err(_) => Flow::Stop,
                    };
                    flow
                })?;
                work::check_limit().map_err(storage::Error::from)?;
            }
            from = from.max(resume_at);
        }
        Ok(())
    }

    /// Visits every record in a half-open range of places.
    pub(super) fn stored_records(
        &self,
        from: Place,
        to: Place,
        out: &mut dyn FnMut(Place, &[u8], &Header, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        let epoch = self.state.epoch;
        let from = encoding::record_from(epoch, from);
        let to = encoding::record_from(epoch, to);
        let range = between(from.as_slice(), to.as_slice());
        let mut failed = None;
        self.read().scan(
            range,
            &mut |engine_key, value| match split_entry(engine_key, value) {
                Ok((place, key, header, payload)) => out(place, key, &header, payload),
                Err(error) => {
                    failed = Some(error);
                    Flow::Stop
                }
            },
        )?;
        failed.map_or(Ok(()), |error| Err(error.into()))
    }

    fn live_records(
        &self,
        from: Place,
        to: Option<Place>,
        out: &mut dyn FnMut(Place, &[u8], &RecordMeta, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        self.records(from, to, &mut |place, key, header, payload, live| {
            if live {
                out(place, key, &header.meta, payload)
            } else {
                Flow::Continue
            }
        })
    }
}

fn split_entry<'k, 'v>(
    engine_key: &'k [u8],
    value: &'v [u8],
) -> storage::Result<(Place, &'k [u8], Header, &'v [u8])> {
    let (_, place, key) = encoding::split_record(engine_key)
        .ok_or_else(|| corruption("the key of a record is too short"))?;
    let (header, payload) = record::decode(value)?;
    Ok((place, key, header, payload))
}
