//! `kvd snapshot save`: backs up a running or stopped node to a file or to standard output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use indicatif::ProgressBar;
use kvd::config::EngineFlags;
use kvd::data_dir::KeepOwner;
use kvd::{exit, offline, progress};
use kvd_core::keyspace::snapshot::Header;
use kvd_core::resp::Reply;
use kvd_core::shards::Label;

use super::remote::Remote;
use super::{ONE_OF_SEVERAL, engine_of, failed};
use crate::client::{ConnectFlags, accepted};
use crate::output::say;
use crate::partial_file::PartialFile;
use crate::{Failed, logging};

/// A node writes all its data to a file before it answers BACKUP OPEN.
pub(super) const BACKUP_TIME: Duration = Duration::from_secs(3600);

#[derive(Debug, clap::Args)]
pub(crate) struct SaveFlags {
    /// Backup file to create, or - for standard output; with --all-shards, a directory to create
    file: PathBuf,
    /// Back up every shard, into a set of files that has each slot exactly once
    #[arg(long, conflicts_with = "from")]
    all_shards: bool,
    /// Back up this stopped node's data directory instead of a running cluster
    #[arg(long, value_name = "DIRECTORY")]
    from: Option<PathBuf>,
    #[command(flatten)]
    engine: EngineFlags,
    #[command(flatten)]
    connect: ConnectFlags,
}

pub(super) fn save(flags: &SaveFlags) -> Result<(), Failed> {
    let path = &flags.file;
    if flags.all_shards {
        return super::save_set::save(path, &flags.connect);
    }
    if path == Path::new("-") {
        return save_to_stdout(flags);
    }
    let in_file = |error| Failed::io(path, &error);
    if path.exists() {
        return Err(in_file(io::ErrorKind::AlreadyExists.into()));
    }
    let file = PartialFile::create(path).map_err(in_file)?;
    let summary = write(flags, file.as_file(), path)?;
    file.publish().map_err(in_file)?;
    say!("saved {} {summary}", path.display());
    Ok(())
}

fn save_to_stdout(flags: &SaveFlags) -> Result<(), Failed> {
    if io::stdout().is_terminal() {
        let failed = Failed::new(exit::USAGE, "refusing to write a backup to a terminal");
        return Err(failed.with_hint(Some("redirect standard output, or name a file")));
    }
    let name = Path::new("standard output");
    // `Stdout` would search the binary data for line ends.
    let out = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .map_err(|error| Failed::io(name, &error))?;
    let summary = write(flags, &File::from(out), name)?;
    logging::print(format!("saved {summary}\n"));
    Ok(())
}

/// Writes the backup and returns its description. `name` stands for `out` in errors.
fn write(flags: &SaveFlags, out: &File, name: &Path) -> Result<String, Failed> {
    let Some(directory) = &flags.from else {
        return download(&flags.connect, out, name);
    };
    let _owner = KeepOwner::of(directory);
    let engine = engine_of(&flags.engine, "--backend", directory)?;
    let mut out = progress::bytes("saving", None).wrap_write(out);
    let (saved, label) = offline::write_snapshot(directory, &mut out, &engine.open).map_err(
        |error| match error {
            offline::Error::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                write_failed(name, &error)
            }
            error => failed(error),
        },
    )?;
    let mut summary = format!("up to entry {}", saved.index);
    if saved.behind > 0 {
        summary += &format!(
            "\n{} later entries were left out, because this node does not know whether they are \
             committed; save from a running cluster to include the committed ones",
            saved.behind
        );
    }
    Ok(summary + &shard_note(label))
}

fn shard_note(label: Option<Label>) -> String {
    label.map_or(String::new(), |label| {
        format!("\nit holds {label}\n{ONE_OF_SEVERAL}")
    })
}

fn write_failed(name: &Path, error: &io::Error) -> Failed {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Failed::new(
            exit::UNREAD,
            "the pipe was closed before the backup was complete",
        ),
        _ => Failed::io(name, error),
    }
}

fn download(flags: &ConnectFlags, out: &File, name: &Path) -> Result<String, Failed> {
    let mut node = Remote::connect(flags, BACKUP_TIME)?;
    let spinner = progress::spinner("the node is writing the backup");
    let bytes = open_backup(&mut node)?;
    drop(spinner);
    let bar = progress::bytes("downloading", Some(bytes));
    let (header, label) = read_backup(node, out, name, &bar)?;
    let (index, note) = (header.mark.index, shard_note(label));
    Ok(format!("up to entry {index}, {bytes} bytes{note}"))
}

/// Copies the backup that is open on `node` to `out`, and verifies it.
pub(super) fn read_backup(
    node: Remote,
    out: &File,
    name: &Path,
    bar: &ProgressBar,
) -> Result<(Header, Option<Label>), Failed> {
    let mut download = Download {
        node,
        out,
        name,
        offset: 0,
        unread: Bytes::new(),
        failure: None,
    };
    Label::verify(&mut bar.wrap_read(&mut download)).map_err(|error| {
        let invalid = Failed::new(exit::CONFIG, format!("{}: {error}", download.node.endpoint));
        download.failure.unwrap_or(invalid)
    })
}

/// Makes the node write a backup, and returns its size.
pub(super) fn open_backup(node: &mut Remote) -> Result<u64, Failed> {
    let reply = node.call(&["BACKUP", "OPEN"])?;
    if let Reply::Array(parts) = &reply
        && let [Reply::Int(_), Reply::Int(bytes)] = parts[..]
    {
        return Ok(bytes as u64);
    }
    Err(Failed {
        is_transient: accepted(reply.clone()).is_err_and(|it| it.is_transient),
        ..node.refused(&reply)
    })
}

/// Reads an open backup and copies it to `out`, so that one pass both saves and verifies it.
struct Download<'a> {
    node: Remote,
    out: &'a File,
    name: &'a Path,
    offset: u64,
    unread: Bytes,
    /// The cause of a failed read.
    failure: Option<Failed>,
}

impl Download<'_> {
    fn fetch(&mut self) -> Result<(), Failed> {
        self.unread = match self
            .node
            .call(&["BACKUP", "READ", &self.offset.to_string()])?
        {
            Reply::Bulk(piece) => piece,
            other => return Err(self.node.refused(&other)),
        };
        self.offset += self.unread.len() as u64;
        self.out
            .write_all(&self.unread)
            .map_err(|error| write_failed(self.name, &error))
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty()
            && let Err(failure) = self.fetch()
        {
            self.failure = Some(failure);
            return Err(io::ErrorKind::Other.into());
        }
        (&mut self.unread).reader().read(buffer)
    }
}
