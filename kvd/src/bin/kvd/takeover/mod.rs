//! Decides, before a node with `redis-files` opens its directory, between its data and Redis's.
//!
//! The first start imports Redis's files. Any later one continues only if the record accounts for all
//! of them; see `kvd::redis_dir`. Otherwise it refuses, until `use-data` chooses.

mod server;
mod source;

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use kvd::config::Values;
use kvd::data_dir::{Birth, DataDirError, Identity, Occupant, Staging};
use kvd::exit;
use kvd::node::OpenEngine;
use kvd::offline::NewNode;
use kvd::redis_dir::{Occasion, Record, RedisDir, RedisFile};

use crate::import::import_whole;
use crate::output::shell_word;
use crate::run::data_dir_failed;
use crate::{Failed, Result, redis_data};

/// The name of the node's own data in `use-data`.
const OWN_DATA: &str = "kvd";

/// A locked data directory, and what is known about Redis's files in it.
struct Takeover<'a> {
    values: &'a Values,
    birth: &'a Birth,
    open_engine: &'a OpenEngine,
    redis_dir: RedisDir,
    staging: Staging,
    record: Record,
    /// Redis's files, beginning with the one that it would load.
    files: Vec<RedisFile>,
    /// What a choice has to quote.
    code: String,
    /// Whether a new cluster of one may take the place of the node.
    may_import: bool,
}

/// Returns once the directory holds the data that the node is to start with.
pub(crate) fn run(values: &Values, birth: &Birth, open_engine: &OpenEngine) -> Result<()> {
    let directory = &values.directory;
    let redis_dir = RedisDir::new(values).map_err(|error| Failed::line(exit::USAGE, error))?;
    let staging = Staging::lock(directory, Record::FILE).map_err(lock_failed)?;
    let node = match staging.occupant().map_err(data_dir_failed)? {
        Occupant::Nothing => None,
        Occupant::Node(identity) => Some(identity),
        Occupant::Remains => return Ok(()),
    };
    redis_dir.remove_partial_file();
    let mut record = Record::read(directory).map_err(io_failed)?;
    let files = redis_dir.survey(&record).map_err(io_failed)?;
    if node.is_none() && !files.is_empty() {
        record.make_unique(directory).map_err(io_failed)?;
    }
    // Any node in cluster mode may be a shard, whose slots a new cluster would claim a second time.
    let is_alone = |node: &Identity| node.has_always_been_alone() && !values.cluster_enabled;
    let takeover = Takeover {
        code: record.code(node.as_ref().map_or(0, |node| node.node), &files),
        may_import: values.bootstrap && node.as_deref().is_none_or(is_alone),
        values,
        birth,
        open_engine,
        redis_dir,
        staging,
        record,
        files,
    };
    match takeover.choice() {
        Some(name) => takeover.follow_choice(name),
        None if node.is_some() => takeover.later_start(),
        None => takeover.first_start(),
    }
}

/// A Redis without persistence runs in a directory that it may not write.
fn lock_failed(error: DataDirError) -> Failed {
    let is_forbidden = matches!(&error, DataDirError::Io { source, .. }
        if matches!(source.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem));
    let failed = data_dir_failed(error);
    if !is_forbidden {
        return failed;
    }
    failed.hint(format!(
        "kvd stores every write, so user {} must be able to write to the directory",
        rustix::process::geteuid().as_raw()
    ))
}

fn io_failed(error: io::Error) -> Failed {
    Failed::line(exit::IO, error)
}

impl<'a> Takeover<'a> {
    /// The data that `use-data` names, if its code is the present one.
    fn choice(&self) -> Option<&'a str> {
        let given = self.values.use_data.as_deref()?;
        match given.rsplit_once(':') {
            Some((name, code)) if code == self.code => Some(name),
            _ => {
                tracing::warn!("use-data has no effect: its code is used up, or is for other data");
                None
            }
        }
    }

    fn follow_choice(mut self, name: &str) -> Result<()> {
        self.record.note_choice();
        if name == OWN_DATA {
            return self.ignore_files("use-data has chosen kvd's data");
        }
        let mut files = self.files.iter();
        match files.find(|file| file.name == Path::new(name)) {
            Some(file) if self.may_import => self.import(file),
            _ => Err(self.refusal(
                format!("use-data cannot choose {}", shell_word(name)),
                &self.files,
            )),
        }
    }

    fn first_start(self) -> Result<()> {
        let Some(first) = self.files.first() else {
            for file in redis_data::with_redis_extension(&self.values.directory) {
                tracing::warn!(
                    file = %file.display(),
                    "this file is not imported, because neither dbfilename nor appendfilename names it"
                );
            }
            return Ok(());
        };
        let path = self.values.directory.join(&first.name);
        if !self.values.bootstrap_peers.is_empty() {
            let message = format!(
                "{} holds Redis's data, and the first of initial-members would start empty beside it",
                path.display()
            );
            return Err(self.refusal(message, &self.files).hint(
                "if the cluster does not exist yet, start once with --force-bootstrap, which imports",
            ));
        }
        if !self.may_import {
            return self.ignore_files("a joining member imports nothing");
        }
        if let Some(file) = source::loaded_by_redis(self.values, &self.files) {
            return self.import(file);
        }
        let message = format!(
            "{} holds Redis's data, which Redis would not load with this value of appendonly",
            path.display()
        );
        Err(self.refusal(message, &self.files))
    }

    fn later_start(mut self) -> Result<()> {
        let mut changed = self.files.clone();
        changed.retain(|file| !self.record.knows(file));
        let is_repeated = |file: &mut RedisFile| self.record.has_passed_over(file);
        let repeated: Vec<RedisFile> = changed.extract_if(.., is_repeated).collect();
        if let Some(first) = changed.first() {
            let message = format!(
                "{} has changed, and not by kvd; someone has restored it, or has run Redis here",
                self.values.directory.join(&first.name).display()
            );
            return Err(self.refusal(message, &changed));
        }
        let has_forgotten = self.record.retain_passed_over(&self.files);
        if !self.find_missing_server() && !has_forgotten && self.record.files() == self.files {
            return Ok(());
        }
        // A restore that keeps the file's number and time looks like a change of its owner.
        for file in &self.files {
            let is_restore_point = file.occasion() != Some(Occasion::Stop);
            if self.may_import && is_restore_point && !self.record.is_untouched(file) {
                tracing::warn!(
                    "{} was copied or touched, and has the same contents, so kvd keeps its own data; \
                     to go back to that file, start with {}",
                    self.values.directory.join(&file.name).display(),
                    self.setting_for(&file.name)
                );
                self.record.note_passed_over(file);
            }
        }
        // Each stop would otherwise move another copy aside.
        self.files.retain(|file| !repeated.contains(file));
        let directory = &self.values.directory;
        self.record
            .replace(directory, self.files)
            .map_err(io_failed)
    }

    /// Release 0.7.0 did not record the server, but kept its files. Returns whether one is found now.
    fn find_missing_server(&mut self) -> bool {
        if self.record.server().is_some() {
            return false;
        }
        let mut paths = self.redis_dir.paths_aside();
        paths.extend(self.paths_of(|file| file.occasion().is_none()));
        let found = server::last_writer(&self.values.redis_layout, &paths);
        if let Some(server) = found {
            self.record.note_server(server);
        }
        found.is_some()
    }

    fn paths_of(&self, is_wanted: impl Fn(&RedisFile) -> bool) -> Vec<PathBuf> {
        let files = self.files.iter().filter(|file| is_wanted(file));
        files
            .map(|file| self.values.directory.join(&file.name))
            .collect()
    }

    fn ignore_files(mut self, reason: &str) -> Result<()> {
        self.find_missing_server();
        let directory = &self.values.directory;
        for file in &self.files {
            if !self.record.knows(file) {
                let path = directory.join(&file.name);
                tracing::warn!(file = %path.display(), "this file is not imported: {reason}");
                self.record.note_passed_over(file);
            }
        }
        self.record
            .replace(directory, self.files)
            .map_err(io_failed)
    }

    fn import(&self, file: &RedisFile) -> Result<()> {
        let path = self.values.directory.join(&file.name);
        tracing::info!(file = %path.display(), "importing Redis's data");
        for other in self.files.iter().filter(|other| *other != file) {
            tracing::warn!(file = %other.name.display(), "this file is not imported, because only one can be");
        }
        let summary = self.stage(file).map_err(|mut failed| {
            // If this fails, the next start removes the folder.
            let _ = self.staging.discard();
            if failed.code == exit::IO {
                failed = failed.hint("if the volume is full, make room and start again");
            }
            failed.hint(format!(
                "nothing has changed. To start without this data, set {}; `kvd import {} \
                 --skip-incompatible` can then load what fits",
                self.setting_for(Path::new(OWN_DATA)),
                shell_word(&path)
            ))
        })?;
        if let Some(folder) = self.staging.publish().map_err(data_dir_failed)? {
            tracing::warn!(folder = %folder.display(), "moved kvd's earlier data aside");
        }
        tracing::info!(file = %path.display(), "imported; {summary}");
        // The published record is a copy, which would not notice a file that is put back.
        let directory = &self.values.directory;
        let mut record = Record::read(directory).map_err(io_failed)?;
        let files = self.files.clone();
        record.replace(directory, files).map_err(io_failed)
    }

    /// Builds the complete node, and describes its data.
    fn stage(&self, file: &RedisFile) -> Result<String> {
        let folder = self.staging.folder();
        let mut node = NewNode::create(&folder, self.birth, self.open_engine, self.values)?;
        let summary = match source::path_to_read(self.values, file) {
            Some(path) => {
                let allow_torn_tail = self.values.redis_layout.loads_truncated;
                import_whole(&path, &mut node, &folder, allow_torn_tail)?
            }
            None => "it is empty".to_owned(),
        };
        node.finish()?;
        let mut record = self.record.clone();
        let files = self.redis_dir.survey(&record).map_err(io_failed)?;
        if files != self.files {
            return Err(
                Failed::refused("Redis's files have changed during the import")
                    .hint("stop Redis first"),
            );
        }
        // An append-only file may not name its writer, while the dump beside it does.
        let paths = self.paths_of(|other| other == file || other.occasion().is_none());
        if let Some(server) = server::last_writer(&self.values.redis_layout, &paths) {
            record.note_server(server);
        }
        record.replace(&folder, files).map_err(io_failed)?;
        Ok(summary)
    }

    /// The error of a start that needs a choice between the node's data and these files.
    fn refusal(&self, message: String, files: &[RedisFile]) -> Failed {
        let mut failed = Failed::refused(message).hint(format!(
            "to ignore Redis's files, start with {}",
            self.setting_for(Path::new(OWN_DATA))
        ));
        for file in files {
            let path = shell_word(self.values.directory.join(&file.name));
            failed = failed.hint(if self.may_import {
                format!(
                    "to use {path} in place of any data of kvd, start with {}",
                    self.setting_for(&file.name)
                )
            } else {
                format!("`kvd import {path} --replace` then loads that file into the cluster")
            });
        }
        failed
    }

    fn setting_for(&self, name: &Path) -> String {
        let value = format!("{}:{}", name.display(), self.code);
        format!("KVD_USE_DATA={}", shell_word(value))
    }
}
