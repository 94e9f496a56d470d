//! Changes the owner of files in the working directory, and of none outside it.
//!
//! The user may write to that directory, so a link there can lead to a file of the system. A path is
//! therefore followed one name at a time, and the owner is changed through the descriptor.

use std::ffi::{OsStr, OsString};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Once;

use rustix::fs::{Access, AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, Uid};

use crate::{logging, privileges};

/// As in Linux.
const LINKS_MAX: usize = 40;

/// The working directory, and the user who is to get files in it.
pub(super) struct Volume {
    top: PathBuf,
    user: Uid,
}

/// An open file, folder or link.
struct Entry {
    file: OwnedFd,
    stat: Stat,
    /// Absolute, and without links.
    path: PathBuf,
}

impl Volume {
    /// `None` unless the process can be root again.
    pub(super) fn open() -> Option<Self> {
        Some(Volume {
            user: privileges::user()?,
            top: std::env::current_dir().ok()?,
        })
    }

    /// Lets the user use paths that start in the working directory.
    pub(super) fn enter(&self) {
        if let Some(top) = self.find(&self.top, Access::EXEC_OK) {
            self.allow(&top, Access::EXEC_OK);
        }
    }

    pub(super) fn is_top(&self, path: &Path) -> bool {
        let found = self.find(path, Access::EXEC_OK);
        found.is_some_and(|entry| entry.path == self.top)
    }

    /// Hands over a file, or a folder without its contents.
    pub(super) fn give_file(&self, path: &Path) {
        if let Some(entry) = self.find(path, Access::EXEC_OK) {
            self.give(&entry);
        }
    }

    /// Lets the user create, replace and remove the file at `path`.
    pub(super) fn allow_creation(&self, path: &Path) {
        let parent = path.parent().unwrap_or(path);
        if let Some(folder) = self.find(parent, Access::EXEC_OK) {
            self.allow(&folder, Access::WRITE_OK | Access::EXEC_OK);
        }
    }

    /// Hands over a folder and those of its entries that `is_used` accepts, with all below them. If it
    /// is absent, the user may create it.
    pub(super) fn give_folder(&self, path: &Path, is_used: impl Fn(&OsStr) -> bool) {
        let found = self.find(path, Access::WRITE_OK | Access::EXEC_OK);
        let Some(folder) = found.filter(|folder| self.contains(folder)) else {
            return;
        };
        self.give(&folder);
        for name in folder.names().iter().filter(|name| is_used(name)) {
            if let Some(entry) = self.find(&folder.path.join(name), Access::EXEC_OK) {
                self.give_tree(&entry);
            }
        }
    }

    /// It follows no link, and enters no other file system.
    fn give_tree(&self, entry: &Entry) {
        if !self.contains(entry) {
            return;
        }
        self.give(entry);
        let names = entry.names();
        let children = names.iter().filter_map(|name| entry.child(name));
        for child in children.filter(|child| child.stat.st_dev == entry.stat.st_dev) {
            self.give_tree(&child);
        }
    }

    /// Follows `path`, and opens the way for the user. If it does not exist, the user gets the access
    /// `if_absent` to its last folder that does.
    fn find(&self, path: &Path, if_absent: Access) -> Option<Entry> {
        let reversed = |path: &Path| -> Vec<_> { path.iter().rev().map(OsStr::to_owned).collect() };
        let mut pending = reversed(&self.top.join(path));
        let mut entry = Entry::open(CWD, "/".as_ref(), "/".into())?;
        let mut links = 0;
        while let Some(name) = pending.pop() {
            self.allow(&entry, Access::EXEC_OK);
            let Some(child) = entry.child(&name) else {
                self.allow(&entry, if_absent);
                return None;
            };
            if child.kind() != FileType::Symlink {
                entry = child;
                continue;
            }
            links += 1;
            if links > LINKS_MAX {
                return None;
            }
            // In a folder with the sticky bit, Linux does not follow another user's link.
            self.give(&child);
            let target = rustix::fs::readlinkat(&child.file, c"", Vec::new()).ok()?;
            pending.extend(reversed(OsStr::from_bytes(target.as_bytes()).as_ref()));
        }
        Some(entry)
    }

    /// Hands over a folder only if the user lacks this access to it.
    fn allow(&self, folder: &Entry, access: Access) {
        if folder.kind() == FileType::Directory && rustix::fs::access(&folder.path, access).is_err()
        {
            self.give(folder);
        }
    }

    fn contains(&self, entry: &Entry) -> bool {
        entry.path.starts_with(&self.top)
    }

    fn give(&self, entry: &Entry) {
        static WARNING: Once = Once::new();
        if !self.contains(entry) || entry.stat.st_uid == self.user.as_raw() {
            return;
        }
        let changed = privileges::as_root(|| {
            rustix::fs::chownat(&entry.file, c"", Some(self.user), None, AtFlags::EMPTY_PATH)
        });
        if let Err(error) = changed {
            let path = entry.path.display();
            WARNING.call_once(|| {
                logging::print(format!("kvd: warning: {path} keeps its owner: {error}\n"));
            });
        }
    }
}

impl Entry {
    fn open(folder: impl AsFd, name: &OsStr, path: PathBuf) -> Option<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = rustix::fs::openat(folder, name, flags, Mode::empty()).ok()?;
        let stat = rustix::fs::fstat(&file).ok()?;
        Some(Entry { file, stat, path })
    }

    fn child(&self, name: &OsStr) -> Option<Self> {
        let mut path = self.path.clone();
        if name == ".." {
            path.pop();
        } else if name != "." {
            path.push(name);
        }
        Entry::open(&self.file, name, path)
    }

    fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Empty unless it is a folder that the user can list.
    fn names(&self) -> Vec<OsString> {
        let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
        let listed = rustix::fs::openat(&self.file, c".", flags, Mode::empty()).and_then(Dir::new);
        let entries = listed.into_iter().flatten().map_while(Result::ok);
        entries
            .map(|entry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned())
            .filter(|name| name != "." && name != "..")
            .collect()
    }
}
