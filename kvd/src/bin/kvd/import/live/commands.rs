//! Turns the replication stream into batches that end between transactions.

use std::mem;

use kvd_core::command::replicated::eval::decode_libraries;
use kvd_core::keyspace::{DATABASES, Db, Limits};
use kvd_core::rdb::{ITEM_ROOM_BYTES, quoted};
use kvd_core::resp;
use kvd_core::resp::{Parsed, RequestParser, number};

use super::feed::Position;
use super::rewrite::rewrite;
use crate::import::load::Libraries;
use crate::import::redis::text;
use crate::import::session::{BATCH_WEIGHT, Batch};
use crate::import::{Error, Result};

/// The weight of a command whose result may be much larger than its arguments.
const DERIVING_WEIGHT: usize = BATCH_WEIGHT / 16;

pub(super) struct Commands {
    parser: RequestParser,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are parsed.
    parsed: usize,
    unit: Unit,
    pub(super) batch: Batch,
    /// The position after `batch`.
    pub(super) position: Position,
}

/// One command, or the commands of a transaction so far.
struct Unit {
    limits: Limits,
    batch: Batch,
    db: u64,
    /// Its length in the stream.
    bytes: u64,
    is_open: bool,
    now_ms: u64,
}

impl Commands {
    pub(super) fn new(position: Position, limits: Limits) -> Self {
        Commands {
            parser: RequestParser::new(resp::Limits {
                args_max: i32::MAX as usize,
                ..resp::Limits::default()
            }),
            buffer: Vec::new(),
            parsed: 0,
            unit: Unit {
                limits,
                batch: Batch::default(),
                db: position.db,
                bytes: 0,
                is_open: false,
                now_ms: 0,
            },
            batch: Batch::default(),
            position,
        }
    }

    /// Adds bytes that arrived at `now_ms`.
    pub(super) fn feed(&mut self, bytes: &[u8], now_ms: u64) {
        self.buffer.drain(..mem::take(&mut self.parsed));
        self.buffer.extend_from_slice(bytes);
        self.unit.now_ms = now_ms;
    }

    /// When the newest bytes arrived.
    pub(super) fn fed_ms(&self) -> u64 {
        self.unit.now_ms
    }

    /// Moves commands into the batch. Returns whether that is full; otherwise more bytes are needed.
    pub(super) fn fill(&mut self) -> Result<bool> {
        while !self.batch.is_full() {
            let consumed = match self.parser.parse(&self.buffer[self.parsed..]) {
                Parsed::Command { args, consumed } => self
                    .unit
                    .add(&Vec::from_iter(args.iter()))
                    .map(|()| consumed),
                Parsed::Nothing { consumed } => Ok(consumed),
                Parsed::Incomplete { .. } => return Ok(false),
                Parsed::Error(error) => Err(Error::refused(text(&error.to_reply()))),
            }
            .map_err(|error| {
                Error::refused(format!(
                    "replication offset {}: {error}",
                    self.position.offset
                ))
            })?;
            self.parsed += consumed;
            self.unit.bytes += consumed as u64;
            if !self.unit.is_open {
                self.batch
                    .records
                    .bytes
                    .append(&mut self.unit.batch.records.bytes);
                self.batch.weight += mem::take(&mut self.unit.batch.weight);
                self.position.offset += mem::take(&mut self.unit.bytes);
                self.position.db = self.unit.db;
            }
        }
        Ok(true)
    }
}

impl Unit {
    fn add(&mut self, args: &[&[u8]]) -> Result<()> {
        let name = args[0].to_ascii_uppercase();
        match (&name[..], &args[1..]) {
            (b"MULTI" | b"EXEC", _) => self.is_open = name == b"MULTI",
            (b"SELECT", [db]) => self.db = number::parse_int(db).unwrap_or(-1) as u64,
            (b"FUNCTION", [verb, .., code]) if verb.eq_ignore_ascii_case(b"LOAD") => {
                self.libraries(vec![code.to_vec()])?
            }
            (b"FUNCTION", [verb, payload, policy @ ..])
                if verb.eq_ignore_ascii_case(b"RESTORE") =>
            {
                if policy
                    .iter()
                    .any(|word| word.eq_ignore_ascii_case(b"FLUSH"))
                {
                    self.add(&[b"FUNCTION", b"FLUSH"])?;
                }
                let codes = decode_libraries(payload, self.limits.value_bytes_max);
                self.libraries(codes.map_err(|error| Error::refused(text(&error)))?)?;
            }
            (b"EVAL" | b"EVALSHA", _) => {
                return Err(Error::refused(
                    "the source replicates scripts instead of their effects; it needs lua-replicate-commands yes",
                ));
            }
            _ => rewrite(&name, args)
                .iter()
                .try_for_each(|args| self.command(&name, args))?,
        }
        let limit = self.limits.value_bytes_max;
        if self.batch.records.bytes.len() as u64 > limit + ITEM_ROOM_BYTES {
            return Err(Error::refused(format!(
                "{} or its transaction is longer than {limit} bytes (--max-entry-bytes)",
                quoted(&name)
            )));
        }
        Ok(())
    }

    fn command(&mut self, name: &[u8], args: &[&[u8]]) -> Result<()> {
        let db = Db::new(self.db).ok_or_else(|| {
            Error::refused(format!(
                "{} in database {}: kvd has only {DATABASES} databases",
                quoted(name),
                self.db
            ))
        })?;
        let derives = matches!(name, b"BITOP" | b"COPY" | b"SORT") || name.ends_with(b"STORE");
        self.batch.weight += if derives {
            DERIVING_WEIGHT
        } else {
            args.len().div_ceil(3)
        };
        self.batch.records.command(db, self.now_ms, args);
        Ok(())
    }

    fn libraries(&mut self, codes: Vec<Vec<u8>>) -> Result<()> {
        let mut libraries = Libraries::default();
        codes
            .into_iter()
            .try_for_each(|code| libraries.add(code, self.limits))?;
        libraries.write(&mut self.batch.records);
        Ok(())
    }
}
