//! Writes this node's state to a file: an RDB file for a client to fetch, or a backup.
//!
//! The file is spooled to disk first. Streaming it would let a slow client hold a view of the
//! engine, which pins dead space and delays compaction and snapshot installs.

use std::io::{self, Write};
use std::sync::{Arc, Weak};

use kvd_core::command::session::sync::SHARDED;
use kvd_core::keyspace::{View, snapshot};
use kvd_core::rdb::export;
use kvd_core::resp::{Reply, refusal};
use kvd_core::search;
use kvd_core::shards::Label;
use kvd_core::storage::Store;

use crate::env::Lane;
use crate::node::core::Core;
use crate::node::disk::{DiskGuard, FilePhase};
use crate::node::read::Barrier;
use crate::raft::apply::position::Position;
use crate::raft::snapshot::spool::{SnapshotSource as _, Spool};

/// Further files wait without a thread or a view.
const WRITERS_MAX: usize = 8;

/// Writes the files that hold a whole state.
pub(in crate::node) struct Exporter {
    core: Arc<Core>,
    barrier: Arc<Barrier>,
    writers: Lane,
}

impl Exporter {
    pub(in crate::node) fn new(core: Arc<Core>, barrier: Arc<Barrier>) -> Self {
        let writers = Lane::new(core.env.workers.clone(), WRITERS_MAX);
        Exporter {
            core,
            barrier,
            writers,
        }
    }

    /// Writes a snapshot with every write acknowledged so far, and returns it with its last index.
    pub(in crate::node) async fn backup(&self) -> Result<(u64, Spool), Reply> {
        drop(self.barrier.pass().await?);
        let (meta, spool) = self.core.machine.spool().await.map_err(|error| {
            tracing::error!(%error, "a backup could not be written");
            Reply::error(format!("ERR the backup could not be written: {error}"))
        })?;
        Ok((meta.last_log_id.map_or(0, |id| id.index), spool))
    }

    /// Spools a file that holds every acknowledged write, and describes it in one line. Dropping
    /// the future stops the work and removes the file.
    pub(in crate::node) async fn export(
        &self,
        mut options: export::Options,
        phase: FilePhase,
    ) -> Result<(String, Spool), Reply> {
        loop {
            let written = self.spool_guarded("RDB file", phase, move |store, file| {
                write(store, options, file)
            });
            match written.await? {
                (Exported::Whole { summary }, spool) => return Ok((summary, spool)),
                (Exported::Shard, _) => return refusal(SHARDED),
                // Looking for streams first would read every key twice, also where there are none.
                (Exported::MetStream, _) => options.readers = export::Readers::Current,
            }
        }
    }

    /// As [`backup`](Self::backup), but fails rather than make the node refuse writes.
    pub(in crate::node) async fn guarded_backup(&self) -> Result<(u64, Spool), Reply> {
        self.spool_guarded("snapshot", FilePhase::Serving, |store, file| {
            let read = store.read_at_length().map_err(io::Error::other)?;
            snapshot::write(&read, read.mark(), file).map_err(io::Error::other)?;
            Ok(read.mark().index)
        })
        .await
    }

    async fn spool_guarded<T: Send + 'static>(
        &self,
        what: &str,
        phase: FilePhase,
        write: impl FnOnce(&Store, &mut dyn Write) -> io::Result<T> + Send + 'static,
    ) -> Result<(T, Spool), Reply> {
        let core = self.core.clone();
        drop(self.barrier.pass().await?);
        let waiting = Arc::new(());
        let (caller, disk) = (Arc::downgrade(&waiting), self.core.disk.clone());
        let job = move || {
            let store = core.machine.store();
            core.machine.snapshot_dir().spool_with(store, |file| {
                write(
                    store,
                    &mut GuardedFile {
                        file,
                        disk,
                        phase,
                        caller,
                    },
                )
            })
        };
        let written = self.writers.run(job).await;
        written
            .unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
            .map_err(|error| {
                tracing::warn!(%error, "cannot write the {what}");
                Reply::error(format!("ERR cannot write the {what}: {error}"))
            })
    }
}

enum Exported {
    Whole {
        summary: String,
    },
    /// The client needs all slots, and this is a shard.
    Shard,
    /// See [`export::Readers::Oldest`].
    MetStream,
}

fn write(store: &Store, options: export::Options, file: &mut dyn Write) -> io::Result<Exported> {
    let read = store.read_at_length().map_err(io::Error::other)?;
    let position = Position::from_mark(read.mark()).map_err(io::Error::other)?;
    let view = View::new(&read, position.time_ms, position.time_ms).map_err(io::Error::other)?;
    let label = Label::of(&view).map_err(io::Error::other)?;
    if label.is_some() && options.needs_all_slots {
        return Ok(Exported::Shard);
    }
    let fields = label.as_ref().map_or(Vec::new(), Label::fields);
    let summary = match export::write(&view, options, &fields, file) {
        Err(error) if export::has_met_stream(&error) => return Ok(Exported::MetStream),
        written => written?,
    };
    if let Some(warning) = summary.warning() {
        tracing::warn!("export: {warning}");
    }
    let shard = label.map_or(String::new(), |label| format!("shard: {label}; "));
    let indexes = match search::recipes(&view).map_err(io::Error::other)?.len() {
        count @ 1.. if !options.omit_keys => format!(
            "; warning: search indexes are left out ({count}), so create them again with FT.CREATE"
        ),
        _ => String::new(),
    };
    let summary = format!("{shard}log index: {}; {summary}{indexes}", position.index());
    Ok(Exported::Whole { summary })
}

/// Fails once the caller has gone, or before the file would make the node refuse writes.
struct GuardedFile<'a> {
    file: &'a mut dyn Write,
    disk: Arc<DiskGuard>,
    phase: FilePhase,
    caller: Weak<()>,
}

impl Write for GuardedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.caller.strong_count() == 0 {
            return Err(io::Error::other("the client has disconnected"));
        }
        if !self.disk.spend_on_file_of(self.phase, bytes.len()) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "too little disk space on this node; free some, or use another member",
            ));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
