//! The main table. The order matters: each row runs on the data that the rows above have left.

use super::{Comparison, Method, Round, Row};
use crate::systems::{Profile, Spec};
use crate::work::Requests::{Command, Jobs, Script, Test, ZipfMix};
use crate::work::{Fill, Route, Work};

#[rustfmt::skip]
pub(super) const ROWS: &[Row] = &[
    single("set-p16", "SET, P=16", 1.0, Work::SET.pipeline(16)),
    single("get-p16", "GET, P=16", 0.8, Work::GET.pipeline(16)),
    single("incr-p16", "INCR, P=16", 0.7, test("incr").pipeline(16)),
    single("setex-p16", "SET EX, P=16", 0.7, SET_EX.pipeline(16)),
    single("set-ttl-p16", "SET, P=16, once keys have TTLs", 0.6, SET_OVER_TTL.pipeline(16)),
    single("setex", "SET EX", 0.9, SET_EX),
    single("lpush", "LPUSH", 0.8, test("lpush")),
    single("lpush-p16", "LPUSH, P=16", 0.6, test("lpush").pipeline(16)),
    single("rpop", "RPOP", 0.8, Work::pop("rpop", LIST)),
    single("rpop-p16", "RPOP, P=16", 0.6, Work::pop("rpop", LIST).pipeline(16)),
    single("hset", "HSET", 0.8, test("hset")),
    single("hset-p16", "HSET, P=16", 0.6, test("hset").pipeline(16)),
    single("sadd", "SADD", 0.8, test("sadd")),
    single("sadd-p16", "SADD, P=16", 0.6, test("sadd").pipeline(16)),
    single("zadd", "ZADD", 0.8, test("zadd")),
    single("zadd-p16", "ZADD, P=16", 0.6, test("zadd").pipeline(16)),
    single("xadd", "XADD", 0.8, XADD),
    single("xadd-p16", "XADD, P=16", 0.6, XADD.pipeline(16)),
    single("lrange", "LRANGE 100", 0.7, read("LRANGE mylist 0 99", LIST)),
    single("hgetall", "HGETALL of 10 fields", 0.7, read("HGETALL hash:__rand_int__", HASHES)),
    single("zrange", "ZRANGE 100", 0.7, read("ZRANGE myzset 0 99", SORTED_SET)),
    single("script", "INCR+EXPIRE script", 0.8, RATE_LIMITER),
    single("bullmq", "BullMQ jobs", 0.8, Work::write(Jobs)),
    single("zipf-p16", "half GET, half SET, Zipf keys, P=16", 0.8, ZIPF.pipeline(16)),
    uncached("get-10x", "GET, P=16, data 10 times the caches", Work::GET.pipeline(16)),
    uncached("set-10x", "SET, P=16, data 10 times the caches", Work::SET.pipeline(16)),
    etcd("get3-etcd", "GET, 3 nodes, leader", 3.0, Work::GET),
    etcd("get3-follower", "GET, 3 nodes, follower", 2.5, Work::GET.via(Route::Follower)),
    etcd("set3-c1", "SET, 3 nodes, c=1", 1.8, Work::SET.clients(1)),
    Comparison::new(Spec::KVD3, Spec::ETCD3, Work::SET).round(Round::UntilCheckpoint)
        .row("set3-c50", "SET, 3 nodes").at_least(5.0),
    limit("latency", "p99 and p99.9 of SET at half load, 3 nodes", "etcd", Method::Latency),
    Comparison::new(Spec::KVD3, Spec::PEER, SET_EX).row("setex3", "SET EX, 3 nodes").at_least(0.6),
    limit("memory", "resident memory, engine cache 64 MiB", "Redis", Method::Memory),
    Row::new("ready", "seconds to the first reply after kill -9", "-", Method::Ready)
        .at_most(RECOVERY_TARGET_SECONDS),
];

/// kvd's default.
pub(super) const RECOVERY_TARGET_SECONDS: f64 = 10.0;

// TTLs outlast the run, so that no row pays for the expiry of another's keys.
const SET_WITH_TTL: &str = "SET key:__rand_int__ <value> EX 86400";
pub(super) const RATE_LIMITER: Work = Work::write(Script(
    "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 86400) return n",
));

pub(super) const SET_EX: Work = Work::write(Command(SET_WITH_TTL));
const SET_OVER_TTL: Work = Work::SET.after(Fill::Keys(SET_WITH_TTL));
const ZIPF: Work = Work::write(ZipfMix);

/// redis-benchmark 7.0 has no test for XADD.
pub(super) const XADD: Work = Work::write(Command("XADD mystream * myfield <value>"));

pub(super) const LIST: Fill = Fill::Elements("LPUSH mylist <value>", "LLEN mylist");
const SORTED_SET: Fill = Fill::Elements(
    "ZADD myzset __rand_int__ member:__rand_int__",
    "ZCARD myzset",
);
const HASHES: Fill = Fill::Keys(
    "HSET hash:__rand_int__ f0 <value> f1 <value> f2 <value> f3 <value> f4 <value> \
     f5 <value> f6 <value> f7 <value> f8 <value> f9 <value>",
);

pub(super) const fn test(name: &'static str) -> Work {
    Work::write(Test(name))
}

pub(super) const fn read(command: &'static str, data: Fill) -> Work {
    Work::read(Command(command)).after(data).tenth_of_keys()
}

const fn single(id: &'static str, what: &'static str, target: f64, work: Work) -> Row {
    Comparison::new(Spec::KVD, Spec::PEER, work)
        .row(id, what)
        .at_least(target)
}

const fn uncached(id: &'static str, what: &'static str, work: Work) -> Row {
    Comparison::new(Spec::kvd(1, Profile::SmallCaches), Spec::PEER, work).row(id, what)
}

const fn etcd(id: &'static str, what: &'static str, target: f64, work: Work) -> Row {
    Comparison::new(Spec::KVD3, Spec::ETCD3, work)
        .row(id, what)
        .at_least(target)
}

const fn limit(id: &'static str, what: &'static str, against: &'static str, method: Method) -> Row {
    Row::new(id, what, against, method).at_most(1.0)
}
