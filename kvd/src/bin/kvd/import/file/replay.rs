//! Replays an append-only file in a scratch keyspace on disk, and writes the result as an RDB file.

use std::fs::File;
use std::io::BufRead;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;

use kvd::env::stopwatch;
use kvd_core::command::Failure;
use kvd_core::command::replicated::ingest::scratch::{LIMITS, Scratch};
use kvd_core::keyspace::Limits;
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::storage::PluginEngine;

use super::FileOptions;
use super::aof::{AofReader, Command, Stop};
use super::input::Input;
use super::rdb::{Form, read_rdb};
use crate::client::retry::check_stop;
use crate::client::{SlotSet, text};
use crate::import::load::{Destination, Loader};
use crate::import::session::{Batch, DERIVING_WEIGHT};
use crate::import::skip::{Misfit, Skipped};
use crate::import::spool_dir::{spool_dir, spool_failed};
use crate::import::translate::Translator;
use crate::import::{Failed, Result, indexes};
use crate::plugin::built_in;

const REPAIR: &str =
    "redis-check-aof --fix cuts a copy of the file there, which loses all later writes";

pub(super) struct Replay<'a> {
    options: &'a FileOptions,
    dir: PathBuf,
    keyspace: Keyspace,
    batch: Batch,
    skipped: Skipped,
    /// The libraries and commands that do not fit. Keys count only if they last until the end.
    misfits: Vec<Misfit>,
    notes: Vec<String>,
    omission: Option<String>,
    has_relative_ttls: bool,
    has_created_index: bool,
    keeps_empty_documents: bool,
    pub(super) is_sharded: bool,
    /// The number of whole commands so far.
    pub(super) commands: u64,
}

/// The data at the end of an AOF.
pub(super) struct Replayed {
    /// A temporary RDB file.
    pub(super) file: File,
    /// What that lacks.
    pub(super) misfits: Vec<Misfit>,
    pub(super) notes: Vec<String>,
    /// See [`Sink::omit`](crate::import::dataset::Sink::omit).
    pub(super) omission: Option<String>,
}

struct Keyspace {
    scratch: Scratch,
    now_ms: u64,
}

impl<'a> Replay<'a> {
    /// Relative TTLs start at `now_ms`.
    pub(super) fn new(options: &'a FileOptions, now_ms: u64) -> Result<Self> {
        let dir = spool_dir(options.spool_dir.as_deref())?;
        // The engine keeps its file open, so the directory goes at once, and a kill leaves nothing.
        let temp = tempfile::tempdir_in(&dir).map_err(spool_failed)?;
        let plugin = built_in::plugin();
        let engine = PluginEngine::open(&plugin, temp.path(), &[], stopwatch, Arc::default());
        let scratch = Scratch::new(Arc::new(engine.map_err(spool_failed)?));
        Ok(Replay {
            options,
            dir,
            keyspace: Keyspace { scratch, now_ms },
            batch: Batch::default(),
            skipped: Skipped::default(),
            misfits: Vec::new(),
            notes: Vec::new(),
            omission: None,
            has_relative_ttls: false,
            has_created_index: false,
            keeps_empty_documents: false,
            is_sharded: false,
            commands: 0,
        })
    }

    /// Replays one file. Only the last may be torn.
    pub(super) fn file(&mut self, name: &str, mut input: Input<'_>, is_last: bool) -> Result<()> {
        let offset = match input.is_rdb() {
            true => self.preamble(name, &mut input.reader)?,
            false => 0,
        };
        let mut reader = AofReader::new(input.reader, offset);
        let (stop, open) = self.transactions(name, &mut reader)?;
        self.flush(name)?;
        let (offset, what) = match (stop, open) {
            (Stop::End, None) => return Ok(()),
            (Stop::Torn, None) => (reader.start, "an incomplete write"),
            (Stop::End | Stop::Torn, Some(offset)) => (offset, "a MULTI without its EXEC"),
            (Stop::Io(error), _) => return Err(Failed::decoding(name, error.into())),
            (Stop::Damaged(problem), _) => {
                let message = format!(
                    "{name}: offset {}: the AOF is damaged: {problem}",
                    reader.start
                );
                return Err(Failed::refused(message).hint(REPAIR));
            }
        };
        let problem =
            format!("{name}: offset {offset}: the file is truncated, and ends with {what}");
        if !is_last {
            return Err(Failed::refused(problem + ", but other files follow it"));
        }
        if !self.options.allow_torn_tail {
            return Err(
                Failed::refused(problem).hint("`aof-load-truncated yes` leaves that tail out")
            );
        }
        (self.options.say)(&format!("warning: {problem}; this torn tail is left out"));
        Ok(())
    }

    /// `name` stands for the whole AOF.
    pub(super) fn finish(mut self, name: &str) -> Result<Replayed> {
        let mut file = tempfile::tempfile_in(&self.dir).map_err(spool_failed)?;
        self.keyspace
            .scratch
            .export(&mut file)
            .map_err(spool_failed)?;
        self.misfits.extend(self.skipped.into_misfits(name));
        if self.has_relative_ttls {
            self.notes.push(format!(
                "{name} has relative TTLs, which count from now, as when Redis loads it"
            ));
        }
        if self.keyspace.scratch.has_indexes().map_err(spool_failed)? {
            self.omission = Some(indexes::LEFT_OUT.into());
        } else if self.has_created_index {
            // The index was dropped again, so the result is whole.
            self.notes.push(indexes::LEFT_OUT.into());
        }
        Ok(Replayed {
            file,
            misfits: self.misfits,
            notes: self.notes,
            omission: self.omission,
        })
    }

    /// Returns its length. Expired keys stay, since a later command may extend them.
    fn preamble(&mut self, name: &str, file: &mut dyn BufRead) -> Result<u64> {
        let skip = &mut |misfit: Misfit| {
            match &misfit.key {
                Some((db, key)) => self.skipped.insert(*db, key, misfit.reason),
                None => self.misfits.push(misfit),
            }
            Ok(())
        };
        let mut loader = Loader::new(&mut self.keyspace, 0, skip);
        let facts = read_rdb((name, file), Form::Preamble, LIMITS, &mut loader)?;
        let (definitions, summary) = loader.finish()?;
        self.batch = definitions;
        self.notes.extend(summary.notes);
        self.omission = summary.omission;
        self.is_sharded |= facts.is_sharded;
        self.keeps_empty_documents = facts.keeps_empty_documents;
        Ok(facts.bytes)
    }

    /// Returns why the commands end, and the offset of a transaction that is still open.
    fn transactions(
        &mut self,
        name: &str,
        reader: &mut AofReader<impl BufRead>,
    ) -> Result<(Stop, Option<u64>)> {
        let mut translator = Translator {
            limits: LIMITS,
            level: FEATURE_LEVEL,
            db: 0,
            now_ms: self.keyspace.now_ms,
            keeps_empty_documents: self.keeps_empty_documents,
        };
        let (mut open, mut queued) = (None, Vec::new());
        loop {
            check_stop()?;
            let command = match reader.command() {
                Ok(command) => command,
                Err(stop) => return Ok((stop, open)),
            };
            match &*command[0].to_ascii_uppercase() {
                b"MULTI" if open.is_some() => {
                    return Ok((Stop::Damaged("the MULTI before this one has no EXEC"), None));
                }
                b"MULTI" => open = Some(reader.start),
                b"EXEC" => open = None,
                b"DISCARD" => (open, queued) = (None, Vec::new()),
                _ => queued.push((reader.start, command)),
            }
            if open.is_none() {
                for (offset, command) in queued.drain(..) {
                    self.command(name, offset, &command, &mut translator)?;
                }
            }
        }
    }

    fn command(
        &mut self,
        name: &str,
        offset: u64,
        command: &Command,
        translator: &mut Translator,
    ) -> Result<()> {
        let args = Vec::from_iter(command.iter().map(Vec::as_slice));
        self.commands += 1;
        if let Some(slots) = SlotSet::cleared_by(&args) {
            self.flush(name)?;
            self.skipped.forget(|key| slots.has_key(key));
            let mut slots = slots.iter();
            return slots
                .try_for_each(|slot| self.keyspace.scratch.clear_slot(slot).map_err(failed));
        }
        let verb = args[0].to_ascii_uppercase();
        let verb = verb.strip_prefix(b"_").unwrap_or(&verb);
        match verb.strip_prefix(b"FT.") {
            // It is replayed only because a drop with DD deletes its documents.
            Some(b"CREATE" | b"_CREATEIFNX") => self.has_created_index = true,
            // These change no key, and would fail for an index of the preamble.
            Some(verb) if changes_only_definition(verb) => return Ok(()),
            _ => {}
        }
        let place = || format!("{name}: offset {offset}");
        self.has_relative_ttls |= has_relative_ttl(&args);
        (translator.add(&args, &mut self.skipped, &mut self.batch))
            .map_err(|error| error.at(place()))?;
        self.collect_misfits(place);
        // Large results must not share a batch, whose limit would be blamed on one of their keys.
        match self.batch.is_full() || self.batch.weight >= DERIVING_WEIGHT {
            true => self.flush(name),
            false => Ok(()),
        }
    }

    fn flush(&mut self, name: &str) -> Result<()> {
        let mut batch = mem::take(&mut self.batch);
        while let Err(failure) = self.keyspace.scratch.apply(&batch.records.bytes) {
            check_stop()?;
            let error = failed(failure);
            let rest = self.skipped.without_failed(&batch, &error.message, LIMITS);
            batch = rest.ok_or_else(|| error.at(name))?;
            self.collect_misfits(|| name.to_owned());
        }
        Ok(())
    }

    fn collect_misfits(&mut self, place: impl Fn() -> String) {
        let found = self.skipped.take_found(place).into_iter();
        self.misfits
            .extend(found.filter(|misfit| misfit.key.is_none()));
    }
}

impl Destination for Keyspace {
    fn load(&mut self, _shard: usize, keys: Batch) -> Result<()> {
        self.scratch.load(&keys.records.bytes).map_err(failed)
    }

    fn limits(&self) -> Limits {
        LIMITS
    }

    fn level(&self) -> u16 {
        FEATURE_LEVEL
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }
}

fn failed(failure: Failure) -> Failed {
    match failure {
        Failure::Answer(reply) => Failed::refused(text(&reply).trim_start_matches("ERR ")),
        Failure::Engine(error) => spool_failed(error),
    }
}

/// `verb` is the name of a command of search, without `FT.`.
fn changes_only_definition(verb: &[u8]) -> bool {
    let verb = verb.strip_prefix(b"_").unwrap_or(verb);
    verb.starts_with(b"ALTER") || verb.starts_with(b"ALIAS")
}

/// Redis makes TTLs absolute when it logs them, except those of RESTORE before 7.0.
fn has_relative_ttl(args: &[&[u8]]) -> bool {
    let has = |words: &[&[u8]], wanted| words.iter().any(|word| word.eq_ignore_ascii_case(wanted));
    match (&*args[0].to_ascii_uppercase(), &args[1..]) {
        (b"EXPIRE" | b"PEXPIRE" | b"SETEX" | b"PSETEX" | b"HEXPIRE" | b"HPEXPIRE", _) => true,
        (b"SET", [_, _, options @ ..]) | (b"GETEX", [_, options @ ..]) => {
            has(options, b"EX") || has(options, b"PX")
        }
        (b"RESTORE" | b"RESTORE-ASKING", [_, ttl, _, options @ ..]) => {
            *ttl != b"0" && !has(options, b"ABSTTL")
        }
        _ => false,
    }
}
