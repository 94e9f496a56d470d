//! The read path: consistent views over the table and the engine.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};

use super::fetch::{self, Pinning};
use super::lazy_view::LazyView;
use super::pins::{Kind, Pin};
use super::{Shared, State, Store};
use crate::allowance::{self, Stopped};
use crate::storage::before_images::SHORT_GETS;
use crate::storage::overlap::Overlapped;
use crate::storage::snapshot::Snapshot;
use crate::storage::table::Fetched;
use crate::storage::{
    AheadStep, Engine, Error, ErrorKind, Flow, Mark, NextKey, Range, Read, Result, SharedValue,
    ShortKey,
};

/// The versions that a reader may evict to make room.
const TRIM_EFFORT: usize = 1024;

impl Store {
    /// A consistent read of the newest state.
    ///
    /// On an engine without views it blocks flushes until it has read enough to get before-images.
    /// Never wait for a flush while holding it.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn read(&self) -> Result<ReadView> {
        let read = self.read_lazily()?;
        if let Source::View(view) = &read.source {
            view.open(&*self.engine)?;
        }
        Ok(read)
    }

    /// As [`Self::read`], but the engine is not called before a miss in the table.
    #[doc(hidden)]
    pub fn read_lazily(&self) -> Result<ReadView> {
        if self.views_block_stores() {
            return self.read_pinned(Kind::Short);
        }
        let state = self.shared.lock();
        Ok(ReadView {
            shared: self.shared.clone(),
            engine: self.engine.clone(),
            snapshot: self.marked(&state)?,
            source: Source::View(LazyView::new(state.fallback.clone())),
        })
    }

    /// A view for long, retryable work such as a snapshot. It never blocks flushes, and fails if
    /// its before-images exceed [`KEPT_BYTES_MAX`](crate::storage::KEPT_BYTES_MAX).
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn read_at_length(&self) -> Result<ReadView> {
        if self.views_block_stores() {
            return self.read_pinned(Kind::Optional);
        }
        self.read()
    }

    /// As [`Self::read_at_length`], but it fails during a replacement, which may be waiting for
    /// another view of the caller.
    #[doc(hidden)]
    pub fn try_read(&self) -> Result<ReadView> {
        if !self.views_block_stores() {
            return self.read_lazily();
        }
        let state = Some(self.shared.lock()).filter(|state| !state.replacing);
        self.pin(state.ok_or(Stopped)?, Kind::Optional)
    }

    fn read_pinned(&self, kind: Kind) -> Result<ReadView> {
        let mut state = self.shared.lock();
        while state.replacing {
            state = self.shared.wait(state);
        }
        self.pin(state, kind)
    }

    fn pin(&self, mut state: MutexGuard<'_, State>, kind: Kind) -> Result<ReadView> {
        let snapshot = self.marked(&state)?;
        let number = snapshot.sequence();
        let readers = state.readers.entry(number).or_default();
        *readers.of(kind) += 1;
        let pin = Pin {
            shared: self.shared.clone(),
            number,
            before: readers.before.clone(),
            optional: kind == Kind::Optional,
            long: AtomicBool::new(false),
            gets: AtomicUsize::new(0),
        };
        Ok(ReadView {
            shared: self.shared.clone(),
            engine: self.engine.clone(),
            snapshot,
            source: Source::Pinned(pin),
        })
    }

    /// The newest state, for the apply thread. It stays consistent until the next
    /// [`apply`](Self::apply), since no flush can pass it.
    pub fn latest(&self) -> Latest<'_> {
        Latest {
            store: self,
            snapshot: self.current(),
        }
    }
}

impl Shared {
    /// Reads from the engine, and counts a miss as credit for building the key filter.
    pub(super) fn get(
        &self,
        engine: &dyn Read,
        key: &[u8],
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool> {
        self.engine_gets.fetch_add(1, Ordering::Relaxed);
        let found = engine.get(key, out)?;
        if !found {
            self.absent_lookups.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// Reads `key` in `snapshot`, and caches what comes from `read_engine`, also an absence.
    fn get_through(
        &self,
        snapshot: &Snapshot,
        key: &[u8],
        mut fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
        read_engine: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<bool>,
    ) -> Result<bool> {
        let (table, hash) = (&snapshot.table, snapshot.table.hash(key));
        if let Some(version) = table.get(hash, key, snapshot.sequence()) {
            return Ok(version.value().map(out).is_some());
        }
        if snapshot.excludes(hash) {
            return Ok(false);
        }
        let (mut is_full, flushed) = (false, snapshot.lease.flushed);
        let mut offer = |value: Option<&[u8]>| {
            if fetched
                .as_mut()
                .is_some_and(|it| it.add(hash, key, value, flushed))
            {
                is_full = table.needs_trim();
            } else {
                is_full = table.cache(hash, key, value, flushed);
            }
        };
        let found = read_engine(&mut |value| {
            offer(Some(value));
            out(value);
        })?;
        if !found {
            offer(None);
        }
        if is_full && let Ok(mut writer) = self.writer.try_lock() {
            writer.trim(TRIM_EFFORT);
        }
        Ok(found)
    }
}

/// The apply thread's read of the newest state.
pub struct Latest<'a> {
    store: &'a Store,
    snapshot: Arc<Snapshot>,
}

impl Pinning for Latest<'_> {
    fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    #[inline]
    fn get_pinning(
        &self,
        key: &[u8],
        fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool> {
        let Store { engine, shared, .. } = self.store;
        shared.get_through(&self.snapshot, key, fetched, out, |out| {
            shared.get(&**engine, key, out)
        })
    }
}

impl Read for Latest<'_> {
    fn can_read_ahead(&self) -> bool {
        self.store.engine.is_slow() && allowance::may_wait()
    }

    fn read_ahead(&self, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
        fetch::read_ahead(self, count, step)
    }

    fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>, next_key: NextKey) {
        self.snapshot.prefetch(keys, next_key);
    }

    fn share(&self, key: &[u8]) -> Option<SharedValue> {
        self.snapshot.share(key)
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.get_pinning(key, None, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.snapshot
            .scan(&Overlapped::of(&*self.store.engine), range, out)
    }
}

/// A consistent read: owned, and free to move to another thread.
pub struct ReadView {
    shared: Arc<Shared>,
    snapshot: Arc<Snapshot>,
    source: Source,
    engine: Arc<dyn Engine>,
}

/// How a miss reads the engine.
enum Source {
    View(LazyView),
    Pinned(Pin),
}

impl ReadView {
    /// The mark of the state that is read.
    pub fn mark(&self) -> &Mark {
        self.snapshot.marked()
    }

    /// Whether writes cost memory for before-images while this view lives.
    #[doc(hidden)]
    pub fn needs_before_images(&self) -> bool {
        matches!(self.source, Source::Pinned(_))
    }

    /// Stops blocking flushes at once, for a reader that may take long without reading much.
    #[doc(hidden)]
    pub fn become_long(&self) {
        if let Source::Pinned(pin) = &self.source {
            pin.become_long();
        }
    }
}

impl Read for ReadView {
    fn can_read_ahead(&self) -> bool {
        self.engine.is_slow() && allowance::may_wait()
    }

    fn read_ahead(&self, count: usize, step: AheadStep<'_>) -> Vec<Fetched> {
        fetch::read_ahead(self, count, step)
    }

    fn prefetch(&self, keys: &mut dyn Iterator<Item = ShortKey>, next_key: NextKey) {
        self.snapshot.prefetch(keys, next_key);
    }

    fn share(&self, key: &[u8]) -> Option<SharedValue> {
        // A stopped read then calls `get`, which fails.
        allowance::reserve(0).ok()?;
        let value = self.snapshot.share(key)?;
        self.count_get();
        Some(value)
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        if !allowance::is_on() {
            return self.get_unmetered(key, None, out);
        }
        self.get_pinning(key, None, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        allowance::enter_engine()?;
        if !allowance::is_on() {
            return self.scan_unmetered(range, out);
        }
        allowance::excluding(|| {
            self.scan_unmetered(range, &mut |key, value| {
                allowance::including(|| {
                    allowance::reserve(0).map_or(Flow::Stop, |()| out(key, value))
                })
            })
        })?;
        Ok(allowance::reserve(0)?)
    }
}

impl From<Stopped> for Error {
    fn from(stopped: Stopped) -> Self {
        Error::new(ErrorKind::Closed, stopped.to_string())
    }
}

impl Pinning for ReadView {
    fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    fn get_pinning(
        &self,
        key: &[u8],
        fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool> {
        allowance::check_running()?;
        let mut allowed = Ok(());
        let found = allowance::excluding(|| {
            self.get_unmetered(key, fetched, &mut |value| {
                // The engine may hold a copy, and the read may take another.
                let show = || allowance::reserve(2 * value.len()).map(|()| out(value));
                allowed = allowance::including(show);
            })
        })?;
        Ok(allowed.map(|()| found)?)
    }
}

impl ReadView {
    #[inline]
    fn get_unmetered(
        &self,
        key: &[u8],
        fetched: Option<&mut Fetched>,
        out: &mut dyn FnMut(&[u8]),
    ) -> Result<bool> {
        self.count_get();
        let shared = &self.shared;
        shared.get_through(&self.snapshot, key, fetched, out, |out| {
            allowance::enter_engine()?;
            match &self.source {
                Source::View(view) => shared.get(view.open(&*self.engine)?, key, out),
                Source::Pinned(pin) => shared.get(&pin.step(&*self.engine)?, key, out),
            }
        })
    }

    #[inline]
    fn count_get(&self) {
        if let Source::Pinned(pin) = &self.source
            && pin.gets.fetch_add(1, Ordering::Relaxed) == SHORT_GETS
        {
            pin.become_long();
        }
    }

    fn scan_unmetered(
        &self,
        range: Range<'_>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Result<()> {
        let snapshot = &self.snapshot;
        let pin = match &self.source {
            Source::View(view) => {
                let overlapped = Overlapped {
                    rows: view.open(&*self.engine)?,
                    others_reads: &|| self.shared.engine_gets.load(Ordering::Relaxed),
                    is_slow: self.engine.is_slow(),
                };
                return snapshot.scan(&overlapped, range, out);
            }
            Source::Pinned(pin) => pin,
        };
        let mut edge: Option<Vec<u8>> = None;
        loop {
            let rest = match (&edge, range.reverse) {
                (None, _) => range,
                (Some(edge), false) => Range {
                    from: edge,
                    ..range
                },
                (Some(edge), true) => Range {
                    to: Some(edge),
                    ..range
                },
            };
            let step = pin.step(&*self.engine)?;
            let mut show = |key: &[u8], value: &[u8]| step.show(range.reverse, key, value, out);
            snapshot.scan(&step, rest, &mut show)?;
            let Some(mut last) = step.edge() else {
                return Ok(());
            };
            if !range.reverse {
                // The smallest key after `last`.
                last.push(0);
            }
            edge = Some(last);
            pin.become_long();
        }
    }
}
