//! redb's errors, mapped to the host's error kinds.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind as IoErrorKind};
use std::sync::{Mutex, PoisonError};

use kvd_plugin_api::{Error, ErrorKind};
use redb::{BackendError, Error as Redb};

/// The system errors that redb's files have had in this process.
///
/// After one, redb fails every call without naming it, and a reader may report that before the
/// thread that got the error does.
static FAILURES: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// Records the error of a file operation, before redb sees it.
pub(crate) fn note_failure(error: &BackendError) {
    if let BackendError::Io(error) = error {
        let mut failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
        failures.extend(error.raw_os_error());
    }
}

/// Converts a redb error.
pub(crate) fn from_redb(error: impl Into<Redb>) -> Error {
    let error = error.into();
    let kind = match &error {
        Redb::Io(io) => return io_error(io),
        Redb::DatabaseAlreadyOpen | Redb::LockProtocolMismatch => ErrorKind::Locked,
        Redb::Corrupted(_) | Redb::RepairAborted => ErrorKind::Corruption,
        Redb::UpgradeRequired(_)
        | Redb::TableTypeMismatch(_)
        | Redb::TableIsMultimap(_)
        | Redb::TableIsNotMultimap(_)
        | Redb::TypeDefinitionChanged(_) => ErrorKind::Incompatible,
        // The tables are created with the file, so a file without them is foreign.
        Redb::TableDoesNotExist(_) => ErrorKind::Incompatible,
        Redb::ValueTooLarge(_) => ErrorKind::TooLarge,
        Redb::PreviousIo => ErrorKind::Io,
        Redb::DatabaseClosed => ErrorKind::Closed,
        _ => ErrorKind::Other,
    };
    Error::new(kind, text(&error))
}

fn io_error(error: &io::Error) -> Error {
    // redb's error for a truncated or foreign file.
    if matches!(
        error.kind(),
        IoErrorKind::UnexpectedEof | IoErrorKind::InvalidData
    ) {
        return Error::new(
            ErrorKind::Corruption,
            format!("redb: damaged file: {error}"),
        );
    }
    let kind = Error::from(io::Error::from(error.kind())).kind();
    Error::new(kind, format!("redb: {error}"))
}

fn text(error: &Redb) -> String {
    let mut text = error.to_string();
    if let Redb::PreviousIo = error {
        "an earlier file operation failed".clone_into(&mut text);
        for code in FAILURES
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
        {
            text = format!("{text}: {}", io::Error::from_raw_os_error(*code));
        }
    }
    format!("redb: {}", text.trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use redb::StorageBackend as _;

    use super::*;
    use crate::data_file::DataFile;

    #[test]
    fn full_disk_is_distinguished_from_other_io_errors() {
        let full = redb::StorageError::Io(io::ErrorKind::StorageFull.into());
        assert_eq!(from_redb(full).kind(), ErrorKind::NoSpace);
        let full = redb::StorageError::Io(io::Error::from_raw_os_error(28));
        assert_eq!(from_redb(full).kind(), ErrorKind::NoSpace);
        let other = redb::StorageError::Io(io::ErrorKind::PermissionDenied.into());
        assert_eq!(from_redb(other).kind(), ErrorKind::Io);
    }

    #[test]
    fn a_call_after_a_failed_file_operation_names_that_failure() {
        let dir = tempfile::tempdir().unwrap();
        let file = DataFile::create(&dir.path().join("data")).unwrap();
        let cause = file.write(i64::MAX as u64, b"beyond any file").unwrap_err();
        let BackendError::Io(cause) = cause else {
            panic!("{cause}");
        };
        let later = from_redb(Redb::PreviousIo).to_string();
        assert!(later.contains(&cause.to_string()), "{later}");
    }

    #[test]
    fn errors_map_to_the_hosts_kinds() {
        let kind = |error: redb::DatabaseError| from_redb(error).kind();
        assert_eq!(
            kind(redb::DatabaseError::DatabaseAlreadyOpen),
            ErrorKind::Locked
        );
        assert_eq!(
            kind(redb::DatabaseError::UpgradeRequired(2)),
            ErrorKind::Incompatible
        );
        assert_eq!(
            kind(redb::DatabaseError::RepairAborted),
            ErrorKind::Corruption
        );
        let corrupted = redb::StorageError::Corrupted("page".to_owned());
        assert_eq!(from_redb(corrupted).kind(), ErrorKind::Corruption);
    }
}
