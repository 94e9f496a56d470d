//! Reads all keys and libraries of a source into a [`Sink`].

use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};

use kvd_core::keyspace::{DATABASES, Db, Limits};
use kvd_core::rdb;
use kvd_core::rdb::file::{FileReader, Key, Record};
use kvd_core::rdb::{Value, quoted};
use kvd_core::resp::number;

use super::redis::Redis;
use super::{Error, Import, Result, Source};
use kvd::progress;

const BUFFER_BYTES: usize = 256 << 10;

/// The fields that mark the base of an append-only file: since Redis 7.0, and before.
const AOF_FIELDS: [&[u8]; 2] = [b"aof-base", b"aof-preamble"];

pub(super) trait Sink {
    /// Must read the value to its end.
    fn key(&mut self, key: &Key, value: Value<'_>) -> rdb::Result<()>;
    fn library(&mut self, code: Vec<u8>) -> Result<()>;
    /// Reports something that the user should know about the source.
    fn note(&mut self, _text: String) {}
    /// The cluster's time.
    fn now_ms(&self) -> u64;
}

/// An open source.
pub(super) enum Dataset {
    File(File),
    Server(Box<Redis>),
}

impl Dataset {
    pub(super) fn open(import: &Import) -> Result<Self> {
        Ok(match &import.source {
            Source::File(path) => Dataset::File(File::open(path).map_err(|error| {
                Error::io(&import.source, error).hint("the source is an RDB file or a redis:// URL")
            })?),
            Source::Primary(server) | Source::Scanned(server) => {
                Dataset::Server(Box::new(Redis::connect(server)?))
            }
        })
    }

    /// A server is scanned. `label` describes the work on the progress bar.
    pub(super) fn read(
        &mut self,
        import: &Import,
        label: &str,
        limits: Limits,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        match self {
            Dataset::File(file) => {
                let metadata = file.metadata().ok().filter(|metadata| metadata.is_file());
                let bar = progress::bytes(label, metadata.map(|metadata| metadata.len()));
                read_file(import, bar.wrap_read(file), limits, sink).map(drop)
            }
            Dataset::Server(server) => server.scan(&import.requests, label, limits, sink),
        }
    }
}

/// Reads an RDB file through its checksum. Returns the database in which a replication stream continues.
pub(super) fn read_file(
    import: &Import,
    file: impl Read,
    limits: Limits,
    sink: &mut dyn Sink,
) -> Result<u64> {
    let name = &import.source;
    let mut reader = FileReader::open(BufReader::with_capacity(BUFFER_BYTES, file), limits)
        .map_err(|error| Error::decoding(format_args!("{name}: offset 0"), error))?;
    let (mut last_key, mut stream_db) = (None, 0);
    let (error, relation) = loop {
        import.requests.check_stop()?;
        let offset = reader.offset();
        match reader.record() {
            Ok(Record::Key(key, value)) => {
                if let Err(error) = sink.key(last_key.insert(key), value) {
                    break (error, "");
                }
            }
            Ok(Record::Library(code)) => sink.library(code).map_err(|error| {
                Error::refused(format_args!("{name}: offset {offset}: {error}"))
            })?,
            Ok(Record::Field(name, value)) if name == b"repl-stream-db" => {
                stream_db = number::parse_int(&value).unwrap_or(0).max(0) as u64;
            }
            Ok(Record::Field(name, value)) if AOF_FIELDS.contains(&&name[..]) && value != b"0" => {
                accept_aof_base(import, sink)?;
            }
            Ok(Record::Field(..)) => {}
            Ok(Record::ModuleData(module)) => sink.note(format!(
                "the global data of the module type {module} is left out"
            )),
            Ok(Record::End { has_checksum }) => {
                if !has_checksum {
                    sink.note(
                        "the source wrote no checksum, so corruption may go unnoticed".into(),
                    );
                }
                return Ok(stream_db);
            }
            Err(error) => break (error, "after "),
        }
    };
    let error = match error {
        rdb::Error::Io(ref io) if io.kind() != ErrorKind::UnexpectedEof => error,
        _ if reader.is_exhausted() => {
            rdb::Error::Unsupported("unexpected end: the file is truncated or corrupt".into())
        }
        _ => error,
    };
    let key = last_key.map_or(String::new(), |key| format!(", {relation}{}", named(&key)));
    Err(Error::decoding(
        format_args!("{name}: offset {}{key}", reader.offset()),
        error,
    ))
}

fn accept_aof_base(import: &Import, sink: &mut dyn Sink) -> Result<()> {
    const PROBLEM: &str = "the file is the base of an append-only file (AOF), and lacks every write since the last rewrite";
    match &import.source {
        Source::File(_) if import.allow_aof_base => sink.note(PROBLEM.into()),
        Source::File(path) => {
            return Err(Error::refused(format_args!("{}: {PROBLEM}", path.display())).hint(
                "start Redis on the whole AOF, and import from that server or from a file that its \
                 SAVE writes; --allow-aof-base imports only the base",
            ));
        }
        // A server's later writes follow in its stream.
        Source::Primary(_) | Source::Scanned(_) => {}
    }
    Ok(())
}

pub(super) fn named(key: &Key) -> String {
    format!("key {} in database {}", quoted(&key.name), key.db)
}

pub(super) fn expires_by(key: &Key, time_ms: u64) -> bool {
    key.expires_at_ms.is_some_and(|at_ms| at_ms <= time_ms)
}

/// Why kvd cannot store this key, whatever its value.
pub(super) fn misfit(key: &Key, limits: Limits) -> Option<String> {
    if Db::new(key.db).is_none() {
        return Some(format!("kvd has only {DATABASES} databases"));
    }
    let limit = limits.key_bytes_max;
    (key.name.len() as u64 > limit).then(|| format!("the key is longer than {limit} bytes"))
}
