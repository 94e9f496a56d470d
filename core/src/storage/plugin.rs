//! Adapts a plugin's engine to the [`Engine`] trait, and measures its calls.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use kvd_plugin_api::host;
use kvd_plugin_api::tuning::READ_AHEAD;

use super::paced_reads::ReadPacer;
use super::warm::Warmer;
use super::{
    Call, Caps, Costs, Engine, EngineView, Feed, Flow, Limits, Mark, Op, Range, Read, Result,
    Stopwatch, threads,
};

/// An opened engine of a loaded library.
pub struct PluginEngine {
    engine: host::Engine,
    plugin: host::Plugin,
    costs: Arc<Costs>,
    calls: Arc<Calls>,
    wants_read_ahead: bool,
    concurrent_reads: bool,
    /// The explicitly set options, with their current values.
    options: Mutex<Vec<(String, String)>>,
}

/// An engine's origin and configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origin {
    /// The library file.
    pub file: String,
    /// The plugin interface version that it was built for.
    pub interface: u32,
    /// The version of `kvd-plugin-api` that it was built with.
    pub plugin_api: String,
    /// It was built without optimisation.
    pub debug: bool,
    /// The effective options, including defaults, in the library's order.
    pub options: Vec<(String, String)>,
}

impl PluginEngine {
    /// Opens the engine of a loaded library in a directory that exists. `stopwatch` times its
    /// calls, and `calls` shows the call in progress.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    pub fn open(
        plugin: &host::Plugin,
        dir: &Path,
        options: &[(String, String)],
        stopwatch: Stopwatch,
        calls: Arc<Calls>,
    ) -> Result<Self> {
        let engine = calls.during("open", || plugin.open(dir, options))?;
        let mut opened = PluginEngine {
            wants_read_ahead: engine.properties().iter().any(|name| name == READ_AHEAD),
            concurrent_reads: false,
            engine,
            plugin: plugin.clone(),
            costs: Arc::new(Costs::new(stopwatch)),
            calls,
            options: Mutex::new(options.to_vec()),
        };
        opened.concurrent_reads = opened.has_concurrent_reads();
        Ok(opened)
    }

    fn write_with_read_ahead(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let write = || self.engine.write(batch, mark);
        let Some(threads) = threads::lent().filter(|_| self.wants_read_ahead) else {
            return write();
        };
        let warmer = Warmer {
            threads,
            get: &|key| {
                let mut bytes = 0;
                let pacer = ReadPacer::current(self.concurrent_reads);
                drop(pacer.get(&mut |value| bytes = value.len(), |out| {
                    self.engine.get(key, out)
                }));
                bytes
            },
            wanted: &|| self.engine.property(READ_AHEAD),
        };
        warmer.around(batch, write)
    }
}

/// The mutating call in progress, for the watchdog that reports a hung engine.
#[derive(Default)]
pub struct Calls(Mutex<Now>);

#[derive(Default)]
struct Now {
    call: Option<&'static str>,
    /// Distinguishes successive calls of the same name.
    serial: u64,
}

impl Calls {
    /// Runs `make`, and records it as the call in progress.
    pub fn during<T>(&self, call: &'static str, make: impl FnOnce() -> T) -> T {
        struct End<'a>(&'a Calls);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                self.0.set(None);
            }
        }
        self.set(Some(call));
        let _end = End(self);
        make()
    }

    /// The name and serial number of the call in progress.
    pub fn now(&self) -> Option<(&'static str, u64)> {
        let now = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        now.call.map(|call| (call, now.serial))
    }

    fn set(&self, call: Option<&'static str>) {
        let mut now = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        now.call = call;
        now.serial += 1;
    }
}

impl Read for PluginEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let pacer = ReadPacer::current(self.concurrent_reads);
        pacer.get(out, |out| {
            self.costs.get(out, |out| self.engine.get(key, out))
        })
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let pacer = ReadPacer::current(self.concurrent_reads);
        pacer.scan(out, |out| {
            self.costs.scan(out, |out| self.engine.scan(range, out))
        })
    }
}

impl Engine for PluginEngine {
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
        self.engine.mark()
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let write = || self.write_with_read_ahead(batch, mark);
        self.costs.changed(batch.len());
        self.costs
            .count(Call::Write, || self.calls.during("write", write))
    }

    fn sync(&self) -> Result<Mark> {
        let sync = || self.engine.sync();
        self.costs
            .count(Call::Sync, || self.calls.during("sync", sync))
    }

    fn view(&self) -> Result<Box<dyn EngineView>> {
        let view = self.costs.count(Call::View, || self.engine.view())?;
        Ok(Box::new(PluginView {
            view,
            costs: self.costs.clone(),
            concurrent_reads: self.concurrent_reads,
        }))
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let replace = || self.engine.replace(feed, mark);
        self.costs
            .count(Call::Replace, || self.calls.during("replace", replace))
    }

    fn property(&self, name: &str) -> Option<String> {
        self.engine.property(name)
    }

    fn properties(&self) -> Vec<String> {
        self.engine.properties()
    }

    fn compact(&self) -> Result<()> {
        let compact = || self.engine.compact();
        self.costs
            .count(Call::Compact, || self.calls.during("compact", compact))
    }

    fn verify(&self) -> Result<()> {
        self.calls.during("verify", || self.engine.verify())
    }

    fn set_option(&self, name: &str, value: &str) -> Result<()> {
        let mut options = self.options.lock().unwrap_or_else(PoisonError::into_inner);
        let mut changed = options.clone();
        changed.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        changed.push((name.to_owned(), value.to_owned()));
        self.engine.reconfigure(&changed)?;
        *options = changed;
        Ok(())
    }

    fn close(&self) -> Result<()> {
        let close = || self.engine.close();
        self.costs
            .count(Call::Sync, || self.calls.during("close", close))
    }

    fn origin(&self) -> Option<Origin> {
        let given = self.options.lock().unwrap_or_else(PoisonError::into_inner);
        let in_force = |option: host::OptionInfo| {
            // If an option is given twice, the last value wins.
            let given = given
                .iter()
                .rev()
                .find(|(name, _)| name.eq_ignore_ascii_case(&option.name));
            let value = given.map_or(option.default, |(_, value)| value.clone());
            (option.name, value)
        };
        let manifest = self.plugin.manifest();
        let options = self.plugin.describe().options.into_iter().map(in_force);
        Some(Origin {
            file: self.plugin.path().display().to_string(),
            interface: manifest.api_version,
            plugin_api: manifest.plugin_api.clone(),
            debug: manifest.debug,
            options: options.collect(),
        })
    }

    fn probe(&self) {
        const KEY: &[u8] = b"\0probe";
        // A lasting error recurs in the next real call.
        drop(self.engine.get(KEY, &mut |_| {}));
        if self.caps().contains(Caps::VIEW) {
            drop(
                self.engine
                    .view()
                    .and_then(|view| view.get(KEY, &mut |_| {})),
            );
        }
    }

    fn costs(&self) -> Option<&Costs> {
        Some(&self.costs)
    }
}

struct PluginView {
    view: host::EngineView,
    costs: Arc<Costs>,
    concurrent_reads: bool,
}

impl Read for PluginView {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        let pacer = ReadPacer::current(self.concurrent_reads);
        pacer.get(out, |out| {
            self.costs.get(out, |out| self.view.get(key, out))
        })
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        let pacer = ReadPacer::current(self.concurrent_reads);
        pacer.scan(out, |out| {
            self.costs.scan(out, |out| self.view.scan(range, out))
        })
    }
}

impl EngineView for PluginView {
    fn mark(&self) -> &Mark {
        self.view.mark()
    }
}
