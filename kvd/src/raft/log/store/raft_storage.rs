//! The calls that openraft makes to its log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::Ordering;

use futures_util::Stream;
use kvd_core::crash_point;
use kvd_core::lock::Locked as _;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tokio::time::Instant;

use super::{LogStore, Waiter, next_index};
use crate::raft::codec::Payload;
use crate::raft::large::LARGE_ENTRY_BYTES;
use crate::raft::log::chunk::CachedBody;
use crate::raft::log::record::Body;
use crate::raft::types::{Entry, LogId, Proposal, TypeConfig, Vote};

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        let mut entries = self.read_part(from, to).await?;
        while let Some(last) = entries.last()
            && last.log_id.index + 1 < to
        {
            let part = self.read_part(last.log_id.index + 1, to).await?;
            // The log may have been purged while a large entry was loaded.
            if part
                .first()
                .is_none_or(|first| first.log_id.index != last.log_id.index + 1)
            {
                break;
            }
            entries.extend(part);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        self.read_part(from, to).await
    }

    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        Box::pin(self.clone().into_stream(from, to))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.state().vote)
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.state();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last.max(state.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.inner.standing.note_term(vote.leader_id.term);
        self.inner.standing.keep_promises(&vote).await;
        crash_point!("log_vote_before");
        let is_stored = |stored: Vote| stored.leader_id == vote.leader_id;
        if self.state().vote.is_some_and(is_stored) {
            // The record adds only that the election was won. Raft can relearn that, so it waits
            // for the next flush, which spares an election two syncs.
            drop(self.inner.record(|journal| journal.save_vote(vote))?);
        } else {
            let _waiting = self.inner.standing.wait_for_disk();
            self.change(|journal| journal.save_vote(vote)).await?;
        }
        crash_point!("log_vote_after");
        if vote.committed {
            self.inner.standing.promises().open(vote.leader_id.term);
        }
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(id) = committed {
            self.inner.standing.note_committed(id);
        }
        // Raft can relearn a lost commit index, so it waits for the next flush.
        self.inner.waiting.locked().committed = committed;
        self.inner.check()
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.state().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let phases = &self.inner.phases;
        let now = Instant::now();
        let bodies: Vec<(LogId, CachedBody)> = entries
            .into_iter()
            .map(|entry| {
                if let Payload::Normal(Proposal {
                    since: Some(since), ..
                }) = &entry.payload
                {
                    phases.append.note(now.saturating_duration_since(*since));
                }
                let body = match entry.payload {
                    Payload::Normal(proposal) if proposal.bytes.len() >= LARGE_ENTRY_BYTES => {
                        CachedBody::Large(proposal)
                    }
                    payload => CachedBody::Encoded(Body::of(&payload)),
                };
                (entry.log_id, body)
            })
            .collect();
        if let Some((last, _)) = bodies.last() {
            phases.appended(last.index);
        }
        let metrics = &self.inner.metrics;
        metrics
            .entries
            .fetch_add(bodies.len() as u64, Ordering::Relaxed);
        let bytes: usize = bodies.iter().map(|(_, body)| body.len()).sum();
        metrics.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        crash_point!("log_append_before");
        self.inner.submit(Waiter::Append(callback), |journal| {
            for (id, body) in bodies {
                let state = journal.state();
                let expected = next_index(state.last.max(state.purged));
                // An empty log may begin at any index, since a new member's first entry follows a
                // snapshot.
                if expected != id.index && expected != 0 {
                    return Err(io::Error::other(format!(
                        "entry {} cannot be appended to a log that ends at {}",
                        id.index,
                        expected - 1
                    )));
                }
                match body {
                    CachedBody::Encoded(body) => journal.append(id, body)?,
                    CachedBody::Large(proposal) => journal.append_large(id, proposal)?,
                }
            }
            crash_point!("log_append_begun");
            Ok(())
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let inner = self.inner.clone();
        let _waiting = self.inner.standing.wait_for_disk();
        self.change(move |journal| {
            // A crash may have lost the record of a truncation that Raft then repeats.
            if journal.state().last <= last {
                return Ok(());
            }
            crash_point!("log_truncate_before");
            journal.truncate_after(last)?;
            crash_point!("log_truncate_begun");
            inner
                .flushed
                .send_modify(|flushed| *flushed = (*flushed).min(next_index(last)));
            Ok(())
        })
        .await?;
        crash_point!("log_truncate_after");
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let floor = self.inner.floor.load(Ordering::Acquire);
        if upto.index > floor {
            return Err(io::Error::other(format!(
                "cannot purge the log up to {}: a restart needs the entries after {floor}",
                upto.index
            )));
        }
        self.inner.submit(Waiter::Nobody, |journal| {
            if journal.state().purged >= Some(upto) {
                return Ok(());
            }
            crash_point!("log_purge_before");
            journal.purge(upto)?;
            crash_point!("log_purge_begun");
            Ok(())
        })
    }
}
