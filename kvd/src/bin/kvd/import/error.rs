//! Why an import failed.

use std::{fmt, io};

use kvd_core::rdb;

use kvd::exit;

/// A failed import.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    /// The exit code.
    pub(crate) code: i32,
    /// One line without control characters.
    pub(crate) message: String,
    /// What to do next.
    pub(crate) hint: Option<String>,
}

impl Error {
    fn new(code: i32, message: impl fmt::Display) -> Self {
        Error {
            code,
            message: message.to_string().replace(char::is_control, " "),
            hint: None,
        }
    }

    /// A file or a connection failed.
    pub(super) fn io(subject: impl fmt::Display, error: impl fmt::Display) -> Self {
        Error::new(exit::IO, format_args!("{subject}: {error}"))
    }

    /// No member of a shard accepts a connection.
    pub(super) fn unreachable(error: io::Error) -> Self {
        Error::new(exit::IO, error)
    }

    /// The data is unusable, or a server has refused a request.
    pub(super) fn refused(message: impl fmt::Display) -> Self {
        Error::new(exit::CONFIG, message)
    }

    /// The source is a replica that may lack writes of its primary.
    pub(super) fn stale_replica(source: impl fmt::Display) -> Self {
        Error::refused(format_args!(
            "{source} is a replica whose link to its primary is down or still syncing, so writes may be missing"
        ))
        .hint("wait for the link, or import from the primary; if that is lost, run REPLICAOF NO ONE on the replica")
    }

    /// A dry run or a comparison has findings.
    pub(super) fn found(message: impl fmt::Display) -> Self {
        Error::new(exit::FINDINGS, message)
    }

    pub(super) fn interrupted() -> Self {
        Error::new(exit::INTERRUPTED, "interrupted")
    }

    /// An error from the decoder at `place`, or one that has only passed through it.
    pub(super) fn decoding(place: impl fmt::Display, error: rdb::Error) -> Self {
        match error {
            rdb::Error::Io(error) => error
                .downcast()
                .unwrap_or_else(|error| Error::io(place, error)),
            error => Error::refused(format_args!("{place}: {error}")),
        }
    }

    /// Says where it happened.
    pub(super) fn at(self, place: impl fmt::Display) -> Self {
        Error {
            message: Error::new(self.code, format_args!("{place}: {self}")).message,
            ..self
        }
    }

    /// Adds to the hint.
    pub(super) fn hint(self, more: &str) -> Self {
        let hint = self
            .hint
            .map_or(more.to_owned(), |hint| format!("{hint}; {more}"));
        Error {
            hint: Some(hint),
            ..self
        }
    }
}

/// Carries the error out of a visitor; see [`Error::decoding`].
impl From<Error> for rdb::Error {
    fn from(error: Error) -> Self {
        io::Error::other(error).into()
    }
}
