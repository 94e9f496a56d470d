//! Follows a server as its replica until the cutover.
//!
//! The position in the stream is committed with each batch, so any later importer continues exactly
//! where the cluster is.

mod commands;
mod cutover;
mod feed;
mod link;
mod rewrite;
mod spool;

use std::io::{self, Read};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use indicatif::{HumanBytes, ProgressBar};
use kvd::env::stopwatch;
use kvd::progress;

use self::commands::Commands;
use self::cutover::{Cutover, Progress};
use self::feed::{Feed, Frame, Position};
use self::link::Link;
use super::dataset::{Dataset, read_file};
use super::load::Loader;
use super::redis::{ONE_SHARD, Redis};
use super::session::Session;
use super::{Error, Import, Result, verify};
use crate::client::Endpoint;

/// How often requests are checked and the lag is updated.
const POLL: Duration = Duration::from_millis(100);

/// How often the lag is printed where there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

struct Follower<'a> {
    import: &'a Import,
    session: &'a mut Session,
    feed: Arc<Feed>,
    commands: Commands,
    /// The number of snapshots taken from the feed.
    snapshots: u64,
    spinner: ProgressBar,
    next_log: Duration,
}

pub(super) fn follow(import: &Import, source: &Endpoint, session: &mut Session) -> Result<()> {
    if Redis::connect(source)?.is_sharded()? {
        (import.say)(&format!("warning: {ONE_SHARD}"));
    }
    (import.say)(&format!(
        "replicating {} into {}, which refuses client writes until the cutover",
        import.source, import.target
    ));
    let mut cutover = Cutover::new(source);
    let position = Follower::start(import, source, session)?.run(&mut cutover)?;
    if import.verify {
        verify::run(
            import,
            &session.target.member(),
            Dataset::open(import)?,
            &mut || session.heartbeat(),
        )?;
    }
    session.finish()?;
    (import.say)(&format!(
        "cut over at offset {}: the cluster accepts writes",
        position.offset
    ));
    if let Some(bytes) = cutover.written_after(&position) {
        (import.say)(&format!(
            "warning: the source has since replicated {} of writes, expiries or messages, which kvd does not have",
            HumanBytes(bytes)
        ));
    }
    Ok(())
}

impl<'a> Follower<'a> {
    fn start(import: &'a Import, source: &Endpoint, session: &'a mut Session) -> Result<Self> {
        let (feed, position) = (
            Arc::new(Feed::new(&import.spool_dir)?),
            Position::parse(&session.position),
        );
        let id = position.as_ref().map(|position| position.id.clone());
        let position = position.unwrap_or_default();
        feed.state().received = position.offset;
        let link = Link {
            source: source.clone(),
            feed: feed.clone(),
            clock: session.target.clock,
            id,
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "the importer is a blocking client, outside any node"
        )]
        std::thread::Builder::new()
            .spawn(|| link.run())
            .map_err(|error| Error::io("cannot start a thread", error))?;
        let commands = Commands::new(position, session.target.limits);
        Ok(Follower {
            import,
            session,
            feed,
            commands,
            snapshots: 0,
            spinner: progress::spinner("following"),
            next_log: Duration::ZERO,
        })
    }

    /// Returns the position at which the cluster has caught up for the cutover.
    fn run(mut self, cutover: &mut Cutover<'_>) -> Result<Position> {
        let mut has_explained = false;
        loop {
            self.replicate_until(stopwatch() + POLL)?;
            self.import.requests.check_stop()?;
            self.show_lag();
            let is_own_request = self.import.requests.cutover.load(Ordering::Relaxed);
            if self.session.wants_cutover()? || is_own_request {
                let committed = self.has_snapshot().then_some(&self.commands.position);
                match cutover.progress(committed, &self.feed) {
                    Progress::Reached => return Ok(self.commands.position),
                    Progress::Refused => {
                        let error = Error::stale_replica(&self.import.source);
                        if is_own_request {
                            return Err(error);
                        }
                        self.say(&format!("refused the cutover: {error}"));
                        self.session.withdraw_cutover()?;
                        cutover.withdraw();
                    }
                    Progress::AwaitingPrimary if !mem::replace(&mut has_explained, true) => {
                        self.say(
                            "the source is a replica; waiting until it hears from its primary",
                        );
                    }
                    Progress::AwaitingPrimary | Progress::CatchingUp => {}
                }
            }
            // Without a source there is no progress to wait for.
            if self.feed.state().heard.is_some() || !self.has_snapshot() {
                self.session.heartbeat()?;
            }
        }
    }

    fn has_snapshot(&self) -> bool {
        !self.session.position.is_empty()
    }

    /// A batch ends when it is full or the feed is empty, so batches grow with the load.
    fn replicate_until(&mut self, deadline: Duration) -> Result<()> {
        let mut waits = false;
        while let Some(left) = deadline.checked_sub(stopwatch()) {
            let frame = self.feed.pop(if waits { left } else { Duration::ZERO })?;
            waits = frame.is_none();
            match frame {
                Some(frame) => self.handle(frame)?,
                None => self.commit()?,
            }
        }
        self.commit()
    }

    fn handle(&mut self, mut frame: Frame) -> Result<()> {
        while let Frame::Snapshot(position, size) = frame {
            frame = self.load(position, size)?;
        }
        match frame {
            Frame::Data(bytes, at_ms) => {
                self.commands.feed(&bytes, at_ms);
                while self.commands.fill()? {
                    self.commit()?;
                }
            }
            Frame::Continue(id) => {
                self.commands.position.id = id;
                self.say(&format!(
                    "resumed at offset {}",
                    self.commands.position.offset
                ));
            }
            Frame::Snapshot(..) | Frame::SnapshotEnd => {}
        }
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        let position = self.commands.position.to_string();
        if self.has_snapshot() && position != self.session.position {
            self.session
                .apply(&position, mem::take(&mut self.commands.batch))?;
        }
        self.feed.state().committed = (self.snapshots, self.commands.position.offset);
        Ok(())
    }

    /// Loads a snapshot, and returns the frame that ended it. That is the next snapshot if the connection
    /// broke.
    fn load(&mut self, mut position: Position, size: Option<u64>) -> Result<Frame> {
        if self.has_snapshot() || self.snapshots > 0 {
            self.say("the source cannot continue where the import was; loading a new snapshot");
        }
        self.snapshots += 1;
        self.spinner.finish_and_clear();
        let (limits, bar) = (
            self.session.target.limits,
            progress::bytes("loading the snapshot", size),
        );
        let mut file = SnapshotReader {
            import: self.import,
            feed: &self.feed,
            data: Bytes::new(),
            end: None,
        };
        // Expired keys stay: the stream may still make them persistent.
        let mut loader = Loader::new(0, self.session)?;
        let stream_db = read_file(self.import, bar.wrap_read(&mut file), limits, &mut loader);
        if let Some(next @ Frame::Snapshot(..)) = file.end {
            return Ok(next);
        }
        position.db = stream_db?;
        let summary = loader.publish(&position.to_string())?;
        drop(bar);
        (self.import.say)(&format!("loaded the snapshot\n{summary}"));
        if !self.import.requests.cutover.load(Ordering::Relaxed) {
            (self.import.say)(&format!(
                "to finish, stop the source's writers and run `kvd import --cutover --addr {}`",
                self.import.target
            ));
        }
        (self.commands, self.spinner) = (
            Commands::new(position, limits),
            progress::spinner("following"),
        );
        self.next_log = Duration::ZERO;
        Ok(Frame::SnapshotEnd)
    }

    fn show_lag(&mut self) {
        self.spinner
            .suspend(|| print_messages(self.import, &self.feed));
        let (state, offset) = (self.feed.state(), self.commands.position.offset);
        let age = Duration::from_millis(
            self.session
                .target
                .clock
                .now_ms()
                .saturating_sub(self.commands.fed_ms()),
        );
        let text = match state.received.saturating_sub(offset) {
            _ if !self.has_snapshot() => "waiting for the source's snapshot".to_owned(),
            _ if state.heard.is_none() => {
                format!("offset {offset}, lag unknown: waiting for the source")
            }
            bytes @ 1.. if self.commands.fed_ms() > 0 => {
                format!("offset {offset}, lag {} ({age:.0?})", HumanBytes(bytes))
            }
            bytes => format!("offset {offset}, lag {}", HumanBytes(bytes)),
        };
        drop(state);
        if self.spinner.is_hidden() && stopwatch() >= self.next_log {
            self.next_log = stopwatch() + LOG_INTERVAL;
            self.say(&text);
        }
        self.spinner.set_message(text);
    }

    fn say(&self, line: &str) {
        self.spinner.suspend(|| (self.import.say)(line));
    }
}

fn print_messages(import: &Import, feed: &Feed) {
    let messages = mem::take(&mut feed.state().messages);
    messages.iter().for_each(|line| (import.say)(line));
}

/// The data frames up to the next frame of another kind.
struct SnapshotReader<'a> {
    import: &'a Import,
    feed: &'a Feed,
    data: Bytes,
    end: Option<Frame>,
}

impl Read for SnapshotReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() && self.end.is_none() {
            print_messages(self.import, self.feed);
            self.import
                .requests
                .check_stop()
                .map_err(io::Error::other)?;
            match self.feed.pop(POLL).map_err(io::Error::other)? {
                Some(Frame::Data(bytes, _)) => self.data = bytes,
                other => self.end = other,
            }
        }
        (&mut self.data).reader().read(buffer)
    }
}
