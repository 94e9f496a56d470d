//! The load generators.

pub(crate) mod applications;
pub(crate) mod callers;
pub(crate) mod driver;
pub(crate) mod jobs;
pub(crate) mod multiplexed;
pub(crate) mod pace;
pub(crate) mod packets;
pub(crate) mod pipeline;
mod redis_benchmark;
pub(crate) mod tolerant;
pub(crate) mod workers;

use anyhow::{Context as _, Result};

use crate::random::{Random, Zipf};
use crate::resp::Client;
use crate::sample::Load;
use crate::setup::Setup;
use crate::template::Template;
use crate::work::{GET, Requests, SET, Work};

/// Sends `count` requests to a RESP server that has had `earlier` requests of this workload.
pub(crate) fn send(
    port: u16,
    work: &Work,
    earlier: u64,
    count: u64,
    setup: &Setup,
) -> Result<Load> {
    let benchmark = |test: &str| redis_benchmark::run(port, work, test, count, setup);
    let encode = |command| Template::new(command, work.value_bytes);
    let keys = work.keys(setup.sizes.keys);
    let schedule = driver::Schedule::closed(count.div_ceil(work.pipeline.into()));
    match work.requests {
        Requests::Test(name) => benchmark(&format!("-t {name}")),
        Requests::Command(command) => benchmark(command),
        Requests::Script(script) => {
            let sha = Client::connect(port)?.call(&["SCRIPT", "LOAD", script])?;
            let sha = sha.context("SCRIPT LOAD returned no digest")?;
            benchmark(&format!("EVALSHA {sha} 1 counter:__rand_int__"))
        }
        Requests::ZipfMix => {
            let (commands, zipf) = ([GET, SET].map(encode), Zipf::new(keys));
            pipeline::run(port, work, schedule, move |out, index| {
                let mut random = Random(earlier + index);
                commands[random.below(2) as usize].put(out, zipf.sample(&mut random));
            })
        }
        Requests::Set | Requests::AwaitedSet => {
            let set = encode(SET);
            pipeline::run(port, work, schedule, move |out, index| {
                set.put(out, Random(earlier + index).below(keys));
            })
        }
        Requests::Jobs => jobs::run(port, work, count, &setup.dir),
    }
}
