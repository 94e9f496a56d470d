//! Simulated power loss: after a writer is killed, unsynced data is discarded at random. The engine
//! must recover the state after some write, no older than its last sync.
//!
//! A preloaded library (`preload/keep_synced.c`) copies each file and directory when it is synced.
//! Each block then reverts to that copy or keeps its latest contents. Each directory keeps all its
//! entries, or only the synced ones, which undoes renames and deletions.
//!
//! Torn blocks and intermediate versions of a block are not simulated. Only libc's `fsync` and
//! `fdatasync` are seen, so engines that write through mmap or io_uring cannot be checked
//! ([`unseen`]).

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

use tempfile::TempDir;

use super::history::Random;

/// The environment variable that names the sync, counted from 1, in which a process that writes to
/// a [`Disk`] is killed.
pub const CUT_VARIABLE: &str = "KVD_POWER_CUT";

/// The unit that disks and file systems write atomically.
const BLOCK: usize = 4096;

/// The library that is preloaded, compiled for this machine.
pub struct Shim {
    dir: TempDir,
}

impl Shim {
    /// Compiles it with the system's C compiler.
    ///
    /// # Errors
    ///
    /// There is no compiler, or compilation fails.
    pub fn build() -> Result<Shim, String> {
        let said = |error: io::Error| format!("cannot build the power-loss shim: {error}");
        let shim = Shim {
            dir: tempfile::tempdir().map_err(said)?,
        };
        for (name, text) in [
            ("keep_synced.c", include_str!("preload/keep_synced.c")),
            ("watched.h", include_str!("preload/watched.h")),
        ] {
            fs::write(shim.dir.path().join(name), text).map_err(said)?;
        }
        let output = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-o"])
            .arg(shim.library())
            .arg(shim.dir.path().join("keep_synced.c"))
            .arg("-ldl")
            .output()
            .map_err(|error| format!("no C compiler (cc): {error}"))?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(format!("cannot build the power-loss shim: {text}"));
        }
        Ok(shim)
    }

    fn library(&self) -> PathBuf {
        self.dir.path().join("keep_synced.so")
    }
}

/// A simulated disk that holds one engine's directory and can lose power.
pub struct Disk {
    engine: PathBuf,
    kept: PathBuf,
    was: PathBuf,
    random: Random,
}

impl Disk {
    /// Creates a disk with an empty engine directory in `root`, which must be empty.
    ///
    /// # Errors
    ///
    /// A file operation fails.
    pub fn new(root: &Path, seed: u64) -> io::Result<Self> {
        let root = root.canonicalize()?;
        let disk = Disk {
            engine: root.join("engine"),
            kept: root.join("kept"),
            was: root.join("was"),
            random: Random::new(seed),
        };
        fs::create_dir(&disk.engine)?;
        fs::create_dir(&disk.kept)?;
        Ok(disk)
    }

    /// The engine's directory.
    pub fn engine(&self) -> &Path {
        &self.engine
    }

    /// The environment variables for a process that writes to this disk.
    pub fn environment(&self, shim: &Shim) -> [(&'static str, OsString); 3] {
        [
            ("LD_PRELOAD", shim.library().into()),
            ("KVD_POWER_DIR", self.engine.clone().into()),
            ("KVD_POWER_KEPT", self.kept.clone().into()),
        ]
    }

    /// As [`environment`](Self::environment), for a disk that ignores syncs.
    pub fn lying_environment(&self, shim: &Shim) -> [(&'static str, OsString); 3] {
        let mut environment = self.environment(shim);
        // Nothing is watched, so nothing that is synced from now on is kept.
        environment[1].1 = self.was.clone().into();
        environment
    }

    /// Simulates a power loss by discarding unsynced data from the engine's directory. No process
    /// may be writing. Returns how many blocks and directory entries were lost.
    ///
    /// # Errors
    ///
    /// A file operation fails.
    pub fn lose_power(&mut self) -> io::Result<u64> {
        fs::rename(&self.engine, &self.was)?;
        let mut files = HashMap::new();
        note_files(&self.was, &mut files)?;
        let mut lost = 0;
        let (was, engine) = (self.was.clone(), self.engine.clone());
        self.rebuild(&was, &identity(&was)?, &engine, &files, &mut lost)?;
        fs::remove_dir_all(&self.was)?;
        self.settle()?;
        Ok(lost)
    }

    /// Treats the current contents as durable: a power loss replaces the files, and a process that
    /// inspected them may have closed them cleanly.
    ///
    /// # Errors
    ///
    /// A file operation fails.
    pub fn settle(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.kept)?;
        fs::create_dir(&self.kept)?;
        self.keep_all(&self.engine)
    }

    fn keep_all(&self, dir: &Path) -> io::Result<()> {
        let mut names = String::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let file = identity(&path)?;
            names += &format!("{file} {}\n", name_of(&path)?);
            if path.is_dir() {
                self.keep_all(&path)?;
            } else {
                fs::copy(&path, self.kept.join(&file))?;
            }
        }
        let file = identity(dir)?;
        fs::write(self.kept.join(format!("{file}.names")), names)
    }

    /// Recreates at `to` the directory with the identity `file`, now at `was`.
    fn rebuild(
        &mut self,
        was: &Path,
        file: &str,
        to: &Path,
        files: &HashMap<String, PathBuf>,
        lost: &mut u64,
    ) -> io::Result<()> {
        fs::create_dir(to)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(was)? {
            let path = entry?.path();
            names.push((identity(&path)?, name_of(&path)?));
        }
        if self.random.below(2) == 0 {
            let synced = self.synced_names(file, to)?;
            *lost += names.iter().filter(|name| !synced.contains(name)).count() as u64;
            names = synced;
        }
        for (file, name) in names {
            let to = to.join(&name);
            match files.get(&file) {
                Some(path) if path.is_dir() => {
                    self.rebuild(&path.clone(), &file, &to, files, lost)?;
                }
                found => {
                    let kept = read(&self.kept.join(&file))?;
                    let now = found.map(fs::read).transpose()?;
                    let bytes = match now.or_else(|| kept.clone()) {
                        Some(latest) => self.mix(&kept.unwrap_or_default(), &latest, lost),
                        // A name whose file was removed and never synced: an empty file.
                        None => Vec::new(),
                    };
                    fs::write(to, bytes)?;
                }
            }
        }
        Ok(())
    }

    /// The entries of the directory `file` at its last sync, plus newer files in `dir` that were
    /// synced themselves.
    fn synced_names(&self, file: &str, dir: &Path) -> io::Result<Vec<(String, String)>> {
        let text = read(&self.kept.join(format!("{file}.names")))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let mut names: Vec<(String, String)> = { text.lines() }
            .filter_map(|line| line.split_once(' '))
            .map(|(file, name)| (file.to_owned(), name.to_owned()))
            .collect();
        for entry in fs::read_dir(&self.kept)? {
            let path = entry?.path();
            if path.extension().is_none_or(|extension| extension != "path") {
                continue;
            }
            let synced = PathBuf::from(fs::read_to_string(&path)?);
            // The path is empty if the kill came before it was recorded; that sync never returned.
            if synced.parent() != Some(dir) {
                continue;
            }
            let (file, name) = (stem_of(&path)?, name_of(&synced)?);
            let is_known = |(known, other): &(String, String)| *known == file || *other == name;
            if !names.iter().any(is_known) {
                names.push((file, name));
            }
        }
        Ok(names)
    }

    /// Picks the synced or the latest version of each block at random.
    fn mix(&mut self, synced: &[u8], latest: &[u8], lost: &mut u64) -> Vec<u8> {
        // A file that was extended or truncated may have its old or its new length.
        let len = if self.random.below(2) == 0 {
            synced.len()
        } else {
            latest.len()
        };
        // A file that reverts to its old length loses the appended data.
        *lost += latest.len().saturating_sub(len).div_ceil(BLOCK) as u64;
        // Half of the time everything that was not synced is lost.
        let loses_all = self.random.below(2) == 0;
        let mut bytes = vec![0; len];
        for at in (0..len).step_by(BLOCK) {
            let end = len.min(at + BLOCK);
            let part = |of: &[u8]| of.get(at..of.len().min(end)).unwrap_or_default().to_vec();
            let (old, new) = (part(synced), part(latest));
            let chosen = if loses_all || self.random.below(2) == 0 {
                *lost += u64::from(old != new);
                old
            } else {
                new
            };
            bytes[at..at + chosen.len()].copy_from_slice(&chosen);
        }
        bytes
    }
}

/// Why power loss cannot be simulated for a process that writes under `dir`; `None` if it can.
pub fn unseen(process: u32, dir: &Path) -> Option<&'static str> {
    let maps = fs::read_to_string(format!("/proc/{process}/maps")).unwrap_or_default();
    let dir = dir.to_string_lossy();
    let is_mapped = |line: &str| {
        let mut fields = line.split_whitespace();
        let mode = fields.nth(1).unwrap_or_default();
        mode.contains('w') && mode.ends_with('s') && line.contains(&*dir)
    };
    if maps.lines().any(is_mapped) {
        return Some("the engine writes through mapped memory, whose losses cannot be simulated");
    }
    let handles = fs::read_dir(format!("/proc/{process}/fd")).ok()?;
    handles
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .any(|target| target.to_string_lossy().contains("[io_uring]"))
        .then_some("the engine writes through io_uring, whose losses cannot be simulated")
}

/// A file's identity as the preloaded library reports it; inode numbers alone are reused.
fn identity(path: &Path) -> io::Result<String> {
    let meta = fs::symlink_metadata(path)?;
    let born = meta.created()?;
    let born = born.duration_since(UNIX_EPOCH).map_err(io::Error::other)?;
    let (seconds, nanoseconds) = (born.as_secs(), born.subsec_nanos());
    Ok(format!("{}-{seconds}-{nanoseconds}", meta.ino()))
}

fn name_of(path: &Path) -> io::Result<String> {
    text(path.file_name())
}

fn stem_of(path: &Path) -> io::Result<String> {
    text(path.file_stem())
}

fn text(name: Option<&std::ffi::OsStr>) -> io::Result<String> {
    name.and_then(|name| name.to_str())
        .map(str::to_owned)
        .ok_or_else(|| io::Error::other("a file name is not UTF-8"))
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn note_files(dir: &Path, files: &mut HashMap<String, PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            note_files(&path, files)?;
        }
        files.insert(identity(&path)?, path);
    }
    Ok(())
}
