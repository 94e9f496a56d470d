//! Rows for a cache that evicts.

use super::{Method, Row};
use crate::methods::budget::BUDGET_MIB;
use crate::methods::eviction::{Figure, Outage, Shape};

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    hits("evict-flat", "points of hit ratio lost, Zipf 0.7", Shape::Flat),
    hits("evict-skewed", "points of hit ratio lost, Zipf 1.0", Shape::Skewed),
    hits("evict-drifting", "points of hit ratio lost, a drifting set", Shape::Drifting),
    hits("evict-mixed", "points of hit ratio lost, mixed sizes", Shape::MixedSizes),
    on_follower("evict3-flat", "points lost with reads on a follower, Zipf 0.7", Shape::Flat),
    on_follower("evict3-skewed", "points lost with reads on a follower, Zipf 1.0", Shape::Skewed),
    on_follower("evict3-drifting", "points lost with reads on a follower, a drifting set", Shape::Drifting),
    on_follower("evict3-mixed", "points lost with reads on a follower, mixed sizes", Shape::MixedSizes),
    after("evict-failover", "points of hit ratio lost after kill -9 of the leader", Outage::Failover),
    after("evict-restart", "points of hit ratio lost after kill -9 and a restart", Outage::Restart),
    rate("evict-set", "SET of new keys into a full cache", Figure::Rate(1)),
    rate("evict-set-p16", "SET of new keys into a full cache, P=16", Figure::Rate(16)),
    rate("evict-beside", "SET into a small cache beside protected keys", Figure::RateBesideProtected(1)),
    rate("evict-beside-p16", "SET into a small cache beside protected keys, P=16", Figure::RateBesideProtected(16)),
    Row::new("evict-budget", "peak resident MiB, `--maxmemory 128mb`, a cache ten times as large", "-",
        Method::Eviction(Figure::Memory)).at_most(BUDGET_MIB as f64),
];

const fn hits(id: &'static str, what: &'static str, shape: Shape) -> Row {
    Row::new(
        id,
        what,
        "peer's LRU",
        Method::Eviction(Figure::Hits(shape)),
    )
    .at_most(1.0)
}

const fn on_follower(id: &'static str, what: &'static str, shape: Shape) -> Row {
    let method = Method::Eviction(Figure::FollowerHits(shape));
    Row::new(id, what, "peer's LRU", method).at_most(4.0)
}

const fn after(id: &'static str, what: &'static str, outage: Outage) -> Row {
    let method = Method::Eviction(Figure::HitsAfter(outage));
    Row::new(id, what, "before", method).at_most(5.0)
}

const fn rate(id: &'static str, what: &'static str, figure: Figure) -> Row {
    Row::new(id, what, "no eviction", Method::Eviction(figure)).at_least(0.7)
}
