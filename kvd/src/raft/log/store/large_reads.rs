//! The reads of Raft's thread. A large entry comes alone, and another thread loads it.

use std::io;

use super::{LogStore, READ_BYTES_MAX};
use crate::env::Threads;
use crate::raft::large::{LARGE_ENTRY_BYTES, on_worker_if_large};
use crate::raft::log::journal::LargeEntry;
use crate::raft::types::Entry;

/// The start of a range of entries.
pub(super) enum LogPart {
    Small(Vec<Entry>),
    Large(LargeEntry),
}

impl LogStore {
    /// The first entries with `from <= index < to`; at least one, if there is any.
    pub(super) async fn read_part(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let LargeEntry { id, load } = match self.next_part(from, to)? {
            LogPart::Small(entries) => return Ok(entries),
            LogPart::Large(entry) => entry,
        };
        // Only a journal in files has large entries, so the simulation starts no thread.
        match on_worker_if_large(&Threads, LARGE_ENTRY_BYTES, load).await {
            Ok(payload) => Ok(vec![Entry {
                log_id: id,
                payload,
            }]),
            // Its file has been removed meanwhile.
            Err(_) if self.state().purged >= Some(id) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn next_part(&self, from: u64, to: u64) -> io::Result<LogPart> {
        let journal = self.inner.journal.read().expect("no panic while held");
        // A read counts no record's header, so it reaches further into the files than its size.
        let large = journal.next_large(from, to, 2 * READ_BYTES_MAX);
        drop(journal);
        let end = large.as_ref().map_or(to, |large| large.id.index);
        let entries = self.read(from, end, READ_BYTES_MAX)?;
        Ok(match large {
            Some(large) if entries.is_empty() => LogPart::Large(large),
            _ => LogPart::Small(entries),
        })
    }
}
