//! Reads of the keyspace.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::encoding::{self, Place};
use super::record::{self, Kind, RecordMeta, State, Version};
use super::{Failure, KEY_BYTES_MAX, corruption};
use crate::storage::{self, Flow, Layer, Range, Read, Stack};

/// The lower bound of [`View::modified`] for absent keys, above any log index.
pub(super) const ABSENT: u64 = 1 << 63;
/// Combined with the epoch for a slot that has had no removal in it.
const NEVER: u64 = 1 << 62;

/// Lookups of single keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Those that found the key.
    pub hits: u64,
    /// Those that did not.
    pub misses: u64,
}

/// The keyspace as it is at one state and one replicated time.
///
/// A key exists when its expiry is later than the replicated time. Callbacks get slices that live
/// only during the call, and never call back into the view.
pub struct View<'a> {
    source: Source<'a>,
    state: State,
    replicated_ms: u64,
    now_ms: u64,
    met_due: Cell<bool>,
    lookups: Cell<Lookups>,
}

pub(super) enum Source<'a> {
    Plain(&'a dyn Read),
    Stack(Stack<'a, Layer>),
}

impl Source<'_> {
    fn read(&self) -> &dyn Read {
        match self {
            Source::Plain(read) => *read,
            Source::Stack(stack) => stack,
        }
    }
}

impl<'a> View<'a> {
    /// A view of `read`, whose last applied entry has the stamp `replicated_ms`; TTLs are computed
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
        Self::of(Source::Plain(read), state, replicated_ms, now_ms)
    }

    pub(super) fn of(source: Source<'a>, state: State, replicated_ms: u64, now_ms: u64) -> Self {
        View {
            source,
            state,
            replicated_ms,
            now_ms: now_ms.max(replicated_ms),
            met_due: Cell::new(false),
            lookups: Cell::default(),
        }
    }

    /// The time by which TTLs are computed, in milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The time by which existence is judged, in milliseconds since the Unix epoch.
    pub fn replicated_ms(&self) -> u64 {
        self.replicated_ms
    }

    /// Whether a key was met that is due by `now_ms` and not yet by replicated time: the read must
    /// then wait for a tick and run again.
    pub fn met_due(&self) -> bool {
        self.met_due.get()
    }

    /// Counts of key lookups, excluding iteration, [`Self::modified`] and [`Self::version`].
    pub fn lookups(&self) -> Lookups {
        self.lookups.get()
    }

    /// The counters and the epoch.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Hands the string at `key` to `out`, once, and returns `true`; or returns `false`.
    ///
    /// # Errors
    ///
    /// `WrongType`, or an engine error.
    pub fn string(&self, key: &[u8], mut out: impl FnMut(&[u8])) -> Result<bool, Failure> {
        let found = self.record(key, &mut |meta, payload| {
            let right = meta.kind == Kind::String;
            if right {
                out(payload);
            }
            right
        })?;
        match found {
            None => Ok(false),
            Some(true) => Ok(true),
            Some(false) => Err(Failure::WrongType),
        }
    }

    /// The string at `key`.
    ///
    /// # Errors
    ///
    /// `WrongType`, or an engine error.
    pub fn get_string(&self, key: &[u8]) -> Result<Option<Bytes>, Failure> {
        let mut value = None;
        self.string(key, |bytes| value = Some(Bytes::copy_from_slice(bytes)))?;
        Ok(value)
    }

    /// The metadata of `key`, of any type.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn meta(&self, key: &[u8]) -> Result<Option<RecordMeta>, Failure> {
        self.record(key, &mut |meta, _| *meta)
    }

    /// The type of `key`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn kind(&self, key: &[u8]) -> Result<Option<Kind>, Failure> {
        Ok(self.meta(key)?.map(|meta| meta.kind))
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
        if let Some(meta) = self.peek(key, &mut |meta, _| *meta)? {
            return Ok(meta.modified);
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

    /// The last change of `key`, the default when it is absent.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn version(&self, key: &[u8]) -> Result<Version, Failure> {
        Ok(self
            .peek(key, &mut |meta, _| meta.version())?
            .unwrap_or_default())
    }

    /// One step of an iteration over all keys: visits keys from `cursor` on, 0 at first, and
    /// returns the cursor of the next step, 0 at the end.
    ///
    /// `count` bounds the records that are looked at, expired ones too, except that keys of one
    /// cursor are always visited in one step. A key that exists throughout the iteration is
    /// visited.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn scan(
        &self,
        cursor: u64,
        count: usize,
        mut out: impl FnMut(&[u8], &RecordMeta),
    ) -> Result<u64, Failure> {
        let Some(from) = Place::of_cursor(cursor) else {
            return Ok(0);
        };
        let mut next = 0;
        let mut looked_at = 0;
        let mut last = None;
        self.records(from, None, &mut |place, key, meta, _, live| {
            let at = place.cursor();
            if looked_at >= count.max(1) && last != Some(at) {
                next = at;
                return Flow::Stop;
            }
            looked_at += 1;
            last = Some(at);
            if live {
                out(key, meta);
            }
            Flow::Continue
        })?;
        Ok(next)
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
            if out(key, meta).is_break() {
                Flow::Stop
            } else {
                Flow::Continue
            }
        })
    }

    /// Some key, by `seed`; `None` only when there is none.
    ///
    /// A random slot is sought first and a random hash within the next slot that holds keys, so
    /// that keys under one hash tag are all found.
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

    /// The number of keys. Looks up each unflushed key once.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn len(&self) -> Result<u64, Failure> {
        Ok(self.records_len()?.saturating_sub(self.due()?))
    }

    /// The same with the records that have expired but are still stored.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn records_len(&self) -> Result<u64, Failure> {
        self.records_len_while(&mut || true)
    }

    /// The same, but falls back to a recent count once `goes_on` returns `false`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn records_len_while(&self, goes_on: &mut dyn FnMut() -> bool) -> Result<u64, Failure> {
        let tally = encoding::tally(self.state.epoch);
        let counted = self.read().count_while(&tally, goes_on)?;
        let records = self.state.keys.checked_add_signed(counted);
        records.ok_or_else(|| Failure::corrupt("key count is negative"))
    }

    /// Whether there is no record at all, expired or not.
    pub(super) fn is_bare(&self) -> Result<bool, Failure> {
        let mut bare = true;
        self.records(Place::first_of(0), None, &mut |_, _, _, _, _| {
            bare = false;
            Flow::Stop
        })?;
        Ok(bare)
    }

    /// Whether there is no key.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn is_empty(&self) -> Result<bool, Failure> {
        Ok(self.len()? == 0)
    }

    /// The number of keys that have an expiry.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn expires_len(&self) -> Result<u64, Failure> {
        Ok(self.state.expiring.saturating_sub(self.due()?))
    }

    /// Counts the expired records that are still stored; few, as each entry removes some. Updates
    /// [`Self::met_due`] like a point read.
    fn due(&self) -> Result<u64, Failure> {
        let mut due = 0;
        self.expiries(0, Some(self.now_ms), &mut |at, _| {
            if at > self.replicated_ms {
                self.met_due.set(true);
                return Flow::Stop;
            }
            due += 1;
            Flow::Continue
        })?;
        Ok(due)
    }

    /// The number of keys in a slot.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn count_keys_in_slot(&self, slot: u16) -> Result<u64, Failure> {
        let mut keys = 0;
        let (from, to) = (Place::first_of(slot), Place::first_of(slot + 1));
        self.live_records(from, Some(to), &mut |_, _, _, _| {
            keys += 1;
            Flow::Continue
        })?;
        Ok(keys)
    }

    /// The keys of a slot in stored order, as long as `more` says so.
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
        self.live_records(from, Some(to), &mut |_, key, _, _| {
            if more(key) {
                Flow::Continue
            } else {
                Flow::Stop
            }
        })
    }

    /// The earliest expiry of all records from `from_ms` on, in milliseconds since the Unix epoch.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn next_expiry(&self, from_ms: u64) -> Result<Option<u64>, Failure> {
        let mut first = None;
        self.expiries(from_ms, None, &mut |at, _| {
            first = Some(at);
            Flow::Stop
        })?;
        Ok(first)
    }

    /// The cluster metadata stored under `name`.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn system(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let mut value = None;
        self.read()
            .get(encoding::system_key(name).as_slice(), &mut |bytes| {
                value = Some(Bytes::copy_from_slice(bytes));
            })?;
        Ok(value)
    }

    /// The metadata values whose names begin with `prefix`, in the order of their names.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn systems(&self, prefix: &str) -> Result<Vec<(String, Bytes)>, Failure> {
        self.systems_at_most(prefix, usize::MAX)
    }

    /// The first `max` of them.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn systems_at_most(
        &self,
        prefix: &str,
        max: usize,
    ) -> Result<Vec<(String, Bytes)>, Failure> {
        let mut found = Vec::new();
        self.scan_systems(prefix, &mut |name, value| {
            if found.len() == max {
                return Flow::Stop;
            }
            found.push((name.to_owned(), Bytes::copy_from_slice(value)));
            Flow::Continue
        })?;
        Ok(found)
    }

    fn scan_systems(
        &self,
        prefix: &str,
        out: &mut dyn FnMut(&str, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        let from = encoding::system_key(prefix);
        let range = Range {
            from: from.as_slice(),
            to: None,
            reverse: false,
        };
        self.read().scan(range, &mut |key, value| {
            if !key.starts_with(from.as_slice()) {
                return Flow::Stop;
            }
            out(
                &String::from_utf8_lossy(&key[encoding::SYSTEM_PREFIX.len()..]),
                value,
            )
        })?;
        Ok(())
    }

    /// SHA-256, truncated to 20 bytes, over all keys in stored order (key, type, expiry and value)
    /// and the cluster's metadata, such as the replies that are kept for ONCE.
    ///
    /// Equal contents at one replicated time give equal digests, whichever way they came about and
    /// whichever engine holds them.
    ///
    /// # Errors
    ///
    /// An engine error.
    pub fn digest(&self) -> Result<[u8; 20], Failure> {
        let mut hash = Sha256::new();
        self.live_records(Place::first_of(0), None, &mut |_, key, meta, payload| {
            hash.update((key.len() as u64).to_le_bytes());
            hash.update(key);
            hash.update(meta.kind.name());
            // An expiry of zero cannot exist: it would have been due at every time.
            hash.update(meta.expires_at_ms.unwrap_or(0).to_le_bytes());
            hash.update((payload.len() as u64).to_le_bytes());
            hash.update(payload);
            Flow::Continue
        })?;
        self.scan_systems("", &mut |name, value| {
            for part in [name.as_bytes(), value] {
                hash.update((part.len() as u64).to_le_bytes());
                hash.update(part);
            }
            Flow::Continue
        })?;
        let mut digest = [0; 20];
        digest.copy_from_slice(&hash.finalize()[..20]);
        Ok(digest)
    }

    pub(super) fn read(&self) -> &dyn Read {
        self.source.read()
    }

    /// Whether a record exists at this view's time. Updates [`Self::met_due`].
    fn live(&self, meta: &RecordMeta) -> bool {
        if meta.due(self.replicated_ms) {
            return false;
        }
        if meta.due(self.now_ms) {
            self.met_due.set(true);
        }
        true
    }

    /// As [`Self::peek`], counted as a hit or miss.
    fn record<T>(
        &self,
        key: &[u8],
        f: &mut dyn FnMut(&RecordMeta, &[u8]) -> T,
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
    fn peek<T>(
        &self,
        key: &[u8],
        f: &mut dyn FnMut(&RecordMeta, &[u8]) -> T,
    ) -> Result<Option<T>, Failure> {
        // Such a key may exceed the engine's limit.
        if key.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        let mut result = Ok(None);
        self.read().get(
            encoding::record_key(self.state.epoch, key).as_slice(),
            &mut |bytes| {
                result = record::decode(bytes).map(|(meta, payload)| {
                    if self.live(&meta) {
                        Some(f(&meta, payload))
                    } else {
                        None
                    }
                });
            },
        )?;
        Ok(result?)
    }

    /// Visits the records in a half-open range of places, including expired ones, with their
    /// liveness.
    pub(super) fn records(
        &self,
        from: Place,
        to: Option<Place>,
        out: &mut dyn FnMut(Place, &[u8], &RecordMeta, &[u8], bool) -> Flow,
    ) -> Result<(), Failure> {
        let epoch = self.state.epoch;
        let to = to.unwrap_or(Place::first_of(encoding::SLOTS));
        let from = encoding::record_from(epoch, from);
        let to = encoding::record_from(epoch, to);
        let range = Range {
            from: from.as_slice(),
            to: Some(to.as_slice()),
            reverse: false,
        };
        let mut failed = None;
        self.read().scan(
            range,
            &mut |engine_key, value| match split_entry(engine_key, value) {
                Ok((place, key, meta, payload)) => {
                    let live = self.live(&meta);
                    out(place, key, &meta, payload, live)
                }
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
        self.records(from, to, &mut |place, key, meta, payload, live| {
            if live {
                out(place, key, meta, payload)
            } else {
                Flow::Continue
            }
        })
    }

    /// Visits the expiry index in `from_ms..=until_ms`. The lower bound spares the engine a scan
    /// over tombstones.
    pub(super) fn expiries(
        &self,
        from_ms: u64,
        until_ms: Option<u64>,
        out: &mut dyn FnMut(u64, &[u8]) -> Flow,
    ) -> Result<(), Failure> {
        let epoch = self.state.epoch;
        let end = match until_ms.and_then(|until| until.checked_add(1)) {
            Some(end) => encoding::expiry_at(epoch, end),
            None => encoding::epoch_from(encoding::EXPIRY, epoch.checked_add(1)),
        };
        let from = encoding::expiry_at(epoch, from_ms);
        let range = Range {
            from: from.as_slice(),
            to: Some(end.as_slice()),
            reverse: false,
        };
        let mut failed = false;
        self.read().scan(
            range,
            &mut |engine_key, _| match encoding::split_expiry(engine_key) {
                Some((_, at, _, key)) => out(at, key),
                None => {
                    failed = true;
                    Flow::Stop
                }
            },
        )?;
        if failed {
            return Err(Failure::corrupt("a key of the expiry index is too short"));
        }
        Ok(())
    }
}

fn split_entry<'k, 'v>(
    engine_key: &'k [u8],
    value: &'v [u8],
) -> storage::Result<(Place, &'k [u8], RecordMeta, &'v [u8])> {
    let (_, place, key) = encoding::split_record(engine_key)
        .ok_or_else(|| corruption("the key of a record is too short"))?;
    let (meta, payload) = record::decode(value)?;
    Ok((place, key, meta, payload))
}
