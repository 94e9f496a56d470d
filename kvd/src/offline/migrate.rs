//! Engine migration: copies a stopped node's log and data to a new directory.

use std::io;
use std::path::Path;

use indicatif::ProgressBar;
use kvd_core::crash_point;
use kvd_core::keyspace::{Limits, snapshot};
use kvd_core::shards::Label;
use kvd_core::storage::{ReadView, Store};
use sha2::{Digest, Sha256};

use super::{Error, StoppedNode, fits, read_log, verify};
use crate::data_dir::{DataDir, DataDirError};
use crate::node::OpenEngine;
use crate::progress::{self, Bars};
use crate::raft::log::{self, Scan};

/// The result of migrating a node to another engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migrated {
    /// Its name.
    pub name: String,
    /// The last applied entry.
    pub applied: u64,
    /// The last entry of its log.
    pub last: u64,
    /// The number of keys.
    pub keys: u64,
    /// The digest of the contents, equal to `DEBUG DIGEST` at the same applied index.
    pub digest: String,
}

/// A data directory and its engine.
pub struct Place<'a> {
    /// The node's directory.
    pub path: &'a Path,
    /// The engine's name.
    pub backend: &'a str,
    /// Opens the engine.
    pub open_engine: &'a OpenEngine,
}

/// Copies the node in `from` to `to` on another engine: its identity, its log byte for byte, and
/// its data key by key. The copy is reopened and verified before it is marked complete.
///
/// `from` is only read, apart from normal crash recovery. An interrupted migration can be run
/// again; until then `to` is unusable.
///
/// # Errors
///
/// Before any change: a directory is in use, `from` is damaged or has no data, or `to` is not
/// empty. Later: an I/O error, or a copy that fails verification.
pub fn migrate(from: &Place<'_>, to: &Place<'_>, limits: Limits) -> Result<Migrated, Error> {
    migrate_with_progress(from, to, limits, progress::hidden).map(|(migrated, _)| migrated)
}

/// As [`migrate`], with progress bars. It also returns the shard that the node is of.
#[doc(hidden)]
pub fn migrate_with_progress(
    from: &Place<'_>,
    to: &Place<'_>,
    limits: Limits,
    bars: Bars,
) -> Result<(Migrated, Option<Label>), Error> {
    let source = DataDir::open_stopped(from.path)?;
    if source.identity().backend != from.backend {
        return Err(DataDirError::Backend {
            path: from.path.to_owned(),
            found: source.identity().backend.clone(),
            wanted: from.backend.to_owned(),
        }
        .into());
    }
    if source.identity().rebuilding {
        return Err(DataDirError::HalfRebuilt(from.path.to_owned()).into());
    }
    if !log::exists(&source.log()) {
        return Err(Error::Refused(format!(
            "{} has no data yet: start the node on an empty directory instead",
            from.path.display()
        )));
    }
    apart(from.path, to.path)?;
    let mut scan = read_log(&source)?;
    let state = StoppedNode::open(&source, from.open_engine)?;
    fits(&source, &mut scan, &state)?;
    let label = state.label()?;

    let mut copy = DataDir::begin_copy(to.path, source.identity(), to.backend)?;
    crash_point!("migrate_begun");
    log::copy(&source.log(), &copy.log())?;
    crash_point!("migrate_log_copied");
    let bar = bars("copying", None);
    let written = fill(&copy, to.open_engine, &state.store, &scan, limits, &bar)?;
    bar.finish_and_clear();
    crash_point!("migrate_filled");
    let bar = bars("verifying", Some(bar.position()));
    let migrated = check(&copy, to.open_engine, &state, &scan, &written, &bar)?;
    crash_point!("migrate_checked");
    copy.end_copy()?;
    crash_point!("migrate_after");
    state.close()?;
    Ok((migrated, label))
}

/// Fails if either directory is inside the other.
fn apart(from: &Path, to: &Path) -> Result<(), Error> {
    // A path that does not exist yet is judged by its nearest existing ancestor.
    let to = to.ancestors().find_map(|part| {
        let part = match part.as_os_str().is_empty() {
            true => Path::new("."),
            false => part,
        };
        part.canonicalize().ok()
    });
    if to.is_some_and(|to| from.canonicalize().is_ok_and(|from| to.starts_with(from))) {
        return Err(Error::Refused(
            "the new directory must not be inside the old one".to_owned(),
        ));
    }
    Ok(())
}

/// Writes the contents of `source` to the engine in `dir`, durably. Returns the checksum of what
/// was read.
fn fill(
    dir: &DataDir,
    open_engine: &OpenEngine,
    source: &Store,
    log: &Scan,
    limits: Limits,
    bar: &ProgressBar,
) -> Result<[u8; 32], Error> {
    let mut state = StoppedNode::open(dir, open_engine)?;
    let engine = state.store.engine();
    if let Err(misfit) = limits.fit(&engine.limits()) {
        return Err(Error::Refused(format!("'{}' {misfit}", engine.name())));
    }
    let read = source.read().map_err(io::Error::other)?;
    let mark = read.mark().clone();
    let (sent, replaced) = piped(read, bar, |pipe| {
        let feed = snapshot::Entries::open(pipe);
        let mut feed = feed.map_err(|error| Error::Refused(error.to_string()))?;
        state.store.replace(&mut feed, &mark).map_err(Error::Engine)
    })?;
    let sum = match (sent, replaced) {
        // A broken pipe is only a consequence of the target's error.
        (Ok(_) | Err(snapshot::StreamError::Io(_)), Err(replaced)) => return Err(replaced),
        (Err(sent), _) => return Err(Error::Refused(format!("contents: {sent}"))),
        (Ok(sum), Ok(())) => sum,
    };
    state.executor.reload().map_err(io::Error::other)?;
    state.make_durable()?;
    let ahead = state.position().log_id > log.state.last.max(log.state.purged);
    if ahead && state.snapshots.complete()?.is_empty() {
        // A snapshot file is the proof that a state ahead of the log is legitimate.
        let view = state.store.read().map_err(io::Error::other)?;
        let (position, spool) = state.snapshots.spool_out(view)?;
        state.snapshots.keep(&position, spool)?;
    }
    state.close()?;
    Ok(sum)
}

/// Opens the copy as a start would, and compares it with the source.
fn check(
    dir: &DataDir,
    open_engine: &OpenEngine,
    source: &StoppedNode,
    log: &Scan,
    read: &[u8; 32],
    bar: &ProgressBar,
) -> Result<Migrated, Error> {
    let differs = |what: &str| {
        Error::Refused(format!(
            "the copy failed verification: its {what} different from the source"
        ))
    };
    let mut copied = read_log(dir)?;
    let state = StoppedNode::open(dir, open_engine)?;
    fits(dir, &mut copied, &state)?;
    if copied.state != log.state || copied.entries != log.entries {
        return Err(differs("log is"));
    }
    if state.store.mark()? != source.store.mark()? {
        return Err(differs("position is"));
    }
    let (keys, sum) = verify::verify_contents(&state.store, bar)?;
    if sum != *read {
        return Err(differs("contents are"));
    }
    let position = state.position();
    let migrated = Migrated {
        name: dir.identity().name.clone(),
        applied: position.index(),
        last: log
            .state
            .last
            .max(log.state.purged)
            .map_or(0, |id| id.index),
        keys,
        digest: state.digest()?,
    };
    state.close()?;
    Ok(migrated)
}

/// Streams a view as a snapshot to `receive`. Returns the stream's checksum, and the receiver's result.
pub(super) fn piped<T>(
    read: ReadView,
    bar: &ProgressBar,
    receive: impl FnOnce(io::PipeReader) -> T,
) -> io::Result<(Result<[u8; 32], snapshot::StreamError>, T)> {
    let (receiver, sender) = io::pipe()?;
    Ok(std::thread::scope(|scope| {
        let sent = scope.spawn(move || {
            let mut out = Summed {
                out: bar.wrap_write(sender),
                sum: Sha256::new(),
            };
            snapshot::write(&read, read.mark(), &mut out).map(|_| out.sum.finalize().into())
        });
        // This closes the read end, so the sender cannot block.
        let received = receive(receiver);
        (sent.join().expect("it does not panic"), received)
    }))
}

/// A writer that hashes the bytes it forwards.
struct Summed<W> {
    out: W,
    sum: Sha256,
}

impl<W: io::Write> io::Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.sum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvd_core::storage::test_engine::TestEngine;
    use kvd_core::storage::{Caps, Engine as _, Feed, MemoryEngine, Result as EngineResult};

    use super::*;
    use crate::data_dir::Birth;
    use crate::env::Random;
    use crate::offline::restore_snapshot;
    use crate::raft::fixtures::{group, stamp};
    use crate::raft::{entry, fixtures, snapshot};

    /// Corrupts the values that end with "right".
    struct Altered<'a>(&'a mut dyn Feed);

    impl Feed for Altered<'_> {
        fn next(&mut self, out: &mut dyn FnMut(&[u8], &[u8])) -> EngineResult<bool> {
            self.0.next(&mut |key, value| {
                let mut value = value.to_vec();
                if value.ends_with(b"right") {
                    let end = value.len() - 5;
                    value[end..].copy_from_slice(b"wrong");
                }
                out(key, &value);
            })
        }
    }

    /// A stopped node with one key, on a volatile engine.
    fn stopped_node(root: &Path, open: &OpenEngine) -> std::path::PathBuf {
        let random = Random::from_seed(1);
        let birth = Birth {
            name: "node0".to_owned(),
            backend: "memory".to_owned(),
            found: true,
        };
        let scratch = DataDir::create(&root.join("scratch"), &birth, &random).unwrap();
        let mut state = StoppedNode::open(&scratch, open).unwrap();
        let set = group(&["SET", "a", "all is right"]);
        let bytes = entry::encode(stamp(state.position().level, 1), &[set]);
        state.apply(&[fixtures::entry_of(0, 1, bytes)]).unwrap();
        let file = root.join("one.snap");
        snapshot::export(&state.store, &file).unwrap();
        let path = root.join("node0");
        restore_snapshot(&file, &path, &birth, open, &random).unwrap();
        path
    }

    #[test]
    fn migration_fails_if_the_copy_differs() {
        let temp = tempfile::tempdir().unwrap();
        let volatile = || MemoryEngine::with_caps(Caps::VIEW);
        let memory: OpenEngine = Arc::new(move |_| Ok(Arc::new(volatile())));
        let careless: OpenEngine = Arc::new(|_| {
            let mut engine = TestEngine::new(Caps::VIEW, MemoryEngine::write);
            engine.replace = |memory, feed, mark| memory.replace(&mut Altered(feed), mark);
            Ok(Arc::new(engine))
        });
        let path = stopped_node(temp.path(), &memory);
        let to = temp.path().join("node1");
        let copy = |open_engine| {
            let from = Place {
                path: &path,
                backend: "memory",
                open_engine: &memory,
            };
            let to = Place {
                path: &to,
                backend: "other",
                open_engine,
            };
            migrate(&from, &to, Limits::default())
        };
        let differs = copy(&careless).unwrap_err().to_string();
        assert_eq!(
            differs,
            "the copy failed verification: its contents are different from the source"
        );
        let refused = DataDir::open_stopped(&to).unwrap_err();
        assert!(
            matches!(refused, DataDirError::HalfMigrated(_)),
            "{refused}"
        );
        // The incomplete copy does not prevent a retry with a working engine.
        assert_eq!(copy(&memory).unwrap().keys, 1);
        let dir = DataDir::open_stopped(&to).unwrap();
        assert_eq!(dir.identity().backend, "other");
        let old = DataDir::open_stopped(&path).unwrap();
        assert_eq!(dir.identity().node, old.identity().node);
    }
}
