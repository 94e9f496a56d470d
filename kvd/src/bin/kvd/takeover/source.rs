//! Which of its files Redis would load.

use std::path::{Path, PathBuf};

use kvd::config::Values;
use kvd::redis_dir::RedisFile;

use super::server::origin;

/// `None` if Redis would start empty beside these files.
pub(super) fn loaded_by_redis<'f>(
    values: &Values,
    files: &'f [RedisFile],
) -> Option<&'f RedisFile> {
    let layout = &values.redis_layout;
    let named = |name: &Path| files.iter().find(|file| file.name == name);
    let dump = named(&layout.dump);
    // Until its folder has a manifest, Redis 7 loads the single file of an earlier version.
    let aof = if manifest(values).exists() {
        named(&layout.aof_dir)
    } else {
        named(&layout.aof).or(named(&layout.aof_dir))
    };
    match layout.append_only {
        Some(false) => dump,
        // A save of kvd writes no append-only file, so its dump stands for one.
        Some(true) => aof.or(dump.filter(|it| is_export(&values.directory.join(&it.name)))),
        None => aof.or(dump),
    }
}

/// What the importer has to open; `None` for an append-only file that has had no write.
pub(super) fn path_to_read(values: &Values, file: &RedisFile) -> Option<PathBuf> {
    let layout = &values.redis_layout;
    if file.name == layout.aof_dir {
        return Some(manifest(values));
    }
    let path = values.directory.join(&file.name);
    let is_empty = path.metadata().is_ok_and(|metadata| metadata.len() == 0);
    (file.name == layout.dump || !is_empty).then_some(path)
}

fn manifest(values: &Values) -> PathBuf {
    let layout = &values.redis_layout;
    let folder = values.directory.join(&layout.aof_dir);
    folder.join(layout.aof.with_added_extension("manifest"))
}

/// Whether kvd wrote this RDB file.
fn is_export(path: &Path) -> bool {
    origin(path).is_some_and(|origin| origin.is_export)
}
