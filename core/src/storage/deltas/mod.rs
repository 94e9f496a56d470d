//! Deltas: cheap checkpoints for an engine that rewrites a page for each scattered change.
//!
//! A large flush is stored as a delta: its sorted changes, packed into a few thousand engine values.
//! Reads look through the deltas, newest first, and then at the engine's own keys. Merges move the
//! changes there range by range, when a page has collected many.
//!
//! [`DeltaEngine`] is an [`Engine`] itself, so nothing above it knows where a value lies. Only each
//! delta's index and filter are in memory, and a start reads nothing else.

mod delta;
mod filter;
mod format;
mod merge;
mod policy;
#[cfg(test)]
mod tests;
mod view;
mod write;

use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use kvd_plugin_api::space::DELTA_CHANGES_MIN;

use self::delta::Delta;
use self::format::{END, ENGINE_VALUE_BYTES, PREFIX};
pub use self::policy::{DELETIONS_MAX, DELTAS_DUE, DELTAS_MAX, DeltaCounts, DeltaLimits};
use self::view::DeltaView;
use super::{
    Caps, Costs, Engine, EngineView, Feed, Flow, Limits, Mark, Op, Origin, Range, Read, Result,
    between,
};
use crate::lock::Locked as _;

/// An engine with its deltas.
pub(super) struct DeltaEngine {
    engine: Arc<dyn Engine>,
    /// The smallest flush that begins a delta; `None` if the engine wants none.
    changes_min: Option<usize>,
    contents: RwLock<Contents>,
    limits: Mutex<Option<DeltaLimits>>,
    /// The key at which the next merge step begins.
    hand: Mutex<Vec<u8>>,
}

enum Contents {
    /// The engine has not been read yet.
    Unknown,
    /// The engine holds no key of a delta, so calls go straight to it.
    Plain,
    Deltas(Arc<DeltaView>),
}

impl DeltaEngine {
    pub(super) fn new(engine: Arc<dyn Engine>) -> Self {
        let can_hold = engine.caps().contains(Caps::DURABLE.with(Caps::VIEW));
        let may_ask = can_hold && engine.limits().value_bytes_max >= ENGINE_VALUE_BYTES;
        let asked = may_ask
            .then(|| engine.listed_property(DELTA_CHANGES_MIN))
            .flatten();
        let changes_min = asked.and_then(|changes| changes.parse().ok());
        let contents = if can_hold {
            Contents::Unknown
        } else {
            Contents::Plain
        };
        DeltaEngine {
            changes_min: changes_min.filter(|changes| *changes > 0),
            engine,
            contents: RwLock::new(contents),
            limits: Mutex::default(),
            hand: Mutex::default(),
        }
    }

    pub(super) fn set_limits(&self, limits: DeltaLimits) {
        *self.limits.locked() = Some(limits);
    }

    /// Zero until the engine has been read.
    pub(super) fn counts(&self) -> DeltaCounts {
        match &*self.contents.read().expect("no panic while held") {
            Contents::Deltas(view) => view.counts(),
            Contents::Unknown | Contents::Plain => DeltaCounts::default(),
        }
    }

    /// Whether a large flush would become a delta. Before the limits are set, they are taken to allow it.
    pub(super) fn takes_deltas(&self) -> bool {
        let set = *self.limits.locked();
        self.changes_min.is_some() && set.is_none_or(|limits| limits.bytes > 0)
    }

    fn limits_in_force(&self) -> Result<DeltaLimits> {
        let has_deltas = self.delta_view()?.is_some();
        let set = *self.limits.locked();
        let mut limits = set.unwrap_or(DeltaLimits::CONTINUED);
        if self.changes_min.is_none() || set.is_none() && !has_deltas {
            limits.bytes = 0;
        }
        Ok(limits)
    }

    /// The contents, which are never `Unknown`. While the guard lives, no first delta begins.
    fn known(&self) -> Result<RwLockReadGuard<'_, Contents>> {
        let contents = self.contents.read().expect("no panic while held");
        if !matches!(*contents, Contents::Unknown) {
            return Ok(contents);
        }
        drop(contents);
        let mut contents = self.exclusive();
        if matches!(*contents, Contents::Unknown) {
            *contents = self.load()?;
        }
        Ok(RwLockWriteGuard::downgrade(contents))
    }

    fn exclusive(&self) -> RwLockWriteGuard<'_, Contents> {
        self.contents.write().expect("no panic while held")
    }

    fn load(&self) -> Result<Contents> {
        let all = between(PREFIX, END);
        let mut found = false;
        self.engine.scan(all, &mut |_, _| {
            found = true;
            Flow::Stop
        })?;
        if !found {
            return Ok(Contents::Plain);
        }
        let engine = self.engine.view()?;
        let deltas = Delta::load_all(&*engine)?;
        Ok(Contents::Deltas(Arc::new(DeltaView { engine, deltas })))
    }

    fn delta_view(&self) -> Result<Option<Arc<DeltaView>>> {
        Ok(match &*self.known()? {
            Contents::Deltas(view) => Some(view.clone()),
            Contents::Unknown | Contents::Plain => None,
        })
    }

    fn publish(&self, contents: Contents) {
        let before = std::mem::replace(&mut *self.exclusive(), contents);
        drop(before);
    }

    /// Runs a call that needs every view released. Reads wait for it.
    fn without_view(&self, call: impl FnOnce() -> Result<()>) -> Result<()> {
        let mut contents = self.exclusive();
        if matches!(*contents, Contents::Deltas(_)) {
            *contents = Contents::Unknown;
        } else {
            drop(contents);
        }
        call()
    }
}

impl Read for DeltaEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        match self.delta_view()? {
            Some(view) => view.get(key, out),
            // If a first delta begins meanwhile, this is a value that the key had during the call.
            None => self.engine.get(key, out),
        }
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        match self.delta_view()? {
            Some(view) => view.scan(range, out),
            None if self.changes_min.is_some() => self.view()?.scan(range, out),
            None => self.engine.scan(range, out),
        }
    }
}

impl Engine for DeltaEngine {
    fn name(&self) -> &str {
        self.engine.name()
    }

    fn version(&self) -> &str {
        self.engine.version()
    }

    fn caps(&self) -> Caps {
        self.engine.caps()
    }

    fn limits(&self) -> Limits {
        self.engine.limits()
    }

    fn mark(&self) -> Result<Mark> {
        match &*self.known()? {
            Contents::Deltas(view) => Ok(view.mark().clone()),
            Contents::Unknown | Contents::Plain => self.engine.mark(),
        }
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        self.write_batch(batch, mark)
    }

    fn sync(&self) -> Result<Mark> {
        self.engine.sync()
    }

    fn view(&self) -> Result<Box<dyn EngineView>> {
        match &*self.known()? {
            Contents::Deltas(view) => Ok(Box::new(view.clone())),
            Contents::Unknown | Contents::Plain => self.engine.view(),
        }
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        self.engine.replace(feed, mark)?;
        self.publish(Contents::Plain);
        Ok(())
    }

    fn property(&self, name: &str) -> Option<String> {
        self.engine.property(name)
    }

    fn properties(&self) -> Vec<String> {
        self.engine.properties()
    }

    fn compact(&self) -> Result<()> {
        self.engine.compact()?;
        // The view would keep the old files.
        if let Some(view) = self.delta_view()? {
            let (engine, deltas) = (self.engine.view()?, view.deltas.clone());
            self.publish(Contents::Deltas(Arc::new(DeltaView { engine, deltas })));
        }
        Ok(())
    }

    fn verify(&self) -> Result<()> {
        self.without_view(|| self.engine.verify())
    }

    fn set_option(&self, name: &str, value: &str) -> Result<()> {
        self.engine.set_option(name, value)
    }

    fn close(&self) -> Result<()> {
        self.without_view(|| self.engine.close())
    }

    fn origin(&self) -> Option<Origin> {
        self.engine.origin()
    }

    fn probe(&self) {
        self.engine.probe();
    }

    fn is_slow(&self) -> bool {
        self.engine.is_slow()
    }

    fn costs(&self) -> Option<&Costs> {
        self.engine.costs()
    }
}
