//! Tracks the readers of an engine without views, so that a flush never changes what they see.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::{Shared, State};
use crate::storage::before_images::{BeforeImages, KEPT_BYTES_MAX, ReadStep};
use crate::storage::{Engine, Error, ErrorKind, Result};

/// The readers of one snapshot.
#[derive(Default)]
pub(super) struct Readers {
    /// Short reads, which a flush waits for.
    pub(super) short: usize,
    /// Long reads, which get before-images.
    pub(super) long: usize,
    /// Long reads that fail when their before-images exceed the limit.
    pub(super) optional: usize,
    pub(super) before: Arc<BeforeImages>,
}

impl Readers {
    pub(super) fn of(&mut self, kind: Kind) -> &mut usize {
        match kind {
            Kind::Short => &mut self.short,
            Kind::Long => &mut self.long,
            Kind::Optional => &mut self.optional,
        }
    }
}

/// How a reader of an engine without views is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Short,
    Long,
    Optional,
}

impl State {
    /// The newest batch that the readers allow to be flushed.
    pub(super) fn known(&self) -> u64 {
        let mut waited_for = self.readers.iter().filter(|(_, readers)| {
            readers.short > 0 || readers.long > 0 && readers.before.is_full()
        });
        waited_for.next().map_or(u64::MAX, |(number, _)| *number)
    }

    /// The before-images to extend when batch `number` is flushed.
    pub(super) fn kept_for(&self, number: u64) -> Vec<Arc<BeforeImages>> {
        let readers = self.readers.range(..number);
        let kept = readers.filter(|(_, readers)| {
            readers.long + readers.optional > 0 && !readers.before.is_full()
        });
        kept.map(|(_, readers)| readers.before.clone()).collect()
    }

    pub(super) fn kept_bytes(&self) -> usize {
        let kept = self.readers.values().map(|readers| readers.before.bytes());
        kept.sum()
    }

    /// If before-images exceed the limit: the largest set, and whether a reader still needs it.
    pub(super) fn over_budget(&self, bytes_max: usize) -> Option<(Arc<BeforeImages>, bool)> {
        let kept = || {
            self.readers
                .values()
                .filter(|readers| readers.before.bytes() > 0)
        };
        if self.kept_bytes() < bytes_max || kept().any(|readers| readers.before.is_full()) {
            return None;
        }
        let most = kept().max_by_key(|readers| readers.before.bytes())?;
        Some((most.before.clone(), most.long > 0))
    }
}

/// One reader of an engine without views.
pub(super) struct Pin {
    pub(super) shared: Arc<Shared>,
    pub(super) number: u64,
    pub(super) before: Arc<BeforeImages>,
    pub(super) optional: bool,
    pub(super) long: AtomicBool,
    pub(super) gets: AtomicUsize,
}

impl Pin {
    pub(super) fn kind(&self) -> Kind {
        match (self.optional, self.long.load(Ordering::Relaxed)) {
            (true, _) => Kind::Optional,
            (false, true) => Kind::Long,
            (false, false) => Kind::Short,
        }
    }

    /// Stops blocking flushes, and relies on before-images from now on.
    pub(super) fn become_long(&self) {
        if self.optional || self.long.load(Ordering::Relaxed) {
            return;
        }
        let mut state = self.shared.lock();
        // Several threads may read.
        if self.long.swap(true, Ordering::Relaxed) {
            return;
        }
        let readers = state.readers.get_mut(&self.number);
        let readers = readers.expect("this one is among them");
        readers.short -= 1;
        readers.long += 1;
        self.shared.notify(&state);
    }

    /// Begins a step, which reads `engine` in the reader's pinned state.
    pub(super) fn step<'a>(&'a self, engine: &'a dyn Engine) -> Result<ReadStep<'a>> {
        let step = ReadStep::begin(engine, &self.before);
        if self.optional && self.before.is_full() {
            let mib = KEPT_BYTES_MAX >> 20;
            return Err(Error::new(
                ErrorKind::Other,
                format!("more than {mib} MiB changed during the read: try again"),
            ));
        }
        Ok(step)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        let readers = state.readers.get_mut(&self.number);
        let readers = readers.expect("this one is among them");
        *readers.of(self.kind()) -= 1;
        let mut gone = None;
        if readers.short + readers.long + readers.optional == 0 {
            gone = state.readers.remove(&self.number);
        }
        self.shared.notify(&state);
        drop(state);
        // Freeing before-images is slow, so it happens outside the lock.
        drop(gone);
    }
}
