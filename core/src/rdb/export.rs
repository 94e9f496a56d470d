//! Writes the whole keyspace as an RDB file.
//!
//! ```text
//! file      signature | auxiliary field... | library... | database... | END | CRC-64 of all before
//! database  SELECT_DB number | RESIZE_DB keys expiring | ([EXPIRES_MS u64] | type | key | value)...
//! ```

use std::cell::Cell;
use std::io::{self, BufWriter, Write};

use crc::{Digest, Table};

pub use super::encode::Dialect;
use super::encode::Encoder;
use super::format::{CRC, OLDEST_VERSION, Revision, VALKEY_VERSION, VERSION};
use super::libraries::LIBRARY;
use super::server::{SERVER_FIELD, Server};
pub use super::summary::Summary;
use super::{Error, Output, Result};
use crate::keyspace::libraries::library_codes;
use crate::keyspace::{Kind, RecordMeta, View};
use crate::level::Redis;
use crate::rdb::quoted;

pub(super) const AUX: u8 = 250;
pub(super) const RESIZE_DB: u8 = 251;
pub(super) const EXPIRES_MS: u8 = 252;
pub(super) const SELECT_DB: u8 = 254;
pub(super) const END: u8 = 255;

/// A step of a scan ends when the names of its collections take this much memory. A long step lets the
/// store overlap its reads.
const STEP_NAME_BYTES: usize = 128 << 10;

const BUFFER_BYTES: usize = 256 << 10;

/// The contents and format of a file. The default is everything, for Redis.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub omit_keys: bool,
    pub omit_functions: bool,
    pub dialect: Dialect,
    /// See `Backlens`.
    pub short_backlens: bool,
    /// The client would take the file for the whole cluster's, so a shard must refuse it.
    pub needs_all_slots: bool,
    pub readers: Readers,
}

impl Options {
    /// Everything, for this server; or else for as many as can have it all.
    pub fn for_server(server: Option<Server>) -> Self {
        Options {
            dialect: server.map_or(Dialect::Redis, |server| server.dialect),
            short_backlens: server.is_some_and(Server::has_short_backlens),
            readers: server.map_or(Readers::Oldest, Readers::Server),
            ..Options::default()
        }
    }
}

/// The servers that are to load a file. Functions and TTLs of fields raise its version for all of them,
/// since a server should rather refuse a file than start without some of the data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Readers {
    /// Redis 7.0 and later, and Valkey.
    #[default]
    Current,
    /// Redis 5 and 6 as well. Their streams lack counters, so the write fails at the first stream;
    /// see [`has_met_stream`].
    Oldest,
    /// This one. For Redis 5 and 6 the counters of streams are left out.
    Server(Server),
}

#[derive(Debug, thiserror::Error)]
#[error("a stream would lose its counters")]
struct StreamMet;

/// Whether a write for [`Readers::Oldest`] has failed only because there is a stream.
pub fn has_met_stream(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    let Some(Error::Io(error)) = cause else {
        return false;
    };
    error.get_ref().is_some_and(|cause| cause.is::<StreamMet>())
}

/// Further auxiliary fields: names and values.
type Fields<'a> = &'a [(&'a str, String)];

/// Computes the checksum of an RDB file from the bytes that pass through it.
pub struct ChecksumWriter<W> {
    inner: W,
    digest: Digest<'static, u64, Table<16>>,
}

impl<W> ChecksumWriter<W> {
    /// Wraps a writer that is at the start of a file.
    pub fn new(inner: W) -> Self {
        ChecksumWriter {
            inner,
            digest: CRC.digest(),
        }
    }

    /// The eight bytes that must end the file.
    pub fn checksum(&self) -> [u8; 8] {
        self.digest.clone().finalize().to_le_bytes()
    }
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.digest.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Writes all databases and functions of `view`, in the oldest RDB version that can hold them
/// and that the readers need.
pub fn write(
    view: &View<'_>,
    options: Options,
    fields: Fields<'_>,
    file: &mut dyn Write,
) -> io::Result<Summary> {
    write_with(view, options, fields, Revision::Counters, file)
}

/// As [`write()`], for the importer alone: streams keep their producers and their consumers' active times.
pub(crate) fn write_lossless(view: &View<'_>, file: &mut dyn Write) -> io::Result<()> {
    write_with(view, Options::default(), &[], Revision::Producers, file).map(drop)
}

fn write_with(
    view: &View<'_>,
    options: Options,
    fields: Fields<'_>,
    revision: Revision,
    file: &mut dyn Write,
) -> io::Result<Summary> {
    let mut file = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter::new(file));
    let mut out = Output::new(&mut file, usize::MAX);
    out.revision = revision;
    let summary = contents(view, options, fields, &mut out).map_err(io::Error::other)?;
    let mut file = file.into_inner()?;
    file.write_all(&file.checksum())?;
    Ok(summary)
}

fn contents(
    view: &View<'_>,
    options: Options,
    fields: Fields<'_>,
    out: &mut Output<'_>,
) -> Result<Summary> {
    let databases = Vec::from_iter(view.databases_in_use()?.filter(|_| !options.omit_keys));
    let libraries = if options.omit_functions {
        Vec::new()
    } else {
        library_codes(view)?
    };
    let mut summary = Summary {
        version: version(&databases, !libraries.is_empty(), options)?,
        libraries: libraries.len() as u64,
        short_backlens: options.short_backlens,
        ..Summary::default()
    };
    out.backlens.are_short = options.short_backlens;
    if summary.version == OLDEST_VERSION {
        out.revision = Revision::Original;
    }
    let mut fields = fields.to_vec();
    if let Readers::Server(server) = options.readers {
        summary.server = Some(server);
        fields.push((SERVER_FIELD, server.to_string()));
    }
    header(summary.version, view.now_ms(), &fields, out)?;
    for code in libraries {
        out.raw(&[LIBRARY])?;
        out.string(&code)?;
    }
    for view in &databases {
        database(view, options, &mut summary, out)?;
    }
    summary.has_documents = out.has_documents;
    out.raw(&[END])?;
    Ok(summary)
}

fn version(databases: &[View<'_>], has_libraries: bool, options: Options) -> Result<u16> {
    for view in databases {
        if view.has_expiring_fields()? {
            return Ok(options.dialect.field_expiry_version());
        }
    }
    let may_be_old = match options.readers {
        Readers::Current => false,
        Readers::Oldest => true,
        Readers::Server(server) => !server.has_functions(),
    };
    Ok(if may_be_old && !has_libraries {
        OLDEST_VERSION
    } else {
        VERSION
    })
}

fn header(version: u16, now_ms: u64, fields: Fields<'_>, out: &mut Output<'_>) -> Result<()> {
    let signature = match version {
        VALKEY_VERSION => format!("VALKEY{version:03}"),
        _ => format!("REDIS{version:04}"),
    };
    out.raw(signature.as_bytes())?;
    let oldest_reader = match version {
        OLDEST_VERSION => "5.0.0",
        VERSION => Redis::V7_0.version(),
        _ => Redis::V7_4.version(),
    };
    let standard = [
        ("redis-ver", oldest_reader.to_owned()),
        ("kvd-ver", env!("CARGO_PKG_VERSION").to_owned()),
        ("ctime", (now_ms / 1000).to_string()),
    ];
    for (name, value) in standard.iter().chain(fields) {
        out.raw(&[AUX])?;
        out.string(name.as_bytes())?;
        out.string(value.as_bytes())?;
    }
    Ok(())
}

fn database(
    view: &View<'_>,
    options: Options,
    summary: &mut Summary,
    out: &mut Output<'_>,
) -> Result<()> {
    let keys = view.len()?;
    if keys == 0 {
        return Ok(());
    }
    summary.databases += 1;
    out.raw(&[SELECT_DB])?;
    out.length(view.db().number().into())?;
    out.raw(&[RESIZE_DB])?;
    out.length(keys)?;
    out.length(view.expires_len()?)?;
    let refuses_streams = options.readers == Readers::Oldest && summary.version == OLDEST_VERSION;
    for_each_key(view, |key, meta, string| {
        if refuses_streams && meta.kind == Kind::Stream {
            return Err(io::Error::other(StreamMet).into());
        }
        summary.keys += 1;
        if let Some(at_ms) = meta.expires_at_ms {
            summary.expiring += 1;
            out.raw(&[EXPIRES_MS])?;
            out.fixed(at_ms)?;
        }
        let mut encoder = Encoder {
            name: Some(key),
            dialect: options.dialect,
            out,
        };
        match string {
            Some(string) => encoder.string(string)?,
            None => _ = encoder.value(view, key)?,
        }
        if std::mem::take(&mut out.backlens.are_used) {
            let name = || format!("{} in database {}", quoted(key), view.db().number());
            summary.unportable.get_or_insert_with(|| (0, name())).0 += 1;
        }
        Ok(())
    })
}

/// Visits each key with its metadata. A short string comes with its value, which saves a lookup.
/// `visit` may read the view only for the other keys, which it gets between two steps of the scan.
fn for_each_key(
    view: &View<'_>,
    mut visit: impl FnMut(&[u8], &RecordMeta, Option<&[u8]>) -> Result<()>,
) -> Result<()> {
    let mut cursor = 0;
    loop {
        let (mut deferred, mut result) = (Vec::new(), Ok(()));
        let name_bytes = Cell::new(0);
        let has_failed = Cell::new(false);
        let is_enough = |_| has_failed.get() || name_bytes.get() >= STEP_NAME_BYTES;
        cursor = view.scan_with_strings(cursor, is_enough, |key, meta, string| {
            if string.is_none() {
                name_bytes.update(|bytes| bytes + key.len() + size_of::<Vec<u8>>());
                deferred.push((key.to_vec(), *meta));
            } else if result.is_ok() {
                result = visit(key, meta, string);
                has_failed.set(result.is_err());
            }
        })?;
        result?;
        for (key, meta) in view.reading_ahead(&deferred, |view, (key, _)| view.warm_pages(key)) {
            visit(key, meta, None)?;
        }
        if cursor == 0 {
            return Ok(());
        }
    }
}
