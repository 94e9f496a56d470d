//! A memory engine with hooks for tests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use super::{
    Caps, Engine, EngineView, Error, Feed, Flow, Limits, Mark, MemoryEngine, Op, Range, Read,
    Result,
};
use crate::lock::Locked as _;

/// A hook that writes a batch to the memory engine.
type Write = dyn Fn(&MemoryEngine, &[Op<'_>], &Mark) -> Result<()> + Send + Sync;

/// A [`MemoryEngine`] with a custom write hook.
pub struct TestEngine {
    pub memory: MemoryEngine,
    caps: Caps,
    write: Box<Write>,
    /// Takes the place of the memory engine's `replace`.
    pub replace: fn(&MemoryEngine, &mut dyn Feed, &Mark) -> Result<()>,
    /// Properties beside those of the memory engine.
    pub properties: Mutex<BTreeMap<&'static str, &'static str>>,
    /// Called after the contents are replaced, before `replace` returns.
    pub(crate) replaced: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// Called before a view is made.
    pub(crate) viewed: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The most entries visited by one scan.
    pub(crate) longest_scan: Arc<AtomicUsize>,
    /// The point reads outside views.
    pub(crate) gets: AtomicUsize,
}

impl TestEngine {
    pub fn new(
        caps: Caps,
        write: impl Fn(&MemoryEngine, &[Op<'_>], &Mark) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        TestEngine {
            memory: MemoryEngine::new(),
            caps,
            write: Box::new(write),
            replace: MemoryEngine::replace,
            properties: Mutex::default(),
            replaced: OnceLock::new(),
            viewed: OnceLock::new(),
            longest_scan: Arc::default(),
            gets: AtomicUsize::new(0),
        }
    }
}

impl Read for TestEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.gets.fetch_add(1, Ordering::Relaxed);
        self.memory.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let mut shown = 0;
        let scanned = self.memory.scan(range, &mut |key, value| {
            shown += 1;
            out(key, value)
        });
        self.longest_scan.fetch_max(shown, Ordering::Relaxed);
        scanned
    }
}

impl Engine for TestEngine {
    fn name(&self) -> &str {
        "test"
    }

    fn version(&self) -> &str {
        self.memory.version()
    }

    fn caps(&self) -> Caps {
        self.caps
    }

    fn limits(&self) -> Limits {
        self.memory.limits()
    }

    fn mark(&self) -> Result<Mark> {
        self.memory.mark()
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        (self.write)(&self.memory, batch, mark)
    }

    fn sync(&self) -> Result<Mark> {
        self.memory.sync()
    }

    fn view(&self) -> Result<Box<dyn EngineView>> {
        if !self.caps.contains(Caps::VIEW) {
            return Err(Error::unsupported("view"));
        }
        if let Some(viewed) = self.viewed.get() {
            viewed();
        }
        self.memory.view()
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        (self.replace)(&self.memory, feed, mark)?;
        if let Some(replaced) = self.replaced.get() {
            replaced();
        }
        Ok(())
    }

    fn property(&self, name: &str) -> Option<String> {
        let own = self.properties.locked().get(name).map(ToString::to_string);
        own.or_else(|| self.memory.property(name))
    }

    fn properties(&self) -> Vec<String> {
        let mut names = self.memory.properties();
        names.extend(self.properties.locked().keys().map(ToString::to_string));
        names
    }

    fn compact(&self) -> Result<()> {
        self.memory.compact()
    }

    fn verify(&self) -> Result<()> {
        self.memory.verify()
    }

    fn close(&self) -> Result<()> {
        self.memory.close()
    }
}
