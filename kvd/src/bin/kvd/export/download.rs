//! Downloads one node's RDB file with SYNC, as `redis-cli --rdb` does, and verifies it.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, ErrorKind, Read as _, Write};
use std::time::Duration;

use indicatif::ProgressBar;
use kvd::{exit, progress};
use kvd_core::rdb::export::ChecksumWriter;
use kvd_core::resp::Reply;

use super::ExportFlags;
use crate::Failed;
use crate::client::{Endpoint, Stream};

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

pub(super) enum Error {
    Network(io::Error),
    /// The node's error reply, or what is wrong with its answer.
    Node(String),
    File(io::Error),
}

/// The node's description of the file that follows.
pub(super) struct Preamble {
    /// Facts separated by semicolons.
    pub(super) summary: String,
    pub(super) bytes: u64,
}

impl Error {
    pub(super) fn failed(self, node: impl Display, flags: &ExportFlags) -> Failed {
        match self {
            Error::Network(error) => Failed::new(exit::IO, format!("{node}: {}", describe(&error))),
            Error::Node(text) => Failed::new(exit::CONFIG, format!("{node}: {text}")),
            Error::File(error) => Failed::io(&flags.file, &error),
        }
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof => "the connection closed before the file was complete".into(),
        ErrorKind::TimedOut => format!("no data for {TIMEOUT:?}"),
        _ => error.to_string(),
    }
}

/// Connects and sends SYNC.
fn request(endpoint: &Endpoint, flags: &ExportFlags, scope: Scope) -> Result<Stream, Error> {
    let mut client = endpoint
        .connect(TIMEOUT)
        .map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => Error::Node(error.to_string()),
            _ => Error::Network(error),
        })?;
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
    if let Reply::Error(text) = client.call(&options).map_err(Error::Network)? {
        return Err(Error::Node(text.replace(char::is_control, "")));
    }
    client
        .send(&["SYNC"])
        .and_then(|()| client.flush())
        .map_err(Error::Network)?;
    Ok(client.into_stream())
}

/// `shared` is the bar of several downloads.
pub(super) fn download(
    node: &Endpoint,
    flags: &ExportFlags,
    scope: Scope,
    file: impl Write,
    shared: Option<&ProgressBar>,
) -> Result<Preamble, Error> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, request(node, flags, scope)?);
    let spinner = (shared.is_none()).then(|| progress::spinner("the node is writing the file"));
    let preamble = read_preamble(&mut stream)?;
    drop(spinner);
    let own = || progress::bytes("downloading", Some(preamble.bytes));
    let bar = shared.cloned().unwrap_or_else(own);
    let (mut file, mut checksum) = (ChecksumWriter::new(bar.wrap_write(file)), [0; 8]);
    let mut body = (&mut stream).take(preamble.bytes.saturating_sub(checksum.len() as u64));
    while let piece @ [_, ..] = body.fill_buf().map_err(Error::Network)? {
        file.write_all(piece).map_err(Error::File)?;
        let len = piece.len();
        body.consume(len);
    }
    stream.read_exact(&mut checksum).map_err(Error::Network)?;
    if checksum != file.checksum() {
        return Err(Error::Node("the file has a wrong checksum".into()));
    }
    file.write_all(&checksum).map_err(Error::File)?;
    Ok(preamble)
}

fn read_preamble(stream: &mut impl BufRead) -> Result<Preamble, Error> {
    let mut summary = String::new();
    loop {
        let line = read_line(stream).map_err(Error::Network)?;
        let unexpected = || Error::Node(format!("unexpected answer '{line:.80}'"));
        match line.split_at_checked(1) {
            None if line.is_empty() => {}
            Some(("+", text)) => text.clone_into(&mut summary),
            Some(("-", text)) => return Err(Error::Node(text.to_owned())),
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
