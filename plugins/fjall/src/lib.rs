//! fjall's LSM tree as a storage engine for kvd, for write-heavy workloads.
//!
//! It uses the `lsm-tree` crate without fjall's journal, since the Raft log is already a
//! write-ahead log. A write goes to the memtable, `sync` flushes it to a table, and the manifest is
//! replaced atomically. A crash leaves the state after some batch, with nothing to replay.

mod background;
mod error;
mod feed;
mod periodic;
mod pinned;
mod read_points;
mod sizes;
mod store;
mod writeback;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use kvd_plugin_api::space::{self, CheckedFeed};
use kvd_plugin_api::{
    Backend, Caps, Error, ErrorKind, Feed, Flow, GenDir, Limits, Mark, Op, OpenContext, OptionKind,
    OptionSpec, Range, Result, View, tuning,
};

use crate::feed::ViewFeed;
use crate::periodic::Periodic;
use crate::store::{FjallSnapshot, LIMITS, Settings, Store};

const FORMAT: &str = "kvd-fjall 1";

/// With less memory the engine would only read blocks and merge tables.
const CACHE_BYTES_MIN: u64 = 1 << 20;
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// How often the input tables of finished merges are deleted.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(100);

/// The state that reads see; `None` after `close`.
type Current = RwLock<Option<Arc<FjallSnapshot>>>;

/// The engine.
pub struct FjallBackend {
    _cleanup: Periodic,
    settings: Settings,
    /// `None` after `close`, and after a failure that left a part of a batch in memory.
    writer: Arc<Mutex<Option<Writer>>>,
    current: Arc<Current>,
}

struct Writer {
    generations: GenDir,
    store: Arc<Store>,
    mark: Mark,
    /// Whether anything was written since the last sync.
    is_dirty: bool,
}

impl Writer {
    /// Makes all writes visible, and deletes the tables that no reader needs any more.
    fn publish(&self, current: &Current) -> Result<()> {
        set_current(
            current,
            Some(Arc::new(self.store.read_at(self.mark.clone()))),
        );
        self.store.drop_old_versions()
    }
}

/// Replaces the state that reads see, and drops the old one outside the lock.
fn set_current(current: &Current, state: Option<Arc<FjallSnapshot>>) {
    let mut slot = current.write().unwrap_or_else(PoisonError::into_inner);
    let old = std::mem::replace(&mut *slot, state);
    drop(slot);
    drop(old);
}

/// The published state pins the input tables of every later merge. Without this they would stay
/// until the next write, which never comes on a full disk.
fn clean_up(writer: &Mutex<Option<Writer>>, current: &Current) {
    if let Ok(slot) = writer.try_lock()
        && let Some(writer) = &*slot
    {
        if let Err(error) = writer.publish(current) {
            log::debug!("cannot delete obsolete tables: {error}");
        }
        writer.store.retry_deferred_merge();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Stop before the directory is unlocked; a view may keep the tree itself alive.
        self.store.stop();
    }
}

/// A consistent read of a [`FjallBackend`].
pub struct FjallView(Arc<FjallSnapshot>);

impl FjallBackend {
    fn open_with(dir: &Path, settings: Settings) -> Result<Self> {
        let open = |path: &Path| Store::open(path, settings);
        let create = |path: &Path| {
            let store = Store::open(path, settings)?;
            store.write(&[], Some(&Mark::default()))?;
            store.sync()?;
            Ok(store)
        };
        let (generations, store) = GenDir::open_or_create(dir, FORMAT, open, create)?;
        let store = Arc::new(store);
        let state = store.read()?;
        let writer = Writer {
            generations,
            store,
            mark: state.mark().clone(),
            is_dirty: false,
        };
        let writer = Arc::new(Mutex::new(Some(writer)));
        let current = Arc::new(RwLock::new(Some(Arc::new(state))));
        let cleanup = {
            let (writer, current) = (Arc::clone(&writer), Arc::clone(&current));
            move || clean_up(&writer, &current)
        };
        Ok(FjallBackend {
            _cleanup: Periodic::start("fjall-cleanup", CLEANUP_INTERVAL, cleanup)?,
            settings,
            writer,
            current,
        })
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Result<Arc<FjallSnapshot>> {
        self.current_slot()
            .as_ref()
            .map(Arc::clone)
            .ok_or_else(Error::closed)
    }

    fn current_slot(&self) -> RwLockReadGuard<'_, Option<Arc<FjallSnapshot>>> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the write `change`; if it fails, all later writes are refused.
    fn change(&self, change: impl FnOnce(&mut Writer) -> Result<()>) -> Result<Mark> {
        let mut slot = self.writer();
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        match change(writer) {
            Ok(()) => Ok(writer.mark.clone()),
            Err(error) => {
                *slot = None;
                Err(error)
            }
        }
    }

    fn make_durable(&self, writer: &mut Writer) -> Result<()> {
        if !writer.is_dirty {
            return Ok(());
        }
        writer.store.sync()?;
        writer.is_dirty = false;
        // The published state still pins the memtable that was flushed.
        writer.publish(&self.current)
    }
}

kvd_plugin_api::export_backend!(FjallBackend);

impl Backend for FjallBackend {
    const NAME: &'static str = "fjall";
    const VERSION: &'static str = "3.1";
    const CAPS: Caps = Caps::DURABLE
        .with(Caps::VIEW)
        .with(Caps::FAST_READ)
        .with(Caps::COMPACT)
        .with(Caps::VERIFY);
    const LIMITS: Limits = LIMITS;
    const OPTIONS: &'static [OptionSpec] = &[
        OptionSpec {
            name: "cache_size",
            kind: OptionKind::Size,
            default: "64MiB",
            help: "memory for blocks of tables, in bytes, in addition to the OS page cache; at \
                   least 1MiB",
        },
        OptionSpec {
            name: "memtable_size",
            kind: OptionKind::Size,
            default: "32MiB",
            help: "memtable size that triggers a flush, in bytes; up to five times \
                   as much is used; at least 1MiB",
        },
        OptionSpec {
            name: "compression",
            kind: OptionKind::Enum,
            default: "lz4",
            help: "lz4 or none: compression of new tables in the lower levels",
        },
    ];
    type View = FjallView;

    fn open(cx: &OpenContext<'_>) -> Result<Self> {
        let is_compressed = match cx.options.str("compression").to_ascii_lowercase().as_str() {
            "lz4" => true,
            "none" => false,
            other => {
                let message = format!("compression is '{other}', expected lz4 or none");
                return Err(Error::new(ErrorKind::InvalidOption, message));
            }
        };
        let settings = Settings {
            cache_bytes: cx.options.size_at_least("cache_size", CACHE_BYTES_MIN)?,
            memory_bytes: cx
                .options
                .size_at_least("memtable_size", MEMORY_BYTES_MIN)?,
            is_compressed,
        };
        FjallBackend::open_with(cx.dir, settings)
    }

    fn mark(&self) -> Result<Mark> {
        Ok(self.current()?.mark().clone())
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        View::get(&*self.current()?, key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        View::scan(&*self.current()?, range, out)
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        for op in batch {
            Self::LIMITS.check(op)?;
        }
        let change = |writer: &mut Writer| {
            let new_mark = (writer.mark != *mark).then_some(mark);
            if batch.is_empty() && new_mark.is_none() {
                return Ok(());
            }
            writer.store.write(batch, new_mark)?;
            writer.is_dirty = true;
            if let Some(mark) = new_mark {
                writer.mark = mark.clone();
            }
            writer.publish(&self.current)?;
            writer.store.make_room()
        };
        self.change(change).map(drop)
    }

    fn sync(&self) -> Result<Mark> {
        self.change(|writer| self.make_durable(writer))
    }

    fn view(&self) -> Result<FjallView> {
        self.current().map(FjallView)
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let mut slot = self.writer();
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        let installed = writer.generations.install(|path| {
            let store = Store::open(path, self.settings)?;
            store.fill(feed, mark)?;
            Ok(Arc::new(store))
        });
        let store = match installed {
            Ok(installed) => installed?,
            Err(error) => {
                // Either tree may be current now, so neither may be written to.
                *slot = None;
                return Err(error);
            }
        };
        let old = std::mem::replace(&mut writer.store, store);
        writer.mark = mark.clone();
        writer.is_dirty = false;
        old.was_replaced();
        writer.publish(&self.current)
    }

    fn property(&self, name: &str) -> Option<String> {
        let state = self.current().ok()?;
        let store = state.store();
        match name {
            "kvd.disk.bytes" => Some(store.disk_bytes().to_string()),
            space::RESERVE_BYTES => Some(state.reserve_bytes().to_string()),
            tuning::CONCURRENT_READS => Some("yes".to_owned()),
            tuning::MERGE_DEBT => Some(match state.merge_debt() {
                Some(debt) => format!("{} {}", debt.runs_left, debt.bytes),
                None => "none".to_owned(),
            }),
            "fjall.tables" => {
                let levels = &state.sizes().tables;
                let levels: Vec<String> = levels.iter().map(usize::to_string).collect();
                Some(levels.join(" "))
            }
            "fjall.memory.used_bytes" => Some(state.sizes().memory_bytes.to_string()),
            "fjall.cache.used_bytes" => Some(store.cache_used_bytes().to_string()),
            _ => None,
        }
    }

    fn properties(&self) -> Vec<&'static str> {
        vec![
            "kvd.disk.bytes",
            space::RESERVE_BYTES,
            tuning::CONCURRENT_READS,
            tuning::MERGE_DEBT,
            "fjall.tables",
            "fjall.memory.used_bytes",
            "fjall.cache.used_bytes",
        ]
    }

    fn compact(&self) -> Result<()> {
        if self.current()?.store().major_compaction_fits() {
            let merge = |writer: &mut Writer| {
                self.make_durable(writer)?;
                writer.store.major_compact()?;
                writer.publish(&self.current)
            };
            return self.change(merge).map(drop);
        }
        // A copy into a new tree is uncompressed, but holds only live entries whatever views are
        // open, and can be abandoned when space runs out.
        let state = self.current()?;
        let store = state.store();
        store.without_merges(|| {
            let mut feed = CheckedFeed::new(ViewFeed::new(&*state), store.dir());
            self.replace(&mut feed, state.mark())
        })
    }

    fn verify(&self) -> Result<()> {
        let store = Arc::clone(self.current()?.store());
        store.verify()
    }

    fn close(&self) -> Result<()> {
        let synced = self.sync();
        set_current(&self.current, None);
        // Stops the threads and unlocks the directory; views may still hold the tree.
        drop(self.writer().take());
        synced.map(drop)
    }
}

impl View for FjallView {
    fn mark(&self) -> &Mark {
        self.0.mark()
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        View::get(&*self.0, key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        View::scan(&*self.0, range, out)
    }
}
