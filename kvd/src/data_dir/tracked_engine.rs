//! Keeps an engine from reading cached pages whose writeback has failed (see `page_cache`).
//!
//! A process learns of that failure in a call that changes the engine, and may be killed before the
//! call returns. So the file `ENGINE-BUSY` has a length of 1 during such a call, and after one has
//! failed. The next open then reconciles the engine's files with the disk, which evicts most of them.
//! Any other open keeps the cache, which takes a long time to fill.
//!
//! The file is never synced, because it matters only for as long as the cache lives. It has no data
//! page, which could itself fail or need space.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd_core::storage::{
    Caps, Costs, Engine, EngineView, ErrorKind, Feed, Flow, Limits, Mark, Op, Origin, Range, Read,
    Result,
};

use crate::page_cache;

/// It lies beside the engine's folder, which belongs to the engine alone.
const BUSY_FILE: &str = "ENGINE-BUSY";

/// Opens the engine in the folder `dir` with `open`.
pub(crate) fn open_tracked(
    dir: &Path,
    open: impl FnOnce(&Path) -> Result<Arc<dyn Engine>>,
) -> Result<Arc<dyn Engine>> {
    let file = match open_busy_file(&dir.with_file_name(BUSY_FILE)) {
        Ok(file) => file,
        // A node must start on a full disk. Without the file, no earlier call is known to have ended.
        Err(error) => {
            tracing::warn!(%error, "cannot open {BUSY_FILE}; the engine's files are read from the disk");
            page_cache::reconcile_folder(dir)?;
            return open(dir);
        }
    };
    if file.metadata()?.len() > 0 {
        tracing::info!("the engine's last write did not end; its files are read from the disk");
        page_cache::reconcile_folder(dir)?;
    }
    let changes = Changes::new(file);
    let engine = changes.track(|| open(dir))?;
    Ok(Arc::new(TrackedEngine { engine, changes }))
}

fn open_busy_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    options.open(path)
}

/// Records the calls that may write the engine's files. They come one at a time.
struct Changes {
    file: File,
    has_failed: AtomicBool,
}

impl Changes {
    fn new(file: File) -> Self {
        Changes {
            file,
            has_failed: AtomicBool::new(false),
        }
    }

    fn track<T>(&self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        self.file.set_len(1)?;
        let result = call();
        if matches!(&result, Err(error) if !is_refusal(error.kind())) {
            self.has_failed.store(true, Ordering::Release);
        }
        if !self.has_failed.load(Ordering::Acquire) {
            // A failure costs only the cache.
            drop(self.file.set_len(0));
        }
        result
    }
}

/// Whether the engine has not begun what it was asked.
fn is_refusal(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Unsupported | ErrorKind::InvalidOption | ErrorKind::TooLarge
    )
}

struct TrackedEngine {
    engine: Arc<dyn Engine>,
    changes: Changes,
}

impl Read for TrackedEngine {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> Result<bool> {
        self.engine.get(key, out)
    }

    fn scan(&self, range: Range<'_>, out: &mut dyn FnMut(&[u8], &[u8]) -> Flow) -> Result<()> {
        self.engine.scan(range, out)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Engine for TrackedEngine {
    fn write(&self, batch: &[Op<'_>], mark: &Mark) -> Result<()> {
        self.changes.track(|| self.engine.write(batch, mark))
    }

    fn sync(&self) -> Result<Mark> {
        self.changes.track(|| self.engine.sync())
    }

    fn replace(&self, feed: &mut dyn Feed, mark: &Mark) -> Result<()> {
        self.changes.track(|| self.engine.replace(feed, mark))
    }

    fn compact(&self) -> Result<()> {
        self.changes.track(|| self.engine.compact())
    }

    fn verify(&self) -> Result<()> {
        self.changes.track(|| self.engine.verify())
    }

    fn close(&self) -> Result<()> {
        self.changes.track(|| self.engine.close())
    }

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

    fn view(&self) -> Result<Box<dyn EngineView>> {
        self.engine.view()
    }

    fn property(&self, name: &str) -> Option<String> {
        self.engine.property(name)
    }

    fn properties(&self) -> Vec<String> {
        self.engine.properties()
    }

    fn set_option(&self, name: &str, value: &str) -> Result<()> {
        self.engine.set_option(name, value)
    }

    fn origin(&self) -> Option<Origin> {
        self.engine.origin()
    }

    fn costs(&self) -> Option<&Costs> {
        self.engine.costs()
    }

    fn probe(&self) {
        self.engine.probe();
    }

    fn listed_property(&self, name: &str) -> Option<String> {
        self.engine.listed_property(name)
    }

    fn has_concurrent_reads(&self) -> bool {
        self.engine.has_concurrent_reads()
    }

    fn is_slow(&self) -> bool {
        self.engine.is_slow()
    }
}

#[cfg(test)]
mod tests {
    use kvd_core::storage::Error;

    use super::*;

    #[test]
    fn the_file_shows_a_call_that_runs_or_has_failed() {
        let changes = Changes::new(tempfile::tempfile().unwrap());
        let is_busy = || changes.file.metadata().unwrap().len() > 0;
        let fail = |kind| changes.track(|| Err::<(), _>(Error::new(kind, "failed")));
        assert!(changes.track(|| Ok(is_busy())).unwrap());
        assert!(!is_busy());
        fail(ErrorKind::Unsupported).unwrap_err();
        assert!(!is_busy());
        fail(ErrorKind::NoSpace).unwrap_err();
        changes.track(|| Ok(())).unwrap();
        assert!(is_busy());
    }
}
