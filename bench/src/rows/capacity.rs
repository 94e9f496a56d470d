//! Rows for memory, for large data sets, and for the deferred cost of extending TTLs.

use super::{Comparison, Method, Row};
use crate::methods::budget::BUDGET_MIB;
use crate::systems::Spec;
use crate::work::Requests::Command;
use crate::work::Work;

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    Comparison::new(Spec::KVD.empty(), Spec::PEER.empty(), SLIDING)
        .row("sliding-p16", "SET EX 2, P=16, 10,000 keys"),
    Row::new("resident", "resident memory, default flags", "peer", Method::Resident).at_most(1.5),
    Row::new("keys-load", "load, 10 million keys", FEWER, Method::Load).at_least(0.6),
    many("keys-set", "SET, P=16, 10 million keys", Work::SET).at_least(0.6),
    many("keys-get", "GET, P=16, 10 million keys", Work::GET).at_least(0.8),
    budget("budget-100", "peak resident MiB, `--maxmemory 128mb`, 100 B values", 100),
    budget("budget-1k", "peak resident MiB, `--maxmemory 128mb`, 1 kB values", 1000),
];

/// With so few keys, nearly every TTL is extended before it ends.
const SLIDING: Work = Work::write(Command("SET key:__rand_int__ <value> EX 2"))
    .hundredth_of_keys()
    .pipeline(16);

const FEWER: &str = "1 million keys";

const fn many(id: &'static str, what: &'static str, work: Work) -> Row {
    Comparison::new(Spec::KVD_MANY, Spec::KVD, work.pipeline(16))
        .row(id, what)
        .against(FEWER)
}

const fn budget(id: &'static str, what: &'static str, value_bytes: u32) -> Row {
    Row::new(id, what, "-", Method::Budget(value_bytes)).at_most(1.25 * BUDGET_MIB as f64)
}
