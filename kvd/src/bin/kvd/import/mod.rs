//! `kvd import`: loads a running cluster from an RDB file or from a Redis server.
//!
//! A file, a replication snapshot and a scan all feed a `Sink`, which loads, checks or verifies their
//! keys. `session` sends the steps that the `ingest` commands applies.

mod cli;
mod control;
mod dataset;
mod dry_run;
mod error;
mod live;
mod load;
mod redis;
mod session;
mod summary;
mod target;
mod verify;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvd::env::stopwatch;

pub(crate) use self::cli::{ImportFlags, run};
pub(crate) use self::control::{abort, cut_over};
use self::dataset::Dataset;
pub(crate) use self::error::Error;
use self::load::Loader;
use self::session::Session;
use self::target::Target;
use crate::client::Endpoint;

type Result<T> = std::result::Result<T, Error>;

/// Where the data comes from. It displays without credentials.
pub(crate) enum Source {
    /// An RDB file.
    File(PathBuf),
    /// A server to follow as its replica.
    Primary(Endpoint),
    /// A server to copy with SCAN and DUMP.
    Scanned(Endpoint),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File(path) => path.display().fmt(f),
            Source::Primary(server) if server.is_tls() => write!(f, "rediss://{server}"),
            Source::Primary(server) => write!(f, "redis://{server}"),
            Source::Scanned(server) => write!(f, "{server} (by SCAN)"),
        }
    }
}

/// What the user has asked for while the import runs.
#[derive(Default)]
pub(crate) struct Requests {
    /// Stop as soon as possible.
    pub(crate) stop: AtomicBool,
    /// Catch up with the source and finish.
    pub(crate) cutover: AtomicBool,
}

impl Requests {
    fn check_stop(&self) -> Result<()> {
        match self.stop.load(Ordering::Relaxed) {
            true => Err(Error::interrupted()),
            false => Ok(()),
        }
    }
}

/// One run of `kvd import SOURCE`.
pub(crate) struct Import {
    /// The data.
    pub(crate) source: Source,
    /// Any member of the cluster.
    pub(crate) target: Endpoint,
    /// The cluster may have data, and loses it.
    pub(crate) replace: bool,
    /// Compare both sides at the end.
    pub(crate) verify: bool,
    /// A file may be the base of an append-only file, which lacks the later writes.
    pub(crate) allow_aof_base: bool,
    /// Where the replication stream is buffered.
    pub(crate) spool_dir: PathBuf,
    /// Set by other threads.
    pub(crate) requests: Arc<Requests>,
    /// Prints a line.
    pub(crate) say: fn(&str),
}

impl Import {
    /// Imports the source. With `verify`, a cluster that would be refused is only compared.
    pub(crate) fn run(&self) -> Result<()> {
        let dataset = Dataset::open(self)?;
        let mut target = Target::connect(&self.target, self.requests.clone())?;
        let status = target.status()?;
        let writes =
            status.is_vacant || self.replace || self.requests.cutover.load(Ordering::Relaxed);
        if self.verify && !writes {
            (self.say)(match status.is_running() {
                true => {
                    "only comparing, because an import is in progress; add --replace to resume it"
                }
                false => "only comparing, because the cluster has data",
            });
            return verify::run(self, &target.member(), dataset, &mut || Ok(()));
        }
        let mut session = Session::begin(self, target, &status)?;
        let result = match &self.source {
            Source::Primary(primary) => live::follow(self, primary, &mut session),
            Source::File(_) | Source::Scanned(_) => self.copy(dataset, &mut session),
        };
        result.map_err(|error| session.fail(error))?;
        if self.verify && !matches!(self.source, Source::Primary(_)) {
            verify::run(
                self,
                &session.target.member(),
                Dataset::open(self)?,
                &mut || Ok(()),
            )?;
        }
        Ok(())
    }

    fn copy(&self, mut dataset: Dataset, session: &mut Session) -> Result<()> {
        if let Source::Scanned(_) = self.source {
            (self.say)(
                "warning: this is not a point-in-time copy; writes to the source meanwhile may be missing",
            );
        }
        let (began, limits) = (stopwatch(), session.target.limits);
        let mut loader = Loader::new(session.target.clock.now_ms(), session)?;
        dataset.read(self, "importing", limits, &mut loader)?;
        let summary = loader.publish("")?;
        session.finish()?;
        let time = stopwatch() - began;
        (self.say)(&format!(
            "imported {} into {} in {time:.1?}\n{summary}",
            self.source, self.target
        ));
        Ok(())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the importer is a blocking client, outside any node"
)]
fn pause(time: Duration) {
    std::thread::sleep(time);
}
