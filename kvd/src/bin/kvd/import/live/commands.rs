//! Turns a replication stream into batches that end between transactions.

use std::mem;

use kvd_core::command::replicated::ingest::keys::keys_of;
use kvd_core::keyspace::Limits;
use kvd_core::rdb::{ITEM_ROOM_BYTES, quoted};
use kvd_core::resp::{self, Parsed, RequestParser};

use super::Stop;
use super::position::Position;
use crate::client::{SlotSet, text};
use crate::import::Failed;
use crate::import::session::Batch;
use crate::import::skip::Skipped;
use crate::import::translate::Translator;

pub(super) struct Commands {
    parser: RequestParser,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are parsed.
    parsed: usize,
    unit: Unit,
    /// The position after the last command that has gone into a batch.
    pub(super) position: Position,
}

/// One command, or the commands of a transaction so far.
struct Unit {
    translator: Translator,
    /// The slots of a Redis Cluster's shard.
    slots: Option<SlotSet>,
    batch: Batch,
    /// Its length in the stream.
    bytes: u64,
    is_open: bool,
}

impl Commands {
    pub(super) fn new(
        position: Position,
        slots: Option<SlotSet>,
        limits: Limits,
        level: u16,
        keeps_empty_documents: bool,
    ) -> Self {
        Commands {
            parser: RequestParser::new(resp::Limits {
                args_max: i32::MAX as usize,
                ..resp::Limits::default()
            }),
            buffer: Vec::new(),
            parsed: 0,
            unit: Unit {
                translator: Translator {
                    limits,
                    level,
                    db: position.db,
                    now_ms: 0,
                    keeps_empty_documents,
                },
                slots,
                batch: Batch::default(),
                bytes: 0,
                is_open: false,
            },
            position,
        }
    }

    /// Adds bytes that arrived at `now_ms`.
    pub(super) fn feed(&mut self, bytes: &[u8], now_ms: u64) {
        self.buffer.drain(..mem::take(&mut self.parsed));
        self.buffer.extend_from_slice(bytes);
        self.unit.translator.now_ms = now_ms;
    }

    /// When the newest bytes arrived.
    pub(super) fn fed_ms(&self) -> u64 {
        self.unit.translator.now_ms
    }

    /// Moves commands into the batch. Returns whether that is full; otherwise more bytes are needed.
    pub(super) fn fill(&mut self, batch: &mut Batch, skipped: &mut Skipped) -> Result<bool, Stop> {
        while !batch.is_full() {
            let consumed = match self.parser.parse(&self.buffer[self.parsed..]) {
                Parsed::Command { args, consumed } => {
                    self.unit.add(&Vec::from_iter(args.iter()), skipped)?;
                    consumed
                }
                Parsed::Nothing { consumed } => consumed,
                Parsed::Incomplete { .. } => return Ok(false),
                Parsed::Error(error) => return Err(Failed::refused(text(&error.to_reply())).into()),
            };
            self.parsed += consumed;
            self.unit.bytes += consumed as u64;
            if !self.unit.is_open {
                batch.append(&mut self.unit.batch);
                self.position.offset += mem::take(&mut self.unit.bytes);
                self.position.db = self.unit.translator.db;
            }
        }
        Ok(true)
    }
}

impl Unit {
    fn add(&mut self, args: &[&[u8]], skipped: &mut Skipped) -> Result<(), Stop> {
        let name = args[0].to_ascii_uppercase();
        match (&name[..], &self.slots) {
            (b"MULTI" | b"EXEC", _) => self.is_open = name == b"MULTI",
            (_, None) => self.translator.add(args, skipped, &mut self.batch)?,
            (_, Some(slots)) => {
                if let Some(args) = within(slots, &name, args)? {
                    self.translator.add(&args, skipped, &mut self.batch)?;
                }
            }
        }
        let limit = self.translator.limits.value_bytes_max;
        if self.batch.records.bytes.len() as u64 > limit + ITEM_ROOM_BYTES {
            return Err(Stop::Failed(Failed::refused(format!(
                "{} or its transaction is longer than {limit} bytes (--max-entry-bytes)",
                quoted(&name)
            ))));
        }
        Ok(())
    }
}

/// The part of a shard's command that concerns its own slots. The rest belongs to a migration.
///
/// What removes keys or libraries without naming keys would also hit those of the other shards. New
/// snapshots show its effect instead.
fn within<'a>(
    slots: &SlotSet,
    name: &[u8],
    args: &[&'a [u8]],
) -> Result<Option<Vec<&'a [u8]>>, Stop> {
    let is = |word: &&[u8], wanted: &[u8]| word.eq_ignore_ascii_case(wanted);
    let removes = match (name, SlotSet::cleared_by(args)) {
        (_, Some(cleared)) if cleared.0.is_disjoint(&slots.0) => return Ok(None),
        (_, Some(_)) | (b"FLUSHALL" | b"FLUSHDB" | b"SWAPDB", _) => true,
        (b"FUNCTION", _) => args
            .iter()
            .any(|word| is(word, b"DELETE") || is(word, b"FLUSH")),
        _ => false,
    };
    if removes {
        return Err(Stop::Reload(format!("the shard has run {}", quoted(name))));
    }
    if matches!(name, b"DEL" | b"UNLINK") {
        let mut own = args.to_vec();
        own.extract_if(1.., |key| !slots.has_key(key))
            .for_each(drop);
        return Ok((own.len() > 1).then_some(own));
    }
    let first = keys_of(args).and_then(|keys| Some(keys.first()?.name));
    Ok(first
        .is_none_or(|key| slots.has_key(key))
        .then(|| args.to_vec()))
}
