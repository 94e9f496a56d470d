//! The check of a log's files. A start and every offline tool read the log through [`check`], so
//! they agree on whether it is damaged. Nothing here writes.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use codeq::{Decode as _, OffsetReader};
use raft_log::{RaftLogAction, RaftLogRecord, WALRecord};

use super::chunk::{check_append, check_commit, check_truncate, check_vote, chunks, purge};
use super::flush_mark::{FlushMark, MAGIC, MARK_BYTES};
use super::journal::JournalState;
use super::record::{Body, OutlineTypes, RecordTypes};
use super::torn::{FileEnd, end_of, without_zeros};
use crate::raft::types::{LogId, Vote};

/// The read size, small enough to stay in the CPU cache.
const READ_BYTES: usize = 128 << 10;

/// The contents of a record.
#[derive(Debug, Clone)]
pub enum Change {
    /// The node voted.
    Vote(Vote),
    /// An entry was added after the last one.
    Append(LogId, Body),
    /// Entries up to here are known to be committed.
    Commit(LogId),
    /// The entries after this one were dropped.
    Truncate(Option<LogId>),
    /// The entries up to here were purged.
    Purge(LogId),
    /// The log state at the start of a file.
    State(JournalState),
}

/// How a log ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// With a complete record.
    Whole,
    /// With an unreadable record and nothing readable after it, as a crash during a flush leaves it.
    Torn {
        /// The last file.
        file: PathBuf,
        /// The end of the last complete record.
        offset: u64,
        /// The length of the torn tail, without trailing zeros.
        bytes: u64,
    },
    /// Data that was durable is no longer readable.
    Damaged {
        /// The file.
        file: PathBuf,
        /// The offset in the file.
        offset: u64,
        /// What is wrong there.
        reason: String,
    },
}

/// One file of a log.
pub(super) struct Span {
    pub(super) path: PathBuf,
    /// The offset in the whole log at which the file begins.
    pub(super) start: u64,
    /// The length of its valid records.
    pub(super) valid: u64,
    /// The log's last entry after those records.
    pub(super) last: Option<LogId>,
    /// The salt of its flush marks, if its first record has one.
    pub(super) salt: Option<u64>,
}

/// Gets each valid record, with its length and its file up to that record. An error marks the
/// record as damaged.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(&Span, u64, Change) -> Result<(), String>;

/// The result of [`check`].
pub(super) struct Checked {
    /// All files, in order.
    pub(super) files: Vec<Span>,
    /// The state after the valid records.
    pub(super) state: JournalState,
    /// The number of valid records.
    pub(super) records: u64,
    /// How the records end. See [`Self::verdict`] for the log as a whole.
    pub(super) end: End,
    /// Why a torn record could also be an acknowledged one that was damaged later.
    doubt: Option<String>,
    /// The last entry that was in files before the first one and was not truncated since.
    before_first: Option<LogId>,
}

/// Reads the chunk files in `dir` up to the first invalid record. `T` decides whether the visitor
/// gets the payloads of entries.
pub(super) fn check<T: RecordTypes>(dir: &Path, visit: Visitor<'_>) -> io::Result<Checked> {
    let mut checked = Checked::new();
    let files = chunks(dir)?;
    let count = files.len();
    for (n, (start, path)) in files.into_iter().enumerate() {
        let file = File::open(&path)?;
        let len = file.metadata()?.len();
        checked.file::<T>(path, start, file, len, n + 1 == count, visit)?;
    }
    Ok(checked)
}

/// Checks the last chunk file in `dir` alone.
pub(super) fn check_last_file(dir: &Path) -> io::Result<Checked> {
    let mut checked = Checked::new();
    if let Some((start, path)) = chunks(dir)?.pop() {
        let file = File::open(&path)?;
        let len = file.metadata()?.len();
        checked.file::<OutlineTypes>(path, start, file, len, true, &mut |_, _, _| Ok(()))?;
    }
    Ok(checked)
}

impl Checked {
    pub(super) fn new() -> Self {
        Checked {
            files: Vec::new(),
            state: JournalState::default(),
            records: 0,
            end: End::Whole,
            doubt: None,
            before_first: None,
        }
    }

    /// The last entry that is neither in a file nor purged, because the first file was lost.
    pub(super) fn lost(&self) -> Option<LogId> {
        self.before_first.filter(|id| Some(*id) > self.state.purged)
    }

    /// The end of the log, where missing first files count as damage.
    pub(super) fn verdict(&self) -> End {
        // Unreadable records may include the purge that explains them.
        let (Some(first), End::Whole | End::Torn { .. }) = (self.files.first(), &self.end) else {
            return self.end.clone();
        };
        let lost = "the file before it was lost";
        let reason = match self.lost() {
            Some(last) => format!("{}: {lost}", missing(self.state.purged, last)),
            None if first.start > 0 && first.valid == 0 => lost.to_owned(),
            None => return self.end.clone(),
        };
        End::Damaged {
            file: first.path.clone(),
            offset: 0,
            reason,
        }
    }

    /// Why the log must not be used before a repair.
    pub(super) fn refusal(&self) -> Option<String> {
        match (self.verdict(), &self.doubt) {
            (End::Whole, _) | (End::Torn { .. }, None) => None,
            (End::Torn { file, offset, .. }, Some(doubt)) => Some(format!(
                "{doubt}, at offset {offset} of {}; this last record may have been acknowledged, \
                 and `kvd log repair --drop-tail` drops it",
                file.display()
            )),
            (
                End::Damaged {
                    file,
                    offset,
                    reason,
                },
                _,
            ) => Some(format!(
                "{reason}, at offset {offset} of {}",
                file.display()
            )),
        }
    }

    /// Checks the next file, unless an earlier one was damaged.
    pub(super) fn file<T: RecordTypes>(
        &mut self,
        path: PathBuf,
        start: u64,
        mut file: impl Read + Seek,
        len: u64,
        newest: bool,
        visit: Visitor<'_>,
    ) -> io::Result<()> {
        let mut span = Span {
            path,
            start,
            valid: 0,
            last: None,
            salt: None,
        };
        if self.end == End::Whole {
            let before = self.files.last();
            self.end = match before.is_none_or(|before| before.start + before.valid == start) {
                true => self.records::<T>(&mut span, &mut file, len, newest, visit)?,
                false => span.damaged(self.gap(file)),
            };
        }
        span.last = self.state.last;
        self.files.push(span);
        Ok(())
    }

    /// Describes the gap before `file`, whose first record says which entries were in it.
    fn gap(&self, file: impl Read) -> String {
        let reason = "the file before it is missing or has the wrong length";
        match decode::<OutlineTypes>(BufReader::new(file)) {
            Ok(Change::State(JournalState {
                last: Some(last), ..
            })) if Some(last) > self.state.last => {
                format!("{}: {reason}", missing(self.state.last, last))
            }
            _ => reason.to_owned(),
        }
    }

    fn records<T: RecordTypes>(
        &mut self,
        span: &mut Span,
        file: &mut (impl Read + Seek),
        len: u64,
        newest: bool,
        visit: Visitor<'_>,
    ) -> io::Result<End> {
        let mut input = OffsetReader::new(BufReader::with_capacity(READ_BYTES, &mut *file));
        while span.valid < len {
            let Ok((mark, change)) = decode_marked::<T>(&mut input) else {
                drop(input);
                return self.unreadable(span, file, newest);
            };
            if mark.is_some_and(|mark| !span.take_mark(mark)) {
                return Ok(span.damaged("a record belongs to another place".to_owned()));
            }
            let bytes = input.offset() as u64 - span.valid;
            if let Err(reason) = self.take(span, bytes, change, visit) {
                return Ok(span.damaged(reason));
            }
            span.valid += bytes;
        }
        Ok(End::Whole)
    }

    /// Applies a record, if it may follow the ones before.
    fn take(
        &mut self,
        span: &Span,
        bytes: u64,
        change: Change,
        visit: Visitor<'_>,
    ) -> Result<(), String> {
        let mut state = self.state;
        match change {
            Change::Vote(vote) => {
                check_vote(&state, vote)?;
                state.vote = Some(vote);
            }
            Change::Append(id, _) => {
                check_append(&state, id)?;
                state.last = Some(id);
            }
            Change::Commit(id) => {
                check_commit(&state, id)?;
                state.committed = Some(id);
            }
            Change::Truncate(last) => {
                check_truncate(&state, last)?;
                state.last = state.last.min(last);
                self.before_first = self.before_first.min(last);
            }
            Change::Purge(id) => purge(&mut state, id),
            Change::State(found) if self.records == 0 => {
                state = found;
                self.before_first = found.last;
            }
            Change::State(found) if found == state => {}
            Change::State(found) => {
                return Err(format!(
                    "the file begins with {found:?}, expected {state:?}"
                ));
            }
        }
        visit(span, bytes, change)?;
        self.state = state;
        self.records += 1;
        Ok(())
    }

    /// Classifies the record after `span` by all the data that follows it.
    fn unreadable(
        &mut self,
        span: &Span,
        file: &mut (impl Read + Seek),
        newest: bool,
    ) -> io::Result<End> {
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        let at = bytes.len().min(span.valid as usize);
        let mut rest = &bytes[at..];
        let Err(error) = decode::<OutlineTypes>(&mut rest) else {
            return Err(io::Error::other(format!(
                "{}: the record at offset {at} failed to decode, then decoded on a second read",
                span.path.display()
            )));
        };
        if !newest {
            return Ok(span.damaged(error.to_string()));
        }
        match end_of(span, &bytes, bytes.len() - rest.len(), &error) {
            FileEnd::Zeros => return Ok(End::Whole),
            FileEnd::Damaged => return Ok(span.damaged(error.to_string())),
            FileEnd::Doubtful => self.doubt = Some(error.to_string()),
            FileEnd::Torn => {}
        }
        Ok(End::Torn {
            file: span.path.clone(),
            offset: span.valid,
            bytes: without_zeros(&bytes[at..]).len() as u64,
        })
    }
}

impl Span {
    /// Whether `mark` may follow the valid records. The first record's mark sets the salt.
    fn take_mark(&mut self, mark: FlushMark) -> bool {
        if self.valid == 0 {
            self.salt = Some(mark.salt);
        }
        self.salt == Some(mark.salt) && mark.offset == self.start + self.valid
    }

    fn damaged(&self, reason: String) -> End {
        End::Damaged {
            file: self.path.clone(),
            offset: self.valid,
            reason,
        }
    }
}

/// Names the entries from the one after `present` to `last`.
fn missing(present: Option<LogId>, last: LogId) -> String {
    let first = present.map_or(0, |id| id.index + 1);
    match last.index > first {
        true => format!(
            "entry {first} is missing, as are those up to {}",
            last.index
        ),
        false => format!("entry {} is missing", last.index),
    }
}

/// Reads one record.
pub(super) fn decode<T: RecordTypes>(input: impl Read) -> io::Result<Change> {
    decode_marked::<T>(input).map(|(_, change)| change)
}

/// Reads one record with its flush mark, which counts as a part of it.
fn decode_marked<T: RecordTypes>(mut input: impl Read) -> io::Result<(Option<FlushMark>, Change)> {
    let mut bytes = [0; MARK_BYTES];
    let (first, rest) = bytes.split_at_mut(MAGIC.len());
    input.read_exact(first)?;
    if *first != MAGIC {
        return Ok((None, decode_plain::<T>((&*first).chain(input))?));
    }
    input.read_exact(rest)?;
    Ok((Some(FlushMark::decode(&bytes)?), decode_plain::<T>(input)?))
}

fn decode_plain<T: RecordTypes>(input: impl Read) -> io::Result<Change> {
    Ok(match RaftLogRecord::<T>::decode(input)? {
        WALRecord::Action(RaftLogAction::SaveVote(vote)) => Change::Vote(vote.0),
        WALRecord::Action(RaftLogAction::Append(id, body)) => Change::Append(id.0, T::body(body)),
        WALRecord::Action(RaftLogAction::Commit(id)) => Change::Commit(id.0),
        WALRecord::Action(RaftLogAction::TruncateAfter(id)) => Change::Truncate(id.map(|id| id.0)),
        WALRecord::Action(RaftLogAction::PurgeUpto(id)) => Change::Purge(id.0),
        WALRecord::Checkpoint(state) => Change::State(JournalState {
            vote: state.vote().map(|vote| vote.0),
            last: state.last().map(|id| id.0),
            committed: state.committed().map(|id| id.0),
            purged: state.purged().map(|id| id.0),
        }),
    })
}

/// The offset of the first whole record in `bytes`.
pub(super) fn next_record(bytes: &[u8]) -> Option<usize> {
    // Every record starts with a small four-byte type number.
    (0..bytes.len()).find(|at| {
        let rest = &bytes[*at..];
        rest.starts_with(&[0, 0, 0]) && decode::<OutlineTypes>(rest).is_ok()
    })
}
