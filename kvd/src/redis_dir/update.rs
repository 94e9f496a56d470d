//! Puts the node's data in the place of Redis's files, for a save or at a stop.
//!
//! Each file is replaced by one rename, and is recorded before that. So after a kill at any step, Redis
//! finds either the earlier data or the new, and the node's next start needs no choice.
//!
//! The append-only file is a single file with an RDB preamble and no commands. Redis 6 has that layout,
//! and later servers move such a file into their folder, unless that has a manifest already.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::aside::{AsideFolder, link_or_move};
use super::record::{Occasion, Record, RedisFile};
use super::{PARTIAL_FILE, RedisDir};
use crate::fs::sync_dir;
use crate::raft::snapshot::relocate;
use crate::raft::snapshot::spool::Spool;

/// What a second file must leave free for the node's last checkpoint, besides the size of the data.
const SPARE_BYTES: u64 = 16 << 20;

/// Whose file has one of Redis's names.
enum Holder {
    Nobody,
    Node(Occasion),
    /// A file that the node has imported, or was told to ignore.
    Redis,
    /// A file that someone has put there while the node ran, or that it cannot read.
    Stranger,
}

/// One change of the directory. Only one may run at a time.
pub(super) struct Update<'a> {
    dir: &'a RedisDir,
    occasion: Occasion,
    record: Record,
    aside: AsideFolder<'a>,
}

impl<'a> Update<'a> {
    pub(super) fn begin(dir: &'a RedisDir, occasion: Occasion) -> io::Result<Self> {
        Ok(Update {
            dir,
            occasion,
            record: Record::read(&dir.path)?,
            aside: AsideFolder::new(&dir.path),
        })
    }

    /// See [`RedisDir::save`].
    pub(super) fn save(mut self, spool: Spool) -> io::Result<()> {
        let layout = &self.dir.layout;
        let partial = relocate(spool, self.path(PARTIAL_FILE))?;
        self.clear(&[&layout.aof_dir, &layout.aof])?;
        self.install(partial, &layout.dump)
    }

    /// See [`RedisDir::save_at_stop`].
    pub(super) fn stop(mut self, spool: Spool) -> io::Result<PathBuf> {
        let layout = &self.dir.layout;
        let partial = relocate(spool, self.path(PARTIAL_FILE))?;
        if layout.append_only != Some(true) {
            self.install(partial, &layout.dump)?;
            if let Err(error) = self.clear(&[&layout.aof_dir, &layout.aof]) {
                tracing::warn!(%error, "an outdated append-only file stays in place");
            }
            return Ok(self.path(&layout.dump));
        }
        if matches!(self.holder(&layout.aof_dir), Holder::Stranger) {
            return Err(self.give_way(&layout.aof_dir));
        }
        self.install(partial, &layout.aof)?;
        // Redis goes on loading its folder until that has left.
        let cleared = self.clear(&[&layout.aof_dir]);
        // The next start removes the append-only file, and the dump stays.
        if !layout.dump.as_os_str().is_empty()
            && let Err(error) = self.install_copy(&layout.aof, &layout.dump)
        {
            tracing::warn!(%error, "the dump is not updated");
        }
        cleared.map(|()| self.path(&layout.aof))
    }

    /// See [`RedisDir::remove_own_aof`].
    pub(super) fn remove_own_aof(mut self) -> io::Result<()> {
        let name = &self.dir.layout.aof;
        if matches!(self.holder(name), Holder::Node(_)) {
            self.clear(&[name])?;
        }
        Ok(())
    }

    fn holder(&self, name: &Path) -> Holder {
        if name.as_os_str().is_empty() {
            return Holder::Nobody;
        }
        match self.record.inspect(&self.dir.path, name) {
            Ok(None) => Holder::Nobody,
            Ok(Some(file)) if self.record.knows_in_place(&file) => {
                file.occasion().map_or(Holder::Redis, Holder::Node)
            }
            Ok(Some(_)) | Err(_) => Holder::Stranger,
        }
    }

    /// Frees these names. A stop leaves a stranger's file, so that the next start asks about it.
    fn clear(&mut self, names: &[&Path]) -> io::Result<()> {
        for &name in names {
            match self.holder(name) {
                Holder::Nobody => {}
                Holder::Node(_) => {
                    fs::remove_file(self.path(name))?;
                    sync_dir(&self.dir.path)?;
                }
                Holder::Stranger if self.occasion == Occasion::Stop => continue,
                Holder::Redis | Holder::Stranger => self.aside.take(name)?,
            }
            if self.record.forget(name) {
                self.record.store(&self.dir.path)?;
            }
        }
        Ok(())
    }

    /// Durably gives a synced file this name. Only an earlier file of the node is lost by that, and at a
    /// stop only that of an earlier stop.
    fn install(&mut self, partial: Spool, name: &Path) -> io::Result<()> {
        let directory = &self.dir.path;
        let mut file = RedisFile::written(name, &partial.path, self.occasion)?;
        let holder = self.holder(name);
        let is_stop = self.occasion == Occasion::Stop;
        if is_stop && matches!(holder, Holder::Stranger) {
            return Err(self.give_way(name));
        }
        // A crash may leave either file under the name, so both are recorded until the rename is durable.
        self.record.add(file.clone());
        self.record.store(directory)?;
        match holder {
            Holder::Node(Occasion::Save) if is_stop => self.keep_saved(name)?,
            Holder::Nobody | Holder::Node(_) => {}
            Holder::Redis | Holder::Stranger => self.aside.keep(name)?,
        }
        fs::rename(&partial.path, self.path(name))?;
        sync_dir(directory)?;
        file.note_rename(directory)?;
        self.record.forget(name);
        self.record.add(file);
        self.record.store(directory)
    }

    /// It is no link, because Redis appends to its append-only file.
    fn install_copy(&mut self, original: &Path, name: &Path) -> io::Result<()> {
        let original = self.path(original);
        let bytes = fs::metadata(&original)?.len();
        let volume = rustix::fs::statvfs(&self.dir.path)?;
        // Some file systems report no size at all.
        let free_bytes = volume.f_bavail.saturating_mul(volume.f_frsize);
        if volume.f_blocks > 0 && free_bytes < 2 * bytes + SPARE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let partial = Spool::temporary(self.path(PARTIAL_FILE), bytes);
        fs::copy(original, &partial.path)?;
        File::open(&partial.path)?.sync_all()?;
        self.install(partial, name)
    }

    /// Keeps the dump of a save under its fixed name, in place of that of an earlier save.
    fn keep_saved(&mut self, dump: &Path) -> io::Result<()> {
        let directory = &self.dir.path;
        let name = dump.with_added_extension("saved");
        let path = self.path(&name);
        if self.record.is_saved_dump(&path) {
            fs::remove_file(&path)?;
            sync_dir(directory)?;
        } else if path.symlink_metadata().is_ok() {
            self.aside.take(&name)?;
        }
        self.record.note_saved_dump(directory, dump)?;
        link_or_move(&self.path(dump), &path)?;
        tracing::info!(file = %path.display(), "kept the dump of the last save");
        sync_dir(directory)
    }

    /// Leaves a stranger's file to the next start, which then needs a choice. Returns why.
    fn give_way(&mut self, name: &Path) -> io::Error {
        if self.record.forget(name)
            && let Err(error) = self.record.store(&self.dir.path)
        {
            return error;
        }
        io::Error::other(format!(
            "{} has changed, and not by kvd, so it stays",
            self.path(name).display()
        ))
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.path.join(name)
    }
}
