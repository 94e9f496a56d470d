//! The parameters of a run.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::delays::syncs::SlowSyncs;
use crate::delays::{Delays, Link};

/// The default size of a large data set.
pub(crate) const MANY_KEYS: u64 = 10_000_000;

/// The programs, the data directory and the sizes.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// The folder with kvd and its plugins.
    pub built: PathBuf,
    /// The same for the build that takes the peer's place, if any.
    pub baseline: Option<PathBuf>,
    /// Where the servers keep their data.
    pub dir: PathBuf,
    /// Where the second and third node keep theirs, if not beside the first.
    pub follower_dirs: Vec<PathBuf>,
    /// The engine of the rows that name none.
    pub engine: String,
    /// The Redis or Valkey executable that kvd is compared with.
    pub peer: String,
    /// The Redis or Valkey executable that distant members are compared with.
    pub control: String,
    /// More variables for kvd and Kvrocks.
    pub environment: Vec<(&'static str, PathBuf)>,
    /// The delays of the servers that start with this setup.
    pub delays: Option<Delays>,
    /// Where such servers keep their data: by default a tmpfs, whose own syncs take no time.
    pub delayed_dir: PathBuf,
    /// Present if a row has delays.
    pub slow_syncs: Option<SlowSyncs>,
    pub sizes: Sizes,
    /// The prefixes that select forms of commands; empty for all.
    pub forms: Vec<String>,
    /// Whether this is a smoke test.
    pub is_quick: bool,
}

/// How long and on how much data the rows run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub rounds: u32,
    /// How many rounds a turn of pipelined writes may add to reach a checkpoint.
    pub extra_rounds: u32,
    /// A round of pipelined writes.
    pub short: Duration,
    /// A round of sustained writes.
    pub long: Duration,
    /// A tail-latency measurement on many keys.
    pub tail: Duration,
    /// Requests in a round that is not limited by time.
    pub requests: u64,
    /// Keys in a RESP server.
    pub keys: u64,
    /// Keys in etcd, which loads far more slowly.
    pub etcd_keys: u64,
    /// Keys in a large data set.
    pub many: u64,
    /// Elements in a queue's backlog.
    pub few: u64,
    /// How many rows may be repeated because of CPU steal time.
    pub repeats: u32,
}

impl Setup {
    /// The command for a server, whose syncs are delayed if there are delays.
    pub(crate) fn server(&self, program: impl AsRef<OsStr>) -> Command {
        let Some(delays) = self.delays else {
            return Command::new(program);
        };
        let slow_syncs = self.slow_syncs.as_ref().expect("built before the rows run");
        slow_syncs.command(delays.sync, program)
    }

    /// The link through which the other members reach this port, if there are delays.
    pub(crate) fn link(&self, port: u16) -> io::Result<Option<Link>> {
        self.delays
            .map(|delays| Link::open(port, delays.round_trip))
            .transpose()
    }

    pub(crate) fn with_keys(&self, keys: u64) -> Self {
        let mut setup = self.clone();
        setup.sizes.keys = keys;
        setup
    }
}
