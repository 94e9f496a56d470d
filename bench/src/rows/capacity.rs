//! Rows for memory, for large data sets, and for the deferred cost of extending TTLs.

use super::table::RECOVERY_TARGET_SECONDS;
use super::{Comparison, Many, Method, Round, Row};
use crate::methods::budget::BUDGET_MIB;
use crate::methods::heavy::Heavy;
use crate::methods::larger;
use crate::systems::Spec;
use crate::work::Requests::Command;
use crate::work::Work;

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    Comparison::new(Spec::KVD.empty(), Spec::PEER.empty(), SLIDING)
        .row("sliding-p16", "SET EX 2, P=16, 10,000 keys"),
    Row::new("resident", "resident memory, default flags", "peer", Method::Resident(Spec::PEER)).at_most(1.5),
    budget("budget-100", "peak resident MiB, `--maxmemory 128mb`, 100 B values", 100),
    budget("budget-1k", "peak resident MiB, `--maxmemory 128mb`, 1 kB values", 1000),
    Row::new("budget-reply", "peak resident MiB, `--maxmemory 128mb`, LRANGE of 300 MB", "-",
        Method::LargeReply).at_most(200.0),
    heavy("heavy-expire", "p99 beside EXPIRE of 300 values of 1 MB, ms",
        Heavy { fill: "SET <key> <document>", keys: 300, depth: 300, ..on_document("EXPIRE <key> 9000") }),
    heavy("heavy-incr", "p99 beside 50 pipelines of JSON.NUMINCRBY in 700 kB, ms",
        Heavy { bytes: 700_000, clients: 50, depth: 20, ..on_document("JSON.NUMINCRBY <key> $.n 1") }),
    heavy("heavy-nx", "p99 beside JSON.SET NX in 1 MB, ms", on_document("JSON.SET <key> $.n 1 NX")),
    heavy("heavy-append", "p99 beside JSON.ARRAPPEND in 1 MB, ms", on_document("JSON.ARRAPPEND <key> $.list 1")),
    heavy("heavy-get", "p99 beside JSON.GET of an element in 1 MB, ms", on_document("JSON.GET <key> $.list[-1]")),
    overload("overload-union", "SUNIONSTORE of 20,000 members at twice the peak load", "SUNIONSTORE union set"),
    overload("overload-set", "SET of 1 MB at twice the peak load", "SET large <value>"),
    overload("overload-script", "a slow script at twice the peak load", "EVALSHA <script> 0"),
];

/// These share one node and one peer.
#[rustfmt::skip]
pub(super) const KEYS: &[Row] = &[
    of_many("keys-load", "load, 10 million keys", "peer", Many::Load).at_least(0.6),
    of_many("keys-stall", "that load's worst second", "its mean", Many::WorstSecond).at_least(0.25),
    many(Work::SET).round(Round::Long).row("keys-set", "SET, P=16, 10 million keys").at_least(0.6),
    many(Work::GET).row("keys-get", "GET, P=16, 10 million keys").at_least(0.8),
    of_many("keys-ready", "seconds to the first reply after kill -9, 10 million keys", "-",
        Many::Ready).at_most(RECOVERY_TARGET_SECONDS),
];

#[rustfmt::skip]
pub(super) const LARGER: &[Row] = &[
    larger("larger-redb", "peak resident MiB, `--maxmemory 1gb`, 50 million keys, redb", "redb"),
    larger("larger-fjall", "peak resident MiB, `--maxmemory 1gb`, 50 million keys, fjall", "fjall"),
];

#[rustfmt::skip]
pub(super) const COLD: &[Row] = &[
    Row::new("cold-redb", "the worst of six loads with slow reads, redb", "Kvrocks", Method::Cold(1, "redb")).at_least(1.0),
    Row::new("cold-fjall", "the same, fjall", "Kvrocks", Method::Cold(1, "fjall")).at_least(1.0),
    Row::new("cold3", "the same, redb, three nodes", "one Kvrocks", Method::Cold(3, "redb")),
];

/// With so few keys, nearly every TTL is extended before it ends.
const SLIDING: Work = Work::write(Command("SET key:__rand_int__ <value> EX 2"))
    .hundredth_of_keys()
    .pipeline(16);

const fn many(work: Work) -> Comparison {
    Comparison::new(Spec::KVD_MANY, Spec::PEER_MANY, work.pipeline(16))
}

const fn of_many(id: &'static str, what: &'static str, against: &'static str, many: Many) -> Row {
    Row::new(id, what, against, Method::Many(many, Spec::PEER_MANY))
}

const fn larger(id: &'static str, what: &'static str, engine: &'static str) -> Row {
    Row::new(id, what, "-", Method::Larger(engine)).at_most(1.25 * larger::BUDGET_MIB as f64)
}

const fn budget(id: &'static str, what: &'static str, value_bytes: u32) -> Row {
    Row::new(id, what, "-", Method::Budget(value_bytes)).at_most(1.25 * BUDGET_MIB as f64)
}

const fn heavy(id: &'static str, what: &'static str, load: Heavy) -> Row {
    Row::new(id, what, "-", Method::Heavy(load)).at_most(100.0)
}

const fn overload(id: &'static str, what: &'static str, command: &'static str) -> Row {
    Row::new(id, what, "peak", Method::Overload(command)).at_least(0.8)
}

const fn on_document(command: &'static str) -> Heavy {
    Heavy {
        fill: "JSON.SET <key> $ <document>",
        keys: 1,
        bytes: 1_000_000,
        command,
        clients: 1,
        depth: 1000,
    }
}
