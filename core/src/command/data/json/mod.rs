//! The JSON commands.
//!
//! A `$` path gets one reply for each match, with null for a value of another type. A legacy path
//! gets one reply: that of the first match in a read, and that of the last change in a write.

pub(crate) mod array;
mod document;
mod excerpt;
pub(crate) mod get;
pub(crate) mod inspect;
mod open;
pub(crate) mod scalar;
pub(crate) mod set;
#[cfg(test)]
mod tests;

use crate::command::Spec;
use crate::level::DOCUMENTS_LEVEL;

/// Completes the row of a command whose first argument is a document's key.
const fn row(spec: Spec, syntax: &'static str, summary: &'static str) -> Spec {
    spec.keys(1, 1, 1)
        .level(DOCUMENTS_LEVEL)
        .complexity("O(N) with N bytes of document")
        .about("8.0.0", syntax, summary)
}
