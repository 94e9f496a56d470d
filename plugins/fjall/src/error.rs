//! The tree's errors, mapped to the host's error kinds.

use std::io;

use kvd_plugin_api::{Error, ErrorKind};
use lsm_tree::Error as Lsm;

/// Converts an `lsm-tree` error.
pub(crate) fn from_lsm(error: Lsm) -> Error {
    let kind = match &error {
        // The error for a truncated file.
        Lsm::Io(io) if io.kind() == io::ErrorKind::UnexpectedEof => ErrorKind::Corruption,
        Lsm::Io(io) => Error::from(io::Error::from(io.kind())).kind(),
        Lsm::InvalidVersion(_) => ErrorKind::Incompatible,
        // All other errors are about the stored data.
        _ => ErrorKind::Corruption,
    };
    Error::new(kind, format!("fjall: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_the_hosts_kinds() {
        let kind = |error| from_lsm(error).kind();
        let io = |kind: io::ErrorKind| Lsm::Io(kind.into());
        assert_eq!(kind(io(io::ErrorKind::StorageFull)), ErrorKind::NoSpace);
        assert_eq!(kind(io(io::ErrorKind::PermissionDenied)), ErrorKind::Io);
        assert_eq!(
            kind(io(io::ErrorKind::UnexpectedEof)),
            ErrorKind::Corruption
        );
        assert_eq!(kind(Lsm::Unrecoverable), ErrorKind::Corruption);
        assert_eq!(kind(Lsm::InvalidVersion(2)), ErrorKind::Incompatible);
    }
}
