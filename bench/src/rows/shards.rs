//! Rows for clusters with shards.

use super::{Method, Row};
use crate::methods::shards::Figure::{HeldP99, KeysPerSecond};

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    Row::new("rebalance", "rebalance, keys a second", "-", Method::Rebalance(1, KeysPerSecond)).at_least(50_000.0),
    Row::new("rebalance-held", "rebalance, p99 ms of held writes", "-", Method::Rebalance(1, HeldP99)).at_most(250.0),
    Row::new("rebalance3", "rebalance, three members a shard", "-", Method::Rebalance(3, KeysPerSecond)),
    Row::new("shards-cpu", "CPU per SET, P=16, 2 and 4 shards", "1 shard", Method::ShardsCpu).at_most(1.0),
];
