//! State shared by the thread that reads from the source and the one that writes to the cluster.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use kvd_core::lock::Locked as _;

use super::position::Position;
use super::spool::Spool;
use crate::client::Endpoint;
use crate::import::spool_dir::spool_failed;
use crate::import::{Failed, Result};

pub(super) enum Frame {
    /// An RDB file of this size follows. It supersedes everything before it, even an unfinished one.
    Snapshot(Position, Option<u64>),
    SnapshotEnd,
    /// The stream continues under this replication id.
    Continue(String),
    /// Bytes of a file or of the stream, and the time of their arrival.
    Data(Bytes, u64),
}

#[derive(Default)]
pub(super) struct FeedState {
    /// The offset after the last byte of the stream that has arrived.
    pub(super) received: u64,
    /// The number of snapshots begun. Offsets after different ones cannot be compared.
    pub(super) snapshots: u64,
    /// The number of snapshots that the importer had seen at its last commit, and the offset.
    pub(super) committed: (u64, u64),
    /// When the source last sent something; `None` unless the stream is connected.
    pub(super) heard: Option<Duration>,
    /// The source has refused the last PSYNC because it has no link to its own primary.
    pub(super) lacks_primary: bool,
    /// Where the link must continue, after a failover in a Redis Cluster.
    pub(super) new_primary: Option<Endpoint>,
    /// Lines for the user.
    pub(super) messages: Vec<String>,
    pub(super) failure: Option<Failed>,
    /// The frames other than data. The spool has an empty string in place of each.
    marks: VecDeque<Frame>,
}

pub(super) struct Feed {
    spool: Spool,
    state: Mutex<FeedState>,
}

impl Feed {
    pub(super) fn new(spool_dir: &Path) -> Result<Self> {
        Ok(Feed {
            spool: Spool::create(spool_dir).map_err(spool_failed)?,
            state: Mutex::default(),
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, FeedState> {
        self.state.locked()
    }

    pub(super) fn push_data(&self, bytes: &[u8], now_ms: u64) -> Result<()> {
        self.spool
            .push(&[&now_ms.to_be_bytes(), bytes].concat())
            .map_err(spool_failed)
    }

    pub(super) fn push_mark(&self, mark: Frame) -> Result<()> {
        self.state().marks.push_back(mark);
        self.spool.push(&[]).map_err(spool_failed)
    }

    /// The next frame, if there is one within `wait`. The link's failure comes after all frames.
    pub(super) fn pop(&self, wait: Duration) -> Result<Option<Frame>> {
        match self.spool.pop(wait).map_err(spool_failed)?.map(Bytes::from) {
            Some(mut bytes) => Ok(match bytes.try_get_u64() {
                Ok(at_ms) => Some(Frame::Data(bytes, at_ms)),
                Err(_) => self.state().marks.pop_front(),
            }),
            None => self.state().failure.take().map_or(Ok(None), Err),
        }
    }
}
