//! sled's errors, mapped to the host's error kinds.

use std::io;

use kvd_plugin_api::{Error, ErrorKind};

/// Converts a sled error.
pub(crate) fn from_sled(error: sled::Error) -> Error {
    let kind = match &error {
        sled::Error::Io(io) if is_lock_conflict(io) => ErrorKind::Locked,
        sled::Error::Io(io) => Error::from(io::Error::from(io.kind())).kind(),
        sled::Error::Corruption { .. } => ErrorKind::Corruption,
        // sled's error for a directory of another version.
        sled::Error::Unsupported(_) => ErrorKind::Incompatible,
        _ => ErrorKind::Other,
    };
    Error::new(kind, format!("sled: {error}"))
}

/// sled has no error kind for a lock conflict.
fn is_lock_conflict(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Other && error.to_string().contains("could not acquire lock")
}
