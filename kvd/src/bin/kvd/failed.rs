//! The error of a start and of every subcommand.

use std::fmt::Display;
use std::io;
use std::path::Path;

use kvd::exit;
use kvd_core::rdb;

use crate::client::Cause;
use crate::thread_limit;

pub(crate) type Result<T = (), E = Failed> = std::result::Result<T, E>;

/// An exit code, a message and an optional hint.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failed {
    pub(crate) code: i32,
    pub(crate) message: String,
    /// What to do next.
    pub(crate) hint: Option<String>,
    /// Why a request to a node has failed. Code decides by this, never by the message.
    pub(crate) cause: Cause,
    /// Whether another attempt may succeed.
    pub(crate) is_transient: bool,
}

impl Failed {
    pub(crate) fn new(code: i32, message: impl Display) -> Self {
        Failed {
            code,
            message: message.to_string(),
            hint: None,
            cause: Cause::Other,
            is_transient: false,
        }
    }

    /// For a message that may quote a server or a file, whose control characters are removed.
    pub(crate) fn line(code: i32, message: impl Display) -> Self {
        Failed::new(code, one_line(message))
    }

    pub(crate) fn io(path: &Path, error: &io::Error) -> Self {
        Failed::new(exit::IO, format!("{}: {error}", path.display()))
    }

    /// A stream or a connection has failed.
    pub(crate) fn broken(subject: impl Display, error: impl Display) -> Self {
        Failed::line(exit::IO, error).at(subject)
    }

    /// The data is unusable, or a server has refused a request.
    pub(crate) fn refused(message: impl Display) -> Self {
        Failed::line(exit::CONFIG, message)
    }

    /// The system refused a thread or an async runtime.
    pub(crate) fn no_thread(error: impl Display) -> Self {
        let message = format!("cannot start a thread: {error}");
        let hint = thread_limit::is_refusal(&message).then_some(thread_limit::HINT);
        Failed::new(exit::PANIC, message).with_hint(hint)
    }

    /// An error from the RDB decoder at `place`, or one that has only passed through it.
    pub(crate) fn decoding(place: impl Display, error: rdb::Error) -> Self {
        match error {
            rdb::Error::Io(error) => error
                .downcast()
                .unwrap_or_else(|error| Failed::broken(place, error)),
            error => Failed::refused(error).at(place),
        }
    }

    pub(crate) fn transient(mut self) -> Self {
        self.is_transient = true;
        self
    }

    /// Says where it happened.
    pub(crate) fn at(mut self, place: impl Display) -> Self {
        self.message = one_line(format_args!("{place}: {self}"));
        self
    }

    /// Replaces the hint.
    pub(crate) fn with_hint(mut self, hint: Option<&str>) -> Self {
        self.hint = hint.map(str::to_owned);
        self
    }

    /// Adds to the hint.
    pub(crate) fn hint(mut self, more: impl Display) -> Self {
        let earlier = self.hint.map_or(String::new(), |hint| hint + "; ");
        self.hint = Some(earlier + &one_line(more));
        self
    }

    /// Sets the hint, unless there is one.
    pub(crate) fn or_hint(mut self, hint: impl Display) -> Self {
        self.hint.get_or_insert(one_line(hint));
        self
    }
}

fn one_line(text: impl Display) -> String {
    text.to_string().replace(char::is_control, " ")
}

/// Carries the error out of a visitor; see [`Failed::decoding`].
impl From<Failed> for rdb::Error {
    fn from(failed: Failed) -> Self {
        io::Error::other(failed).into()
    }
}
