//! Regression tests for known bugs of other Raft systems, listed in `docs/hazards.md`.

mod openraft;
mod page;
mod proxied;
mod redisraft;
mod slow_links;
