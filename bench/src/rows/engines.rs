//! Rows that compare storage engines.

use super::{Method, Row};

/// The target for a light client's p99 beside the pipelined writes.
const P99_MS_MAX: f64 = 250.0;

#[rustfmt::skip]
pub(super) const SHIPPED: &[Row] = &[
    row("engine-redb", "worst p99 beside pipelined SETs, ms, redb", 1, Some("redb")),
    row("engine-fjall", "worst p99 beside pipelined SETs, ms, fjall", 1, Some("fjall")),
    row("engine-sled", "worst p99 beside pipelined SETs, ms, sled", 1, Some("sled")),
    row("engine-lmdb", "worst p99 beside pipelined SETs, ms, lmdb", 1, Some("lmdb")),
];

/// These use the engine of `--engine`.
#[rustfmt::skip]
pub(super) const PLUGIN: &[Row] = &[
    row("engine", "worst p99 beside pipelined SETs, ms", 1, None),
    row("engine3", "worst p99 beside pipelined SETs, ms, three nodes", 3, None),
];

const fn row(id: &'static str, what: &'static str, nodes: u8, engine: Option<&'static str>) -> Row {
    Row::new(id, what, "-", Method::Engine(nodes, engine)).at_most(P99_MS_MAX)
}
