//! `--pidfile`.

use std::fs;
use std::path::{Path, PathBuf};

/// A file with this process's id. Dropping it removes the file, unless another process has taken it.
pub(crate) struct PidFile(PathBuf);

impl PidFile {
    /// As in Redis, a failure does not stop the node.
    pub(crate) fn write(path: &Path) -> Option<Self> {
        let written = fs::write(path, line()).inspect_err(|error| {
            tracing::warn!(pidfile = %path.display(), %error, "cannot write the process id");
        });
        written.ok().map(|()| PidFile(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if self.0.is_file() && fs::read_to_string(&self.0).is_ok_and(|text| text == line()) {
            // The directory may not be writable.
            let _ = fs::remove_file(&self.0);
        }
    }
}

fn line() -> String {
    format!("{}\n", std::process::id())
}
