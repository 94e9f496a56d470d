//! Further rows for data types and scripts, each on one node that starts empty.

use super::table::{LIST, RATE_LIMITER, read, test};
use super::{Comparison, Method, Round, Row};
use crate::methods::size;
use crate::systems::Spec;
use crate::work::Requests::Test;
use crate::work::{Fill, SET, SHORT_VALUE_BYTES, Work};

#[rustfmt::skip]
pub(super) const COMMANDS: &[Row] = &[
    default_test("rb-ping-inline", "PING_INLINE", Work::read(Test("ping_inline"))),
    default_test("rb-ping", "PING_MBULK", Work::read(Test("ping_mbulk"))),
    default_test("rb-set", "SET", Work::SET),
    default_test("rb-get", "GET", Work::GET.after(Fill::Keys(SET))),
    default_test("rb-incr", "INCR", test("incr")),
    default_test("rb-lpush", "LPUSH", test("lpush")),
    default_test("rb-rpush", "RPUSH", test("rpush")),
    default_test("rb-lpop", "LPOP", Work::pop("lpop", LIST)),
    default_test("rb-rpop", "RPOP", Work::pop("rpop", LIST)),
    default_test("rb-sadd", "SADD", test("sadd")),
    default_test("rb-hset", "HSET", test("hset")),
    default_test("rb-spop", "SPOP", test("spop")),
    default_test("rb-zadd", "ZADD", test("zadd")),
    default_test("rb-zpopmin", "ZPOPMIN", test("zpopmin")),
    range("rb-lrange-100", "LRANGE_100", "LRANGE mylist 0 99"),
    range("rb-lrange-300", "LRANGE_300", "LRANGE mylist 0 299"),
    range("rb-lrange-500", "LRANGE_500", "LRANGE mylist 0 499"),
    range("rb-lrange-600", "LRANGE_600", "LRANGE mylist 0 599"),
    default_test("rb-mset", "MSET of 10 keys", test("mset")),
];

#[rustfmt::skip]
pub(super) const SCRIPTS: &[Row] = &[
    isolated(RATE_LIMITER).row("script-random", "INCR+EXPIRE script, random keys").at_least(0.6),
    isolated(RATE_LIMITER.one_key()).row("script-hot", "INCR+EXPIRE script, one key").at_least(0.6),
];

#[rustfmt::skip]
pub(super) const SIZES: &[Row] = &[
    large("size-list", "peak resident MiB, list of 10 million", &size::LIST),
    large("size-hash", "peak resident MiB, hash of 5 million", &size::HASH),
    large("size-zset", "peak resident MiB, sorted set of 5 million", &size::SORTED_SET),
    large("size-stream", "peak resident MiB, stream of 5 million", &size::STREAM),
];

#[rustfmt::skip]
pub(super) const QUEUES: &[Row] = &[
    aged("queue-redb", "queue after 5 million push/pop pairs, redb", "redb"),
    aged("queue-fjall", "queue after 5 million push/pop pairs, fjall", "fjall"),
];

const fn isolated(work: Work) -> Comparison {
    let work = work.values(SHORT_VALUE_BYTES);
    Comparison {
        new_servers: true,
        round: Round::Requests(1.0),
        ..Comparison::new(Spec::KVD.empty(), Spec::PEER.empty(), work)
    }
}

const fn default_test(id: &'static str, what: &'static str, work: Work) -> Row {
    isolated(work.one_key()).row(id, what).at_least(0.7)
}

/// Given as a command, because `-t lrange_100` would add its pushes to the measured CPU time.
const fn range(id: &'static str, what: &'static str, command: &'static str) -> Row {
    isolated(read(command, LIST))
        .round(Round::Requests(0.25))
        .row(id, what)
        .at_least(0.7)
}

const fn large(id: &'static str, what: &'static str, collection: &'static size::Collection) -> Row {
    Row::new(id, what, "-", Method::Size(collection)).at_most(512.0)
}

const fn aged(id: &'static str, what: &'static str, engine: &'static str) -> Row {
    // The target is an equal rate, with a margin for noise.
    Row::new(id, what, "its rate at the start", Method::Queue(engine)).at_least(0.9)
}
