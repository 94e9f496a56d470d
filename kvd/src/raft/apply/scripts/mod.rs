//! Scripts run once, on the leader, before their entry is appended. Applying never runs Lua.
//!
//! A `rehearsal` gives a `prepared` entry, which holds the scripts' effects. The leader also keeps
//! the `precomputed` result, so that it need not execute the entry again.

pub(crate) mod messages;
pub(crate) mod precomputed;
pub(super) mod prepared;
pub(crate) mod rehearsal;
