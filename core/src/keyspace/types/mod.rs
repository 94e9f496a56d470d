//! The data types, built on records and collections.

pub(crate) mod hash;
mod json;
pub(super) mod members;
pub(super) mod pieces;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub(super) mod string;
