//! The storage layer: a write-back table over an [`Engine`]. A [`Store`] gives consistent
//! reads whether or not the engine has views.
//!
//! Everything here blocks and knows no command, clock, task or socket. One thread applies, one
//! flushes, and many read.

mod before_images;
mod call_stats;
mod deltas;
#[cfg(test)]
pub(crate) mod fixtures;
mod key_count;
mod key_filter;
mod memory;
mod memtable;
mod memtable_points;
mod overlap;
mod paced_reads;
mod plugin;
mod read_waits;
mod running_calls;
mod runs;
mod scans;
mod short_writes;
mod snapshot;
mod stack;
mod store;
mod table;
pub mod test_engine;
#[cfg(test)]
mod tests;
mod threads;
mod warm;

pub use before_images::KEPT_BYTES_MAX;
pub use call_stats::{Call, Cost, Costs, READS_PER_SAMPLE, Stopwatch};
pub use deltas::{DELETIONS_MAX, DELTAS_DUE, DELTAS_MAX, DeltaCounts, DeltaLimits};
pub use key_count::KeyCount;
pub use kvd_plugin_api::{Caps, Error, ErrorKind, Feed, Flow, Limits, Mark, Op, Range, Result};
pub use memory::MemoryEngine;
pub use memtable::Memtable;
pub(crate) use memtable_points::Undo;
pub use plugin::{Calls, Origin, PluginEngine};
pub use read_waits::ReadWaits;
pub(crate) use scans::{between, continue_if, scan_map, starting_at};
pub use short_writes::WriteProbe;
pub use stack::Stack;
pub use store::{Amount, Budget, Counters, FetchingRead, Latest, ReadView, Store};
pub use table::{CacheCounts, Fetched, SharedValue};
pub use threads::{ReadThreads, overlap_reads_with};

/// An engine key that usually needs no allocation.
pub(crate) type ShortKey = smallvec::SmallVec<u8, 64>;

/// Finds the key that is used after a value, for [`Read::prefetch`].
pub(crate) type NextKey = fn(&[u8]) -> Option<ShortKey>;

/// See [`Read::read_ahead`]. Any of its reads may fail.
#[doc(hidden)]
pub type AheadStep<'a> = &'a (dyn Fn(&dyn Read, usize) + Sync);

/// Reads of one ordered keyspace of byte strings.
///
/// Callbacks get slices that are valid only during the call, and must not call back into the same
/// reader.
pub trait Read {
    /// Calls `out` once with the value of `key`, if it exists, and returns whether it does.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool>;

    /// Visits the entries of `range` in its direction, until `out` returns `Flow::Stop`.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()>;

    /// A hint that these keys are about to be read or written, and then those that their values name.
    /// It has no visible effect.
    #[doc(hidden)]
    fn prefetch(&self, _keys: &mut dyn Iterator<Item = ShortKey>, _next_key: NextKey) {}

    /// Whether a miss waits for a disk, and [`Self::read_ahead`] can overlap such waits.
    #[doc(hidden)]
    fn can_read_ahead(&self) -> bool {
        false
    }

    /// Tries `step` with each number below `count`, in parallel and on this state or an earlier one.
    /// What it reads stays in memory with the result. It has no visible effect.
    #[doc(hidden)]
    fn read_ahead(&self, _count: usize, _step: AheadStep<'_>) -> Vec<Fetched> {
        Vec::new()
    }

    /// The value of `key` without a copy, if that is at hand. `None` leaves the answer to `get`.
    #[doc(hidden)]
    fn share(&self, _key: &[u8]) -> Option<SharedValue> {
        None
    }

    /// The number of keys that `tally` counts.
    ///
    /// # Errors
    ///
    /// An engine error, or a corrupt count.
    fn count(&self, tally: &KeyCount) -> Result<i64> {
        self.count_while(tally, &mut || true)
    }

    /// Like [`count`](Self::count), but a [`Stack`] stops looking up its memtables' keys once
    /// `goes_on` returns false, and then returns an older count.
    ///
    /// # Errors
    ///
    /// As for [`count`](Self::count).
    fn count_while(&self, tally: &KeyCount, _goes_on: &mut dyn FnMut() -> bool) -> Result<i64> {
        let mut number = Some(0);
        self.get(&tally.number, &mut |bytes| {
            number = bytes.try_into().ok().map(i64::from_le_bytes);
        })?;
        number.ok_or_else(|| Error::new(ErrorKind::Corruption, "the key count is corrupt"))
    }
}

/// An opened storage engine, as the host sees it.
///
/// Its direct reads see the latest write, and each call by itself is consistent.
/// `write`, `sync` and `replace` are called from one thread at a time.
pub trait Engine: Read + Send + Sync {
    /// The engine's name, for messages and the data directory.
    fn name(&self) -> &str;

    /// The engine's own version, for messages.
    fn version(&self) -> &str;

    /// The engine's optional capabilities.
    fn caps(&self) -> Caps;

    /// The engine's size limits.
    fn limits(&self) -> Limits;

    /// The mark of the current state.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    fn mark(&self) -> Result<Mark>;

    /// Atomically writes `batch`, in order, and `mark`. The write is visible on return, but need
    /// not be durable before a sync.
    ///
    /// # Errors
    ///
    /// The engine's own failure; nothing more may be written after one.
    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()>;

    /// Makes every earlier write durable and returns the durable mark; [`Mark::default`] without
    /// [`Caps::DURABLE`].
    ///
    /// # Errors
    ///
    /// The engine's own failure; never called again after one.
    fn sync(&self) -> Result<Mark>;

    /// A consistent view that later writes do not affect.
    ///
    /// # Errors
    ///
    /// `Unsupported` without [`Caps::VIEW`]; the engine's own failure.
    fn view(&self) -> Result<Box<dyn EngineView>>;

    /// Replaces all contents with the entries of `feed`, which are in ascending key order.
    ///
    /// # Errors
    ///
    /// The feed's error or the engine's own; the contents are then the old ones, or empty with
    /// [`Mark::default`] after a restart.
    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()>;

    /// The current value of a property, as text.
    fn property(&self, name: &str) -> Option<String>;

    /// The names of the properties.
    fn properties(&self) -> Vec<String>;

    /// Reclaims unused space.
    ///
    /// # Errors
    ///
    /// `Unsupported` without [`Caps::COMPACT`]; the engine's own failure.
    fn compact(&self) -> Result<()>;

    /// Reads all data and runs the engine's integrity checks.
    ///
    /// # Errors
    ///
    /// `Corruption`, or the engine's own failure.
    fn verify(&self) -> Result<()>;

    /// Changes an option while the engine is open.
    ///
    /// # Errors
    ///
    /// `Unsupported` without [`Caps::RECONFIGURE`]; `InvalidOption`.
    fn set_option(&self, _name: &str, _value: &str) -> Result<()> {
        Err(Error::unsupported("reconfigure"))
    }

    /// Makes everything durable and closes the files. Nothing may be called after it.
    ///
    /// # Errors
    ///
    /// The engine's own failure.
    fn close(&self) -> Result<()>;

    /// The engine's origin, if it is a plugin.
    fn origin(&self) -> Option<Origin> {
        None
    }

    /// The accumulated cost of its calls, if measured.
    fn costs(&self) -> Option<&Costs> {
        None
    }

    /// Makes a read of each kind that may wait for a write. No statistic and no watchdog counts them.
    #[doc(hidden)]
    fn probe(&self) {}

    /// The value of a property if the engine lists it.
    #[doc(hidden)]
    fn listed_property(&self, name: &str) -> Option<String> {
        let is_listed = self.properties().iter().any(|listed| listed == name);
        is_listed.then(|| self.property(name)).flatten()
    }

    /// Whether it declares that its reads never wait for its writes.
    #[doc(hidden)]
    fn has_concurrent_reads(&self) -> bool {
        let declared = self.listed_property(kvd_plugin_api::tuning::CONCURRENT_READS);
        declared.as_deref() == Some("yes")
    }

    /// Whether its reads wait for a disk at present.
    #[doc(hidden)]
    fn is_slow(&self) -> bool {
        self.costs()
            .is_some_and(|costs| costs.read_waits().is_slow())
    }
}

/// A consistent view of an engine, unaffected by later writes.
pub trait EngineView: Read + Send + Sync {
    /// The mark of the view's state.
    fn mark(&self) -> &Mark;
}
