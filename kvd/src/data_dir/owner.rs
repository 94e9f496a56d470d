//! Keeps a data directory usable by its owner, when root runs a tool on it.

use std::ffi::CStr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Access, AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Uid};

use super::replace::REPLACED;

/// Gives the files that root has created in a directory to its owner, when dropped.
#[must_use = "it acts when dropped"]
pub struct KeepOwner {
    path: PathBuf,
    /// `None` if there is nothing to do.
    owner: Option<(Uid, Gid)>,
}

impl KeepOwner {
    /// For the directory `path`, whose owner is that of `model`.
    pub fn like(path: &Path, model: &Path) -> Self {
        let is_root = rustix::process::geteuid().is_root();
        let model = fs::metadata(model)
            .ok()
            .filter(|model| is_root && model.uid() != 0);
        KeepOwner {
            path: path.to_owned(),
            owner: model.map(|model| (Uid::from_raw(model.uid()), Gid::from_raw(model.gid()))),
        }
    }

    /// For a directory that keeps its present owner. A new one gets that of its parent.
    pub fn of(path: &Path) -> Self {
        let parent = path.parent().filter(|_| !path.exists());
        Self::like(path, parent.unwrap_or(path))
    }

    fn hand_over(&self, owner: (Uid, Gid)) -> io::Result<()> {
        let directory = rustix::fs::open(
            &self.path,
            OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        hand_over(directory.as_fd(), c".", owner)
    }
}

impl Drop for KeepOwner {
    fn drop(&mut self) {
        let is_data = super::DataDir::exists(&self.path);
        if let Some(Err(error)) = self
            .owner
            .filter(|_| is_data)
            .map(|owner| self.hand_over(owner))
        {
            eprintln!(
                "warning: files in {} may still belong to root: {error}",
                self.path.display()
            );
        }
    }
}

/// The owner controls the directory, so no link is followed: it could lead to a file of the system.
fn hand_over(parent: BorrowedFd<'_>, name: &CStr, (uid, gid): (Uid, Gid)) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = match rustix::fs::openat(parent, name, flags, Mode::empty()) {
        Err(rustix::io::Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    let stat = rustix::fs::fstat(&file)?;
    let kind = FileType::from_raw_mode(stat.st_mode);
    if stat.st_uid == 0 && (kind.is_dir() || kind.is_file() && stat.st_nlink == 1) {
        rustix::fs::chownat(&file, c"", Some(uid), Some(gid), AtFlags::EMPTY_PATH)?;
    }
    if kind.is_dir() {
        let listed = rustix::fs::openat(
            &file,
            c".",
            OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        for entry in Dir::new(listed)? {
            let entry = entry?;
            if is_own(name, entry.file_name()) {
                hand_over(file.as_fd(), entry.file_name(), (uid, gid))?;
            }
        }
    }
    Ok(())
}

/// The top level may also hold files that are root's on purpose.
fn is_own(parent: &CStr, name: &CStr) -> bool {
    match parent == c"." {
        true => {
            [c"NODE", c"LOCK", c"groups"].contains(&name)
                || name.to_bytes().starts_with(REPLACED.as_bytes())
        }
        false => ![c".", c".."].contains(&name),
    }
}

/// Checks that this process may read the files of a node, so that the error names the one at fault.
pub fn check_access(directory: &Path) -> Result<(), String> {
    let mut unchecked = Vec::from(["NODE", "LOCK", "groups"].map(|name| directory.join(name)));
    while let Some(path) = unchecked.pop() {
        // Any other failure is reported when the file is opened.
        let Ok(metadata) = fs::symlink_metadata(&path) else {
            continue;
        };
        let user = rustix::process::geteuid().as_raw();
        let access = rustix::fs::accessat(CWD, &path, Access::READ_OK, AtFlags::EACCESS);
        if access == Err(rustix::io::Errno::ACCESS) {
            return Err(format!(
                "{} belongs to user {}, and kvd, as user {user}, may not read it; run `chown -R {user} {}`",
                path.display(),
                metadata.uid(),
                directory.display(),
            ));
        }
        if metadata.is_dir() {
            let entries = fs::read_dir(&path).into_iter().flatten().flatten();
            unchecked.extend(entries.map(|entry| entry.path()));
        }
    }
    Ok(())
}
