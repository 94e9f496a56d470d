//! `kvd import`: loads a running cluster from Redis's files or from Redis servers.
//!
//! A file, a replication snapshot and a scan all feed a `Sink`, which loads, checks or verifies their
//! keys. An append-only file is first replayed into an RDB file, and `merge` joins the shards of a Redis
//! Cluster. `session` sends the steps that the `ingest` commands applies.

mod cli;
mod cluster;
mod control;
mod dataset;
mod dry_run;
mod error;
mod file;
mod live;
mod load;
mod merge;
mod redis;
mod rewrite;
mod session;
mod skip;
mod spool_dir;
mod summary;
mod target;
mod translate;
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
use self::skip::Skipped;
pub(crate) use self::spool_dir::spool_dir;
use self::target::Target;
use crate::client::Endpoint;

type Result<T> = std::result::Result<T, Error>;

/// Where the data comes from. It displays without credentials.
pub(crate) enum Source {
    /// RDB files, append-only files or directories of those: one for each shard.
    Files(Vec<PathBuf>),
    /// A server, or the Redis Cluster that it belongs to, to follow as a replica.
    Primary(Endpoint),
    /// The same, to copy with SCAN and DUMP.
    Scanned(Endpoint),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Files(paths) => {
                let names = Vec::from_iter(paths.iter().map(|path| path.to_string_lossy()));
                f.write_str(&names.join(", "))
            }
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
    /// List and leave out what does not fit, instead of failing.
    pub(crate) skip_incompatible: bool,
    /// Ignore the other shards of a server's Redis Cluster.
    pub(crate) single_node: bool,
    /// Where temporary files go, if the user has chosen.
    pub(crate) spool_dir: Option<PathBuf>,
    /// Set by other threads.
    pub(crate) requests: Arc<Requests>,
    /// Prints a line.
    pub(crate) say: fn(&str),
}

impl Import {
    /// Imports the source. With `verify`, a cluster that would be refused is only compared.
    pub(crate) fn run(&self) -> Result<()> {
        let mut dataset = Dataset::open(self)?;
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
            return self.compare(&target, &mut dataset);
        }
        let mut session = Session::begin(self, target, &status)?;
        if let (Source::Primary(_), Dataset::Servers(topology)) = (&self.source, &dataset) {
            return live::follow(self, topology, &mut session).map_err(|error| session.fail(error));
        }
        self.copy(&mut dataset, &mut session)
            .map_err(|error| session.fail(error))?;
        match self.verify {
            true => self.compare(&session.target, &mut dataset),
            false => Ok(()),
        }
    }

    fn compare(&self, target: &Target, dataset: &mut Dataset) -> Result<()> {
        let (member, skipped) = (target.member(), Skipped::default());
        verify::run(self, &member, dataset, &skipped, &mut || Ok(()))
    }

    fn copy(&self, dataset: &mut Dataset, session: &mut Session) -> Result<()> {
        if let Source::Scanned(_) = self.source {
            (self.say)(
                "warning: this is not a point-in-time copy; writes to the source meanwhile may be missing",
            );
        }
        let (began, limits) = (stopwatch(), session.target.limits);
        session.stage()?;
        let (now_ms, skip) = (session.target.clock.now_ms(), &mut |misfit| {
            self.skip(&misfit)
        });
        let mut loader = Loader::new(session, now_ms, skip);
        dataset.read(self, "importing", limits, &mut loader)?;
        let (libraries, summary) = loader.finish()?;
        session.publish("", libraries)?;
        session.finish()?;
        let time = stopwatch() - began;
        (self.say)(&format!(
            "imported {} into {} in {time:.1?}\n{summary}",
            self.source, self.target
        ));
        self.mention_cluster_mode(dataset.seems_standalone(), session.target.is_cluster);
        Ok(())
    }

    fn mention_cluster_mode(&self, is_source_standalone: bool, is_target_cluster: bool) {
        if is_source_standalone && is_target_cluster {
            (self.say)(
                "note: unlike a standalone Redis, kvd presents itself as a cluster. Some applications, \
                 such as JuiceFS, then change their key names or refuse to start; for them, run kvd \
                 with --cluster-enabled no. See \"Cluster mode or standalone\" in docs/develop/clients.md",
            );
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the importer is a blocking client, outside any node"
)]
fn pause(time: Duration) {
    std::thread::sleep(time);
}
