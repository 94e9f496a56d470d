//! Regression tests for known bugs of other Raft systems, listed in `docs/internals/hazards.md`.

mod joint;
mod openraft;
pub(crate) mod proxied;
mod redisraft;
mod slow_links;
