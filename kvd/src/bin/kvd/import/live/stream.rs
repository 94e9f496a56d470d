//! The importer's end of one server's replication link.

use std::io::{self, Read};
use std::mem;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use derive_new::new;

use super::commands::Commands;
use super::cutover::Cutover;
use super::feed::{Feed, Frame};
use super::link::Link;
use super::position::Position;
use super::{POLL, Stop};
use crate::client::Endpoint;
use crate::import::target::Clock;
use crate::import::{Failed, Import, Result};

pub(super) struct Stream {
    pub(super) feed: Arc<Feed>,
    pub(super) commands: Commands,
    /// The start of a snapshot, which waits for those of the other shards.
    pub(super) snapshot: Option<(Position, Option<u64>)>,
    /// The number of snapshots taken from the feed.
    pub(super) snapshots: u64,
    pub(super) cutover: Cutover,
}

impl Stream {
    /// Continues at the position of `commands`, or asks for a snapshot if that has no id.
    pub(super) fn start(
        source: &Endpoint,
        commands: Commands,
        spool_dir: &Path,
        clock: Clock,
    ) -> Result<Self> {
        let feed = Arc::new(Feed::new(spool_dir)?);
        feed.state().received = commands.position.offset;
        let link = Link {
            source: source.clone(),
            feed: feed.clone(),
            clock,
            id: Some(commands.position.id.clone()).filter(|id| !id.is_empty()),
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "the importer is a blocking client, outside any node"
        )]
        std::thread::Builder::new()
            .spawn(|| link.run())
            .map_err(Failed::no_thread)?;
        Ok(Stream {
            feed,
            commands,
            snapshot: None,
            snapshots: 0,
            cutover: Cutover::default(),
        })
    }

    pub(super) fn print_messages(&self, import: &Import) {
        let messages = mem::take(&mut self.feed.state().messages);
        messages.iter().for_each(|line| (import.say)(line));
    }
}

/// The data frames up to the next frame of another kind.
#[derive(new)]
pub(super) struct SnapshotReader<'a> {
    feed: &'a Feed,
    /// Runs while no data arrives, and may end the reading.
    on_idle: &'a mut dyn FnMut() -> std::result::Result<(), Stop>,
    #[new(default)]
    data: Bytes,
    /// What has ended the data. It is the next snapshot if the connection broke.
    #[new(default)]
    pub(super) end: Option<std::result::Result<Frame, Stop>>,
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() && self.end.is_none() {
            match self.feed.pop(POLL).map_err(io::Error::other)? {
                Some(Frame::Data(bytes, _)) => self.data = bytes,
                Some(other) => self.end = Some(Ok(other)),
                None => self.end = (self.on_idle)().err().map(Err),
            }
        }
        (&mut self.data).reader().read(buffer)
    }
}
