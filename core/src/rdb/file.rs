//! Reads an RDB file, one record at a time. See `export` for its layout.

use std::io::{self, Read};

use crc::{Digest, Table};

use super::export::{AUX, END, EXPIRES_MS, RESIZE_DB, SELECT_DB};
use super::format::{CRC, NEWEST_VERSION, VALKEY_VERSION};
use super::libraries::LIBRARY;
use super::template::Templates;
use super::value::{Value, skip_module};
use super::{Error, Input, Result};
use crate::keyspace::Limits;

// The opcodes that kvd never writes. Everything below the first is the type of a value.
const TEMPLATE: u8 = 242;
const EXTENSION: u8 = 243;
const SLOT_INFO: u8 = 244;
const DRAFT_LIBRARY: u8 = 246;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const EXPIRES_SECONDS: u8 = 253;

/// Older files end without a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// The length of the marker around the file in a diskless transfer.
pub const MARKER_BYTES: usize = 40;

/// A key of the source. It may be beyond kvd's limits.
#[derive(Debug, Clone, Default)]
pub struct Key {
    pub db: u64,
    pub name: Vec<u8>,
    pub expires_at_ms: Option<u64>,
    /// Where its record begins, if it is from a file.
    pub offset: Option<u64>,
}

pub enum Record<'r> {
    /// The value must be read before the next record.
    Key(Key, Value<'r>),
    Library(Vec<u8>),
    /// An auxiliary field: name and value.
    Field(Vec<u8>, Vec<u8>),
    /// A module's data outside keys, which was skipped.
    ModuleData(ModuleData),
    /// The file is complete. With `rdbchecksum no` it has no checksum.
    End {
        has_checksum: bool,
    },
}

pub struct ModuleData {
    /// The name of the module's type.
    pub name: String,
    /// It has only counts of 0, as the search module writes without an index.
    pub is_empty: bool,
}

pub struct FileReader<R> {
    source: Source<R>,
    templates: Templates,
    limits: Limits,
    version: u16,
    db: u64,
    /// Commands may follow the file, and are left unread.
    pub is_preamble: bool,
    /// The sizes of slots have been read, which only a node of a Redis Cluster writes.
    pub has_slot_info: bool,
}

/// Counts and checksums the bytes read.
struct Source<R> {
    inner: R,
    digest: Digest<'static, u64, Table<16>>,
    offset: u64,
    is_exhausted: bool,
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.digest.update(&buffer[..count]);
        self.offset += count as u64;
        self.is_exhausted |= count == 0 && !buffer.is_empty();
        Ok(count)
    }
}

impl<R: Read> FileReader<R> {
    /// Reads the signature. `inner` should be buffered.
    pub fn open(inner: R, limits: Limits) -> Result<Self> {
        let mut source = Source {
            inner,
            digest: CRC.digest(),
            offset: 0,
            is_exhausted: false,
        };
        let mut signature = Vec::new();
        source.by_ref().take(9).read_to_end(&mut signature)?;
        Ok(FileReader {
            source,
            templates: Templates::default(),
            limits,
            version: version(&signature)?,
            db: 0,
            is_preamble: false,
            has_slot_info: false,
        })
    }

    pub fn version(&self) -> u16 {
        self.version
    }

    /// The number of bytes read.
    pub fn offset(&self) -> u64 {
        self.source.offset
    }

    /// Whether a read has met the end of the input.
    pub fn is_exhausted(&self) -> bool {
        self.source.is_exhausted
    }

    pub fn record(&mut self) -> Result<Record<'_>> {
        let mut expires_at_ms = None;
        let (number, offset) = loop {
            let offset = self.source.offset;
            let mut input = Input::importing(&mut self.source, self.limits);
            match input.array::<1>()?[0] {
                TEMPLATE if self.version < VALKEY_VERSION => self.templates.add(&mut input)?,
                number @ ..EXTENSION => break (number, Some(offset)),
                EXPIRES_MS => expires_at_ms = deadline(input.fixed()? as i64),
                EXPIRES_SECONDS => {
                    expires_at_ms = deadline(i64::from(i32::from_le_bytes(input.array()?)) * 1000);
                }
                SELECT_DB => self.db = input.length()?,
                FREQUENCY => _ = input.array::<1>()?,
                IDLE_TIME => _ = input.length()?,
                RESIZE_DB => _ = (input.length()?, input.length()?),
                SLOT_INFO => {
                    _ = (input.length()?, input.length()?, input.length()?);
                    self.has_slot_info = true;
                }
                AUX => return Ok(Record::Field(input.node()?, input.node()?)),
                LIBRARY => return Ok(Record::Library(input.node()?)),
                MODULE_DATA => return Ok(Record::ModuleData(skip_module(&mut input)?)),
                END => return self.end(),
                DRAFT_LIBRARY => {
                    return refuse("functions of a Redis 7.0 release candidate are not supported");
                }
                EXTENSION if self.version == VALKEY_VERSION => {
                    return refuse(
                        "a slot migration is in progress; save again when it has finished",
                    );
                }
                EXTENSION => return refuse("key metadata of modules is not supported"),
            }
        };
        let mut input = Input::importing(&mut self.source, self.limits);
        input.templates = Some(&self.templates);
        let key = Key {
            db: self.db,
            name: input.node()?,
            expires_at_ms,
            offset,
        };
        Ok(Record::Key(
            key,
            Value {
                input,
                number,
                version: self.version,
                takes_documents: true,
            },
        ))
    }

    fn end(&mut self) -> Result<Record<'_>> {
        let (computed, mut stored) = (self.source.digest.clone().finalize(), [0; 8]);
        if self.version >= CHECKSUM_VERSION {
            self.source.read_exact(&mut stored)?;
        }
        let has_checksum = stored != [0; 8];
        if has_checksum && stored != computed.to_le_bytes() {
            return refuse("the checksum is wrong: the file is corrupt");
        }
        if self.is_preamble {
            return Ok(Record::End { has_checksum });
        }
        let mut rest = Vec::new();
        self.source
            .inner
            .by_ref()
            .take(MARKER_BYTES as u64 + 1)
            .read_to_end(&mut rest)?;
        // `redis-cli --rdb -` cannot truncate its output, so it leaves the marker.
        let is_marker = rest.len() == MARKER_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
        if !rest.is_empty() && !is_marker {
            return refuse(
                "data follows the end of the file; if it is an append-only file, name it *.aof",
            );
        }
        Ok(Record::End { has_checksum })
    }
}

fn version(signature: &[u8]) -> Result<u16> {
    let after = |magic: &[u8]| {
        let digits = signature
            .strip_prefix(magic)
            .filter(|_| signature.len() == 9)?;
        str::from_utf8(digits).ok()?.parse().ok()
    };
    match (after(b"REDIS"), after(b"VALKEY")) {
        (Some(version @ 1..=NEWEST_VERSION), _) | (_, Some(version @ VALKEY_VERSION)) => {
            Ok(version)
        }
        (Some(version), _) | (_, Some(version)) => refuse(&format!(
            "unknown RDB version {version}; kvd reads Redis's up to {NEWEST_VERSION} and Valkey's {VALKEY_VERSION}"
        )),
        _ => refuse(match signature {
            [] => "not an RDB file: it is empty",
            _ if signature.starts_with(b"KVDSNAP") => {
                "not an RDB file but a backup for `kvd snapshot restore`"
            }
            _ => "not an RDB file",
        }),
    }
}

/// -1 means none. Any other time before 1970 has passed.
fn deadline(at_ms: i64) -> Option<u64> {
    (at_ms != -1).then_some(at_ms.max(1) as u64)
}

fn refuse<T>(reason: &str) -> Result<T> {
    Err(Error::Unsupported(reason.to_owned()))
}
