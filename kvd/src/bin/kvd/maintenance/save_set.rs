//! `kvd snapshot save --all-shards`: downloads a [`BackupSet`].
//!
//! Moves are paused until every shard has written its backup. A failover can end a pause early, so
//! the backups' own slots decide whether they form a set.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use indicatif::ProgressBar;
use kvd::data_dir::sync_dir;
use kvd::{exit, progress};
use tempfile::TempDir;

use super::remote::Remote;
use super::save::{BACKUP_TIME, open_backup, read_backup};
use super::set::{BackupSet, EXTENSION, ONLY_SHARD, Part};
use crate::client::retry::retry;
use crate::client::shards::{Layout, Shard};
use crate::client::{ConnectFlags, Endpoint, disconnected};
use crate::output::say;
use crate::shard::reservation::Reservation;
use crate::{Failed, Result};

/// How long attempts are repeated, as during a failover. There are at least three.
const PATIENCE: Duration = Duration::from_secs(10);

pub(super) fn save(directory: &Path, flags: &ConnectFlags) -> Result {
    let in_directory = |error| Failed::io(directory, &error);
    if directory == Path::new("-") {
        let text = "a backup set is a directory, and cannot go to standard output";
        return Err(Failed::new(exit::USAGE, text));
    }
    // An empty directory is replaced.
    match fs::read_dir(directory).map(|mut entries| entries.next()) {
        Ok(None) => {}
        Ok(Some(_)) => return Err(in_directory(ErrorKind::DirectoryNotEmpty.into())),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(in_directory(error)),
    }
    let directory = &std::path::absolute(directory).map_err(in_directory)?;
    let parent = directory.parent().unwrap_or(directory);
    // A wrong address or password is not worth a second attempt.
    let node = Remote::connect(flags, BACKUP_TIME)?.endpoint;
    let saved = retry(PATIENCE, || {
        let mut builder = tempfile::Builder::new();
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let builder = builder.prefix("kvd-").suffix(".part").permissions(private);
        let partial = builder.tempdir_in(parent).map_err(in_directory)?;
        download_all(&node, partial.path()).map(|set| (set, partial))
    });
    let (set, partial) = saved.map_err(|failed| failed.hint("no set was written"))?;
    publish(partial, directory, parent).map_err(in_directory)?;
    say!("saved {}, with each slot once", directory.display());
    set.print();
    Ok(())
}

fn publish(mut partial: TempDir, directory: &Path, parent: &Path) -> std::io::Result<()> {
    sync_dir(partial.path())?;
    fs::rename(partial.path(), directory)?;
    partial.disable_cleanup(true);
    sync_dir(parent)
}

fn download_all(node: &Endpoint, folder: &Path) -> Result<BackupSet> {
    let shards = match Layout::of(node).map_err(|error| disconnected(error).at(node))? {
        Layout::Sharded(shards) => match shards.fenced {
            Some(reason) => return Err(Failed::refused(reason).at(node)),
            None => shards.all,
        },
        Layout::Whole => Vec::new(),
        Layout::Unknown => return Err(Failed::refused("the user needs +shard|status").at(node)),
    };
    let mut sources = shards.iter().map(source).collect::<Result<Vec<_>>>()?;
    if sources.is_empty() {
        sources.push((ONLY_SHARD, node));
    }
    let (pause, refusal) = Reservation::pause(&shards);
    let (pause, bar) = (
        Arc::new(Mutex::new(pause)),
        &progress::bytes("downloading", None),
    );
    let files = std::thread::scope(|scope| {
        let threads = Vec::from_iter(sources.into_iter().map(|(name, member)| {
            let (file, pause) = (folder.join(format!("{name}.{EXTENSION}")), pause.clone());
            scope.spawn(move || download(member, file, pause, bar).map_err(|it| it.at(name)))
        }));
        drop(pause);
        let joined = threads.into_iter().map(|thread| thread.join());
        Vec::from_iter(joined.map(|it| it.expect("it does not panic")))
    });
    let parts = files.into_iter().map(|file| Part::read(file?));
    BackupSet::of(parts.collect::<Result<_>>()?).map_err(|reason| {
        let failed = Failed::new(
            exit::LOCKED,
            format!("slots have moved during the backup: {reason}"),
        );
        match refusal {
            Some(refusal) => failed.hint(format!("the moves could not be paused: {refusal}")),
            None => failed,
        }
        .transient()
    })
}

/// A shard's name, and the member that is to write its backup.
fn source(shard: &Shard) -> Result<(&str, &Endpoint)> {
    let name = shard.name();
    if name.contains('/') {
        return Err(Failed::refused(format!(
            "{name} is not the name of a shard"
        )));
    }
    if let Some(reason) = &shard.status.fenced {
        return Err(Failed::refused(reason).at(name));
    }
    Ok((name, shard.member().map_err(disconnected)?))
}

/// The moves go on once every shard has dropped its share of `pause`.
fn download(
    member: &Endpoint,
    path: PathBuf,
    pause: Arc<Mutex<Reservation>>,
    bar: &ProgressBar,
) -> Result<PathBuf> {
    let in_file = |error| Failed::io(&path, &error);
    let file = File::create_new(&path).map_err(in_file)?;
    let mut node = Remote::open(member.clone(), BACKUP_TIME)?;
    open_backup(&mut node)?;
    drop(pause);
    read_backup(node, &file, &path, bar)?;
    file.sync_all().map_err(in_file)?;
    Ok(path)
}
