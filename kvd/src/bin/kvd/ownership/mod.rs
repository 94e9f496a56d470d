//! Decides which files of the working directory go to the user that the entry point names.
//!
//! A volume may be shared with other services. So only kvd's files, Redis's, and those that the
//! configuration names change their owner. Everything here does nothing once root is given up.

mod volume;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use kvd::config::{self, ArchiveLocation, RedisLayout, Values};
use kvd::data_dir::is_reserved;
use kvd::redis_dir::Record;
use rustix::fs::Access;

use self::volume::Volume;
use crate::{logging, privileges, stray_words};

/// The default `backup-dir`, in the data directory.
const BACKUPS: &str = "backups";

/// How the names of kvd's files begin, unless they are fixed.
const OWN_PREFIXES: [&str; 4] = ["kvd-", ".kvd-", "redis-files-", "replaced-"];

/// The hex digits of the cluster id with which a folder of the archive begins.
const CLUSTER_ID_DIGITS: usize = 32;

/// Lets the user read the configuration of this command line, each file just before it is opened.
pub(crate) fn prepare(args: &[OsString]) {
    let Some(volume) = Volume::open() else { return };
    volume.enter();
    // A word counts as a configuration file if it is seen to be a file.
    for word in args.iter().skip(1).map(Path::new) {
        if !word.exists() && privileges::as_root(|| word.is_file()) {
            volume.give_file(word);
        }
    }
    config::before_reading(|path| {
        if let Some(volume) = Volume::open() {
            volume.give_file(path);
        }
    });
}

/// Hands over what a node with these settings uses.
pub(crate) fn hand_over_to_node(values: &Values) {
    let Some(volume) = Volume::open() else { return };
    give_data_directory(&volume, &values.directory, &values.redis_layout);
    let backups = values.directory.join(BACKUPS);
    if let Some(folder) = &values.backup_dir {
        volume.give_folder(folder, has_own_prefix);
    } else if is_foreign(&backups) && rustix::fs::access(&backups, Access::WRITE_OK).is_err() {
        logging::print(format!(
            "kvd: warning: {} has other files and keeps its owner, so SAVE needs another backup-dir\n",
            backups.display()
        ));
    }
    if let Some(Ok(ArchiveLocation::Directory(folder))) = values.archive.as_deref().map(str::parse)
    {
        volume.give_folder(&folder, |name| has_own_prefix(name) || is_timeline(name));
    }
    let created = [&values.logfile, &values.pidfile, &values.unixsocket];
    for file in created.into_iter().flatten() {
        volume.allow_creation(file);
    }
    for file in values.paths() {
        volume.give_file(&file);
    }
    if values.backend.contains(['/', '.']) {
        give_plugins(&volume, Path::new(&values.backend));
    }
    for (_, value) in &values.backend_options {
        if value.contains('/') {
            volume.give_folder(Path::new(value), |_| true);
        }
    }
    give_paths_of_variables(&volume);
}

/// Hands over the node of the working directory, and what a subcommand's arguments name.
pub(crate) fn hand_over_to_tool(mut matches: &ArgMatches) {
    let Some(volume) = Volume::open() else { return };
    let layout = RedisLayout::default();
    give_data_directory(&volume, Path::new("."), &layout);
    give_paths_of_variables(&volume);
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
        for path in paths_in(matches) {
            if stray_words::holds_node(path) || volume.is_top(path) {
                give_data_directory(&volume, path, &layout);
            } else {
                volume.allow_creation(path);
                volume.give_folder(path, |_| true);
            }
        }
    }
}

/// The values that are paths by their type, or look like one.
fn paths_in(matches: &ArgMatches) -> impl Iterator<Item = &Path> {
    matches.ids().flat_map(|id| {
        let is_path = matches.try_get_many::<PathBuf>(id.as_str()).is_ok();
        let values = matches.try_get_raw(id.as_str()).ok().flatten();
        let values = values.into_iter().flatten();
        let paths = values.filter(move |value| is_path || value.to_string_lossy().contains('/'));
        paths.map(Path::new)
    })
}

fn give_data_directory(volume: &Volume, directory: &Path, layout: &RedisLayout) {
    volume.give_folder(directory, |name| {
        name != BACKUPS && (is_of_node(name) || is_of_redis(name, layout))
    });
    let backups = directory.join(BACKUPS);
    if !is_foreign(&backups) {
        volume.give_folder(&backups, has_own_prefix);
    }
}

/// Whether a folder has files, and none of kvd's.
fn is_foreign(folder: &Path) -> bool {
    let list = || fs::read_dir(folder);
    let entries = list().or_else(|_| privileges::as_root(list));
    let entries = entries.into_iter().flatten().flatten();
    let names: Vec<OsString> = entries.map(|entry| entry.file_name()).collect();
    !names.is_empty() && !names.iter().any(|name| has_own_prefix(name))
}

fn give_plugins(volume: &Volume, path: &Path) {
    volume.give_folder(path, |name| name.as_encoded_bytes().ends_with(b".so"));
}

fn give_paths_of_variables(volume: &Volume) {
    for (name, value) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let name = name.to_string_lossy();
        let is_read = ["KVD_", "AWS_", "SSL_"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        if name == "KVD_PLUGIN_PATH" {
            std::env::split_paths(&value).for_each(|folder| give_plugins(volume, &folder));
        } else if name == "SSL_CERT_DIR" {
            volume.give_folder(Path::new(&value), |_| true);
        } else if name == "KVD_CONFIG" || is_read && name.ends_with("_FILE") {
            volume.give_file(Path::new(&value));
        }
    }
}

fn is_of_node(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    let finished = text.strip_suffix(".tmp").unwrap_or(&text);
    // Another service may be named after kvd.
    let is_namesake = text.starts_with("kvd-")
        && !(text.starts_with("kvd-scratch-")
            || text.ends_with(".snap")
            || text.ends_with(".part"));
    is_reserved(Path::new(finished))
        || finished == Record::FILE
        || has_own_prefix(name) && !is_namesake
}

/// Also true of the names that extend one of Redis's, as `dump.rdb.old` and `dump-1.rdb` do.
fn is_of_redis(name: &OsStr, layout: &RedisLayout) -> bool {
    let text = name.to_string_lossy();
    let extends = |base: &OsStr| {
        let rest = text.strip_prefix(&*base.to_string_lossy());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '-']))
    };
    let is_named_after = |file: &Path| {
        let Some(stem) = file.file_stem() else {
            return false;
        };
        extends(file.as_os_str())
            || extends(stem) && Path::new(name).extension() == file.extension()
    };
    layout.names().into_iter().any(is_named_after)
}

fn has_own_prefix(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn is_timeline(name: &OsStr) -> bool {
    let id = name.as_encoded_bytes().get(..CLUSTER_ID_DIGITS);
    id.is_some_and(|id| id.iter().all(u8::is_ascii_hexdigit))
}
