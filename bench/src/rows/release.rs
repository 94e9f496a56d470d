//! The rows that compare a build with the last release, in alternating passes.
//!
//! After a pass that changes many keys, kvd waits five seconds before it merges its deltas. Only
//! one row can afford that, so the others change few keys or few pages of one collection.

use super::table::{LIST, RATE_LIMITER, SET_EX, XADD, read, test};
use super::{Comparison, Round, Row};
use crate::systems::Spec;
use crate::work::{Requests, SHORT_VALUE_BYTES, Work};

/// The elements are short, so that a pass empties few pages.
const RPOP: Work = Work::pop("rpop", LIST).values(SHORT_VALUE_BYTES);

/// The value is random, so that a repeated field still changes the hash.
const HSET: Work = Work::write(Requests::Command(
    "HSET myhash element:__rand_int__ __rand_int__",
));

/// Each factor makes a pass last half a second to a second on two cores.
#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    loaded(3.0, Work::SET.pipeline(16)).row("release-set-p16", "SET, P=16"),
    loaded(4.0, Work::GET.pipeline(16)).row("release-get-p16", "GET, P=16"),
    empty(0.3, SET_EX.hundredth_of_keys()).row("release-setex", "SET EX"),
    empty(0.3, test("lpush")).row("release-lpush", "LPUSH"),
    empty(2.0, RPOP.pipeline(16)).row("release-rpop-p16", "RPOP, P=16"),
    empty(1.5, HSET.pipeline(16).tenth_of_keys()).row("release-hset-p16", "HSET, P=16"),
    empty(1.0, test("zadd").pipeline(16).tenth_of_keys()).row("release-zadd-p16", "ZADD, P=16"),
    empty(1.5, XADD.pipeline(16)).row("release-xadd-p16", "XADD, P=16"),
    empty(0.3, read("LRANGE mylist 0 99", LIST)).row("release-lrange", "LRANGE 100"),
    empty(0.25, RATE_LIMITER.hundredth_of_keys()).row("release-script", "INCR+EXPIRE script"),
];

const fn loaded(factor: f64, work: Work) -> Comparison {
    Comparison::new(Spec::KVD, Spec::KVD.of_baseline_build(), work)
        .round(Round::Alternating(factor))
}

/// New processes for each row keep one process's luck, such as its memory layout, out of the mean.
const fn empty(factor: f64, work: Work) -> Comparison {
    let kvd = Spec::KVD.empty();
    Comparison {
        new_servers: true,
        round: Round::Alternating(factor),
        ..Comparison::new(kvd, kvd.of_baseline_build(), work)
    }
}
