//! Secondary indexes and their queries.

pub(crate) mod aggregate;
mod arguments;
pub(crate) mod definition;
pub mod info;
pub(crate) mod number;
pub(crate) mod query;
pub(crate) mod request;
pub(crate) mod schema;
pub(crate) mod text;
pub(crate) mod vector;

#[doc(hidden)]
pub use query::fuzz::fuzz_queries;
