//! Rows for members that are far apart.

use super::{Method, Row};
use crate::load::workers::{Producers, PushEnd};
use crate::methods::distant::Distant;
use crate::methods::distant::commits::{Burst, Call, GET_STORED, POP_STORED, Probe};
use crate::methods::distant::reads::{ReadLoad, Reader};
use crate::systems::Profile;
use crate::work::{Route, SET, VALUE_BYTES};

#[rustfmt::skip]
pub(super) const ZONES: &[Row] = &[
    zones("zones-set", "SET", "set").at_least(0.6),
    zones("zones-multi", "MULTI, INCR, EXPIRE, EXEC", "multi").at_least(0.6),
    zones("zones-hash", "three HGETALL to one HSET", "hash").at_least(0.6),
    zones("zones-publish", "RPUSH with PUBLISH", "publish").at_least(0.6),
    zones("zones-bullmq", "a BullMQ job, from `add` until it runs", "job").at_least(0.6),
];

#[rustfmt::skip]
pub(super) const READS: &[Row] = &[
    reads("read-alone", "GET, alone", Profile::Default, ALONE),
    reads("read-writers", "GET, beside ten writers", Profile::Default, BESIDE_WRITERS),
    reads("read-django", "a Django page", Profile::Default, DJANGO),
    reads("read-watch", "WATCH, GET and a transaction", Profile::Default, WATCH),
    reads("read-rq", "20 RQ jobs", Profile::Default, RQ),
    reads("lease-alone", "GET under a lease, alone", Profile::Lease, ALONE),
    reads("lease-writers", "GET under a lease, beside ten writers", Profile::Lease, BESIDE_WRITERS).at_most(1.0),
    reads("lease-django", "a Django page under a lease", Profile::Lease, DJANGO).at_most(1.3),
    reads("lease-watch", "WATCH, GET and a transaction under a lease", Profile::Lease, WATCH).at_most(1.3),
    reads("lease-rq", "20 RQ jobs under a lease", Profile::Lease, RQ).at_most(1.25),
];

const ALONE: ReadLoad = ReadLoad::Get { writers: 0 };
const BESIDE_WRITERS: ReadLoad = ReadLoad::Get { writers: 10 };
const DJANGO: ReadLoad = ReadLoad::Application("django");
const WATCH: ReadLoad = ReadLoad::Application("watch");
const RQ: ReadLoad = ReadLoad::Application("rq");

#[rustfmt::skip]
pub(super) const COMMITS: &[Row] = &[
    leader("lone-set", "a lone SET", pipeline(1, &[SET])),
    leader("pipe-multi", "a pipeline of 20 transactions", pipeline(20, TRANSACTION)).at_most(1.3),
    leader("pipe-publish", "a pipeline of 20 SET with PUBLISH", pipeline(20, &[SET, PUBLISH])).at_most(1.3),
    leader("pipe-hash", "a pipeline of 20 HSET with HGETALL", pipeline(20, &[HSET, HGETALL])).at_most(1.3),
    leader("mix", "a random mix on one connection", MIX).at_most(1.8),
    follower("mix-follower", "a random mix on one connection to a follower", MIX).at_most(3.5),
    leader("push-job", "LPUSH until a blocked worker has the job", Probe::LonePush(PushEnd::Delivery)).at_most(2.2),
    leader("push-reply", "LPUSH to a blocked worker, until its reply", Probe::LonePush(PushEnd::Reply)).at_most(2.2),
    leader("pushes", "random pushes to fifty workers", PUSHES).at_most(2.2),
    follower("pushes-follower", "random pushes to fifty workers, all on a follower", PUSHES).at_most(4.4),
    leader("pushes-shared", "fifty pushes on one connection, to idle workers", Probe::PushBurst(Producers::OneConnection)).at_most(2.2),
    leader("pushes-trimmed", "fifty pushes with LTRIM on one connection, to idle workers", Probe::PushBurst(Producers::OneConnectionTrimming)),
    leader("idle-trimmed", "500 LPUSH with LTRIM, beside ten idle workers", to_workers(10, &[PUSH, TRIM])),
    leader("idle-counted", "500 LPUSH with LLEN, beside ten idle workers", to_workers(10, &[PUSH, LENGTH])),
    leader("idle-hundred", "500 LPUSH with LTRIM, beside a hundred idle workers", to_workers(100, &[PUSH, TRIM])),
    leader("lone-brpop", "BRPOP of a job that is there", pipeline(1, &[POP_STORED])).at_most(2.2),
    leader("sets", "random SETs on fifty connections", SETS).at_most(1.3),
    follower("sets-follower", "random SETs on fifty connections to a follower", SETS).at_most(2.4),
    leader("bulk-4k", "2,500 SETs of 4 kB on one connection", bulk(2500, 4000, 1)).at_most(20.0),
    leader("bulk-200k", "a SET of 200 kB on each of fifty connections", bulk(1, 200_000, 50)).at_most(8.0),
];

const HSET: &str = "HSET hash:__rand_int__ field <value>";
const HGETALL: &str = "HGETALL hash:__rand_int__";
const PUBLISH: &str = "PUBLISH channel <value>";
const PUSH: &str = "LPUSH idle-jobs job";
const TRIM: &str = "LTRIM idle-jobs 0 9999";
const LENGTH: &str = "LLEN idle-jobs";
const TRANSACTION: Call = &[
    "MULTI",
    "INCR counter:__rand_int__",
    "EXPIRE counter:__rand_int__ 86400",
    "EXEC",
];

const MIX: Probe = Probe::Arrivals {
    calls: &[
        &[SET],
        &[GET_STORED],
        &[HSET],
        &[HGETALL],
        &[PUBLISH],
        TRANSACTION,
    ],
    connections: 1,
};
const SETS: Probe = Probe::Arrivals {
    calls: &[&[SET]],
    connections: 50,
};
const PUSHES: Probe = Probe::Pushes { workers: 50 };

const fn pipeline(depth: u32, call: Call) -> Probe {
    Probe::Burst(Burst {
        call,
        depth,
        connections: 1,
        value_bytes: VALUE_BYTES,
    })
}

/// As many calls of two commands as are one batch.
const fn to_workers(workers: u32, call: Call) -> Probe {
    let burst = Burst {
        call,
        depth: 500,
        connections: 1,
        value_bytes: VALUE_BYTES,
    };
    Probe::BurstToWorkers(burst, workers)
}

const fn bulk(depth: u32, value_bytes: u32, connections: u32) -> Probe {
    Probe::Burst(Burst {
        call: &[SET],
        depth,
        connections,
        value_bytes,
    })
}

const fn zones(id: &'static str, what: &'static str, call: &'static str) -> Row {
    Row::new(id, what, "control", Method::Distant(Distant::Zones(call)))
}

const fn reads(id: &'static str, what: &'static str, profile: Profile, load: ReadLoad) -> Row {
    let method = Method::Distant(Distant::Reads(Reader { profile, load }));
    Row::new(id, what, "control", method)
}

const fn leader(id: &'static str, what: &'static str, probe: Probe) -> Row {
    commits(id, what, probe, Route::Leader)
}

const fn follower(id: &'static str, what: &'static str, probe: Probe) -> Row {
    commits(id, what, probe, Route::Follower)
}

const fn commits(id: &'static str, what: &'static str, probe: Probe, route: Route) -> Row {
    let method = Method::Distant(Distant::Commits(probe, route));
    Row::new(id, what, "one commit", method)
}
