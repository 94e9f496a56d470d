//! Empties the page cache of a folder, as a reboot does.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::fs::{Advice, fadvise};

const READ_BYTES: usize = 1 << 20;

/// Returns how long it takes to read the folder's files from the disk, and leaves none of them cached.
/// No process may be using them.
pub(super) fn evict_and_time_reading(folder: &Path) -> Result<Duration> {
    let files = files_in(folder)?;
    evict(&files)?;
    let began = Instant::now();
    for path in &files {
        let mut file = BufReader::with_capacity(READ_BYTES, File::open(path)?);
        io::copy(&mut file, &mut io::sink())?;
    }
    let took = began.elapsed();
    evict(&files)?;
    Ok(took)
}

fn evict(files: &[PathBuf]) -> Result<()> {
    for path in files {
        let file = File::open(path)?;
        // Dirty pages would stay.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

fn files_in(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            files.extend(files_in(&entry.path())?);
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    Ok(files)
}
