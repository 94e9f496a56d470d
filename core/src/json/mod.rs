//! JSON documents and Redis's two kinds of path, without keys or commands.
//!
//! A document is stored as compact text, which [`compact()`] and [`Value::to_text`] write by the same
//! rules. All of this runs at apply, so its results and its limits are replicated behaviour.

pub(crate) mod cbor;
mod compact;
mod edit;
mod narrow;
pub(crate) mod outline;
mod path;
mod read;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub(crate) use compact::compact;
pub(crate) use edit::{Targets, merge};
pub use path::fuzz_paths;
pub(crate) use path::{Evaluator, LastStep, Location, Path, PathError};
pub(crate) use read::{ParseError, parse};
pub(crate) use value::Value;
pub(crate) use write::{Format, TooLong, Writer};

/// The most arrays and objects around a value, as in Redis. It bounds every recursion over a value.
pub(crate) const DEPTH_MAX: usize = 128;

/// The most values in a document. A command may parse them all, and each then takes 32 bytes or more.
pub(crate) const VALUES_MAX: usize = 1 << 22;

/// The longest text of a document. A change rewrites all of it while other writes wait.
pub(crate) const TEXT_BYTES_MAX: usize = 64 << 20;

/// The limit that a document would exceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Excess {
    /// In Redis's words.
    #[error("recursion limit exceeded")]
    Depth,
    #[error("the document has more than {VALUES_MAX} values")]
    Values,
    #[error("the document is longer than {TEXT_BYTES_MAX} bytes")]
    Bytes,
}
