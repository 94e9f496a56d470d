//! The maintenance subcommands: `acl`, `member`, `snapshot`, `archive`, `recover`, `backend`, `log`
//! and `data`.

mod acl;
mod archive;
mod archive_moment;
mod archive_shards;
mod backend;
mod destination;
mod load;
mod load_indexes;
mod log;
mod member;
mod remote;
mod save;
mod save_set;
mod scratch;
mod set;

use std::path::{Path, PathBuf};

use kvd::config::{Config, EngineFlags, RecoverFlags, default_name};
use kvd::data_dir::{Birth, DataDir, DataDirError, KeepOwner, is_half_restored, set_aside};
use kvd::env::Random;
use kvd::exit;
use kvd::node::OpenEngine;
use kvd::offline::{self, Error, Reborn};
use kvd::raft::snapshot;
use kvd_core::keyspace::Limits;
use kvd_core::shards::Label;

pub(crate) use self::acl::{AclCommand, acl};
pub(crate) use self::archive::{ArchiveCommand, archive};
pub(crate) use self::backend::backend;
pub(crate) use self::load::LoadFlags;
pub(crate) use self::log::log;
pub(crate) use self::member::{MemberFlags, member};
pub(crate) use self::save::SaveFlags;
use self::set::BackupSet;
use crate::cli::{DataCommand, SnapshotCommand};
use crate::output::say;
use crate::run::data_dir_failed;
use crate::{Failed, plugin};

/// Follows the name of the shard that a backup is of.
const ONE_OF_SEVERAL: &str = "this is one shard of several, and there is no snapshot across shards; \
                              `kvd snapshot save --all-shards` backs up every shard";

fn failed(error: Error) -> Failed {
    match error {
        Error::DataDir(error) => data_dir_failed(error),
        Error::Io(error) if error.kind() != std::io::ErrorKind::InvalidData => {
            Failed::new(exit::IO, error)
        }
        Error::Engine(ref engine) => Failed::new(exit::of_engine(engine), error),
        Error::Log(ref log) => Failed::new(exit::of_log(log), error),
        error => Failed::new(exit::CONFIG, error),
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        failed(error)
    }
}

/// The engine for a data directory, and the limits that it must support.
struct Engine {
    name: String,
    /// The name or path given on the command line.
    spec: String,
    open: OpenEngine,
    limits: Limits,
}

fn engine(flags: &EngineFlags, written_by: Option<&str>) -> Result<Engine, Failed> {
    let Config {
        backend,
        backend_options,
        limits,
        ..
    } = flags
        .settings(written_by)
        .map_err(|error| Failed::new(exit::USAGE, error))?;
    let limits = limits.keyspace();
    let plugin = match written_by {
        // The node that wrote the data has already checked the engine's limits.
        Some(_) => plugin::load(&backend)?,
        None => plugin::load_for(&backend, &limits)?,
    };
    let name = plugin.describe().name;
    Ok(Engine {
        name,
        spec: backend,
        open: plugin::opener(plugin, backend_options, std::sync::Arc::default()),
        limits,
    })
}

/// The engine that wrote a stopped node's directory; `flag` is the one that names it.
fn engine_of(flags: &EngineFlags, flag: &str, directory: &Path) -> Result<Engine, Failed> {
    let dir = DataDir::open_stopped(directory).map_err(data_dir_failed)?;
    if flags.backend.is_none() {
        plugin::find_recorded(&dir.identity().backend, flag)?;
    }
    let engine = engine(flags, Some(&dir.identity().backend))?;
    if engine.name != dir.identity().backend {
        return Err(data_dir_failed(DataDirError::Backend {
            path: directory.to_owned(),
            found: dir.identity().backend.clone(),
            wanted: engine.name,
        }));
    }
    Ok(engine)
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreFlags {
    /// Data directory to create; it may hold backups, but nothing else
    directory: PathBuf,
    /// Move a stopped node that is in the directory to the folder replaced-1 there
    #[arg(long)]
    replace: bool,
    /// Name of the node [default: its --name at the first start, or else the last component of
    /// the data directory]
    #[arg(long, env = "KVD_NAME")]
    name: Option<String>,
    #[command(flatten)]
    engine: EngineFlags,
}

impl RestoreFlags {
    /// `check` validates the source before anything changes. `fill` restores it as a new cluster.
    fn run<T>(
        &self,
        check: impl FnOnce() -> Result<T, Failed>,
        fill: impl FnOnce(T, &Birth, &OpenEngine) -> Result<(Reborn, Option<Label>), Failed>,
    ) -> Result<(), Failed> {
        let (directory, engine) = (&self.directory, engine(&self.engine, None)?);
        let _owner = KeepOwner::of(directory);
        let source = make_room(directory, self.replace, check)?;
        let birth = Birth {
            name: self.name.clone().unwrap_or_else(|| default_name(directory)),
            backend: engine.name,
            found: true,
        };
        let restored = fill(source, &birth, &engine.open)?;
        report_new_cluster(&restored, directory, &engine.spec);
        Ok(())
    }
}

/// `kvd snapshot`.
pub(crate) fn snapshot(command: SnapshotCommand) -> Result<(), Failed> {
    match command {
        SnapshotCommand::Save(flags) => save::save(&flags),
        SnapshotCommand::Restore {
            file,
            shard,
            restore,
        } => {
            let file = match (file.is_dir(), shard) {
                (true, shard) => BackupSet::read(&file)?.into_file_of(shard.as_deref())?,
                (false, None) => file,
                (false, Some(_)) => {
                    let text = format!(
                        "--shard is for a backup set, and {} is not a directory",
                        file.display()
                    );
                    return Err(Failed::new(exit::USAGE, text));
                }
            };
            let directory = &restore.directory;
            let check = || match restore.replace {
                true if is_within(&file, &directory.join("groups")) => Err(Failed::new(
                    exit::USAGE,
                    format!(
                        "{} is among the files that --replace moves aside",
                        file.display()
                    ),
                )
                .with_hint(Some("restore a copy of it"))),
                true => snapshot::verify(&file)
                    .map(drop)
                    .map_err(|error| failed(error.into())),
                // The restore itself verifies before it writes.
                false => Ok(()),
            };
            restore.run(check, |(), birth, open| {
                let (random, bars) = (Random::from_os(), kvd::progress::bytes);
                offline::restore_with_progress(&file, directory, birth, open, &random, bars)
                    .map_err(failed)
            })
        }
        SnapshotCommand::Load { file, load } if file.is_dir() => load.run(|loader| {
            let set = BackupSet::read(&file)?;
            set.print();
            set.parts.iter().try_for_each(|part| {
                let mut source = loader.scratch(0)?;
                source.load_backup(&part.file)?;
                loader.copy(&source, &part.label.slots)
            })
        }),
        SnapshotCommand::Load { file, load } => load.run(|loader| {
            let mut source = loader.scratch(0)?;
            source.load_backup(&file)?;
            say!("{} ends at {}", file.display(), source.point());
            loader.copy_all(&source)
        }),
        SnapshotCommand::Verify { file } if file.is_dir() => {
            let set = BackupSet::read(&file)?;
            say!("{} is valid, and has each slot once", file.display());
            set.print();
            Ok(())
        }
        SnapshotCommand::Verify { file } => {
            let (mark, time_ms, keys, label) =
                snapshot::describe(&file).map_err(|error| failed(error.into()))?;
            say!(
                "{} is valid and ends at entry {}",
                file.display(),
                mark.index
            );
            say!("time        {}", kvd::date::iso(time_ms));
            say!("keys        {keys}");
            if let Some(label) = &label {
                say!("shard       {label}");
                say!("{ONE_OF_SEVERAL}");
            }
            Ok(())
        }
    }
}

fn is_within(file: &Path, folder: &Path) -> bool {
    let paths = (file.canonicalize(), folder.canonicalize());
    matches!(paths, (Ok(file), Ok(folder)) if file.starts_with(&folder))
}

/// Prepares a directory that may hold a node for a restore. That node is moved only once `check`
/// has found the source of the restore valid.
fn make_room<T>(
    directory: &Path,
    replace: bool,
    check: impl FnOnce() -> Result<T, Failed>,
) -> Result<T, Failed> {
    if !replace && DataDir::holds_data(directory) && !is_half_restored(directory) {
        let text = format!(
            "data directory {}: directory not empty: it holds a node",
            directory.display()
        );
        return Err(Failed::new(exit::IO, text).with_hint(Some(
            "do not delete it, since your backups may be inside. Stop the node and add --replace, \
             which moves its files aside, or restore into another directory",
        )));
    }
    let checked = check()?;
    if replace && let Some(folder) = set_aside(directory).map_err(data_dir_failed)? {
        say!(
            "the old node is now in {}; keep it, since it may have writes that the restore lacks",
            folder.display()
        );
    }
    Ok(checked)
}

/// `kvd recover`.
pub(crate) fn recover(flags: &RecoverFlags) -> Result<(), Failed> {
    let _owner = KeepOwner::of(&flags.directory);
    let engine = engine_of(&flags.engine, "--backend", &flags.directory)?;
    let random = Random::from_os();
    let reborn =
        offline::force_with_label(&flags.directory, &engine.open, &random).map_err(failed)?;
    report_new_cluster(&reborn, &flags.directory, &engine.spec);
    Ok(())
}

fn report_new_cluster((reborn, label): &(Reborn, Option<Label>), directory: &Path, backend: &str) {
    say!(
        "{} is the only member of the new cluster {:032x}, with data up to entry {}",
        reborn.name,
        reborn.cluster,
        reborn.last
    );
    if reborn.applied > 0 {
        say!("{} entries were replayed from its log", reborn.applied);
    }
    say!(
        "start it: kvd --backend {backend} {}; then JOIN empty nodes to it",
        directory.display()
    );
    if let Some(label) = label {
        say!("it is a copy of {label}, one shard of several, and serves no keys yet");
        say!(
            "next: stop all members of the old {}, and run `kvd shard replace ADDRESS`. ADDRESS is this \
             node's client address, and --addr is any running shard",
            label.name
        );
    }
}

/// `kvd data`.
pub(crate) fn data(command: DataCommand) -> Result<(), Failed> {
    let (DataCommand::Compact { directory, engine } | DataCommand::Verify { directory, engine }) =
        &command;
    let _owner = KeepOwner::of(directory);
    let engine = engine_of(engine, "--backend", directory)?;
    if matches!(command, DataCommand::Compact { .. }) {
        let done = offline::compact_data(directory, &engine.open).map_err(failed)?;
        say!(
            "compacted from {} to {} bytes",
            done.bytes_before,
            done.bytes_after
        );
        return Ok(());
    }
    let report = offline::verify_data(directory, &engine.open).map_err(failed)?;
    log::summary(&report.log);
    say!("engine      {}", report.backend);
    say!("applied     up to entry {}", report.applied);
    say!("keys        {}", report.keys);
    say!("digest      {}", report.digest);
    say!("snapshots   {}", report.snapshots.len());
    log::ended(&report.log.end)
}
