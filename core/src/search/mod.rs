//! Search indexes over hashes and JSON documents, and their queries.
//!
//! An index is replicated state: [`upkeep`] changes it in the transaction that writes a document.
//! Whatever decides its contents therefore needs a feature level to change. Queries are never
//! logged, so their language and their scores do not.
//!
//! | part | modules |
//! | --- | --- |
//! | what an index covers | `schema`, `definition`, `catalog`, `manage` |
//! | what it stores | `content`, `document`, `text`, `codes`, `index`, `upkeep`, `refill` |
//! | requests | `arguments`, `request`, `query`, `aggregate` |
//! | answers | `evaluate`, `vector`, `results`, `highlight`, `rows`, `cursor`, `inspect`, `info`, `number` |

pub(crate) mod aggregate;
mod arguments;
pub(crate) mod catalog;
mod codes;
mod content;
pub mod cursor;
mod definition;
mod document;
mod error;
mod evaluate;
mod highlight;
mod index;
pub(crate) mod info;
pub(crate) mod inspect;
pub(crate) mod manage;
mod number;
mod query;
mod refill;
pub(crate) mod request;
mod results;
mod rows;
pub(crate) mod schema;
mod text;
pub(crate) mod upkeep;
mod vector;

pub(crate) use error::SearchError;
pub(crate) use evaluate::{Budget, DEFAULT_TIME};
pub use info::create_args;
pub use manage::{Recipe, recipes};
#[doc(hidden)]
pub use query::fuzz::fuzz_queries;
pub use refill::PendingRefill;
pub(crate) use results::search;
pub(crate) use rows::aggregate;
pub(crate) use upkeep::{EXPIRY_WORK, follow};
pub use upkeep::{Expiry, IndexBacklog, StepScope, remove_due};
