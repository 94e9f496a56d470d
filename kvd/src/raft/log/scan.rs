//! A read-only scan of a stopped node's log. Unlike opening the log, it does not truncate a torn
//! tail.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Cursor};
use std::path::{Path, PathBuf};

use super::check::{Change, Checked, End, Span, check, decode, next_record};
use super::format::{self, FORMAT, Found, Identity, OpenError};
use super::journal::JournalState;
use super::record::{Body, LogTypes, OutlineTypes};
use super::store::CHUNKS;
use super::torn::without_zeros;
use crate::raft::codec::Payload;
use crate::raft::entry;
use crate::raft::types::{LogId, Vote};

/// One record of a log.
#[derive(Debug, Clone)]
pub struct Record {
    /// The file that holds it.
    pub file: PathBuf,
    /// Its offset in that file.
    pub offset: u64,
    /// Its length.
    pub bytes: u64,
    /// The record's contents.
    pub change: Change,
}

/// The contents of a log.
#[derive(Debug, Clone)]
pub struct Scan {
    /// The number of files.
    pub files: usize,
    /// Their length together, without the zeros after the last record.
    pub bytes: u64,
    /// The number of records that could be read, in order, before any damage.
    pub records: u64,
    /// The log's vote, commit and purge state, after those records.
    pub state: JournalState,
    /// The live entries by index, from the first that is not purged up to any that is missing.
    pub entries: BTreeMap<u64, (LogId, Body)>,
    /// The highest vote of any record that can be read, also after a damage.
    pub highest_vote: Option<Vote>,
    /// How it ends.
    pub end: End,
}

/// A [`Scan`] with the decision that a start would make.
pub(crate) struct Scanned {
    pub(crate) scan: Scan,
    /// Why the log must not be used before a repair.
    pub(crate) refusal: Option<String>,
}

/// Reads the log in `dir` and calls `visit` for each record up to the first damage.
///
/// # Errors
///
/// A file could not be read.
pub fn scan(dir: &Path, visit: &mut dyn FnMut(&Record)) -> io::Result<Scan> {
    Ok(scan_chunks(dir, visit)?.scan)
}

/// As [`scan`], and checks that the log belongs to `owner`, if that is known. The caller holds the
/// directory's lock. What this has read is durable.
pub(crate) fn scan_of(
    dir: &Path,
    owner: Option<Identity>,
    visit: &mut dyn FnMut(&Record),
) -> Result<Scanned, OpenError> {
    let format = owner.map(|owner| format::read(dir, owner)).transpose()?;
    super::chunk::reconcile(&dir.join(CHUNKS)).map_err(OpenError::io(dir))?;
    let mut scanned = scan_chunks(dir, visit).map_err(|error| OpenError::of(dir, error))?;
    if let Some(Found::Unreadable(reason)) = format {
        scanned.refusal = Some(reason.clone());
        scanned.scan.end = End::Damaged {
            file: dir.join(FORMAT),
            offset: 0,
            reason,
        };
    }
    Ok(scanned)
}

fn scan_chunks(dir: &Path, visit: &mut dyn FnMut(&Record)) -> io::Result<Scanned> {
    let mut entries = BTreeMap::new();
    let checked = check::<LogTypes>(&dir.join(CHUNKS), &mut |span, bytes, change| {
        visit(&take(&mut entries, span, bytes, change)?);
        Ok(())
    })?;
    let mut salvage = Salvage {
        vote: checked.state.vote,
        purged: checked.state.purged,
    };
    let mut bytes = 0;
    for span in &checked.files {
        bytes += span.valid;
        if checked.end != End::Whole && fs::metadata(&span.path)?.len() > span.valid {
            let contents = fs::read(&span.path)?;
            let unread = contents.get(span.valid as usize..).unwrap_or_default();
            bytes += without_zeros(unread).len() as u64;
            salvage.search(unread);
        }
    }
    let mut state = checked.state;
    match checked.lost() {
        None => {}
        // The purge record is after the damage.
        Some(lost) if salvage.purged >= Some(lost) => state.purged = Some(lost),
        Some(_) => {
            entries.clear();
            state.last = state.purged;
            state.committed = state.committed.min(state.purged);
        }
    }
    Ok(Scanned {
        scan: Scan {
            files: checked.files.len(),
            bytes,
            records: checked.records,
            state,
            entries,
            highest_vote: salvage.vote,
            end: checked.verdict(),
        },
        refusal: checked.refusal(),
    })
}

/// Applies a record to the live entries. Payloads are decoded here, which a start leaves to apply.
fn take(
    entries: &mut BTreeMap<u64, (LogId, Body)>,
    span: &Span,
    bytes: u64,
    change: Change,
) -> Result<Record, String> {
    match &change {
        Change::Append(id, body) => {
            let invalid = |error: &dyn std::fmt::Display| format!("entry {}: {error}", id.index);
            if let Payload::Normal(proposal) = body.payload().map_err(|error| invalid(&error))? {
                entry::decode(proposal.bytes).map_err(|error| invalid(&error))?;
            }
            entries.insert(id.index, (*id, body.clone()));
        }
        Change::Truncate(last) => drop(entries.split_off(&last.map_or(0, |id| id.index + 1))),
        Change::Purge(id) => *entries = entries.split_off(&(id.index + 1)),
        Change::Vote(_) | Change::Commit(_) | Change::State(_) => {}
    }
    Ok(Record {
        file: span.path.clone(),
        offset: span.valid,
        bytes,
        change,
    })
}

/// What a repair must recover from records after the damage. A node must not forget a vote.
#[derive(Default)]
struct Salvage {
    vote: Option<Vote>,
    purged: Option<LogId>,
}

impl Salvage {
    fn search(&mut self, mut rest: &[u8]) {
        while !rest.is_empty() {
            let before = rest;
            let (vote, purged) = match decode::<OutlineTypes>(&mut rest) {
                Ok(Change::Vote(vote)) => (Some(vote), None),
                Ok(Change::Purge(id)) => (None, Some(id)),
                Ok(Change::State(state)) => (state.vote, state.purged),
                Ok(_) => continue,
                Err(_) => match next_record(&before[1..]) {
                    Some(at) => {
                        rest = &before[1 + at..];
                        continue;
                    }
                    None => return,
                },
            };
            if self.vote < vote {
                self.vote = vote;
            }
            self.purged = self.purged.max(purged);
        }
    }
}

/// Reads `data` as the last file of a log. For fuzzing.
#[doc(hidden)]
pub fn fuzz_log(data: &[u8]) {
    let (mut checked, mut entries, mut read) = (Checked::new(), BTreeMap::new(), 0);
    let mut visit = |span: &Span, bytes, change| {
        let record = take(&mut entries, span, bytes, change)?;
        assert_eq!(record.offset, read);
        read += record.bytes;
        Ok(())
    };
    let (file, len) = (Cursor::new(data), data.len() as u64);
    let done = checked.file::<LogTypes>("r.wal".into(), 0, file, len, true, &mut visit);
    done.expect("memory can be read");
    Salvage::default().search(&data[read as usize..]);
    match checked.end {
        End::Whole => assert!(data[read as usize..].iter().all(|byte| *byte == 0)),
        End::Torn { offset, bytes, .. } => {
            let used = without_zeros(data).len() as u64;
            assert_eq!((offset, offset + bytes), (read, used));
        }
        End::Damaged { offset, .. } => assert_eq!(offset, read),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::fixtures::{group, stamp, stamped, sync};
    use crate::raft::log::chunk::chunks;
    use crate::raft::log::{FileJournal, Journal as _};
    use crate::raft::types::log_id;

    fn body(bytes: usize) -> Body {
        let set = group(&["SET", "key", &"x".repeat(bytes)]);
        Body::of(&stamped(1, stamp(1, 1), &[set]).payload)
    }

    /// A log of three files with forty entries of term 2, the last four dropped and written again
    /// in term 3, and the first two purged.
    fn log() -> (tempfile::TempDir, Vec<PathBuf>) {
        let temp = tempfile::tempdir().unwrap();
        let folder = temp.path().join(CHUNKS);
        fs::create_dir(&folder).unwrap();
        let mut journal = FileJournal::open(&folder).unwrap();
        journal.save_vote(Vote::new(2, 7)).unwrap();
        for index in 1..=40 {
            journal.append(log_id(2, index), body(1 << 20)).unwrap();
        }
        journal.save_committed(log_id(2, 36)).unwrap();
        journal.truncate_after(Some(log_id(2, 36))).unwrap();
        journal.save_vote(Vote::new(3, 8)).unwrap();
        for index in 37..=40 {
            journal.append(log_id(3, index), body(10)).unwrap();
        }
        journal.purge(log_id(2, 2)).unwrap();
        sync(&mut journal);
        drop(journal);
        let files = chunks(&folder).unwrap();
        (temp, files.into_iter().map(|(_, file)| file).collect())
    }

    fn end(temp: &tempfile::TempDir) -> End {
        scan(temp.path(), &mut |_| {}).unwrap().end
    }

    #[test]
    fn scan_rebuilds_the_log_state_from_records() {
        let (temp, files) = log();
        assert_eq!(files.len(), 3);
        let mut appended = 0;
        let scan = scan(temp.path(), &mut |record| {
            appended += usize::from(matches!(record.change, Change::Append(..)));
        });
        let scan = scan.unwrap();
        assert_eq!((&scan.end, appended), (&End::Whole, 44));
        assert_eq!(
            scan.state,
            JournalState {
                vote: Some(Vote::new(3, 8)),
                last: Some(log_id(3, 40)),
                committed: Some(log_id(2, 36)),
                purged: Some(log_id(2, 2)),
            }
        );
        assert_eq!(scan.highest_vote, scan.state.vote);
        let terms = |term| {
            let ids = scan.entries.values().map(|(id, _)| id);
            ids.filter(|id| id.leader_id.term == term).count()
        };
        assert_eq!((terms(2), terms(3)), (34, 4));
    }

    #[test]
    fn only_an_unfinished_record_at_the_very_end_is_a_torn_tail() {
        let (temp, files) = log();
        let [first, middle, last] = [0, 1, 2].map(|n| fs::read(&files[n]).unwrap());
        let damaged = |file: &Path, bytes: &[u8]| {
            fs::write(file, bytes).unwrap();
            let end = end(&temp);
            assert!(
                matches!(&end, End::Damaged { file: found, .. } if found == file),
                "{end:?}"
            );
        };

        fs::write(&files[2], &last[..last.len() - 1]).unwrap();
        assert!(matches!(end(&temp), End::Torn { .. }), "{:?}", end(&temp));
        fs::write(&files[2], [&last[..], &[0; 4096]].concat()).unwrap();
        assert_eq!(end(&temp), End::Whole, "a file is longer than its records");
        let mut flipped = last.clone();
        flipped[last.len() / 2] ^= 1;
        damaged(&files[2], &flipped);
        fs::write(&files[2], &last).unwrap();

        let mut flipped = first.clone();
        flipped[first.len() / 2] ^= 1;
        damaged(&files[0], &flipped);
        // Votes after a damage still count.
        let scan = scan(temp.path(), &mut |_| {}).unwrap();
        assert_eq!(scan.highest_vote, Some(Vote::new(3, 8)));
        assert_eq!(scan.state.vote, Some(Vote::new(2, 7)));
        fs::write(&files[0], &first).unwrap();

        fs::write(&files[1], &middle[..middle.len() - 1]).unwrap();
        assert!(matches!(end(&temp), End::Damaged { .. }));
        fs::remove_file(&files[1]).unwrap();
        assert!(
            matches!(end(&temp), End::Damaged { file, reason, .. } if file == files[2] && reason.contains("missing"))
        );
    }
}
