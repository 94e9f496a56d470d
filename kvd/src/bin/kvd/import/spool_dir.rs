//! Finds a directory for temporary files, also in a container whose root is read-only.

use std::path::{Path, PathBuf};
use std::{env, fmt};

use super::{Failed, Import, Result};

impl Import {
    /// A writable directory.
    pub(super) fn spool_dir(&self) -> Result<PathBuf> {
        spool_dir(self.spool_dir.as_deref())
    }
}

/// The user's choice, or else the first usual place that is writable.
pub(crate) fn spool_dir(chosen: Option<&Path>) -> Result<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let defaults = [
        variable("TMPDIR"),
        // Before /tmp, which is often in memory.
        Some("/var/tmp".into()),
        Some("/tmp".into()),
        variable("KVD_DIR"),
        Some(".".into()),
    ];
    match chosen {
        Some(chosen) => first_writable([chosen.to_owned()]),
        None => first_writable(defaults.into_iter().flatten().map(PathBuf::from)),
    }
}

fn first_writable(dirs: impl IntoIterator<Item = PathBuf>) -> Result<PathBuf> {
    let mut problems = Vec::new();
    for dir in dirs {
        match tempfile::tempfile_in(&dir) {
            Ok(_) => return Ok(dir),
            Err(error) => problems.push(format!("{}: {}", dir.display(), error.kind())),
        }
    }
    Err(spool_failed(problems.join(", ")))
}

pub(super) fn spool_failed(error: impl fmt::Display) -> Failed {
    Failed::broken("cannot spool the source's data", error)
        .hint("choose another directory with --spool-dir")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_that_are_not_writable_are_passed_over() {
        let temp = tempfile::tempdir().unwrap();
        let (missing, good) = (temp.path().join("missing"), temp.path().to_owned());
        let found = first_writable([missing.clone(), good.clone()]);
        assert_eq!(found.unwrap(), good);
        let error = first_writable([missing]).unwrap_err();
        assert!(error.message.contains("missing") && error.hint.unwrap().contains("--spool-dir"));
    }
}
