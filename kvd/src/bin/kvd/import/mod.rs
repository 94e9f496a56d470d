//! `kvd import`: loads a running cluster from Redis's files or from Redis servers.
//!
//! A file, a replication snapshot and a scan all feed a `Sink`, which loads, checks or verifies their
//! keys. An append-only file is first replayed into an RDB file, and `merge` joins the shards of a Redis
//! Cluster. `session` sends the steps that the `ingest` commands apply, and `sessions` has one for each of
//! kvd's shards.

mod cli;
mod cluster;
mod control;
mod dataset;
mod dry_run;
mod file;
mod indexes;
mod live;
mod load;
mod merge;
mod redis;
mod rewrite;
mod session;
mod sessions;
mod shards;
mod skip;
mod spool_dir;
mod summary;
mod target;
mod translate;
mod verify;
mod whole;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd::env::stopwatch;

pub(crate) use self::cli::{ImportFlags, run};
pub(crate) use self::control::{abort, cut_over, status};
use self::dataset::Dataset;
use self::file::FileOptions;
use self::load::{Destination as _, Loader};
use self::sessions::Sessions;
use self::shards::Targets;
use self::skip::Skipped;
pub(crate) use self::spool_dir::spool_dir;
use self::target::{Status, Target};
pub(crate) use self::whole::import_whole;
use crate::client::{Endpoint, pause};
use crate::{Failed, Result};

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
    /// The user has asked to catch up with the source and finish. Another thread may set it.
    pub(crate) cutover: Arc<AtomicBool>,
    /// Prints a line.
    pub(crate) say: fn(&str),
}

impl Import {
    /// Imports the source. With `verify`, a cluster that would be refused is only compared.
    pub(crate) fn run(&self) -> Result<()> {
        let mut dataset = Dataset::open(self)?;
        let mut targets = Targets::connect(&self.target)?;
        let statuses = targets.all.iter_mut().map(Target::status);
        let statuses: Vec<_> = statuses.collect::<Result<_>>()?;
        let writes = statuses.iter().all(|status| status.is_vacant)
            || self.replace
            || self.cutover.load(Ordering::Relaxed);
        if self.verify && !writes {
            (self.say)(match statuses.iter().any(Status::is_running) {
                true => {
                    "only comparing, because an import is in progress; add --replace to resume it"
                }
                false => "only comparing, because the cluster has data",
            });
            return self.compare(&targets.all[0], &mut dataset);
        }
        self.check_source(&targets)?;
        let mut sessions = Sessions::begin(self, targets, &statuses)?;
        if let (Source::Primary(_), Dataset::Servers(topology)) = (&self.source, &dataset) {
            let session = &mut sessions.all[0];
            return live::follow(self, topology, session).map_err(|error| session.fail(error));
        }
        self.copy(&mut dataset, &mut sessions)
            .map_err(|error| sessions.fail(error))?;
        match self.verify {
            true => self.compare(&sessions.all[0].target, &mut dataset),
            false => Ok(()),
        }
    }

    fn file_options(&self) -> FileOptions {
        FileOptions {
            spool_dir: self.spool_dir.clone(),
            allow_aof_base: self.allow_aof_base,
            allow_torn_tail: true,
            say: self.say,
        }
    }

    /// A replicated command or transaction may span the slots of several shards.
    fn check_source(&self, targets: &Targets) -> Result<()> {
        match (&self.source, targets.all.len()) {
            (Source::Primary(_), count @ 2..) => Err(Failed::refused(format!(
                "the cluster at {} has {count} shards, and a server can be followed only into one",
                self.target
            ))
            .hint(
                "stop the source's writers and add --scan, or import its RDB files. To keep the source \
                 serving, import into a cluster without shards, and add shards after the cutover",
            )),
            _ => Ok(()),
        }
    }

    fn compare(&self, target: &Target, dataset: &mut Dataset) -> Result<()> {
        let (member, skipped) = (target.member(), Skipped::default());
        verify::run(self, &member, dataset, &skipped, &mut || Ok(()))
    }

    fn copy(&self, dataset: &mut Dataset, sessions: &mut Sessions) -> Result<()> {
        if let Source::Scanned(_) = self.source {
            (self.say)(
                "warning: this is not a point-in-time copy; writes to the source meanwhile may be missing",
            );
        }
        let (began, limits) = (stopwatch(), sessions.limits());
        sessions.stage()?;
        let (now_ms, skip) = (sessions.now_ms(), &mut |misfit| self.skip(&misfit));
        let mut loader = Loader::new(sessions, now_ms, skip);
        dataset.read(self, "importing", limits, &mut loader)?;
        let (definitions, summary) = loader.finish()?;
        sessions.publish(&definitions)?;
        let time = stopwatch() - began;
        let shards = match sessions.shards() {
            1 => String::new(),
            count => format!(" ({count} shards)"),
        };
        (self.say)(&format!(
            "imported {} into {}{shards} in {time:.1?}\n{summary}",
            self.source, self.target
        ));
        let first = &sessions.all[0].target;
        self.mention_cluster_mode(dataset.seems_standalone(), first);
        Ok(())
    }

    fn mention_cluster_mode(&self, is_source_standalone: bool, target: &Target) {
        if is_source_standalone && target.shard.is_some() {
            (self.say)(
                "note: unlike a standalone Redis, a cluster with shards needs Redis Cluster clients, \
                 and the keys of a command in one slot. See \"What changes for clients\" in \
                 docs/operate/shards.md",
            );
        } else if is_source_standalone && target.is_cluster {
            (self.say)(
                "note: unlike a standalone Redis, kvd presents itself as a cluster. Some applications, \
                 such as JuiceFS, then change their key names or refuse to start; for them, run kvd \
                 with --cluster-enabled no. See \"Cluster mode or standalone\" in docs/develop/clients.md",
            );
        }
    }
}
