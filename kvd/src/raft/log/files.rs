//! A journal in files, with the records of the `raft-log` crate (docs/internals/log-format.md).
//!
//! Records are buffered until a flush, which writes and syncs them on the caller's thread or on a
//! dedicated one. The crate's own writer is not used, since its two thread wake-ups cost more than
//! half a sync.

use std::collections::VecDeque;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use codeq::{Decode as _, Encode as _};
use raft_log::RaftWalTypes;
use raft_log::chunked_wal::{ChunkedWal, Config, WalLock};

use super::chunk::{
    Action, Cache, CachedBody, Chunk, ChunkFile, Opened, Record, Slot, check_append, check_commit,
    check_truncate, check_vote, checkpoint_of, damaged, purge, refused,
};
use super::flush_mark::{FlushMark, MAGIC, MARK_BYTES};
use super::format::Identity;
use super::journal::{Flushed, Journal, JournalState, LargeEntry, SyncJob, Visit};
use super::pending::PendingRecords;
use super::record::{Body, Id, LogTypes, StoredVote};
use super::removal::{PurgedFile, Remover};
use super::writer::{FlushStep, Writer};
use crate::raft::codec::Payload;
use crate::raft::large::LARGE_ENTRY_BYTES;
use crate::raft::slow_delete::DeletedSpace;
use crate::raft::types::{LogId, Proposal, Vote};

/// Only whole chunks can be removed, so they are small relative to the log's size limit. Each costs
/// a file descriptor.
pub(super) const CHUNK_BYTES: u64 = 16 << 20;

/// A chunk with this many purged bytes is closed early, so that its space can be returned.
const PURGED_BYTES_MAX: u64 = 2 << 20;

/// A journal in files.
pub struct FileJournal {
    dir: PathBuf,
    /// The directory with its `FORMAT` file, and the identity in that.
    owner: Option<(PathBuf, Identity)>,
    state: JournalState,
    /// The live entries, contiguous and in index order.
    entries: VecDeque<Slot>,
    cache: Cache,
    /// Closed chunks, oldest first.
    closed: VecDeque<Chunk>,
    open: Chunk,
    /// What the next flush does before it writes `pending`.
    steps: Vec<FlushStep>,
    /// The open chunk's records after those steps.
    pending: PendingRecords,
    /// Their offset in the log, unless there are none.
    pending_start: u64,
    /// Chunks to delete once their purge record is durable.
    removable: Vec<(Arc<ChunkFile>, DeletedSpace)>,
    flusher: Flusher,
    writer: Arc<Writer>,
    remover: Remover,
    _lock: WalLock,
}

/// The thread that writes and syncs.
struct Flusher {
    jobs: Option<mpsc::Sender<(SyncJob, Flushed)>>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    fn start() -> io::Result<Self> {
        let (jobs, waiting) = mpsc::channel::<(SyncJob, Flushed)>();
        let run = move || {
            for (job, done) in waiting {
                done(job());
            }
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "the simulation does not use log files"
        )]
        let thread = std::thread::Builder::new()
            .name("kvd-log-flush".to_owned())
            .spawn(run)?;
        Ok(Flusher {
            jobs: Some(jobs),
            thread: Some(thread),
        })
    }

    fn submit(&self, job: SyncJob, done: Flushed) -> io::Result<()> {
        let jobs = self.jobs.as_ref().expect("present until it is dropped");
        jobs.send((job, done))
            .map_err(|_| io::Error::other("the log's thread has ended"))
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        drop(self.jobs.take());
        // Join the thread, so that its work ends before the files are reopened. If the thread
        // itself drops this, it cannot be joined and has nothing left to do.
        if let Some(thread) = self.thread.take()
            && thread.thread().id() != std::thread::current().id()
        {
            drop(thread.join());
        }
    }
}

impl FileJournal {
    /// Opens the log files in a directory and truncates a torn tail.
    ///
    /// # Errors
    ///
    /// Another process has locked them, they are damaged, or reading failed.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let config = Config::new(dir.display());
        let lock = ChunkedWal::<RaftWalTypes<LogTypes>>::acquire_lock(&config)?;
        let Opened {
            state,
            entries,
            chunks: mut closed,
            truncated,
        } = Opened::open(dir)?;
        // A truncated chunk may have lost more than is known, so it is never appended to.
        let (open, fresh) = match closed.pop_back_if(|_| !truncated) {
            Some(open) => (open, false),
            None => {
                let start = closed.back().map_or(0, |chunk| chunk.end);
                let open = Chunk::new(dir, start, closed.back().is_some_and(Chunk::has_marks));
                open.file.create(dir)?;
                (open, true)
            }
        };
        let writer = Arc::new(Writer::new(dir.to_owned(), &open)?);
        let mut journal = FileJournal {
            dir: dir.to_owned(),
            owner: None,
            state,
            entries,
            cache: Cache::default(),
            closed,
            open,
            steps: Vec::new(),
            pending: PendingRecords::default(),
            pending_start: 0,
            removable: Vec::new(),
            writer,
            flusher: Flusher::start()?,
            remover: Remover::start()?,
            _lock: lock,
        };
        if fresh {
            journal.checkpoint()?;
        }
        journal.retire();
        Ok(journal)
    }

    /// Lets the journal raise the version in the `FORMAT` file of `dir`.
    pub(super) fn owned_by(mut self, dir: &Path, identity: Identity) -> Self {
        self.owner = Some((dir.to_owned(), identity));
        self
    }

    /// Appends a record to the open chunk and returns its offset and length.
    fn put(&mut self, record: &Record) -> io::Result<(u64, u32)> {
        self.put_with(|pending| record.encode(&mut pending.encoded))
    }

    /// Appends the record that `push` adds, after its mark if the chunk has marks. `push` returns the
    /// record's length. The result is the offset and the length of both.
    fn put_with(
        &mut self,
        push: impl FnOnce(&mut PendingRecords) -> io::Result<usize>,
    ) -> io::Result<(u64, u32)> {
        let offset = self.open.end;
        let before = self.pending.encoded.len();
        if self.pending.is_empty() {
            self.pending_start = offset;
        }
        if let Some(salt) = self.open.file.salt {
            let earlier_bytes = u32::try_from(offset - self.pending_start);
            let mark = FlushMark {
                salt,
                offset,
                earlier_bytes: earlier_bytes.expect("a flush ends with its chunk"),
            };
            self.pending.encoded.extend(mark.encode());
        }
        let mark_len = self.pending.encoded.len() - before;
        let record_len =
            push(&mut self.pending).inspect_err(|_| self.pending.encoded.truncate(before))?;
        let len = mark_len + record_len;
        self.open.end += len as u64;
        Ok((offset, len as u32))
    }

    /// Starts a chunk with the log's metadata.
    fn checkpoint(&mut self) -> io::Result<()> {
        let state = checkpoint_of(&self.state)?;
        self.put(&Record::Checkpoint(state))?;
        if self.open.has_marks() {
            let header = std::mem::take(&mut self.pending);
            self.steps.push(FlushStep::Header(header));
        }
        Ok(())
    }

    /// Starts a new chunk when the current one is full.
    fn rotate(&mut self) -> io::Result<()> {
        if self.open.end - self.open.start < CHUNK_BYTES {
            return Ok(());
        }
        self.start_chunk(self.open.has_marks())
    }

    fn start_chunk(&mut self, has_marks: bool) -> io::Result<()> {
        let next = Chunk::new(&self.dir, self.open.end, has_marks);
        self.steps.push(FlushStep::Rotation {
            records: std::mem::take(&mut self.pending),
            next: next.file.clone(),
        });
        let mut full = std::mem::replace(&mut self.open, next);
        full.last = self.state.last;
        self.closed.push_back(full);
        self.retire();
        self.checkpoint()
    }

    /// Takes the buffered records, for a job that makes them durable.
    fn sync_job(&mut self) -> SyncJob {
        let writer = self.writer.clone();
        let steps = std::mem::take(&mut self.steps);
        let records = std::mem::replace(&mut self.pending, writer.buffer());
        let removable = std::mem::take(&mut self.removable);
        let removals = self.remover.removals().clone();
        Box::new(move || {
            writer.flush(steps, records)?;
            if !removable.is_empty() {
                let purged = removable.into_iter().map(|(file, space)| PurgedFile {
                    path: file.path.clone(),
                    file: file.handle().clone(),
                    space,
                });
                removals.add(purged.collect());
            }
            Ok(())
        })
    }

    /// Releases chunks that contain only purged entries.
    fn retire(&mut self) {
        let purged = self.state.purged;
        while purged.is_some()
            && let Some(chunk) = self.closed.pop_front_if(|chunk| chunk.last <= purged)
        {
            let space = DeletedSpace::new(chunk.end - chunk.start);
            self.removable.push((chunk.file, space));
        }
    }

    fn position(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |slot| slot.id.index);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }

    fn load(&self, slot: &Slot) -> io::Result<Body> {
        match slot.body.clone() {
            Some(CachedBody::Encoded(body)) => Ok(body),
            Some(CachedBody::Large(proposal)) => Ok(Body::of(&Payload::Normal(proposal))),
            None => self.read_job(slot)(),
        }
    }

    /// A job that reads an entry from its file, which must have it.
    fn read_job(&self, slot: &Slot) -> impl FnOnce() -> io::Result<Body> + use<> {
        let Slot { id, at, len, .. } = *slot;
        let n = self.closed.partition_point(|chunk| chunk.end <= at);
        let chunk = self.closed.get(n).unwrap_or(&self.open);
        let file = chunk.file.handle().clone();
        let offset = at - chunk.start;
        move || {
            let mut bytes = vec![0; len as usize];
            file.read_exact_at(&mut bytes, offset)?;
            let mark_len = if bytes.starts_with(&MAGIC) {
                MARK_BYTES
            } else {
                0
            };
            match Record::decode(&bytes[mark_len..])? {
                Record::Action(Action::Append(found, body)) if found.0 == id => Ok(body),
                _ => Err(damaged(format!(
                    "entry {} is not at its recorded offset",
                    id.index
                ))),
            }
        }
    }

    /// Indexes the entry whose record was just added.
    fn add_slot(&mut self, id: LogId, at: u64, len: u32, body: CachedBody) -> io::Result<()> {
        self.state.last = Some(id);
        let slot = Slot {
            id,
            at,
            len,
            body: Some(body),
        };
        self.cache
            .push(&mut self.entries, slot, self.writer.written());
        self.rotate()
    }
}

impl Journal for FileJournal {
    fn append(&mut self, id: LogId, body: Body) -> io::Result<()> {
        check_append(&self.state, id).map_err(refused)?;
        let record = Record::Action(Action::Append(Id(id), body));
        let (at, len) = self.put(&record)?;
        let Record::Action(Action::Append(_, body)) = record else {
            unreachable!("made above")
        };
        self.add_slot(id, at, len, CachedBody::Encoded(body))
    }

    fn append_large(&mut self, id: LogId, proposal: Proposal) -> io::Result<()> {
        check_append(&self.state, id).map_err(refused)?;
        let (at, len) = self.put_with(|pending| pending.push_large(id, proposal.bytes.clone()))?;
        let body = CachedBody::Large(Proposal::new(proposal.bytes));
        self.add_slot(id, at, len, body)
    }

    fn can_mark_flushes(&self) -> bool {
        !self.open.has_marks()
    }

    fn mark_flushes(&mut self) -> io::Result<()> {
        if !self.can_mark_flushes() {
            return Ok(());
        }
        if let Some((dir, identity)) = self.owner.clone() {
            self.steps.push(FlushStep::AllowMarks(dir, identity));
        }
        self.start_chunk(true)
    }

    fn next_large(&self, from: u64, to: u64, bytes_max: usize) -> Option<LargeEntry> {
        let begin = self.position(from);
        let last_at = self.entries.get(begin)?.at.saturating_add(bytes_max as u64);
        let slot = self
            .entries
            .range(begin..)
            .take_while(|slot| slot.id.index < to && slot.at <= last_at)
            .find(|slot| slot.len as usize >= LARGE_ENTRY_BYTES)?;
        Some(LargeEntry {
            id: slot.id,
            load: match slot.body.clone() {
                Some(CachedBody::Encoded(body)) => Box::new(move || body.payload()),
                Some(CachedBody::Large(proposal)) => {
                    Box::new(move || Ok(Payload::Normal(proposal)))
                }
                None => {
                    let read = self.read_job(slot);
                    Box::new(move || read()?.payload())
                }
            },
        })
    }

    fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        check_truncate(&self.state, last).map_err(refused)?;
        let kept = last.map_or(0, |last| self.position(last.index + 1));
        let known = match kept.checked_sub(1) {
            Some(n) => Some(self.entries[n].id),
            None => self.state.purged,
        };
        if known != last {
            let index = last.map_or(0, |last| last.index);
            return Err(refused(format!("entry {index} is not in the log")));
        }
        self.put(&Record::Action(Action::TruncateAfter(last.map(Id))))?;
        self.cache.drop_from(&mut self.entries, kept);
        self.state.last = last;
        self.rotate()
    }

    fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if self
            .state
            .purged
            .is_some_and(|purged| upto.index <= purged.index)
        {
            return Ok(());
        }
        self.put(&Record::Action(Action::PurgeUpto(Id(upto))))?;
        let gone = self.position(upto.index + 1);
        self.cache.drop_first(&mut self.entries, gone);
        purge(&mut self.state, upto);
        self.retire();
        let purged_end = self.entries.front().map_or(self.open.end, |slot| slot.at);
        if purged_end >= self.open.start + PURGED_BYTES_MAX {
            self.start_chunk(self.open.has_marks())
        } else {
            self.rotate()
        }
    }

    fn save_vote(&mut self, vote: Vote) -> io::Result<()> {
        check_vote(&self.state, vote).map_err(refused)?;
        self.put(&Record::Action(Action::SaveVote(StoredVote(vote))))?;
        self.state.vote = Some(vote);
        self.rotate()
    }

    fn save_committed(&mut self, committed: LogId) -> io::Result<()> {
        check_commit(&self.state, committed).map_err(refused)?;
        self.put(&Record::Action(Action::Commit(Id(committed))))?;
        self.state.committed = Some(committed);
        self.rotate()
    }

    fn flush(&mut self, done: Flushed) -> io::Result<()> {
        let job = self.sync_job();
        self.flusher.submit(job, done)
    }

    fn write_out(&mut self, bytes_max: usize) -> io::Result<Option<SyncJob>> {
        if self.pending.encoded.len() > bytes_max
            || self.pending.has_large()
            || !self.steps.is_empty()
        {
            return Ok(None);
        }
        Ok(Some(self.sync_job()))
    }

    fn read(&self, from: u64, to: u64, visit: Visit<'_>) -> io::Result<()> {
        let begin = self.position(from);
        let end = self.position(to).max(begin);
        for slot in self.entries.range(begin..end) {
            if visit(slot.id, &self.load(slot)?).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn state(&self) -> JournalState {
        self.state
    }

    fn bytes(&self) -> u64 {
        let first = self.closed.front().unwrap_or(&self.open);
        self.open.end - first.start
    }
}

#[cfg(test)]
mod tests;
