//! An output file that gets its name only once it is complete and durable.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// A private temporary file beside its destination. Dropping it deletes it.
pub(crate) struct PartialFile {
    file: NamedTempFile,
    destination: PathBuf,
}

impl PartialFile {
    pub(crate) fn create(destination: &Path) -> io::Result<Self> {
        // Renaming over a device such as /dev/stdout would replace it.
        if destination
            .symlink_metadata()
            .is_ok_and(|found| !found.is_file())
        {
            return Err(io::Error::other("not a regular file"));
        }
        let folder = destination.with_file_name(".").canonicalize()?;
        let file = tempfile::Builder::new()
            .prefix("kvd-")
            .suffix(".part")
            .tempfile_in(folder)?;
        Ok(PartialFile {
            file,
            destination: destination.to_owned(),
        })
    }

    pub(crate) fn as_file(&self) -> &File {
        self.file.as_file()
    }

    /// Syncs the file and renames it, replacing any file at the destination.
    pub(crate) fn publish(self) -> io::Result<()> {
        self.as_file().sync_all()?;
        self.file.persist(&self.destination)?;
        kvd::data_dir::sync_dir(&self.destination.with_file_name("."))
    }
}
