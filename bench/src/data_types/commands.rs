//! One redis-benchmark test with 50 clients and no pipelining, on kvd and on Redis.

use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::outcome::Outcome;
use crate::redis_benchmark::{self, Target};
use crate::resp::Client;
use crate::rows::Row;
use crate::run::{Sizes, alternate};
use crate::sample::Sample;
use crate::systems::{self, Kvd, Redis, Setup};
use crate::usage::{self, Usage};

/// A rate limiter's script.
const SCRIPT: &str =
    "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 60) return n";

/// Stands for the script's digest among the arguments.
const SHA: &str = "<sha>";

/// What redis-benchmark runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Test {
    args: &'static str,
    /// Runs first, pipelined and unmeasured. It warms the server up and creates the test's data.
    prepare: &'static str,
    /// Whether keys and members are drawn at random.
    random: bool,
    /// A slow test sends this many times fewer requests.
    divisor: u64,
}

impl Test {
    pub(super) const SCRIPT: Test = Test::new("EVALSHA <sha> 1 counter:__rand_int__");

    pub(super) const fn new(args: &'static str) -> Self {
        Test {
            args,
            prepare: args,
            random: false,
            divisor: 1,
        }
    }

    /// Given as a command, because `-t lrange_100` would add its pushes to the measured CPU time.
    pub(super) const fn range(args: &'static str) -> Self {
        Test {
            divisor: 4,
            ..Test::new(args).after("-t lpush")
        }
    }

    pub(super) const fn after(self, prepare: &'static str) -> Self {
        Test { prepare, ..self }
    }

    pub(super) const fn random(self) -> Self {
        Test {
            random: true,
            ..self
        }
    }

    fn sample(&self, target: &Target<'_>, processes: &[u32], requests: u64) -> Result<Sample> {
        let mut sha = String::new();
        if self.args.contains(SHA) {
            let loaded = Client::connect(target.port)?.call(&["SCRIPT", "LOAD", SCRIPT])?;
            sha = loaded.context("SCRIPT LOAD returned no digest")?;
        }
        let run = |args: &str, pipeline: u32, count| {
            let keys = self.random.then(|| format!("-r {}", target.keys));
            let (keys, args) = (keys.unwrap_or_default(), args.replace(SHA, &sha));
            let args = format!("-c 50 -P {pipeline} {keys} {args}");
            redis_benchmark::run(target, &args, count, Duration::ZERO)
        };
        // Random members repeat, and the pops must not run out of them.
        run(self.prepare, 16, requests + requests / 4)?;
        let before = Usage::of_all(processes)?;
        let load = run(self.args, 1, requests / self.divisor)?;
        let used = Usage::of_all(processes)? - before;
        Ok(systems::sample(
            &load,
            used,
            usage::resident_bytes(processes)?,
        ))
    }
}

/// Each measurement has a new server, and no other server runs beside it.
pub(crate) fn measure(row: &Row, test: &Test, setup: &Setup, sizes: &Sizes) -> Result<Outcome> {
    let (keys, dir) = (setup.keys, &*setup.dir);
    let sample = |port, processes: Vec<u32>| {
        test.sample(&Target { port, keys, dir }, &processes, sizes.requests)
    };
    let names = ["kvd, redb", row.against].map(|system| format!("{system}: c=50"));
    alternate(row, sizes, names, |side| {
        if side == 0 {
            let kvd = Kvd::start(setup, 1, "redb", &[])?;
            sample(kvd.leader()?.port(), kvd.processes())
        } else {
            let redis = Redis::start(setup, "always")?;
            sample(redis.port(), redis.processes())
        }
    })
}
