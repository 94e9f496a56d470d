//! The rows for data types and scripts. Each starts its own servers, of one node.

pub(crate) mod commands;
pub(crate) mod queue;
pub(crate) mod size;

use self::commands::Test;
use crate::rows::{Goal, Method, Row, Set};

/// The rows, in the order in which they are shown.
#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    command("rb-ping-inline", "PING_INLINE", Test::new("-t ping_inline")),
    command("rb-ping", "PING_MBULK", Test::new("-t ping_mbulk")),
    command("rb-set", "SET", Test::new("-t set")),
    command("rb-get", "GET", Test::new("-t get").after("-t set")),
    command("rb-incr", "INCR", Test::new("-t incr")),
    command("rb-lpush", "LPUSH", Test::new("-t lpush")),
    command("rb-rpush", "RPUSH", Test::new("-t rpush")),
    command("rb-lpop", "LPOP", Test::new("-t lpop").after("-t lpush")),
    command("rb-rpop", "RPOP", Test::new("-t rpop").after("-t rpush")),
    command("rb-sadd", "SADD", Test::new("-t sadd")),
    command("rb-hset", "HSET", Test::new("-t hset")),
    command("rb-spop", "SPOP", Test::new("-t spop").after("-t sadd")),
    command("rb-zadd", "ZADD", Test::new("-t zadd")),
    command("rb-zpopmin", "ZPOPMIN", Test::new("-t zpopmin").after("-t zadd")),
    command("rb-lrange-100", "LRANGE_100", Test::range("LRANGE mylist 0 99")),
    command("rb-lrange-300", "LRANGE_300", Test::range("LRANGE mylist 0 299")),
    command("rb-lrange-500", "LRANGE_500", Test::range("LRANGE mylist 0 499")),
    command("rb-lrange-600", "LRANGE_600", Test::range("LRANGE mylist 0 599")),
    command("rb-mset", "MSET of 10 keys", Test::new("-t mset")),
    random("sadd-random", "SADD, random members", Test::new("-t sadd")),
    random("hset-random", "HSET, random fields", Test::new("-t hset")),
    random("spop-random", "SPOP, random members", Test::new("-t spop").after("-t sadd")),
    random("zadd-random", "ZADD, random members", Test::new("-t zadd")),
    random("zpopmin-random", "ZPOPMIN, random members", Test::new("-t zpopmin").after("-t zadd")),
    script("script-random", "INCR+EXPIRE script, random keys", Test::SCRIPT.random()),
    script("script-hot", "INCR+EXPIRE script, one key", Test::SCRIPT),
    large("size-list", "peak resident MiB, list of 10 million", &size::LIST),
    large("size-hash", "peak resident MiB, hash of 5 million", &size::HASH),
    large("size-zset", "peak resident MiB, sorted set of 5 million", &size::SORTED_SET),
    large("size-stream", "peak resident MiB, stream of 5 million", &size::STREAM),
    aged("queue-redb", "queue after 5 million push/pop pairs, redb", "redb"),
    aged("queue-fjall", "queue after 5 million push/pop pairs, fjall", "fjall"),
];

const fn command(id: &'static str, what: &'static str, test: Test) -> Row {
    Row {
        id,
        set: Set::Commands,
        what,
        against: "redis, always",
        goal: Goal::at_least(0.7, 0.9),
        method: Method::Command(test),
    }
}

/// The default tests repeat one member, so their collections never grow. These rows' do.
const fn random(id: &'static str, what: &'static str, test: Test) -> Row {
    Row {
        goal: None,
        ..command(id, what, test.random())
    }
}

const fn script(id: &'static str, what: &'static str, test: Test) -> Row {
    Row {
        set: Set::Scripts,
        goal: Goal::at_least(0.6, 0.8),
        ..command(id, what, test)
    }
}

const fn large(id: &'static str, what: &'static str, collection: &'static size::Collection) -> Row {
    Row {
        id,
        set: Set::Sizes,
        what,
        against: "-",
        goal: Goal::at_most(512.0, 256.0),
        method: Method::Size(collection),
    }
}

const fn aged(id: &'static str, what: &'static str, engine: &'static str) -> Row {
    Row {
        id,
        set: Set::Queues,
        what,
        against: "its rate at the start",
        // Equal rates, less the noise of a measurement.
        goal: Goal::at_least(0.9, 1.0),
        method: Method::Queue(engine),
    }
}
