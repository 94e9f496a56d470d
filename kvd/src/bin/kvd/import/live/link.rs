//! The replication connection. Its thread reads as fast as the source writes, and reconnects by itself.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd_core::rdb::file::MARKER_BYTES;

use super::feed::{Feed, Frame};
use super::position::Position;
use crate::client::{Endpoint, Stream};
use crate::import::redis::REPLY_TIME;
use crate::import::target::Clock;
use crate::import::{Failed, pause};

const BUFFER_BYTES: usize = 64 << 10;
const LINE_BYTES_MAX: u64 = 1024;

/// Frequent, because WAIT on the source, and the start of its stream, depend on acknowledgements.
const ACK_INTERVAL: Duration = Duration::from_millis(100);
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// PSYNC refusals that are transient.
const TRANSIENT: [&str; 2] = ["-BUSY", "-LOADING"];

/// The refusals of a replica without a link to its primary, which may be transient too.
const NO_PRIMARY: [&str; 2] = ["-MASTERDOWN", "-NOMASTERLINK"];

const SCAN_HINT: &str = "if the source forbids replication, --scan copies it once with SCAN and DUMP, which is not a point-in-time copy";

type Connection = BufReader<Stream>;

pub(super) struct Link {
    pub(super) source: Endpoint,
    pub(super) feed: Arc<Feed>,
    pub(super) clock: Clock,
    /// The replication id of the received offset; `None` without a complete snapshot.
    pub(super) id: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum Broken {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error("{0}")]
    NotReady(String),
    #[error(transparent)]
    Fatal(#[from] Failed),
}

impl Link {
    /// Runs until a fatal error, or until the feed has no other owner.
    pub(super) fn run(mut self) {
        let mut reported = String::new();
        while self.is_wanted()
            && let Err(broken) = self.replicate()
        {
            let mut state = self.feed.state();
            let was_connected = state.heard.take().is_some();
            state.failure = match &broken {
                Broken::Fatal(error) => Some(error.clone()),
                // Some proxies answer PSYNC by closing the connection.
                Broken::Connection(error) if self.id.is_none() && state.snapshots == 0 => {
                    Some(Failed::broken(&self.source, error).hint(SCAN_HINT))
                }
                _ => None,
            };
            if state.failure.is_some() {
                return;
            }
            if was_connected || reported != broken.to_string() {
                reported = broken.to_string();
                state.messages.push(format!(
                    "warning: {}; reconnecting",
                    Failed::broken(&self.source, &reported)
                ));
            }
            drop(state);
            pause(RECONNECT_PAUSE);
        }
    }

    fn is_wanted(&self) -> bool {
        Arc::strong_count(&self.feed) > 1
    }

    /// Ends a connection that is of no more use.
    fn check_current(&self) -> Result<(), Broken> {
        match self.is_wanted() && self.feed.state().new_primary.is_none() {
            true => Ok(()),
            false => Err(Broken::NotReady("it is no longer the primary".into())),
        }
    }

    fn replicate(&mut self) -> Result<(), Broken> {
        if let Some(primary) = self.feed.state().new_primary.take() {
            self.source = primary;
        }
        let mut connection = self.request()?;
        let answer = read_line(&mut connection)?;
        let lacks_primary = NO_PRIMARY.iter().any(|prefix| answer.starts_with(prefix));
        self.feed.state().lacks_primary = lacks_primary;

        match (&Vec::from_iter(answer.split(' '))[..], self.id.as_deref()) {
            (&["+FULLRESYNC", id, offset], _) => {
                let offset = offset
                    .parse::<i64>()
                    .ok()
                    .and_then(|offset| offset.try_into().ok());
                let position = Position {
                    id: id.into(),
                    offset: offset.ok_or_else(|| self.refused(&answer))?,
                    db: 0,
                };
                self.id = None;
                self.receive_snapshot(&mut connection, position)?;
                self.id = Some(id.into());
            }
            (&["+CONTINUE", id], Some(_)) | (&["+CONTINUE"], Some(id)) => {
                self.feed.push_mark(Frame::Continue(id.into()))?;
                self.id = Some(id.into());
            }
            ([prefix, ..], _) if lacks_primary || TRANSIENT.contains(prefix) => {
                return Err(Broken::NotReady(answer[1..].into()));
            }
            _ => return Err(self.refused(&answer).into()),
        }
        self.receive_stream(&mut connection)
    }

    fn request(&self) -> Result<Connection, Broken> {
        let mut client = self.source.connect(REPLY_TIME)?;
        // The source may refuse any of these. Valkey needs the version to send TTLs of hash fields.
        client.call(&["CLIENT", "SETNAME", "kvd-import"])?;
        client.call(&["REPLCONF", "capa", "eof", "capa", "psync2"])?;
        client.call(&["REPLCONF", "version", "9.0.0"])?;
        let next = (self.feed.state().received + 1).to_string();
        client.send(
            &self
                .id
                .as_deref()
                .map_or(["PSYNC", "?", "-1"], |id| ["PSYNC", id, &next]),
        )?;
        client.flush()?;
        Ok(BufReader::with_capacity(BUFFER_BYTES, client.into_stream()))
    }

    fn refused(&self, answer: &str) -> Failed {
        Failed::refused(format!(
            "{} refuses PSYNC: {}",
            self.source,
            answer.trim_start_matches('-').trim()
        ))
        .hint(SCAN_HINT)
    }

    /// A file from the source's disk has a length. A diskless one ends with a marker, after which the
    /// source is silent until the first acknowledgement.
    fn receive_snapshot(
        &self,
        connection: &mut Connection,
        position: Position,
    ) -> Result<(), Broken> {
        self.feed.state().received = position.offset;
        let header = read_line(connection)?;
        let marker = header
            .strip_prefix("$EOF:")
            .filter(|marker| marker.len() == MARKER_BYTES);
        let size = header.strip_prefix('$').and_then(|size| size.parse().ok());
        let mut body = connection.take(
            size.or(marker.and(Some(u64::MAX)))
                .ok_or_else(|| self.refused(&header))?,
        );
        self.feed.state().snapshots += 1;
        self.feed.push_mark(Frame::Snapshot(position, size))?;
        let mut held = Vec::new();
        while body.limit() > 0 && marker.is_none_or(|marker| marker.as_bytes() != held) {
            self.check_current()?;
            let piece = fill(&mut body)?;
            held.extend_from_slice(piece);
            let (len, certain) = (
                piece.len(),
                held.len().saturating_sub(marker.map_or(0, str::len)),
            );
            body.consume(len);
            self.feed.push_data(held.drain(..certain).as_slice(), 0)?;
        }
        Ok(self.feed.push_mark(Frame::SnapshotEnd)?)
    }

    fn receive_stream(&self, connection: &mut Connection) -> Result<(), Broken> {
        connection.get_ref().set_read_timeout(Some(ACK_INTERVAL))?;
        let (mut heard, mut next_ack) = (stopwatch(), Duration::ZERO);
        loop {
            self.check_current()?;
            self.feed.state().heard = Some(heard);
            if stopwatch() >= next_ack {
                next_ack = stopwatch() + ACK_INTERVAL;
                self.acknowledge(connection.get_mut())?;
            }
            let len = match fill(connection) {
                Ok(piece) => self
                    .feed
                    .push_data(piece, self.clock.now_ms())
                    .map(|()| piece.len())?,
                Err(error)
                    if error.kind() == ErrorKind::TimedOut && stopwatch() < heard + REPLY_TIME =>
                {
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            connection.consume(len);
            self.feed.state().received += len as u64;
            heard = stopwatch();
        }
    }

    /// Acknowledges only what the cluster has committed.
    fn acknowledge(&self, stream: &mut Stream) -> io::Result<()> {
        let state = self.feed.state();
        let (snapshots, offset) = state.committed;
        let offset = if snapshots == state.snapshots {
            offset
        } else {
            0
        }
        .to_string();
        drop(state);
        stream.write_all(
            format!(
                "*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n${}\r\n{offset}\r\n",
                offset.len()
            )
            .as_bytes(),
        )?;
        stream.flush()
    }
}

/// At least one buffered byte.
fn fill(reader: &mut impl io::BufRead) -> io::Result<&[u8]> {
    Some(reader.fill_buf()?)
        .filter(|piece| !piece.is_empty())
        .ok_or_else(closed)
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")
}

/// Skips the empty lines that keep the connection alive while the source prepares a snapshot.
fn read_line(connection: &mut Connection) -> io::Result<String> {
    loop {
        let mut line = Vec::new();
        connection
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?;
        if let text @ [_, ..] = line.strip_suffix(b"\n").ok_or_else(closed)?.trim_ascii() {
            return Ok(String::from_utf8_lossy(text).into_owned());
        }
    }
}
