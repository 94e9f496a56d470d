//! kvd's default storage engine: redb, a copy-on-write B-tree in one file.
//!
//! `write` is a non-durable redb transaction; `sync` is an empty durable one, which makes all
//! earlier ones durable. A crash rolls back to the last `sync`. Reads use a table handle that is
//! replaced after each write, so that a read opens no transaction, and a view is a clone of that
//! handle.

mod data_file;
mod dirty_pages;
mod error;
mod store;
#[cfg(test)]
mod tests;
mod write_behind;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::thread;
use std::time::Duration;

use kvd_plugin_api::space::{self, CheckedFeed};
use kvd_plugin_api::{
    Backend, Caps, Error, ErrorKind, Feed, Flow, GenDir, Limits, Mark, Op, OpenContext, OptionKind,
    OptionSpec, Options, Range, Result, View, tuning,
};

use crate::store::{LIMITS, RedbSnapshot, Store};

const FORMAT: &str = "kvd-redb 1";

/// With a smaller cache redb keeps rereading pages from the file.
const CACHE_BYTES_MIN: u64 = 1 << 20;

/// redb trusts its file, even after a crash, and returns data from damaged pages. Files up to this
/// size are therefore checked on open, which delays a start by at most 250 ms: about 30 ms for the
/// check, and 220 ms to read the file at 300 MB/s.
const CHECKED_MAX: &str = "64MiB";

const CHECK_ON_OPEN: OptionSpec = OptionSpec {
    name: "check_on_open",
    kind: OptionKind::Enum,
    default: CHECKED_MAX,
    help: "check every page's checksum at each start, which reads the whole file: yes, no, or the \
           size in bytes up to which a file is checked",
};

/// How `verify` polls for running reads to finish: about a second in total.
const QUIET_TRIES: u32 = 1000;
const QUIET_PAUSE: Duration = Duration::from_millis(1);

/// Even a delete copies the pages it touches, and the originals are freed only by the next sync.
/// The reserve covers the copies for the largest log entry of single-key commands.
const RESERVE_BYTES_MAX: u64 = 48 << 20;
const COPIED_BYTES_PER_KEY: u64 = 8 << 10;

const DELTA_CHANGES: OptionSpec = OptionSpec {
    name: "delta_changes",
    kind: OptionKind::Int,
    // A smaller checkpoint is quick even if each change rewrites a page.
    default: "16384",
    help: "a checkpoint of at least this many changes is stored as a delta and merged later; 0 for \
           none",
};

/// The engine.
pub struct RedbBackend {
    settings: Settings,
    /// `None` after `close`, and after a failure that leaves it unknown which file is current.
    writer: Mutex<Option<Writer>>,
    /// The state visible to reads; `None` after `close`.
    current: RwLock<Option<Arc<RedbSnapshot>>>,
}

#[derive(Clone, Copy)]
struct Settings {
    cache_bytes: usize,
    /// The largest file that is checked on open.
    checked_bytes_max: u64,
    /// The value of [`DELTA_CHANGES`].
    delta_changes: u64,
}

struct Writer {
    generations: GenDir,
    store: Arc<Store>,
    mark: Mark,
    /// Whether anything was written since the last durable commit.
    is_dirty: bool,
}

/// A consistent read of a [`RedbBackend`].
pub struct RedbView(Arc<RedbSnapshot>);

impl RedbBackend {
    fn open_with(dir: &std::path::Path, settings: Settings) -> Result<Self> {
        let cache = settings.cache_bytes;
        let open = |path: &std::path::Path| Store::open(path, cache, settings.checked_bytes_max);
        let create = |path: &std::path::Path| Store::create(path, cache);
        let (generations, store) = GenDir::open_or_create(dir, FORMAT, open, create)?;
        let store = Arc::new(store);
        let state = store.read()?;
        let writer = Writer {
            generations,
            store,
            mark: state.mark().clone(),
            is_dirty: false,
        };
        Ok(RedbBackend {
            settings,
            writer: Mutex::new(Some(writer)),
            current: RwLock::new(Some(Arc::new(state))),
        })
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current(&self) -> Result<Arc<RedbSnapshot>> {
        self.current_slot()
            .as_ref()
            .map(Arc::clone)
            .ok_or_else(Error::closed)
    }

    fn current_slot(&self) -> RwLockReadGuard<'_, Option<Arc<RedbSnapshot>>> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes `state` to readers; the old state is dropped outside the lock.
    fn publish(&self, state: Option<Arc<RedbSnapshot>>) -> Option<Arc<RedbSnapshot>> {
        let mut slot = self.current.write().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *slot, state)
    }

    /// Builds a new file from `feed` and makes it current.
    fn install(&self, slot: &mut Option<Writer>, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        let installed = writer.generations.install(|path| {
            let store = Store::create(path, self.settings.cache_bytes)?;
            store.fill(feed, mark)?;
            let store = Arc::new(store);
            let state = store.read_at(mark.clone())?;
            Ok((store, state))
        });
        let (store, state) = match installed {
            Ok(installed) => installed?,
            Err(error) => {
                // Either file may be current now, so neither may be written to.
                *slot = None;
                return Err(error);
            }
        };
        writer.store = store;
        writer.mark = mark.clone();
        writer.is_dirty = false;
        self.publish(Some(Arc::new(state)));
        // Views keep the old file open; its space is freed when the last one is dropped.
        writer.generations.remove_stale()
    }
}

kvd_plugin_api::export_backend!(RedbBackend);

impl Backend for RedbBackend {
    const NAME: &'static str = "redb";
    const VERSION: &'static str = "5.0";
    const ABOUT: &'static str = "a B-tree with views; the default engine";
    const CAPS: Caps = Caps::DURABLE
        .with(Caps::VIEW)
        .with(Caps::FAST_READ)
        .with(Caps::FAST_DELETE_RANGE)
        .with(Caps::COMPACT)
        .with(Caps::VERIFY);
    const LIMITS: Limits = LIMITS;
    const OPTIONS: &'static [OptionSpec] = &[
        OptionSpec {
            name: "cache_size",
            kind: OptionKind::Size,
            default: "32MiB",
            help: "memory for pages of the file, in bytes, in addition to the OS page cache; at \
                   least 1MiB",
        },
        CHECK_ON_OPEN,
        DELTA_CHANGES,
    ];
    type View = RedbView;

    fn open(cx: &OpenContext<'_>) -> Result<Self> {
        let cache_bytes = cx.options.size_at_least("cache_size", CACHE_BYTES_MIN)?;
        let settings = Settings {
            // redb counts 4 KiB per page, but the buffer is 16 bytes longer, and jemalloc's next
            // size class is 5 KiB.
            cache_bytes: usize::try_from((cache_bytes / 5 * 4).max(CACHE_BYTES_MIN))
                .unwrap_or(usize::MAX),
            checked_bytes_max: checked_bytes_max(cx.options)?,
            delta_changes: cx.options.int(DELTA_CHANGES.name),
        };
        RedbBackend::open_with(cx.dir, settings)
    }

    fn mark(&self) -> Result<Mark> {
        Ok(self.current()?.mark().clone())
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.current()?.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.current()?.scan(range, out)
    }

    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        let mut slot = self.writer();
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        if batch.is_empty() && writer.mark == *mark {
            return Ok(());
        }
        if let Err(error) = writer.store.write(batch, mark) {
            if error.kind() != ErrorKind::TooLarge {
                *slot = None;
            }
            return Err(error);
        }
        writer.is_dirty = true;
        writer.mark = mark.clone();
        self.publish(Some(Arc::new(writer.store.read_at(mark.clone())?)));
        Ok(())
    }

    fn sync(&self) -> Result<Mark> {
        let mut slot = self.writer();
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        if writer.is_dirty {
            writer.store.sync()?;
            writer.is_dirty = false;
        }
        Ok(writer.mark.clone())
    }

    fn view(&self) -> Result<RedbView> {
        self.current().map(RedbView)
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        self.install(&mut self.writer(), feed, mark)
    }

    fn property(&self, name: &str) -> Option<String> {
        if name == space::REUSABLE_BYTES {
            return Some(
                self.writer()
                    .as_ref()?
                    .store
                    .reusable_bytes()
                    .ok()?
                    .to_string(),
            );
        }
        let state = self.current().ok()?;
        match name {
            space::RESERVE_BYTES => {
                let file_bytes = space::allocated_bytes(state.store().path());
                let copied = state.len().ok()?.saturating_mul(COPIED_BYTES_PER_KEY);
                Some(copied.min(file_bytes).min(RESERVE_BYTES_MAX).to_string())
            }
            space::DELTA_CHANGES_MIN => Some(self.settings.delta_changes.to_string()),
            "kvd.disk.bytes" => Some(
                std::fs::metadata(state.store().path())
                    .ok()?
                    .len()
                    .to_string(),
            ),
            "kvd.keys" => Some(state.len().ok()?.to_string()),
            tuning::CONCURRENT_READS => Some("yes".to_owned()),
            tuning::READ_AHEAD => Some(state.store().read_ahead_changes().to_string()),
            "redb.cache.used_bytes" => Some(state.store().cache_used_bytes().to_string()),
            _ => None,
        }
    }

    fn properties(&self) -> Vec<&'static str> {
        vec![
            space::DELTA_CHANGES_MIN,
            "kvd.disk.bytes",
            space::RESERVE_BYTES,
            "kvd.keys",
            tuning::CONCURRENT_READS,
            tuning::READ_AHEAD,
            "redb.cache.used_bytes",
        ]
    }

    fn compact(&self) -> Result<()> {
        // Copy into a new file: redb's in-place compaction would block every read and view.
        let mut slot = self.writer();
        let state = self.current()?;
        let mut feed = CheckedFeed::new(state.feed()?, state.store().path());
        self.install(&mut slot, &mut feed, state.mark())
    }

    fn verify(&self) -> Result<()> {
        let mut slot = self.writer();
        let writer = slot.as_mut().ok_or_else(Error::closed)?;
        // Reads wait at this lock until the check is done.
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        *current = None;
        let mut tries = 0;
        let checked = loop {
            if let Some(store) = Arc::get_mut(&mut writer.store) {
                break store.check();
            }
            if tries == QUIET_TRIES {
                let message = "a view is held, the check needs exclusive access";
                break Err(Error::new(ErrorKind::Other, message));
            }
            tries += 1;
            pause();
        };
        // A repair may roll back to an earlier sync. That state is published as it is, and the
        // error below makes the host stop.
        let reread = writer.store.read();
        let is_same = match reread {
            Ok(state) => {
                let is_same = *state.mark() == writer.mark;
                writer.mark = state.mark().clone();
                *current = Some(Arc::new(state));
                is_same
            }
            Err(_) => false,
        };
        if checked? && is_same {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Corruption,
            "redb: the check failed, and the file was repaired",
        ))
    }

    fn close(&self) -> Result<()> {
        let synced = self.sync();
        let state = self.publish(None);
        let writer = self.writer().take();
        // The database closes when its last holder is dropped.
        drop(state);
        drop(writer);
        synced.map(drop)
    }
}

impl View for RedbView {
    fn mark(&self) -> &Mark {
        self.0.mark()
    }

    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.0.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.0.scan(range, out)
    }
}

/// The value of [`CHECK_ON_OPEN`].
fn checked_bytes_max(options: &Options) -> Result<u64> {
    let name = CHECK_ON_OPEN.name;
    match options.str(name).to_ascii_lowercase().as_str() {
        "yes" | "true" | "on" | "1" => Ok(u64::MAX),
        "no" | "false" | "off" => Ok(0),
        other => {
            let size = OptionSpec {
                kind: OptionKind::Size,
                ..CHECK_ON_OPEN
            };
            let parsed = Options::parse(&[size], [(name, other)]).map_err(|_| {
                let message = format!("{name} is '{other}', expected yes, no or a size");
                Error::new(ErrorKind::InvalidOption, message)
            })?;
            Ok(parsed.size(name))
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "reads do not signal when they end"
)]
fn pause() {
    thread::sleep(QUIET_PAUSE);
}
