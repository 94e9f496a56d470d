//! The `FORMAT` file of a log directory: the log's owner and format version.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::restart::REJOIN;
use crate::fs::{replace_file, unfinished};
use crate::raft::types::NodeId;

const MAGIC: &str = "kvd-raft-log";
const FIRST_VERSION: u32 = 1;

/// Chunks may have flush marks. Earlier releases would take those for damage.
const MARKED_VERSION: u32 = 2;

/// The file's name.
pub(super) const FORMAT: &str = "FORMAT";

/// The owner of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: u128,
    /// The Raft group.
    pub group: u32,
    /// The node.
    pub node: NodeId,
}

#[derive(Debug, Serialize, Deserialize)]
struct Format {
    magic: String,
    version: u32,
    records: String,
    cluster: String,
    group: u32,
    node: String,
}

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Reading or writing failed.
    #[error("log {}: {source}", dir.display())]
    Io {
        /// The log's directory.
        dir: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// Its files are damaged.
    #[error(
        "log {} is damaged: {reason}; nothing was changed: {REJOIN}",
        dir.display()
    )]
    Damaged {
        /// The log's directory.
        dir: PathBuf,
        /// What was found.
        reason: String,
    },
    /// It belongs to another node or cluster, or has an unsupported format.
    #[error("log {}: {reason}", dir.display())]
    Foreign {
        /// The log's directory.
        dir: PathBuf,
        /// What differs.
        reason: String,
    },
}

impl OpenError {
    /// Adds the log's directory to an I/O error.
    pub(super) fn io(dir: &Path) -> impl Fn(io::Error) -> Self + Copy {
        move |source| OpenError::Io {
            dir: dir.to_owned(),
            source,
        }
    }

    /// Classifies an error from reading the log in `dir`.
    pub(crate) fn of(dir: &Path, error: io::Error) -> Self {
        let dir = dir.to_owned();
        match error.kind() {
            io::ErrorKind::InvalidData => OpenError::Damaged {
                dir,
                reason: error.to_string(),
            },
            _ => OpenError::Io { dir, source: error },
        }
    }
}

impl Format {
    fn of(identity: Identity) -> Self {
        Format {
            magic: MAGIC.to_owned(),
            version: FIRST_VERSION,
            records: "raft-log 0.4".to_owned(),
            cluster: format!("{:032x}", identity.cluster),
            group: identity.group,
            node: format!("{:016x}", identity.node),
        }
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(self).expect("plain data serialises");
        text.push(b'\n');
        replace_file(&dir.join(FORMAT), &text)
    }
}

/// A `FORMAT` file that does not name another log.
pub(super) enum Found {
    /// It matches.
    Own,
    /// The directory is new.
    Nothing,
    /// It is lost or damaged, for this reason.
    Unreadable(String),
}

/// Checks the `FORMAT` file, or writes it if the directory is new.
pub(super) fn check(dir: &Path, identity: Identity) -> Result<(), OpenError> {
    match read(dir, identity)? {
        Found::Own => Ok(()),
        Found::Nothing => Format::of(identity).write(dir).map_err(OpenError::io(dir)),
        Found::Unreadable(reason) => Err(OpenError::Foreign {
            dir: dir.to_owned(),
            reason,
        }),
    }
}

/// Records that the log in `dir` may have flush marks from now on.
pub(super) fn allow_marks(dir: &Path, identity: Identity) -> io::Result<()> {
    let format = Format {
        version: MARKED_VERSION,
        ..Format::of(identity)
    };
    format.write(dir)
}

/// Reads the `FORMAT` file, and refuses another node's log or an unknown format.
pub(super) fn read(dir: &Path, identity: Identity) -> Result<Found, OpenError> {
    let io_error = OpenError::io(dir);
    let foreign = |reason: String| OpenError::Foreign {
        dir: dir.to_owned(),
        reason,
    };
    let path = dir.join(FORMAT);
    let wanted = Format {
        version: MARKED_VERSION,
        ..Format::of(identity)
    };
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            for file in std::fs::read_dir(dir).map_err(io_error)? {
                // An earlier start may have crashed while writing the file.
                if file.map_err(io_error)?.path() != unfinished(&path) {
                    return Ok(Found::Unreadable("it has files but no FORMAT".to_owned()));
                }
            }
            return Ok(Found::Nothing);
        }
        Err(error) => return Err(io_error(error)),
    };
    let found: Format = match serde_json::from_slice(&bytes) {
        Ok(found) => found,
        Err(error) => return Ok(Found::Unreadable(format!("FORMAT is damaged: {error}"))),
    };
    let differs = |what: &str, found: &str, wanted: &str| {
        Err(foreign(format!("{what} is {found}, expected {wanted}")))
    };
    if found.magic != wanted.magic {
        return differs("magic", &found.magic, &wanted.magic);
    }
    if !(FIRST_VERSION..=wanted.version).contains(&found.version) || found.records != wanted.records
    {
        let text = |format: &Format| format!("{} ({})", format.version, format.records);
        return differs("format", &text(&found), &text(&wanted));
    }
    if found.cluster != wanted.cluster {
        return differs("cluster", &found.cluster, &wanted.cluster);
    }
    if found.group != wanted.group {
        return differs("group", &found.group.to_string(), &wanted.group.to_string());
    }
    if found.node != wanted.node {
        return differs("node", &found.node, &wanted.node);
    }
    Ok(Found::Own)
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDENTITY: Identity = Identity {
        cluster: 1,
        group: 0,
        node: 2,
    };

    #[test]
    fn a_leftover_temporary_format_file_is_replaced() {
        let temp = tempfile::tempdir().unwrap();
        let half = temp.path().join("FORMAT.tmp");
        std::fs::write(&half, b"{").unwrap();
        check(temp.path(), IDENTITY).unwrap();
        check(temp.path(), IDENTITY).unwrap();
        assert!(!half.exists());
    }

    #[test]
    fn both_versions_are_read_and_a_later_one_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        Format::of(IDENTITY).write(temp.path()).unwrap();
        check(temp.path(), IDENTITY).unwrap();
        allow_marks(temp.path(), IDENTITY).unwrap();
        check(temp.path(), IDENTITY).unwrap();
        let later = Format {
            version: MARKED_VERSION + 1,
            ..Format::of(IDENTITY)
        };
        later.write(temp.path()).unwrap();
        let error = check(temp.path(), IDENTITY).unwrap_err().to_string();
        assert!(error.contains("format is 3"), "{error}");
    }

    #[test]
    fn files_of_unknown_origin_are_refused() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("FORMAT.tmp"), b"{").unwrap();
        std::fs::create_dir(temp.path().join("chunks")).unwrap();
        let error = check(temp.path(), IDENTITY).unwrap_err().to_string();
        assert!(error.ends_with("it has files but no FORMAT"), "{error}");
    }
}
