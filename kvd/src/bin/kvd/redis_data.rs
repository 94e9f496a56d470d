//! Keeps a new node from starting empty where a Redis has left its data.

use std::path::{Path, PathBuf};

use kvd::config::{NodeConfig, Values, reachable};
use kvd::data_dir::DataDir;
use kvd::exit;

use crate::Failed;
use crate::output::shell_word;

/// Refuses a new node beside a Redis's files. An existing node has data of its own, and only warns.
pub(crate) fn check(config: &NodeConfig) -> Result<(), Failed> {
    let (directory, redis) = (&config.values.directory, &config.values.redis_layout);
    let mut files = Vec::new();
    // Otherwise `takeover` accounts for the files in the data directory.
    if !config.values.redis_files {
        files.extend(redis.names().map(|name| directory.join(name)));
        files.extend(with_redis_extension(directory));
    }
    if redis.in_working_directory {
        files.extend(redis.names().map(|name| Path::new(".").join(name)));
    }
    let Some(file) = files.into_iter().find(|path| has_content(path)) else {
        return Ok(());
    };
    if DataDir::exists(directory) {
        tracing::warn!(file = %file.display(), "kvd does not load this file; `kvd import` does");
        return Ok(());
    }
    let message = format!(
        "{} holds Redis data, and kvd would start empty beside it; load it with `kvd import`",
        file.display()
    );
    let hint = format!(
        "stop Redis, and start kvd with `--dir {}` from now on. Then run `{}`, adding --user and --password \
         if kvd asks for them",
        shell_word(file.with_file_name("kvd-data")),
        import_command(config, &file)
    );
    Err(Failed::new(exit::CONFIG, message).with_hint(Some(&hint)))
}

/// Whether this start may import Redis's files, which can take long.
pub(crate) fn may_import(values: &Values) -> bool {
    let directory = &values.directory;
    let exists = |name: &Path| !name.as_os_str().is_empty() && directory.join(name).exists();
    values.redis_files
        && values.bootstrap
        && (!DataDir::exists(directory) || values.use_data.is_some())
        && values.redis_layout.names().into_iter().any(exists)
}

/// The files of a Redis whose configuration gave them other names than this one does.
pub(crate) fn with_redis_extension(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let is_redis = |path: &PathBuf| {
        path.extension()
            .is_some_and(|end| end == "rdb" || end == "aof")
    };
    let mut files: Vec<_> = entries.map(|entry| entry.path()).filter(is_redis).collect();
    files.sort();
    files
}

fn has_content(path: &Path) -> bool {
    match path.metadata() {
        // A directory that cannot be listed may well have files.
        Ok(file) if file.is_dir() => path
            .read_dir()
            .map_or(true, |mut files| files.next().is_some()),
        Ok(file) => file.len() > 0,
        Err(_) => false,
    }
}

fn import_command(config: &NodeConfig, file: &Path) -> String {
    let local = |addr| shell_word(reachable(addr, "localhost:0"));
    let node = match (
        config.plain_addr(),
        config.unixsocket(),
        config.values.tls_addr.as_deref(),
    ) {
        (Some(addr), ..) => format!("--addr {}", local(addr)),
        (_, Some((path, _)), _) => format!("--unixsocket {}", shell_word(path)),
        (.., addr) => format!("--tls --addr {}", local(addr.unwrap_or_default())),
    };
    let file_flag = config
        .file()
        .map(|path| format!(" --config {}", shell_word(path)));
    format!(
        "kvd import {} {node}{}",
        shell_word(file),
        file_flag.unwrap_or_default()
    )
}
