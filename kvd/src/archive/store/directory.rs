//! An archive in a directory. The local store of `object_store` is not used, because the log may be
//! purged only once a piece is synced, and because the files hold user data and must be private.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::{Fill, Object, Objects};
use crate::env::{NotingProgress, note_progress};
use crate::fs::sync_dir;
use crate::raft::snapshot::writeback::WritebackFile;

const PARTIAL: &str = ".partial-";

/// A partial file that is this much older than the newest file of its folder was left by a crash.
const ABANDONED_SECONDS: i64 = 3600;

pub(super) struct Directory {
    pub(super) root: PathBuf,
    pub(super) reserve: u64,
}

fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(at(folder))?,
    };
    let entries = entries.inspect(|_| note_progress());
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<io::Result<_>>().map_err(at(folder))
}

fn create_folder(folder: &Path) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    let parent = folder.parent().filter(|path| !path.as_os_str().is_empty());
    parent.map_or(Ok(()), create_folder)?;
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(folder)?;
    sync_dir(parent.unwrap_or(Path::new(".")))
}

fn remove_abandoned(folder: &Path) -> io::Result<()> {
    let newest = fs::metadata(folder)?.mtime();
    let names = names_in(folder)?.into_iter();
    for name in names.filter(|name| name.starts_with(PARTIAL)) {
        let path = folder.join(name);
        if fs::metadata(&path)?.mtime() < newest - ABANDONED_SECONDS {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

impl Objects for Directory {
    fn folders(&self) -> io::Result<Vec<String>> {
        names_in(&self.root)
    }

    fn list(&self, folder: &str, after: &str) -> io::Result<Vec<Object>> {
        let (folder, mut objects) = (self.root.join(folder), Vec::new());
        for name in names_in(&folder)?
            .into_iter()
            .filter(|name| **name > *after)
        {
            note_progress();
            let path = folder.join(&name);
            match fs::metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(at(&path)(error)),
                Ok(metadata) => objects.push(Object {
                    name,
                    bytes: metadata.len(),
                    modified_ms: (metadata.mtime().max(0) as u64).saturating_mul(1000)
                        + metadata.mtime_nsec() as u64 / 1_000_000,
                }),
            }
        }
        Ok(objects)
    }

    fn read(&self, path: &str) -> io::Result<Box<dyn Read + '_>> {
        let path = self.root.join(path);
        let file = File::open(&path).map_err(at(&path))?;
        Ok(Box::new(BufReader::new(NotingProgress(file))))
    }

    fn write(&self, path: &str, fill: Fill<'_>) -> io::Result<()> {
        let path = self.root.join(path);
        let folder = path.parent().expect("it was joined");
        let mut write = || {
            create_folder(folder)?;
            let partial = tempfile::Builder::new()
                .prefix(PARTIAL)
                .tempfile_in(folder)?;
            fill(&mut Reserving {
                file: partial.as_file(),
                out: WritebackFile::new(partial.as_file().try_clone()?),
                reserve: self.reserve,
            })?;
            partial.as_file().sync_all()?;
            // A piece of the same name has the same contents.
            if !path.exists() {
                partial.persist(&path)?;
            }
            sync_dir(folder)
        };
        write().map_err(at(folder))
    }

    fn delete(&self, paths: &[String]) -> io::Result<()> {
        let paths = Vec::from_iter(paths.iter().map(|path| self.root.join(path)));
        for same_folder in paths.chunk_by(|a, b| a.parent() == b.parent()) {
            for path in same_folder {
                note_progress();
                match fs::remove_file(path) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    removed => removed.map_err(at(path))?,
                }
            }
            // Another member may be removing the same files, and the next deletion tries again.
            let _ = same_folder[0].parent().map(remove_abandoned);
        }
        Ok(())
    }
}

/// Fails before the file takes the reserved part of its disk.
struct Reserving<'a> {
    file: &'a File,
    out: WritebackFile,
    reserve: u64,
}

impl Write for Reserving<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.reserve > 0 {
            let disk = rustix::fs::fstatvfs(self.file)?;
            let free = disk.f_bavail.saturating_mul(disk.f_frsize);
            if free < self.reserve.saturating_add(bytes.len() as u64) {
                let text = "the archive shares the node's disk, which is nearly full";
                return Err(io::Error::new(ErrorKind::StorageFull, text));
            }
        }
        self.out.write(bytes).inspect(|_| note_progress())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
