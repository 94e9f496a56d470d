//! A cache's load: independent clients that mostly write, at a fixed rate.
//!
//! Its shapes are those of clusters 12 and 13 in Twitter's published cache statistics.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::load::driver::Schedule;
use crate::load::pipeline;
use crate::random::{Random, Zipf};
use crate::resp::Client;
use crate::sample::Load;
use crate::setup::Setup;
use crate::template::Template;
use crate::work::Work;

/// Requests per second.
pub(super) const USUAL_RATE: f64 = 4360.0;

/// The size of a value in the statistics.
pub(crate) const USUAL_VALUE_BYTES: u32 = 1030;

/// Requests per second in the load of sessions.
pub(crate) const SESSIONS_RATE: f64 = 1340.0;

pub(super) const WRITE_SHARE: f64 = 0.8;
const ZIPF_EXPONENT: f64 = 0.3;
const CONNECTIONS: f64 = 400.0;

pub(super) const KEY_BYTES: u32 = 44;
const SET: &str = "SET cache:fragment:0123456789abcdef:__rand_int__ <value> EX 3600";
const GET: &str = "GET cache:fragment:0123456789abcdef:__rand_int__";

#[derive(Clone, Copy)]
pub(super) struct CacheLoad {
    keys: u64,
    value_bytes: u32,
    write_share: f64,
    zipf_exponent: f64,
    /// Varied between runs on one server, so that they use different keys.
    seed: u64,
}

impl CacheLoad {
    /// Larger values than usual get fewer keys, so that the data keeps its size.
    pub(super) fn new(value_bytes: u32, setup: &Setup) -> Self {
        let usual_keys = setup.sizes.keys * 9 / 10;
        let usual_bytes = usual_keys * u64::from(USUAL_VALUE_BYTES);
        CacheLoad {
            keys: usual_keys.min(usual_bytes.div_ceil(value_bytes.into())),
            value_bytes,
            write_share: WRITE_SHARE,
            zipf_exponent: ZIPF_EXPONENT,
            seed: 0,
        }
    }

    /// Cluster 13, which has fewer and larger values, and more reads.
    pub(super) fn sessions(setup: &Setup) -> Self {
        CacheLoad {
            keys: setup.sizes.keys * 23 / 100,
            value_bytes: 4266,
            write_share: 0.62,
            zipf_exponent: 0.46,
            seed: 0,
        }
    }

    /// Shrinks the data, and keeps the shape of the requests.
    pub(super) fn with_keys_divided_by(self, divisor: u64) -> Self {
        CacheLoad {
            keys: self.keys.div_ceil(divisor),
            ..self
        }
    }

    /// Sets every key, through one pipelining connection.
    pub(super) fn fill(&self, port: u16) -> Result<()> {
        Client::connect(port)?.fill(&Template::new(SET, self.value_bytes), 0..self.keys)
    }

    /// Sends SETs and GETs at `rate` together, and returns the measurement of the SETs. It takes longer
    /// than `time` if the server falls behind.
    pub(super) fn run(&mut self, port: u16, rate: f64, time: Duration) -> Result<Load> {
        self.seed += 1;
        let load = *self;
        thread::scope(|scope| {
            let reads =
                scope.spawn(move || load.send(GET, 1.0 - load.write_share, port, rate, time));
            let writes = load.send(SET, load.write_share, port, rate, time);
            let reads = reads.join().map_err(|_| anyhow!("the load panicked"))??;
            let writes = writes?;
            Ok(Load {
                seconds: writes.seconds.max(reads.seconds),
                ..writes
            })
        })
    }

    fn send(self, command: &str, share: f64, port: u16, rate: f64, time: Duration) -> Result<Load> {
        let work = Work::SET.clients((CONNECTIONS * share).round() as u32);
        let template = Template::new(command, self.value_bytes);
        let zipf = Zipf::with_exponent(self.keys, self.zipf_exponent);
        let seed = (2 * self.seed + u64::from(command == GET)) << 40;
        let schedule = Schedule::random(rate * share, time);
        pipeline::run(port, &work, schedule, move |out, index| {
            template.put(out, zipf.sample(&mut Random(seed + index)));
        })
    }
}
