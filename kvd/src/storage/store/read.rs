//! The read path: consistent views over the memtables, the cache and the engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::pins::{Kind, Pin};
use super::{Shared, Store};
use crate::storage::before_images::SHORT_GETS;
use crate::storage::cache::{ALWAYS, Cache};
use crate::storage::unflushed::{Frozen, FrozenList};
use crate::storage::{Engine, EngineView, Flow, KeyCount, Mark, Range, Read, Result, Stack};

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
        self.shared.read.store(true, Ordering::Relaxed);
        if self.views_block_stores() {
            return self.read_pinned(Kind::Short);
        }
        // Memtables first, then the view: the view holds a prefix of them, or is newer than all.
        let (memtables, newest, generation) = {
            let mut state = self.shared.lock();
            let newest = self.newest_mark(&mut state)?;
            (state.waiting.memtables().clone(), newest, state.generation)
        };
        let view = self.engine.view()?;
        let stored = memtables
            .iter()
            .take_while(|frozen| frozen.is_in(view.mark()));
        let stored = stored.count();
        if stored == memtables.len() && *view.mark() != *newest {
            // The view is newer than these memtables and their cache generation.
            return Ok(ReadView {
                shared: self.shared.clone(),
                stored: 0,
                memtables: FrozenList::default(),
                source: Source::View(view),
                cache: None,
            });
        }
        Ok(ReadView {
            shared: self.shared.clone(),
            stored,
            memtables,
            source: Source::View(view),
            cache: self.cache_at(generation),
        })
    }

    fn cache_at(&self, generation: u64) -> Option<(Arc<Cache>, u64)> {
        Some((self.cache.clone()?, generation))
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

    fn read_pinned(&self, kind: Kind) -> Result<ReadView> {
        let mut state = self.shared.lock();
        while state.replacing {
            state = self.shared.wait(state);
        }
        let mark = self.newest_mark(&mut state)?;
        let number = state.waiting.number();
        let counted = state.counted.clone();
        let readers = state.readers.entry(number).or_default();
        *readers.of(kind) += 1;
        let before = readers.before.clone();
        Ok(ReadView {
            shared: self.shared.clone(),
            memtables: state.waiting.memtables().clone(),
            stored: 0,
            cache: self.cache_at(state.generation),
            source: Source::Pinned {
                engine: self.engine.clone(),
                mark,
                counted,
                pin: Pin {
                    shared: self.shared.clone(),
                    number,
                    before,
                    optional: kind == Kind::Optional,
                    long: AtomicBool::new(false),
                    gets: AtomicUsize::new(0),
                },
            },
        })
    }

    /// The newest state, for the thread that applies: it stays consistent until the next
    /// [`apply`](Self::apply), though the engine gets memtables meanwhile, because it knows them all.
    pub fn latest(&self) -> Latest<'_> {
        Latest {
            store: self,
            memtables: self.shared.lock().waiting.memtables().clone(),
        }
    }
}

/// The newest state as the thread that applies reads it.
pub struct Latest<'a> {
    store: &'a Store,
    memtables: FrozenList,
}

impl Read for Latest<'_> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let Store {
            engine,
            cache,
            shared,
            ..
        } = self.store;
        shared.read.store(true, Ordering::Relaxed);
        let memtables = shared.recency.candidates(&self.memtables, key);
        match cache {
            Some(cache) => {
                let cached = cache.over(ALWAYS, &**engine);
                Stack::new(&cached, memtables).get(key, out)
            }
            None => Stack::new(&**engine, memtables).get(key, out),
        }
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        Stack::new(&*self.store.engine, &self.memtables).scan(range, out)
    }

    fn count_while(&self, tally: &KeyCount, keep_going: &mut dyn FnMut() -> bool) -> Result<i64> {
        // The engine may get some of the memtables meanwhile, and their keys would count twice.
        self.store.read()?.count_while(tally, keep_going)
    }
}

/// A consistent read: owned, and free to move to another thread.
pub struct ReadView {
    shared: Arc<Shared>,
    source: Source,
    memtables: FrozenList,
    /// The number of memtables that the source already includes.
    stored: usize,
    /// The cache, and the generation to which the memtables belong.
    cache: Option<(Arc<Cache>, u64)>,
}

enum Source {
    View(Box<dyn EngineView>),
    Pinned {
        engine: Arc<dyn Engine>,
        mark: Arc<Mark>,
        counted: Option<Arc<[(KeyCount, i64)]>>,
        pin: Pin,
    },
}

impl ReadView {
    /// The mark of the state that is read.
    pub fn mark(&self) -> &Mark {
        match (&self.source, self.memtables[self.stored..].last()) {
            (_, Some(frozen)) => &frozen.mark,
            (Source::View(view), None) => view.mark(),
            (Source::Pinned { mark, .. }, None) => mark,
        }
    }

    /// Stops blocking flushes at once, for a reader that may take long without reading much.
    pub(crate) fn become_long(&self) {
        if let Source::Pinned { pin, .. } = &self.source {
            pin.become_long();
        }
    }

    /// The memtables that are not in the source.
    fn over<'a>(&'a self, base: &'a dyn Read) -> Stack<'a, Arc<Frozen>> {
        Stack::new(base, &self.memtables[self.stored..])
    }

    fn get_from(&self, base: &dyn Read, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        // Flushed memtables count too, because this cache generation predates their flush.
        let memtables = self.shared.recency.candidates(&self.memtables, key);
        match &self.cache {
            Some((cache, generation)) => {
                Stack::new(&cache.over(*generation, base), memtables).get(key, out)
            }
            None => Stack::new(base, memtables).get(key, out),
        }
    }
}

impl Read for ReadView {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let (engine, pin) = match &self.source {
            Source::View(view) => return self.get_from(&**view, key, out),
            Source::Pinned { engine, pin, .. } => (engine, pin),
        };
        if pin.gets.fetch_add(1, Ordering::Relaxed) == SHORT_GETS {
            pin.become_long();
        }
        let turn = pin.turn(&**engine)?;
        self.get_from(&turn, key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let (engine, pin) = match &self.source {
            Source::View(view) => return self.over(&**view).scan(range, out),
            Source::Pinned { engine, pin, .. } => (engine, pin),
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
            let turn = pin.turn(&**engine)?;
            let mut show = |key: &[u8], value: &[u8]| turn.show(range.reverse, key, value, out);
            self.over(&turn).scan(rest, &mut show)?;
            let Some(mut last) = turn.edge() else {
                return Ok(());
            };
            if !range.reverse {
                // The first key after it.
                last.push(0);
            }
            edge = Some(last);
            pin.become_long();
        }
    }

    fn count_while(&self, tally: &KeyCount, keep_going: &mut dyn FnMut() -> bool) -> Result<i64> {
        match &self.source {
            Source::View(view) => self.over(&**view).count_while(tally, keep_going),
            Source::Pinned {
                engine,
                counted,
                pin,
                ..
            } => match number_of(counted.as_deref(), tally) {
                Some(number) => Ok(number),
                // Nothing was applied since the start.
                None => pin.turn(&**engine)?.count(tally),
            },
        }
    }
}

/// Looks up one of the key counts that were computed at apply time.
pub(super) fn number_of(counted: Option<&[(KeyCount, i64)]>, wanted: &KeyCount) -> Option<i64> {
    counted?
        .iter()
        .find_map(|(count, number)| (count == wanted).then_some(*number))
}
