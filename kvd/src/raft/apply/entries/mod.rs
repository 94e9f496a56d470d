//! Applies committed entries. The result depends only on the entry and the state.
//!
//! The `executor` runs each command `batch` of an entry, as far as `deferral` allows, and returns its
//! `outcome`. It extends the `history` hash, publishes the changes, and has `notify` report them to
//! clients. An entry can ask for `digests` of the state. `inspect` tries entries out for the tools.

pub(crate) mod batch;
mod conditions;
pub(super) mod deferral;
pub(super) mod digests;
pub mod executor;
pub(crate) mod history;
pub(crate) mod inspect;
mod notify;
pub(crate) mod outcome;
