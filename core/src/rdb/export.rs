//! Writes the whole keyspace as an RDB file.
//!
//! ```text
//! file      signature | auxiliary field... | library... | database... | END | CRC-64 of all before
//! database  SELECT_DB number | RESIZE_DB keys expiring | ([EXPIRES_MS u64] | type | key | value)...
//! ```

use std::cell::Cell;
use std::io::{BufWriter, Write};
use std::{fmt, io};

use crc::{Digest, Table};

pub use super::encode::Dialect;
use super::encode::Encoder;
use super::format::{CRC, FIELD_EXPIRY_VERSION, Revision, VALKEY_VERSION, VERSION};
use super::libraries::LIBRARY;
use super::{Output, Result};
use crate::keyspace::View;
use crate::keyspace::libraries::library_codes;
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
}

/// Further auxiliary fields: names and values.
type Fields<'a> = &'a [(&'a str, String)];

/// Describes a written file.
#[derive(Debug, Default)]
pub struct Summary {
    version: u16,
    databases: u64,
    keys: u64,
    expiring: u64,
    libraries: u64,
    short_backlens: bool,
    /// The number of streams that only some servers can read, and the first one's name.
    unportable: Option<(u64, String)>,
}

impl Summary {
    /// Says which servers would load the file and then crash on it.
    pub fn warning(&self) -> Option<String> {
        let (count, first) = self.unportable.as_ref()?;
        let (servers, remedy) = match self.short_backlens {
            true => ("Redis before 8.8 and Valkey before 9.1", "without"),
            false => ("Redis 8.8 or later and Valkey 9.1 or later", "with"),
        };
        Some(format!(
            "{servers} crash when they read a stream field or value of exactly 16,378, 2,097,146 or \
             268,435,450 bytes from this file (streams with one: {count}, first {first}). \
             For them, run `kvd export` {remedy} --short-backlen"
        ))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let readers = match self.version {
            FIELD_EXPIRY_VERSION => "Redis 7.4 or later only, because hash fields have TTLs",
            VALKEY_VERSION => "Valkey 9 or later only, because hash fields have TTLs",
            _ => "Redis 7.0 or later, and Valkey",
        };
        write!(
            f,
            "keys: {} ({} with a TTL); databases: {}; function libraries: {}; RDB version: {}, for {readers}",
            self.keys, self.expiring, self.databases, self.libraries, self.version
        )?;
        self.warning()
            .map_or(Ok(()), |warning| write!(f, "; warning: {warning}"))
    }
}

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

/// Writes all databases and functions of `view`, in the oldest RDB version that can hold them.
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
    let mut summary = Summary {
        version: version(&databases, options.dialect)?,
        short_backlens: options.short_backlens,
        ..Summary::default()
    };
    out.backlens.are_short = options.short_backlens;
    header(summary.version, view.now_ms(), fields, out)?;
    if !options.omit_functions {
        for code in library_codes(view)? {
            out.raw(&[LIBRARY])?;
            out.string(&code)?;
            summary.libraries += 1;
        }
    }
    for view in &databases {
        database(view, options.dialect, &mut summary, out)?;
    }
    out.raw(&[END])?;
    Ok(summary)
}

fn version(databases: &[View<'_>], dialect: Dialect) -> Result<u16> {
    for view in databases {
        if view.has_expiring_fields()? {
            return Ok(dialect.field_expiry_version());
        }
    }
    Ok(VERSION)
}

fn header(version: u16, now_ms: u64, fields: Fields<'_>, out: &mut Output<'_>) -> Result<()> {
    let signature = match version {
        VALKEY_VERSION => format!("VALKEY{version:03}"),
        _ => format!("REDIS{version:04}"),
    };
    out.raw(signature.as_bytes())?;
    let oldest_reader = if version > 10 {
        Redis::V7_4
    } else {
        Redis::V7_0
    };
    let standard = [
        ("redis-ver", oldest_reader.version().to_owned()),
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
    dialect: Dialect,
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
    for_each_key(view, |key, expires_at_ms, string| {
        summary.keys += 1;
        if let Some(at_ms) = expires_at_ms {
            summary.expiring += 1;
            out.raw(&[EXPIRES_MS])?;
            out.fixed(at_ms)?;
        }
        let mut encoder = Encoder {
            name: Some(key),
            dialect,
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

/// Visits each key with its expiry. A short string comes with its value, which saves a lookup.
/// `visit` may read the view only for the other keys, which it gets between two steps of the scan.
fn for_each_key(
    view: &View<'_>,
    mut visit: impl FnMut(&[u8], Option<u64>, Option<&[u8]>) -> Result<()>,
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
                deferred.push((key.to_vec(), meta.expires_at_ms));
            } else if result.is_ok() {
                result = visit(key, meta.expires_at_ms, string);
                has_failed.set(result.is_err());
            }
        })?;
        result?;
        for (key, expires_at_ms) in
            view.reading_ahead(&deferred, |view, (key, _)| view.warm_pages(key))
        {
            visit(key, *expires_at_ms, None)?;
        }
        if cursor == 0 {
            return Ok(());
        }
    }
}
