//! The server that has written an RDB file, and so is to read the next one.

use std::fmt;
use std::io::Read;

use super::encode::Dialect;
use super::file::{FileReader, Record};
use crate::keyspace::Limits;

/// The auxiliary field in which kvd names the server that a file is for.
pub(super) const SERVER_FIELD: &str = "kvd-for";

/// A series of releases of Redis or Valkey. Its text is like `Redis 6.2`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Server {
    pub(super) dialect: Dialect,
    /// The major and the minor version.
    version: (u16, u16),
}

impl Server {
    pub const fn redis(major: u16, minor: u16) -> Self {
        Server {
            dialect: Dialect::Redis,
            version: (major, minor),
        }
    }

    /// The reverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ')? {
            ("Redis", version) => Self::of(Dialect::Redis, version),
            ("Valkey", version) => Self::of(Dialect::Valkey, version),
            _ => None,
        }
    }

    fn of(dialect: Dialect, version: &str) -> Option<Self> {
        let mut numbers = version.split('.').map(str::parse);
        let version = (numbers.next()?.ok()?, numbers.next()?.ok()?);
        Some(Server { dialect, version })
    }

    /// Whether it is at least the first version if it is Redis, or the second if it is Valkey.
    fn is_since(self, redis: (u16, u16), valkey: (u16, u16)) -> bool {
        match self.dialect {
            Dialect::Redis => self.version >= redis,
            Dialect::Valkey => self.version >= valkey,
        }
    }

    /// Whether it reads RDB version 9, the oldest that kvd writes.
    pub(super) fn has_streams(self) -> bool {
        self.is_since((5, 0), (0, 0))
    }

    /// Whether it reads RDB version 10, which added functions and the counters of streams.
    pub fn has_functions(self) -> bool {
        self.is_since((7, 0), (0, 0))
    }

    pub(super) fn has_field_expiry(self) -> bool {
        self.is_since((7, 4), (9, 0))
    }

    /// Whether it comes with a JSON module.
    pub(super) fn has_documents(self) -> bool {
        self.dialect == Dialect::Redis && self.version >= (8, 0)
    }

    /// See `Backlens`.
    pub(super) fn has_short_backlens(self) -> bool {
        self.is_since((8, 8), (9, 1))
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (major, minor) = self.version;
        match self.dialect {
            Dialect::Redis => write!(f, "Redis {major}.{minor}"),
            Dialect::Valkey => write!(f, "Valkey {major}.{minor}"),
        }
    }
}

/// What the first fields of an RDB file say about its writer.
#[derive(Debug, Clone, Copy)]
pub struct Origin {
    /// The server that wrote the file, or for which kvd did.
    pub server: Option<Server>,
    /// kvd wrote it.
    pub is_export: bool,
    /// When it was written, in seconds since the Unix epoch; 0 if it does not say.
    pub written_at: u64,
}

impl Origin {
    /// `None` unless it is an RDB file, or begins with one. `file` should be buffered.
    pub fn read(file: impl Read) -> Option<Self> {
        let mut reader = FileReader::open(file, Limits::default()).ok()?;
        let mut fields = Vec::new();
        while let Ok(Record::Field(name, value)) = reader.record() {
            fields.push((name, value));
        }
        let field = |wanted: &str| {
            let (_, value) = fields.iter().find(|(name, _)| name == wanted.as_bytes())?;
            str::from_utf8(value).ok()
        };
        let is_export = field("kvd-ver").is_some();
        let server = if is_export {
            field(SERVER_FIELD).and_then(Server::parse)
        } else if let Some(version) = field("valkey-ver") {
            Server::of(Dialect::Valkey, version)
        } else {
            field("redis-ver").and_then(|version| Server::of(Dialect::Redis, version))
        };
        let written_at = field("ctime").and_then(|time| time.parse().ok());
        Some(Origin {
            server,
            is_export,
            written_at: written_at.unwrap_or(0),
        })
    }
}
