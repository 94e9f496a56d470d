//! Further rows for plain SET and GET.

use super::{Comparison, Method, Round, Row};
use crate::systems::{Kind, Profile, Spec};
use crate::work::{Requests, Route, SHORT_VALUE_BYTES, Work};

const KVD: Spec = Spec::KVD.short_values();
const KVD3: Spec = Spec::KVD3.short_values();
const PEER: Spec = Spec::PEER.short_values();
const ETCD3: Spec = Spec::ETCD3.short_values();
const SET: Work = Work::SET.values(SHORT_VALUE_BYTES);
const GET: Work = Work::GET;

/// Other client counts, engines and baselines, with short values.
#[rustfmt::skip]
pub(super) const MORE: &[Row] = &[
    rates("set-c1", "SET, c=1", KVD, PEER, SET.clients(1)).at_least(0.7),
    rates("set-c50", "SET", KVD, PEER, SET).at_least(0.75),
    rates("get-p64", "GET, P=64", KVD, PEER, GET.pipeline(64)).at_least(0.7),
    rates("set3-p16-memory", "SET, P=16, 3 nodes, memory engine", KVD3.on("memory"), PEER,
        SET.pipeline(16)).at_least(0.6),
    rates("get3-c50", "GET, 3 nodes, leader", KVD3, PEER, GET).at_least(0.6),
    rates("get3-p16", "GET, P=16, 3 nodes, leader", KVD3, PEER, GET.pipeline(16)).at_least(0.6),
    rates("get3-local", "local GET, P=16, 3 nodes, follower", KVD3, PEER,
        GET.pipeline(16).via(Route::FollowerLocal)).at_least(0.7),
    rates("set3-c200", "SET, 3 nodes, c=200", KVD3, ETCD3, SET.clients(200)).at_least(3.0),
    rates("set3-1k", "SET of 1 KiB, 3 nodes", KVD3, ETCD3, SET.values(1024)).at_least(3.0),
];

#[rustfmt::skip]
pub(super) const SUSTAINED: &[Row] = &[
    sustained(KVD, PEER).row("set-sustained", "SET, P=16, sustained").at_least(0.25),
    // etcd has no pipelines, so it gets more clients.
    sustained(KVD3, ETCD3).baseline_runs(SET.clients(500))
        .row("set3-p16", "SET, P=16, 3 nodes, sustained").against("etcd, c=500").at_least(5.0),
    share("share-redb", "SET, P=16, sustained, redb", "redb"),
    share("share-fjall", "SET, P=16, sustained, fjall", "fjall"),
];

/// Both sides acknowledge a write once it is on two of three disks.
#[rustfmt::skip]
pub(super) const REPLICATED: &[Row] = &[
    replicated(1).round(Round::UntilCheckpoint).row("waitaof", "SET, 3 nodes"),
    replicated(16).row("waitaof-p16", "SET, P=16, 3 nodes"),
];

#[rustfmt::skip]
pub(super) const TAILS: &[Row] = &[
    tail("tail", "p99 and p99.9 of SET, 3 nodes, 10 million keys", None),
    tail("tail-fjall", "p99 and p99.9 of SET, 3 nodes, 10 million keys, fjall", Some("fjall")),
];

#[rustfmt::skip]
pub(super) const OPERATIONS: &[Row] = &[
    tls("tls-get", "GET over TLS", Work::GET, 2.5),
    tls("tls-get-p16", "GET over TLS, P=16", Work::GET.pipeline(16), 20.0),
    tls("tls-set", "SET over TLS", Work::SET, 2.0),
    tls("tls-set-p16", "SET over TLS, P=16", Work::SET.pipeline(16), 7.0),
    Row::new("import", "`kvd import`", "`redis-cli --pipe`", Method::Import).at_least(1.0),
    archiving("archive-set", "SET with `--archive`", Work::SET),
    archiving("archive-set-p16", "SET with `--archive`, P=16", Work::SET.pipeline(16)),
    Row::new("restore", "`kvd archive restore`", "200,000 a second", Method::Restore).at_least(1.0),
];

const fn rates(id: &'static str, what: &'static str, kvd: Spec, baseline: Spec, work: Work) -> Row {
    Comparison::new(kvd, baseline, work).row(id, what)
}

const fn sustained(kvd: Spec, baseline: Spec) -> Comparison {
    Comparison::new(kvd, baseline, SET.pipeline(16)).round(Round::Sustained)
}

const fn replicated(pipeline: u32) -> Comparison {
    let set = Work::write(Requests::Set).pipeline(pipeline);
    Comparison::new(Spec::KVD3, Spec::new(Kind::ReplicatedPeer), set)
        .baseline_runs(Work::write(Requests::AwaitedSet).pipeline(pipeline))
}

const fn share(id: &'static str, what: &'static str, engine: &'static str) -> Row {
    Row::new(id, what, "`kvd plugin bench`", Method::EngineShare(engine)).at_least(0.7)
}

const fn tail(id: &'static str, what: &'static str, engine: Option<&'static str>) -> Row {
    Row::new(id, what, "etcd", Method::Tail(engine)).at_most(1.0)
}

const fn archiving(id: &'static str, what: &'static str, work: Work) -> Row {
    let kvd = Spec::kvd(1, Profile::Archive);
    rates(id, what, kvd, Spec::KVD, work)
        .against("kvd without")
        .at_least(0.9)
}

/// The rounds have fixed sizes, since handshakes would dominate the short runs that estimate a rate.
const fn tls(id: &'static str, what: &'static str, work: Work, factor: f64) -> Row {
    let kvd = Spec::kvd(1, Profile::Tls);
    Comparison::new(kvd, kvd, work.via(Route::LeaderTls))
        .baseline_runs(work)
        .round(Round::Requests(factor))
        .row(id, what)
        .against("plain TCP")
        .at_least(0.75)
}
