//! The stream of committed entries on their way to apply.
//!
//! openraft collects each committed range before it applies any of it, and reads 1,024 further entries
//! ahead, whatever their size. A member with a slow engine would hold its backlog in memory. So Raft
//! gets the entries with empty proposals, and the state machine reads each proposal when its turn comes.

use std::io;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt as _, stream};

use super::LogStore;
use super::large_reads::LogPart;
use crate::raft::codec::Payload;
use crate::raft::types::{Entry, Proposal};

impl LogStore {
    /// A handle whose streams omit the proposals. [`Self::with_proposal`] completes their entries.
    pub(crate) fn for_raft(&self) -> Self {
        LogStore {
            inner: self.inner.clone(),
            omits_proposals: true,
        }
    }

    /// The whole entry, if its proposal was omitted. No logged proposal is empty.
    pub(crate) async fn with_proposal(&self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, Payload::Normal(proposal) if proposal.bytes.is_empty()) {
            return Ok(entry);
        }
        let index = entry.log_id.index;
        let stored = self.read_part(index, index + 1).await?.pop();
        stored
            .filter(|stored| stored.log_id == entry.log_id)
            .ok_or_else(|| io::Error::other(format!("committed entry {index} is not in the log")))
    }

    /// The entries with `from <= index < to`, read a part at a time.
    pub(super) fn into_stream(self, from: u64, to: u64) -> impl Stream<Item = io::Result<Entry>> {
        let parts = stream::try_unfold((self, from), move |(log, next)| async move {
            if next >= to {
                return io::Result::Ok(None);
            }
            if next > from {
                // Raft's thread has heartbeats to answer meanwhile.
                tokio::task::yield_now().await;
            }
            let entries = if log.omits_proposals {
                without_proposals(log.next_part(next, to)?)
            } else {
                log.read_part(next, to).await?
            };
            let Some(last) = entries.last() else {
                return Ok(None);
            };
            let next = last.log_id.index + 1;
            let part = stream::iter(entries.into_iter().map(Ok));
            Ok(Some((part, (log, next))))
        });
        parts.try_flatten()
    }
}

fn without_proposals(part: LogPart) -> Vec<Entry> {
    match part {
        LogPart::Small(mut entries) => {
            entries.iter_mut().for_each(omit_proposal);
            entries
        }
        LogPart::Large(large) => vec![Entry {
            log_id: large.id,
            payload: Payload::Normal(Proposal::new(Bytes::new())),
        }],
    }
}

fn omit_proposal(entry: &mut Entry) {
    if let Payload::Normal(proposal) = &mut entry.payload {
        proposal.bytes = Bytes::new();
    }
}
