//! A cache that evicts: its hit ratio, and its rate and memory when it is full.

mod full;
mod hits;
mod trace;

use anyhow::Result;

pub(crate) use self::hits::Outage;
pub(crate) use self::trace::Shape;
use crate::report::Outcome;
use crate::resp;
use crate::rows::Row;
use crate::setup::Setup;

/// What kvd counts for a string, beside its key and its value.
const KEY_OVERHEAD_BYTES: u64 = 60;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Figure {
    /// The points by which the hit ratio of one node is below the peer's.
    Hits(Shape),
    /// The points by which three nodes are below the peer, when a follower answers all requests.
    FollowerHits(Shape),
    /// The points by which the hit ratio falls.
    HitsAfter(Outage),
    /// The rate of SETs of new keys at this pipeline depth, against kvd's without eviction.
    Rate(u32),
    /// The relative rate of SETs into a small cache beside many protected keys.
    RateBesideProtected(u32),
    /// The peak resident memory of a cache that is ten times the budget.
    Memory,
}

impl Figure {
    pub(crate) fn needs_peer(self) -> bool {
        matches!(self, Figure::Hits(_) | Figure::FollowerHits(_))
    }
}

pub(crate) fn measure(row: &Row, figure: Figure, setup: &Setup) -> Result<Outcome> {
    match figure {
        Figure::Hits(shape) => hits::measure(row, shape, 1, setup),
        Figure::FollowerHits(shape) => hits::measure(row, shape, 3, setup),
        Figure::HitsAfter(outage) => hits::measure_outage(row, outage, setup),
        Figure::Rate(depth) => full::measure_rate(row, depth, setup),
        Figure::RateBesideProtected(depth) => full::measure_beside_protected(row, depth, setup),
        Figure::Memory => full::measure_memory(row, setup),
    }
}

/// The limit under which about this many keys fit.
fn limit_for(keys: u64, value_bytes: u32) -> u64 {
    keys * (KEY_OVERHEAD_BYTES + resp::key(0).len() as u64 + u64::from(value_bytes))
}
