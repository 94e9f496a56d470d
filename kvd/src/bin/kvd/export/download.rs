//! Downloads one node's RDB file with SYNC, as `redis-cli --rdb` does, and verifies it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _, Seek as _, Write as _};
use std::time::Duration;

use indicatif::ProgressBar;
use kvd::{exit, progress};
use kvd_core::rdb::export::ChecksumWriter;
use kvd_core::resp::Reply;

use super::ExportFlags;
use crate::client::retry::{COPY_PATIENCE, retry};
use crate::client::{Cause, Cluster, Endpoint, Stream, accepted, disconnected};
use crate::{Failed, Result};

/// The longest silence. A node sends a newline every second while it writes the file.
const TIMEOUT: Duration = Duration::from_secs(30);

const LINE_BYTES_MAX: u64 = 4096;
pub(super) const BUFFER_BYTES: usize = 256 << 10;

/// What the file is taken for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// A node of a shard refuses that.
    Cluster,
    Shard,
}

/// The node's description of the file that follows.
pub(super) struct Preamble {
    /// Facts separated by semicolons.
    pub(super) summary: String,
    pub(super) bytes: u64,
}

fn network(error: io::Error) -> Failed {
    let text = match error.kind() {
        ErrorKind::UnexpectedEof => "the connection closed before the file was complete".into(),
        ErrorKind::TimedOut => format!("no data for {TIMEOUT:?}"),
        _ => return disconnected(error),
    };
    disconnected(io::Error::other(text))
}

/// Fails for an error reply. Every refusal of an export has one exit code.
fn check(reply: Reply) -> Result {
    accepted(reply).map(drop).map_err(|failed| Failed {
        code: exit::CONFIG,
        ..failed
    })
}

/// Connects and sends SYNC.
fn request(endpoint: &Endpoint, flags: &ExportFlags, scope: Scope) -> Result<Stream> {
    let mut client = endpoint.connect(TIMEOUT).map_err(network)?;
    let mut options = vec!["REPLCONF", "rdb-only", "1", "capa", "summary"];
    if scope == Scope::Cluster {
        options.extend(["capa", "shards"]);
    }
    if flags.short_backlen {
        options.extend(["rdb-short-backlen", "1"]);
    }
    if flags.valkey {
        options.extend(["capa", "valkey-rdb"]);
    }
    check(client.call(&options).map_err(network)?)?;
    client
        .send(&["SYNC"])
        .and_then(|()| client.flush())
        .map_err(network)?;
    Ok(client.into_stream())
}

/// Fills `file` from a member of `cluster`, and starts again after a failover. `prefix` precedes the
/// member's address in a failure. `shared` is the bar of several downloads.
pub(super) fn download(
    cluster: &mut Cluster,
    prefix: &str,
    flags: &ExportFlags,
    scope: Scope,
    mut file: &File,
    shared: Option<&ProgressBar>,
) -> Result<Preamble> {
    let in_file = |error| Failed::io(&flags.file, &error);
    retry(COPY_PATIENCE, || {
        (file.set_len(0).and_then(|()| file.rewind())).map_err(in_file)?;
        let downloaded = cluster.attempt(|cluster| {
            let stream = request(cluster.member(), flags, scope)?;
            // The node is writing the file meanwhile.
            if scope == Scope::Cluster && cluster.is_alone() {
                cluster.discover();
            }
            receive(stream, file, shared)
        });
        downloaded
            .map_err(|mut failed| {
                // No other member can take the place of a sole node.
                failed.is_transient &= failed.cause != Cause::Disconnected || !cluster.is_alone();
                failed.at(format_args!("{prefix}{}", cluster.member()))
            })?
            .map_err(in_file)
    })
}

/// The inner error is the file's.
fn receive(
    stream: Stream,
    file: &File,
    shared: Option<&ProgressBar>,
) -> Result<io::Result<Preamble>> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let spinner = (shared.is_none()).then(|| progress::spinner("the node is writing the file"));
    let preamble = read_preamble(&mut stream)?;
    drop(spinner);
    let own = || progress::bytes("downloading", Some(preamble.bytes));
    let bar = shared.cloned().unwrap_or_else(own);
    let (mut file, mut checksum) = (ChecksumWriter::new(bar.wrap_write(file)), [0; 8]);
    let mut body = (&mut stream).take(preamble.bytes.saturating_sub(checksum.len() as u64));
    while let piece @ [_, ..] = body.fill_buf().map_err(network)? {
        if let Err(error) = file.write_all(piece) {
            return Ok(Err(error));
        }
        let len = piece.len();
        body.consume(len);
    }
    stream.read_exact(&mut checksum).map_err(network)?;
    if checksum != file.checksum() {
        return Err(Failed::refused("the file has a wrong checksum"));
    }
    Ok(file.write_all(&checksum).map(|()| preamble))
}

fn read_preamble(stream: &mut impl BufRead) -> Result<Preamble> {
    let mut summary = String::new();
    loop {
        let line = read_line(stream).map_err(network)?;
        let unexpected = || Failed::refused(format!("unexpected answer '{line:.80}'"));
        match line.split_at_checked(1) {
            None if line.is_empty() => {}
            Some(("+", text)) => text.clone_into(&mut summary),
            Some(("-", text)) => check(Reply::error(text.to_owned()))?,
            Some(("$", length)) => {
                let bytes = length.parse().map_err(|_| unexpected())?;
                return Ok(Preamble { summary, bytes });
            }
            _ => return Err(unexpected()),
        }
    }
}

/// The next line, without control characters.
fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    match stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(String::from_utf8_lossy(&line).replace(char::is_control, "")),
    }
}
