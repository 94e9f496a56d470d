//! The log's chunk files, with their index and entry cache in memory.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use codeq::Encode as _;
use raft_log::chunked_wal::Config;
use raft_log::{ChunkId, RaftLogAction, RaftLogRecord, RaftWalTypes, WalTypes};

use super::check::{Change, End, Span, check};
use super::flush_mark::new_salt;
use super::journal::JournalState;
use super::record::{Body, Id, LogTypes, Nothing, OutlineTypes, StoredVote};
use crate::fs::sync_dir;
use crate::page_cache;
use crate::raft::codec::proposal_payload_bytes;
use crate::raft::types::{LogId, Proposal, Vote};

/// Recent entries stay in memory for replication and apply.
pub(super) const CACHE_BYTES: usize = 8 << 20;

/// Bounds the overhead of many small entries.
const CACHE_ENTRIES: usize = 256 * 1024;

pub(super) type Record = RaftLogRecord<LogTypes>;
pub(super) type Action = RaftLogAction<LogTypes>;

/// An entry and its location.
pub(super) struct Slot {
    pub(super) id: LogId,
    /// The offset of its record in the whole log.
    pub(super) at: u64,
    pub(super) len: u32,
    /// `None` once it is evicted from the cache.
    pub(super) body: Option<CachedBody>,
}

#[derive(Clone)]
pub(super) enum CachedBody {
    Encoded(Body),
    /// Encoding it would copy it.
    Large(Proposal),
}

/// The size of the cached tail of the log.
#[derive(Default)]
pub(super) struct Cache {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// One log file.
pub(super) struct Chunk {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) file: Arc<ChunkFile>,
    /// The last entry of the log when the chunk was closed.
    pub(super) last: Option<LogId>,
}

/// A chunk's file. The flush of its first records creates it.
pub(super) struct ChunkFile {
    pub(super) path: PathBuf,
    /// The salt of its flush marks; `None` in format 1.
    pub(super) salt: Option<u64>,
    handle: OnceLock<Arc<File>>,
}

impl CachedBody {
    /// The length of its encoding.
    pub(super) fn len(&self) -> usize {
        match self {
            CachedBody::Encoded(body) => body.0.len(),
            CachedBody::Large(proposal) => proposal_payload_bytes(proposal.bytes.len()),
        }
    }
}

impl Cache {
    /// Adds an entry and evicts the oldest ones that exceed the cache, as far as the files have
    /// them: up to `written`.
    pub(super) fn push(&mut self, entries: &mut VecDeque<Slot>, slot: Slot, written: u64) {
        self.entries += 1;
        self.bytes += slot.len as usize;
        entries.push_back(slot);
        while self.entries > CACHE_ENTRIES || self.bytes > CACHE_BYTES {
            let oldest = entries.len() - self.entries;
            let slot = &mut entries[oldest];
            if slot.at + u64::from(slot.len) > written {
                break;
            }
            slot.body = None;
            self.entries -= 1;
            self.bytes -= slot.len as usize;
        }
    }

    fn forget(&mut self, slot: &Slot) {
        if slot.body.is_some() {
            self.entries -= 1;
            self.bytes -= slot.len as usize;
        }
    }

    pub(super) fn drop_from(&mut self, entries: &mut VecDeque<Slot>, from: usize) {
        for slot in entries.drain(from..) {
            self.forget(&slot);
        }
    }

    pub(super) fn drop_first(&mut self, entries: &mut VecDeque<Slot>, count: usize) {
        for slot in entries.drain(..count) {
            self.forget(&slot);
        }
    }
}

impl Chunk {
    /// An empty chunk, whose file does not exist yet.
    pub(super) fn new(dir: &Path, start: u64, has_marks: bool) -> Self {
        let file = ChunkFile {
            path: dir.join(Config::chunk_file_name(ChunkId(start))),
            salt: has_marks.then(new_salt),
            handle: OnceLock::new(),
        };
        Chunk {
            start,
            end: start,
            file: Arc::new(file),
            last: None,
        }
    }

    pub(super) fn has_marks(&self) -> bool {
        self.file.salt.is_some()
    }
}

impl ChunkFile {
    pub(super) fn create(&self, dir: &Path) -> io::Result<()> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(&self.path)?;
        self.handle.get_or_init(|| Arc::new(file));
        // The file's name must be durable before any record in it can be.
        sync_dir(dir)
    }

    pub(super) fn handle(&self) -> &Arc<File> {
        self.handle.get().expect("a file is created before its use")
    }
}

/// The log's files in order, each with its starting offset in the whole log.
pub(super) fn chunks(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for file in fs::read_dir(dir)? {
        let file = file?.path();
        let name = file.file_name().and_then(|name| name.to_str());
        if let Some(start) = name.and_then(|name| Config::parse_chunk_file_name(name).ok()) {
            files.push((start, file));
        }
    }
    files.sort();
    Ok(files)
}

/// Makes the files in `dir` durable as a reader sees them. Nothing may write the log meanwhile.
pub(super) fn reconcile(dir: &Path) -> io::Result<()> {
    // Any earlier file was synced before its successor was created.
    match chunks(dir)?.last() {
        Some((_, last)) => page_cache::reconcile_file(last),
        None => Ok(()),
    }
}

/// The opened chunks of a log. Payloads stay in the files: most are read again at most once.
pub(super) struct Opened {
    pub(super) state: JournalState,
    pub(super) entries: VecDeque<Slot>,
    pub(super) chunks: VecDeque<Chunk>,
    /// A torn flush was cut off the last chunk.
    pub(super) truncated: bool,
}

impl Opened {
    /// Checks and opens the chunks in `dir`, and removes a torn flush. A damaged log is not changed.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        reconcile(dir)?;
        let mut entries = VecDeque::new();
        let mut checked = check::<OutlineTypes>(dir, &mut |span, bytes, change| {
            index(&mut entries, span, bytes, &change);
            Ok(())
        })?;
        if let Some(reason) = checked.refusal() {
            return Err(damaged(reason));
        }
        let mut truncated = false;
        // A chunk's first record is written after its predecessor is synced.
        if let Some(Span { path, .. }) = checked.files.pop_if(|span| span.valid == 0) {
            tracing::warn!(file = %path.display(), "deleting a log chunk without a header");
            fs::remove_file(path)?;
            sync_dir(dir)?;
        } else if let End::Torn {
            file,
            offset,
            bytes,
        } = &checked.end
        {
            tracing::warn!(
                file = %file.display(),
                bytes,
                last = checked.state.last.map_or(0, |id| id.index),
                "an unfinished write at the end of the log was truncated"
            );
            let file = OpenOptions::new().write(true).open(file)?;
            file.set_len(*offset)?;
            file.sync_all()?;
            truncated = true;
        }
        let chunks = checked.files.into_iter().map(|span| {
            let file = OpenOptions::new().read(true).write(true).open(&span.path)?;
            Ok(Chunk {
                start: span.start,
                end: span.start + span.valid,
                file: Arc::new(ChunkFile {
                    path: span.path,
                    salt: span.salt,
                    handle: Arc::new(file).into(),
                }),
                last: span.last,
            })
        });
        Ok(Opened {
            state: checked.state,
            entries,
            chunks: chunks.collect::<io::Result<_>>()?,
            truncated,
        })
    }
}

/// Updates the index of live entries with the record after `span`.
fn index(entries: &mut VecDeque<Slot>, span: &Span, bytes: u64, change: &Change) {
    let up_to = |last: &LogId| entries.partition_point(|slot| slot.id.index <= last.index);
    match change {
        Change::Append(id, _) => entries.push_back(Slot {
            id: *id,
            at: span.start + span.valid,
            len: bytes as u32,
            body: None,
        }),
        Change::Truncate(last) => {
            let kept = last.as_ref().map_or(0, up_to);
            entries.truncate(kept);
        }
        Change::Purge(last) => {
            let gone = up_to(last);
            entries.drain(..gone);
        }
        Change::Vote(_) | Change::Commit(_) | Change::State(_) => {}
    }
}

/// The header record of a chunk. The `raft-log` crate can only construct this type from bytes.
pub(super) fn checkpoint_of(
    state: &JournalState,
) -> io::Result<<RaftWalTypes<LogTypes> as WalTypes>::Checkpoint> {
    let mut bytes = Vec::new();
    1u8.encode(&mut bytes)?;
    state.vote.map(StoredVote).encode(&mut bytes)?;
    for id in [state.last, state.committed, state.purged] {
        id.map(Id).encode(&mut bytes)?;
    }
    None::<Nothing>.encode(&mut bytes)?;
    codeq::Decode::decode(&bytes[..])
}

pub(super) fn check_append(state: &JournalState, id: LogId) -> Result<(), String> {
    match state.last {
        // An empty log may begin at any index.
        None => Ok(()),
        Some(last) if id.index == last.index + 1 && id > last => Ok(()),
        Some(last) => Err(format!("entry {id} does not follow entry {last}")),
    }
}

pub(super) fn check_commit(state: &JournalState, id: LogId) -> Result<(), String> {
    match (state.committed, state.last) {
        (Some(committed), _) if id < committed => Err(format!(
            "the commit index decreases from {committed} to {id}"
        )),
        (_, last) if last < Some(id) => Err(format!("entry {id} is committed but missing")),
        _ => Ok(()),
    }
}

pub(super) fn check_truncate(state: &JournalState, last: Option<LogId>) -> Result<(), String> {
    match state.committed {
        Some(committed) if last < Some(committed) => Err(format!(
            "truncation drops entries committed up to {committed}"
        )),
        _ => Ok(()),
    }
}

pub(super) fn check_vote(state: &JournalState, vote: Vote) -> Result<(), String> {
    match state.vote {
        Some(earlier) if vote < earlier => {
            Err(format!("the vote decreases from {earlier} to {vote}"))
        }
        _ => Ok(()),
    }
}

pub(super) fn purge(state: &mut JournalState, upto: LogId) {
    state.purged = state.purged.max(Some(upto));
    state.last = state.last.max(Some(upto));
}

pub(super) fn refused(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

pub(super) fn damaged(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
