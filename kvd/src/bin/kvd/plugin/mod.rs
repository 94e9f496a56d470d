//! Plugins: finding and loading them for a node, and `kvd plugin`.

mod advice;
mod bench;
pub(crate) mod built_in;
mod check;
mod compile;
mod info;
mod install;
mod new;
mod profile;
mod staleness;
mod trial;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvd::config::{
    PluginBenchFlags, PluginCheckFlags, PluginNewFlags, PluginTrialFlags, entry_bytes_within,
};
use kvd::exit;
use kvd::node::OpenEngine;
use kvd_core::keyspace::{Limits, Misfit};
use kvd_core::storage::{Calls, PluginEngine};
use kvd_plugin_api::host::{self, LoadError, Places, Plugin};
use tokio::time::Instant;

use crate::Failed;

/// An engine call is logged after this long, and again each time its duration doubles.
const SLOW_CALL: Duration = Duration::from_secs(5);

/// The interval at which the current engine call is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum PluginCommand {
    /// Install a plugin from a git repository, a crate folder or a library
    Install(install::InstallFlags),
    /// List the plugins on the search path
    List {
        /// Print one JSON object per plugin
        #[arg(long)]
        json: bool,
    },
    /// Show a plugin's version, capabilities and options, or why it cannot be loaded
    Info {
        /// Plugin name, library or folder
        plugin: String,
        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Run the conformance and crash tests against a plugin
    Check(PluginCheckFlags),
    /// Benchmark a plugin's engine
    Bench(PluginBenchFlags),
    /// Create a plugin crate from a template
    New(PluginNewFlags),
    /// Run one test of `check`, as its child process
    #[command(hide = true)]
    Trial(PluginTrialFlags),
}

/// Resolves a plugin's name or path to a library, or to [`built_in::PATH`].
fn find(spec: &str) -> Result<PathBuf, Failed> {
    host::resolve(spec, &Places::of_process()).or_else(|error| {
        if error.is_not_found() && built_in::matches(spec) {
            return Ok(built_in::PATH.into());
        }
        Err(Failed::new(exit::CONFIG, format!("backend '{spec}': {error}")).with_hint(error.hint()))
    })
}

/// Finds the engine that a data directory records. Only its name is recorded, so a plugin outside
/// the search path needs `flag`.
pub(crate) fn find_recorded(name: &str, flag: &str) -> Result<PathBuf, Failed> {
    find(name).map_err(|failed| {
        let mut hint = format!(
            "the data directory needs this engine; give its location with {flag} FILE_OR_FOLDER"
        );
        hint.extend(failed.hint.iter().map(|more| format!("; {more}")));
        failed.with_hint(Some(&hint))
    })
}

/// Loads a path that [`find`] returned.
fn load_file(library: &Path) -> Result<Plugin, LoadError> {
    match library == Path::new(built_in::PATH) {
        true => Ok(built_in::plugin()),
        false => Plugin::load(library),
    }
}

/// Finds and loads a plugin.
pub(crate) fn load(spec: &str) -> Result<Plugin, Failed> {
    let library = find(spec)?;
    if let Some(source) = staleness::changed_since(&library) {
        let source = source.display();
        tracing::warn!(backend = spec, %source, "the plugin is older than its source: build it");
    }
    load_file(&library).map_err(|error| {
        if let Some(details) = error.details() {
            tracing::debug!(backend = spec, details, "the plugin is incompatible");
        }
        refused(spec, &error)
    })
}

/// Finds and loads a plugin, and checks that its engine supports these limits.
pub(crate) fn load_for(spec: &str, limits: &Limits) -> Result<Plugin, Failed> {
    let plugin = load(spec)?;
    let engine = plugin.describe().limits;
    let Err(misfit) = limits.fit(&engine) else {
        return Ok(plugin);
    };
    let hint = match entry_bytes_within(&engine) {
        Ok(entry) => Some(format!(
            "--max-entry-bytes {entry} makes kvd's keys and values short enough; it must be the \
             same on every member"
        )),
        Err(misfit) => author_hint(misfit),
    };
    Err(Failed::new(exit::CONFIG, format!("backend '{spec}': {misfit}")).with_hint(hint.as_deref()))
}

/// The largest `--max-entry-bytes` that an engine supports, if that is below the default. Fails if
/// it supports none.
fn largest_entry(spec: &str, engine: &kvd_plugin_api::Limits) -> Result<Option<usize>, Failed> {
    let entry = entry_bytes_within(engine).map_err(|misfit| {
        let failed = Failed::new(exit::CONFIG, format!("backend '{spec}': {misfit}"));
        failed.with_hint(author_hint(misfit).as_deref())
    })?;
    Ok(Limits::default().fit(engine).is_err().then_some(entry))
}

/// Advice for the author of an engine whose limits are too low for any node.
fn author_hint(misfit: Misfit) -> Option<String> {
    let hint =
        "no setting makes kvd's keys this short; store long keys with kvd-plugin-api's LongKeys";
    matches!(misfit, Misfit::Key { .. }).then(|| hint.to_owned())
}

fn refused(spec: &str, error: &LoadError) -> Failed {
    Failed::new(exit::CONFIG, format!("backend '{spec}': {error}")).with_hint(error.hint())
}

/// Returns a function that opens the engine with these options. `calls` tracks its current call.
pub(crate) fn opener(
    plugin: Plugin,
    options: Vec<(String, String)>,
    calls: Arc<Calls>,
) -> OpenEngine {
    Arc::new(move |path| {
        let (options, calls) = (&options, calls.clone());
        let engine = PluginEngine::open(&plugin, path, options, kvd::env::stopwatch, calls)?;
        Ok(Arc::new(engine))
    })
}

/// Logs slow engine calls, which cannot be cancelled. A call is not slow while its writeback advances.
pub(crate) async fn watch(engine: String, calls: Arc<Calls>) {
    let mut seen = None;
    let mut since = Instant::now();
    let mut threshold = SLOW_CALL;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = calls.now().map(|call| (call, kvd::env::engine_pieces()));
        if now != seen || now.is_none() {
            seen = now;
            since = Instant::now();
            threshold = SLOW_CALL;
            continue;
        }
        if let Some(((call, _), _)) = now
            && since.elapsed() >= threshold
        {
            let seconds = since.elapsed().as_secs();
            tracing::warn!("the engine '{engine}' has not returned from {call} for {seconds} s");
            threshold *= 2;
        }
    }
}

/// `kvd plugin`.
pub(crate) fn command(command: PluginCommand) -> Result<(), Failed> {
    match command {
        PluginCommand::Install(flags) => install::install(&flags),
        PluginCommand::List { json } => info::list(json),
        PluginCommand::Info { plugin, json } => info::info(&plugin, json),
        PluginCommand::Check(flags) => check::check(&flags),
        PluginCommand::Bench(flags) => bench::bench(&flags),
        PluginCommand::New(flags) => new::new(&flags),
        PluginCommand::Trial(flags) => trial::run(&flags),
    }
}

/// The checkout that this executable was built from, if it still exists.
fn checkout() -> Option<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()?
        .canonicalize()
        .ok()?;
    root.join("plugin-api/Cargo.toml").is_file().then_some(root)
}

/// Creates a scratch directory that is removed on drop.
fn workshop(within: Option<&Path>) -> Result<tempfile::TempDir, Failed> {
    let made = match within {
        Some(dir) => tempfile::tempdir_in(dir),
        None => tempfile::tempdir(),
    };
    made.map_err(|error| Failed::new(exit::IO, format!("a temporary directory: {error}")))
}
