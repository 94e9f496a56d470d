//! `kvd export`: downloads an RDB file with SYNC, as `redis-cli --rdb` does, and verifies it.

use std::io::{self, BufRead, BufReader, ErrorKind, Read as _, Write};
use std::path::PathBuf;
use std::time::Duration;

use indicatif::HumanBytes;
use kvd::{exit, progress};
use kvd_core::rdb::export::ChecksumWriter;
use kvd_core::resp::Reply;

use crate::Failed;
use crate::client::{ConnectFlags, Endpoint, Stream};
use crate::output::say;
use crate::partial_file::PartialFile;

/// The longest silence. A node sends a newline every second while it writes the file.
const TIMEOUT: Duration = Duration::from_secs(30);

const LINE_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportFlags {
    /// RDB file to write; an existing one is replaced once the new one is complete
    file: PathBuf,
    /// Write TTLs of hash fields for Valkey 9 instead of Redis 7.4
    #[arg(long)]
    valkey: bool,
    /// Write streams for Redis 8.8, Valkey 9.1 or later; needed only if the export warns
    #[arg(long)]
    short_backlen: bool,
    #[command(flatten)]
    connect: ConnectFlags,
}

enum Error {
    Network(io::Error),
    /// The node's error reply, or what is wrong with its answer.
    Node(String),
    File(io::Error),
}

/// The node's description of the file that follows.
struct Preamble {
    /// Facts separated by semicolons.
    summary: String,
    bytes: u64,
}

pub(crate) fn run(flags: &ExportFlags) -> Result<(), Failed> {
    let endpoint = flags
        .connect
        .endpoint()
        .map_err(|error| Failed::new(exit::USAGE, error))?;
    let in_file = |error| Failed::io(&flags.file, &error);
    let file = PartialFile::create(&flags.file).map_err(in_file)?;
    let result = request(&endpoint, flags).and_then(|stream| download(stream, file.as_file()));
    let preamble = result.map_err(|error| match error {
        Error::Network(error) => Failed::new(exit::IO, format!("{endpoint}: {}", describe(&error))),
        Error::Node(text) => Failed::new(exit::CONFIG, format!("{endpoint}: {text}")),
        Error::File(error) => in_file(error),
    })?;
    file.publish().map_err(in_file)?;
    say!(
        "exported {} to {}, checksum verified",
        HumanBytes(preamble.bytes),
        flags.file.display()
    );
    for fact in preamble.summary.split_terminator("; ") {
        say!("  {fact}");
    }
    Ok(())
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof => "the connection closed before the file was complete".into(),
        ErrorKind::TimedOut => format!("no data for {TIMEOUT:?}"),
        _ => error.to_string(),
    }
}

/// Connects and sends SYNC.
fn request(endpoint: &Endpoint, flags: &ExportFlags) -> Result<Stream, Error> {
    let mut client = endpoint
        .connect(TIMEOUT)
        .map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => Error::Node(error.to_string()),
            _ => Error::Network(error),
        })?;
    let mut options = vec!["REPLCONF", "rdb-only", "1", "capa", "summary"];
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

fn download(stream: Stream, file: impl Write) -> Result<Preamble, Error> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let preamble = read_preamble(&mut stream)?;
    let bar = progress::bytes("downloading", Some(preamble.bytes));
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
    let _spinner = progress::spinner("the node is writing the file");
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
