//! Commands on replicated state beside the keys: users, tokens, scripts and imports.

pub mod acl;
pub mod eval;
pub mod ingest;
pub(crate) mod once;
