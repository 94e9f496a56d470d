//! One source on disk: an RDB file, or an append-only file (AOF) in any of its layouts.

mod aof;
mod input;
mod manifest;
mod rdb;
mod replay;

use std::fmt;
use std::fs::File;
use std::io::Seek as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use kvd::progress;
use kvd_core::keyspace::Limits;

use self::input::Input;
use self::manifest::Role;
pub(super) use self::rdb::{Form, read_rdb};
use self::rdb::{Mark, aof_mark};
use self::replay::{Replay, Replayed};
use super::dataset::Sink;
use super::{Failed, Result};

/// How files are read.
pub(super) struct FileOptions {
    /// Where an AOF is replayed, if the user has chosen.
    pub(super) spool_dir: Option<PathBuf>,
    /// A file may be the base of an append-only file, which lacks the later writes.
    pub(super) allow_aof_base: bool,
    /// The last file of an AOF may end inside a write.
    pub(super) allow_torn_tail: bool,
    /// Prints a line.
    pub(super) say: fn(&str),
}

pub(super) struct FileSource {
    /// The manifest, or the only file.
    path: PathBuf,
    /// All are opened at once, because a running Redis deletes them after a rewrite.
    parts: Vec<(PathBuf, File)>,
    /// The other sources in the directory that the user has named, which are not read.
    ignored: Vec<PathBuf>,
    /// An AOF is replayed only once.
    replayed: Option<Replayed>,
    /// Known after reading; see [`rdb::Facts`].
    pub(super) is_sharded: bool,
}

impl fmt::Display for FileSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}

impl FileSource {
    pub(super) fn open(named: &Path) -> Result<Self> {
        let path = match named.is_dir() {
            true => manifest::locate(named)?,
            false => named.to_owned(),
        };
        let (files, hint) = match manifest::is_manifest(&path) {
            true => (
                Vec::from_iter(manifest::read(&path)?.into_iter().map(|(file, _)| file)),
                "the manifest lists this file, so the append-only file is incomplete without it",
            ),
            false => (
                vec![path.clone()],
                "the source is an RDB file, an append-only file or its directory, or a redis:// URL",
            ),
        };
        let open = |path: PathBuf| match File::open(&path) {
            Ok(file) => Ok((path, file)),
            Err(error) => Err(Failed::broken(path.display(), error).hint(hint)),
        };
        Ok(FileSource {
            parts: files.into_iter().map(open).collect::<Result<_>>()?,
            ignored: manifest::others(named, &path),
            path,
            replayed: None,
            is_sharded: false,
        })
    }

    /// `label` describes the work on the progress bar.
    pub(super) fn read(
        &mut self,
        options: &FileOptions,
        label: &str,
        limits: Limits,
        sink: &mut dyn Sink,
    ) -> Result<()> {
        let name = &self.to_string();
        for other in &self.ignored {
            sink.note(format!(
                "{name} is imported, not {}; name that file if it belongs to another shard, or if Redis ran \
                 with appendonly no",
                other.display()
            ));
        }
        if self.replayed.is_none() {
            self.replayed = match self.parts[0].0 == self.path {
                true => self.read_single(options, label, limits, sink)?,
                false => Some(self.replay_parts(options, sink.now_ms())?),
            };
        }
        if let Some(replayed) = &self.replayed {
            replayed
                .notes
                .iter()
                .for_each(|note| sink.note(note.clone()));
            if let Some(omission) = &replayed.omission {
                sink.omit(omission.clone());
            }
            (replayed.misfits.iter()).try_for_each(|misfit| sink.misfit(misfit.clone()))?;
            let file = &mut start(name, &replayed.file, label)?.reader;
            read_rdb((name, file), Form::Replayed, limits, sink)?;
        }
        Ok(())
    }

    fn replay_parts(&mut self, options: &FileOptions, now_ms: u64) -> Result<Replayed> {
        let mut replay = Replay::new(options, now_ms)?;
        for (n, (path, file)) in self.parts.iter().enumerate() {
            let name = &path.display().to_string();
            replay.file(
                name,
                start(name, file, "replaying")?,
                n + 1 == self.parts.len(),
            )?;
        }
        self.is_sharded = replay.is_sharded;
        replay.finish(&self.to_string())
    }

    /// Reads an RDB file into the sink, or replays an AOF.
    fn read_single(
        &mut self,
        options: &FileOptions,
        label: &str,
        limits: Limits,
        sink: &mut dyn Sink,
    ) -> Result<Option<Replayed>> {
        let (name, file) = (&self.to_string(), &self.parts[0].1);
        let part = manifest::role(&self.path);
        if let Some((role, dir)) = part {
            accept_part(options, name, role, dir, sink)?;
        }
        let mut input = start(name, file, label)?;
        let mark = aof_mark(&input.head).filter(|_| part.is_none());
        let may_have_tail = mark.is_some()
            || manifest::ends(&self.path, ".aof")
            || !manifest::ends(&self.path, ".rdb") && ends_line(file);
        if !(input.is_commands() || input.is_rdb() && may_have_tail) {
            let file = (&name[..], &mut input.reader as _);
            self.is_sharded = read_rdb(file, Form::Whole, limits, sink)?.is_sharded;
            return Ok(None);
        }
        let (has_preamble, mut replay) = (input.is_rdb(), Replay::new(options, sink.now_ms())?);
        replay.file(name, input, true)?;
        if replay.commands == 0 && mark == Some(Mark::Base) {
            accept_part(options, name, Role::Base, None, sink)?;
        }
        if replay.commands == 0 && !has_preamble {
            return Err(
                Failed::refused("not an RDB file, and not an AOF with a complete command").at(name),
            );
        }
        self.is_sharded = replay.is_sharded;
        replay.finish(name).map(Some)
    }
}

/// Reads a file from its start, with a progress bar.
fn start<'a>(name: &str, mut file: &'a File, label: &str) -> Result<Input<'a>> {
    let metadata = file.metadata().ok().filter(|metadata| metadata.is_file());
    if metadata.is_some() {
        file.rewind().map_err(|error| Failed::broken(name, error))?;
    }
    let bar = progress::bytes(label, metadata.map(|metadata| metadata.len()));
    Input::open(name, bar.wrap_read(file))
}

/// Whether a file ends as a command does.
fn ends_line(file: &File) -> bool {
    let (len, mut end) = (file.metadata().map_or(0, |metadata| metadata.len()), [0; 2]);
    len > 2 && file.read_exact_at(&mut end, len - 2).is_ok() && end == *b"\r\n"
}

/// Refuses one file of an AOF of several, unless it is the base and the user wants only that.
fn accept_part(
    options: &FileOptions,
    name: &str,
    role: Role,
    dir: Option<&Path>,
    sink: &mut dyn Sink,
) -> Result<()> {
    const BASE: &str = "the file is the base of an append-only file (AOF), and lacks every write since the last rewrite";
    let whole = match dir {
        Some(dir) => format!("import the whole directory: `kvd import {}`", dir.display()),
        None => "import the whole directory with its manifest, usually appendonlydir".into(),
    };
    match role {
        Role::Base if options.allow_aof_base => {
            sink.note(BASE.into());
            Ok(())
        }
        Role::Base => Err(Failed::refused(BASE)
            .hint(&whole)
            .hint("--allow-aof-base imports only the base")),
        Role::Incremental => Err(Failed::refused(
            "the file is an incremental part of an append-only file (AOF), and lacks the earlier writes",
        )
        .hint(&whole)),
    }
    .map_err(|error| error.at(name))
}
