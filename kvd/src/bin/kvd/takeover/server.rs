//! Which server has left its files in a data directory.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use kvd::config::RedisLayout;
use kvd_core::rdb::server::{Origin, Server};

/// The last server with an append-only file of one piece, and the first with a folder.
const WITH_SINGLE_AOF: Server = Server::redis(6, 2);
const WITH_AOF_FOLDER: Server = Server::redis(7, 0);

/// The server that wrote last to one of these paths, which end in Redis's names and need not exist.
pub(super) fn last_writer(layout: &RedisLayout, paths: &[PathBuf]) -> Option<Server> {
    let mut origins = Vec::new();
    let mut has_folder = false;
    let mut has_bare_commands = false;
    // Without `appendonly`, a folder is a leftover, perhaps of a newer server.
    let is_used = |path: &&PathBuf| layout.append_only != Some(false) || !path.is_dir();
    for path in paths.iter().filter(is_used) {
        if let Ok(parts) = fs::read_dir(path) {
            for part in parts.flatten() {
                has_folder = true;
                origins.extend(origin(&part.path()));
            }
        } else if let Some(origin) = origin(path) {
            origins.push(origin);
        } else {
            has_bare_commands |= path.ends_with(&layout.aof) && path.is_file();
        }
    }
    // A file of kvd only repeats what an earlier import has found.
    origins.sort_by_key(|origin| (!origin.is_export, origin.written_at));
    let named = origins.iter().rev().find_map(|origin| origin.server);
    if has_folder {
        // The base may be from before an upgrade, or consist of commands.
        let named = named.filter(|server| server.has_functions());
        return named.or(Some(WITH_AOF_FOLDER));
    }
    named.or(has_bare_commands.then_some(WITH_SINGLE_AOF))
}

/// `None` unless this is a file that begins in the RDB format.
pub(super) fn origin(path: &Path) -> Option<Origin> {
    // Opening a pipe might never end.
    if !path.is_file() {
        return None;
    }
    Origin::read(BufReader::new(File::open(path).ok()?))
}
