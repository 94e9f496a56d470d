//! `kvd import`: its flags, and the request for a cutover on the terminal.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvd::exit;

use crate::Failed;
use crate::client::retry::catch_signals;
use crate::client::{ConnectFlags, Endpoint, SourceFlags, is_url};
use crate::import::{self, Import, Source};
use crate::output::say;

const SERVER: &str = "Source server";

#[derive(Debug, clap::Args)]
pub(crate) struct ImportFlags {
    #[arg(
        required_unless_present_any = ["abort", "cutover", "status"],
        help = "RDB file, AOF or appendonlydir to load, gzipped or not, and one for each shard of a Redis \
                Cluster; or server to follow, with all shards: redis[s]://[[USER]:PASSWORD@]HOST[:PORT]"
    )]
    source: Vec<PathBuf>,
    /// List what would not fit, and change nothing
    #[arg(long, requires = "source", conflicts_with_all = ["verify", "cutover"])]
    dry_run: bool,
    /// Replace all keys and functions of a cluster that has data
    #[arg(long, requires = "source")]
    replace: bool,
    /// Compare both sides after the import; a cluster that already has data is only compared
    #[arg(long, requires = "source")]
    verify: bool,
    /// List and leave out what does not fit, such as module values, instead of failing
    #[arg(long, requires = "source", conflicts_with = "abort")]
    skip_incompatible: bool,
    /// Accept the base of an append-only file, which lacks every write since its rewrite
    #[arg(long, requires = "source", conflicts_with_all = ["abort", "cutover", "scan"])]
    allow_aof_base: bool,
    /// Finish following a server once kvd has caught up; without a source, finish the running import
    #[arg(long)]
    cutover: bool,
    /// Discard what an import has staged, and restore writes and expiry
    #[arg(long, conflicts_with_all = ["dry_run", "replace", "verify", "cutover", "scan"])]
    abort: bool,
    /// Show whether an import is in progress, on every shard
    #[arg(long, conflicts_with_all = ["source", "abort", "cutover"])]
    status: bool,
    /// Copy once with SCAN and DUMP, where PSYNC is forbidden; not a point-in-time copy
    #[arg(long, requires = "source", conflicts_with = "cutover", help_heading = SERVER)]
    scan: bool,
    /// Import only the named node of a Redis Cluster
    #[arg(long, requires = "source", help_heading = SERVER)]
    single_node: bool,
    #[command(flatten)]
    login: SourceFlags,
    /// Directory for a server's snapshot and writes, and for replaying an AOF [default: the first writable
    /// of $TMPDIR, /var/tmp, /tmp, $KVD_DIR and the working directory]
    #[arg(long, value_name = "DIRECTORY")]
    spool_dir: Option<PathBuf>,
    #[command(flatten)]
    connect: ConnectFlags,
}

fn usage(message: impl std::fmt::Display) -> Failed {
    Failed::new(exit::USAGE, message)
}

pub(crate) fn run(flags: &ImportFlags) -> Result<(), Failed> {
    let target = flags.connect.endpoint()?;
    if flags.source.is_empty() || flags.abort {
        let request = match (flags.abort, flags.status) {
            (true, _) => import::abort,
            (_, true) => import::status,
            _ => import::cut_over,
        };
        return request(&target, |line| say!("{line}"));
    }
    let import = Import {
        source: flags.source()?,
        target,
        replace: flags.replace,
        verify: flags.verify,
        allow_aof_base: flags.allow_aof_base,
        skip_incompatible: flags.skip_incompatible,
        single_node: flags.single_node,
        spool_dir: flags.spool_dir.clone(),
        cutover: Arc::new(flags.cutover.into()),
        say: print_line,
    };
    if flags.dry_run {
        return import.dry_run();
    }
    catch_signals()?;
    if matches!(import.source, Source::Primary(_))
        && !flags.cutover
        && !flags.verify
        && owns_terminal()
    {
        watch_terminal(import.cutover.clone())?;
    }
    import.run()
}

impl ImportFlags {
    fn source(&self) -> Result<Source, Failed> {
        if let Some(url) = self.source.iter().find(|path| is_url(path)) {
            if self.source.len() > 1 {
                return Err(usage(
                    "a URL must be the only source; for a Redis Cluster, one node's URL imports all shards",
                ));
            }
            let server = self.server(&url.to_string_lossy())?;
            return Ok(if self.scan {
                Source::Scanned(server)
            } else {
                Source::Primary(server)
            });
        }
        if self.scan || self.cutover {
            return Err(usage(
                "--scan and --cutover need a redis:// URL, not a file",
            ));
        }
        let is_pipe = |path: &PathBuf| path.exists() && !path.is_file() && !path.is_dir();
        if self.verify && self.source.iter().any(is_pipe) {
            return Err(usage(
                "--verify reads the source again, so it needs a regular file",
            ));
        }
        Ok(Source::Files(self.source.clone()))
    }

    fn server(&self, url: &str) -> Result<Endpoint, Failed> {
        let server = self.login.endpoint(url).map_err(usage)?;
        if server.database().is_some_and(|db| db > 0) {
            return Err(usage(
                "an import copies all databases; remove the number from the URL",
            ));
        }
        Ok(server)
    }
}

fn print_line(line: &str) {
    // Erases a progress bar, which then redraws itself below.
    let shares_line = io::stdout().is_terminal() && io::stderr().is_terminal();
    say!("{}{line}", if shares_line { "\r\x1b[K" } else { "" });
}

fn watch_terminal(cutover: Arc<AtomicBool>) -> Result<(), Failed> {
    say!("press c and Enter to cut over, once the source's writers have stopped");
    spawn(move || {
        let is_typed = io::stdin()
            .lines()
            .map_while(Result::ok)
            .any(|line| matches!(line.trim(), "c" | "cutover"));
        cutover.store(is_typed, Ordering::Relaxed);
    })
}

/// Whether this is a foreground job. Reading the terminal would suspend any other.
fn owns_terminal() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = Vec::from_iter(
        stat.rsplit(')')
            .next()
            .unwrap_or_default()
            .split_whitespace(),
    );
    io::stdin().is_terminal()
        && matches!(fields[..], [_, _, group, _, _, foreground, ..] if group == foreground)
}

#[expect(clippy::disallowed_methods, reason = "there is no node")]
fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), Failed> {
    std::thread::Builder::new()
        .spawn(work)
        .map(drop)
        .map_err(Failed::no_thread)
}
