//! Reads an RDB file into a sink.

use std::io::{BufRead, ErrorKind};

use kvd_core::keyspace::Limits;
use kvd_core::rdb;
use kvd_core::rdb::file::{FileReader, Record};
use kvd_core::resp::number;

use crate::client::retry::check_stop;
use crate::import::dataset::{Sink, add_library, offer_key};
use crate::import::skip::{Misfit, named};
use crate::import::translate::keeps_empty_documents;
use crate::import::{Failed, Result, indexes};

/// The fields that only the nodes of a cluster write: Valkey's, Redis 8.4's and kvd's.
const CLUSTER_FIELDS: [&[u8]; 3] = [b"slot-info", b"cluster-asm-task", b"kvd-shard"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::import) enum Form {
    Whole,
    /// Commands may follow.
    Preamble,
    /// The importer has written it, so its offsets mean nothing to the user.
    Replayed,
}

/// What a file says besides its data.
#[derive(Default)]
pub(in crate::import) struct Facts {
    /// The database in which a replication stream continues.
    pub(in crate::import) stream_db: u64,
    /// It is from a node of a Redis Cluster. Before Redis 7.4 nothing shows that.
    pub(super) is_sharded: bool,
    pub(super) keeps_empty_documents: bool,
    pub(super) bytes: u64,
}

/// Reads through the checksum.
pub(in crate::import) fn read_rdb(
    (name, file): (&str, &mut dyn BufRead),
    form: Form,
    limits: Limits,
    sink: &mut dyn Sink,
) -> Result<Facts> {
    let mut reader = FileReader::open(file, limits)
        .map_err(|error| Failed::decoding(format_args!("{name}: offset 0"), error))?;
    reader.is_preamble = form == Form::Preamble;
    let place = |offset| match form {
        Form::Replayed => name.to_owned(),
        Form::Whole | Form::Preamble => format!("{name}: offset {offset}"),
    };
    let (mut last_key, mut facts) = (None, Facts::default());
    let (error, relation) = loop {
        check_stop()?;
        let offset = reader.offset();
        match reader.record() {
            Ok(Record::Key(key, value)) => {
                let key = last_key.insert(key);
                key.offset.take_if(|_| form == Form::Replayed);
                match offer_key(sink, key, value) {
                    Ok(None) => {}
                    Ok(Some(reason)) => sink.misfit(Misfit::of_key(name, key, reason))?,
                    Err(error) => break (error, ""),
                }
            }
            Ok(Record::Library(code)) => add_library(sink, place(offset), &code)?,
            Ok(Record::Field(name, value)) if name == b"repl-stream-db" => {
                facts.stream_db = number::parse_int(&value).unwrap_or(0).max(0) as u64;
            }
            Ok(Record::Field(name, value)) if name == b"redis-ver" => {
                facts.keeps_empty_documents = keeps_empty_documents(&value);
            }
            Ok(Record::Field(name, _)) => facts.is_sharded |= CLUSTER_FIELDS.contains(&&name[..]),
            Ok(Record::ModuleData(module)) if module.is_empty => {}
            Ok(Record::ModuleData(module)) => match module.name.as_str() {
                // It holds nothing that documents need.
                "ReJSON-RL" => {}
                "ft_index0" | "scdtype00" => sink.omit(indexes::LEFT_OUT.into()),
                _ => sink.omit(format!(
                    "the global data of the module type {} is left out",
                    module.name
                )),
            },
            Ok(Record::End { has_checksum }) => {
                if !has_checksum {
                    sink.note(
                        "the source wrote no checksum, so corruption may go unnoticed".into(),
                    );
                }
                facts.is_sharded |= reader.has_slot_info;
                facts.bytes = reader.offset();
                return Ok(facts);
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
    let key = last_key.map_or(String::new(), |key| {
        format!(", {relation}{}", named(key.db, &key.name))
    });
    Err(Failed::decoding(place(reader.offset()) + &key, error))
}

/// How an RDB file says that it starts an append-only file.
#[derive(PartialEq, Eq)]
pub(super) enum Mark {
    /// Before Redis 7.0, the later writes are in the same file.
    Preamble,
    /// Since then, they are in others.
    Base,
}

/// Looks among the fields in the first bytes of a file.
pub(super) fn aof_mark(head: &[u8]) -> Option<Mark> {
    let mut reader = FileReader::open(head, Limits::default()).ok()?;
    while let Ok(Record::Field(name, value)) = reader.record() {
        match &name[..] {
            _ if value == b"0" => {}
            b"aof-preamble" if head.starts_with(b"REDIS000") => return Some(Mark::Preamble),
            b"aof-preamble" | b"aof-base" => return Some(Mark::Base),
            _ => {}
        }
    }
    None
}
