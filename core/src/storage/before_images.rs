//! Before-images, which give long reads a consistent state on an engine without views.
//!
//! A short read simply blocks flushes. For a long one the flusher saves the old value of each key
//! before writing it, and the reader sees those values over the engine. They alternate: the reader
//! for [`STEP_ENTRIES`] or [`STEP_BYTES`], the flusher for one batch.
//!
//! ```text
//! the table's snapshot       newest
//! the before-images          with the engine: its state when the read began
//! the engine, which changes  oldest
//! ```

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::{Engine, Flow, Memtable, Op, Range, Read, Result, Stack, between};

/// A scan's step ends after this many entries, which lets the flusher write.
pub(super) const STEP_ENTRIES: usize = 1024;

/// It also ends after this many bytes; one entry may exceed the limit.
pub(super) const STEP_BYTES: usize = 1 << 20;

/// A read becomes long after this many point reads, or when a scan exceeds one step.
pub(super) const SHORT_GETS: usize = 1024;

/// The memory limit of all before-images. Beyond it, the reader with the most fails if it is
/// retryable, and otherwise blocks flushes.
pub const KEPT_BYTES_MAX: usize = 256 << 20;

/// The approximate memory per before-image, besides its key and value.
const KEPT_OVERHEAD: usize = 96;

/// The before-images of all readers that hold the same snapshot.
#[derive(Default)]
pub(super) struct BeforeImages {
    /// The old values. Read-locked during a reader's step.
    kept: RwLock<Memtable>,
    bytes: AtomicUsize,
    /// Capturing has stopped.
    full: AtomicBool,
}

impl BeforeImages {
    /// The approximate memory used.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether capturing has stopped. Flushes then wait for the readers that are not retryable.
    pub(super) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Stops saving old values, and frees the saved ones unless they are `needed`.
    pub(super) fn stop_capturing(&self, needed: bool) {
        self.full.store(true, Ordering::Relaxed);
        if !needed {
            let kept = std::mem::take(&mut *self.lock());
            self.bytes.store(0, Ordering::Relaxed);
            drop(kept);
        }
    }

    /// Takes the read lock, which keeps the flusher from writing to the engine.
    fn locked(&self) -> RwLockReadGuard<'_, Memtable> {
        self.kept.read().expect("no panic while held")
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Memtable> {
        self.kept.write().expect("no panic while held")
    }

    /// The old values of the keys in `batch` that are not saved yet.
    fn look_up(&self, engine: &dyn Engine, batch: &[Op<'_>]) -> Result<Vec<Kept>> {
        // Only the flusher adds before-images, so none is added before the write lock is taken.
        let kept = self.locked();
        let mut found = Vec::new();
        for op in batch {
            match *op {
                Op::Put(key, _) | Op::Delete(key) => {
                    if kept.get(key).is_none() {
                        let mut value = None;
                        engine.get(key, &mut |bytes| {
                            value = Some(Bytes::copy_from_slice(bytes));
                        })?;
                        found.push((key.into(), value));
                    }
                }
                Op::DeleteRange(from, to) => {
                    engine.scan(between(from, to), &mut |key, value| {
                        if kept.get(key).is_none() {
                            found.push((key.into(), Some(Bytes::copy_from_slice(value))));
                        }
                        Flow::Continue
                    })?;
                }
            }
        }
        Ok(found)
    }

    fn keep(&self, kept: &mut Memtable, found: Vec<Kept>) {
        let mut bytes = 0;
        for (key, value) in found {
            bytes += KEPT_OVERHEAD + key.len() + value.as_ref().map_or(0, Bytes::len);
            kept.set(&key, value);
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// A key and its old value, `None` if it was absent.
type Kept = (Vec<u8>, Option<Bytes>);

/// Saves the readers' before-images, then runs `write` between their steps.
pub(super) fn write_under<T>(
    readers: &[Arc<BeforeImages>],
    engine: &dyn Engine,
    batch: &[Op<'_>],
    write: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let found = readers.iter().map(|before| before.look_up(engine, batch));
    let found = found.collect::<Result<Vec<_>>>()?;
    let mut locked: Vec<_> = readers.iter().map(|before| before.lock()).collect();
    for ((before, kept), found) in readers.iter().zip(&mut locked).zip(found) {
        before.keep(kept, found);
    }
    // Writing under the locks makes the before-images and the batch visible together.
    write()
}

/// The engine overlaid with before-images, for one step of one reader.
pub(super) struct ReadStep<'a> {
    engine: &'a dyn Engine,
    kept: RwLockReadGuard<'a, Memtable>,
    /// Entries and bytes read from the engine; `shown` counts those passed to the reader.
    had: Cell<(usize, usize)>,
    shown: Cell<(usize, usize)>,
    /// The last key of a scan whose step has ended.
    edge: RefCell<Option<Vec<u8>>>,
}

impl<'a> ReadStep<'a> {
    /// Begins a step. The engine is not written until the step is dropped.
    pub(super) fn begin(engine: &'a dyn Engine, before: &'a BeforeImages) -> Self {
        ReadStep {
            engine,
            kept: before.locked(),
            had: Cell::default(),
            shown: Cell::default(),
            edge: RefCell::default(),
        }
    }

    /// The last key that a scan reached, if its step ended before it finished.
    pub(super) fn edge(self) -> Option<Vec<u8>> {
        self.edge.into_inner()
    }

    /// Passes a scanned entry to `out`, unless it lies beyond the end of the step.
    pub(super) fn show(
        &self,
        is_reverse: bool,
        key: &[u8],
        value: &[u8],
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> Flow {
        // Unflushed entries past the edge wait for the next step, since unread engine entries may
        // precede them. Those before it must be emitted now.
        let is_past_edge = { self.edge.borrow() }
            .as_deref()
            .is_some_and(|edge| match is_reverse {
                false => key > edge,
                true => key < edge,
            });
        if is_past_edge || out(key, value) == Flow::Stop {
            return Flow::Stop;
        }
        self.count(&self.shown, key, value)
    }

    fn count(&self, counted: &Cell<(usize, usize)>, key: &[u8], value: &[u8]) -> Flow {
        let (entries, bytes) = counted.get();
        let (entries, bytes) = (entries + 1, bytes + key.len() + value.len());
        counted.set((entries, bytes));
        if entries < STEP_ENTRIES && bytes < STEP_BYTES {
            return Flow::Continue;
        }
        self.edge.replace(Some(key.to_vec()));
        Flow::Stop
    }
}

impl Read for ReadStep<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.kept.get(key) {
            None => self.engine.get(key, out),
            Some(None) => Ok(false),
            Some(Some(value)) => {
                out(value);
                Ok(true)
            }
        }
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let counted = Counted(self);
        match self.kept.is_empty() {
            true => counted.scan(range, out),
            false => Stack::new(&counted, &[&*self.kept]).scan(range, out),
        }
    }
}

/// Counts every engine entry that a step scans, including hidden ones.
struct Counted<'a>(&'a ReadStep<'a>);

impl Read for Counted<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.0.engine.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.0
            .engine
            .scan(range, &mut |key, value| match out(key, value) {
                Flow::Stop => Flow::Stop,
                Flow::Continue => self.0.count(&self.0.had, key, value),
            })
    }
}
