//! Tests against outside programs: redis-server, redis-cli, redis-benchmark, client libraries
//! and applications. Run them with `tests/interop/run`. A missing program is a failure.

#![allow(
    clippy::disallowed_methods,
    reason = "tests of real processes live in real time"
)]

mod acl;
mod applications;
mod archive;
mod benchmark;
mod certificates;
mod compare;
mod defaults;
#[path = "../tests/slow/delays.rs"]
mod delays;
#[path = "../tests/dialogue.rs"]
mod dialogue;
mod export;
mod failover;
mod grammar;
mod helm;
mod image;
mod import;
mod manual;
mod monitoring;
mod once;
mod ordinary;
mod outages;
#[path = "../tests/preload.rs"]
mod preload;
mod programs;
#[path = "../tests/cluster/hazards/proxied.rs"]
#[expect(dead_code, reason = "the process tests use the rest")]
mod proxied;
mod push;
mod readme;
mod scripts;
mod sequences;
mod shards;
mod starting;
mod tls;
