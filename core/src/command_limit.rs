//! The one number from which the size limits of a command, transaction or script follow.
//!
//! It decides the outcome of logged commands, so it travels in their entry, and changing a ratio here
//! needs a feature level.

use std::cell::Cell;
use std::num::NonZeroU64;

use crate::level::COMMAND_LIMIT_LEVEL;
use crate::resp::Reply;

/// An element of a result takes about this much memory beside its bytes.
const BYTES_PER_ELEMENT: u64 = 128;

/// The value of `max-command-bytes`. The default is [`Self::FIXED`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CommandLimit(Option<NonZeroU64>);

thread_local! {
    static CURRENT: Cell<CommandLimit> = const { Cell::new(CommandLimit::FIXED) };
}

impl CommandLimit {
    /// The setting's name, for errors.
    pub const SETTING: &str = "max-command-bytes";

    /// The limit below [`COMMAND_LIMIT_LEVEL`]. No setting changes it, so its errors name none.
    pub const FIXED: Self = CommandLimit(None);

    /// A limit of `bytes`; with 0, the fixed one.
    pub const fn new(bytes: u64) -> Self {
        CommandLimit(NonZeroU64::new(bytes))
    }

    /// The limit that holds in a cluster at this feature level.
    #[must_use]
    pub fn at_level(self, level: u16) -> Self {
        if level >= COMMAND_LIMIT_LEVEL {
            self
        } else {
            Self::FIXED
        }
    }

    /// The most bytes of one result, of a script's heap, and of its changes.
    pub fn bytes(self) -> u64 {
        self.0.map_or(256 << 20, NonZeroU64::get)
    }

    /// The most elements that one command may generate, sort or store.
    pub fn elements(self) -> u64 {
        self.bytes() / BYTES_PER_ELEMENT
    }

    /// The most bytes of stored results in one transaction or script; below level 11, in one entry.
    pub(crate) fn stored_bytes(self) -> u64 {
        self.bytes().saturating_mul(2)
    }

    /// An error about this limit, with the name of the setting that raises it.
    pub fn error(self, text: String) -> Reply {
        match self.0 {
            Some(_) => Reply::error(format!("{text} ({})", Self::SETTING)),
            None => Reply::error(text),
        }
    }

    /// The limit of the command that this thread runs.
    pub(crate) fn current() -> Self {
        CURRENT.get()
    }

    /// Runs a command under this limit. `run` must not panic.
    #[inline]
    pub(crate) fn enforce<T>(self, run: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(self);
        let result = run();
        CURRENT.set(outer);
        result
    }
}
