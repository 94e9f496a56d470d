//! The command line: subcommands, parsing, and the generated man page and completions.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{ArgMatches, FromArgMatches as _, Subcommand};
use clap_complete::Shell;
use kvd::config::{
    self, BackendCommand, EngineFlags, LogCommand, NodeConfig, RecoverFlags, Sources,
};
use kvd::exit;

use crate::dev::DevFlags;
use crate::export::ExportFlags;
use crate::health::HealthFlags;
use crate::import::ImportFlags;
use crate::maintenance::{
    AclCommand, ArchiveCommand, LoadFlags, MemberFlags, RestoreFlags, SaveFlags,
};
use crate::plugin::PluginCommand;
use crate::shard::ShardFlags;
use crate::status::StatusFlags;
use crate::stray_words::StrayWords;
use crate::{Failed, bare_words, foreign_variables, output, stray_words};

const AFTER_HELP: &str = "\
Without a command, kvd runs a node. Each of its flags --some-name is also the environment variable \
KVD_SOME_NAME and the key some-name in the --config file. A flag overrides the environment, which \
overrides the file.

It also takes a redis.conf and Redis's own flags, as in `kvd redis.conf --port 7000 --save \"\"`.

Sizes and durations take units: 64mb, 1GiB, 250ms, 5s, 2h.";

/// A parsed command line.
pub(crate) enum Invocation {
    Node(Box<NodeConfig>),
    Command(Box<Command>, ArgMatches),
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster for development
    Dev(DevFlags),
    /// Show the health of a cluster and its members; exits with 1 without a quorum
    Status(StatusFlags),
    /// Ask a node over HTTP whether it is ready, without a login; exits with 1 if not
    Health(HealthFlags),
    /// Copy users from Redis
    #[command(subcommand)]
    Acl(AclCommand),
    /// Install, inspect, test and create storage plugins
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// List, add and remove members, and transfer leadership
    Member(MemberFlags),
    /// List, add and remove shards, and move slots between them
    Shard(ShardFlags),
    /// Migrate a stopped node to another storage engine
    #[command(subcommand)]
    Backend(BackendCommand),
    /// Save, verify and restore backups
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List, search and restore the moments of a continuous archive
    #[command(subcommand)]
    Archive(ArchiveCommand),
    /// Load a running cluster from an RDB file or a live Redis
    Import(ImportFlags),
    /// Write a running cluster's data to an RDB file that Redis loads
    Export(ExportFlags),
    /// Force a new cluster from a surviving member after quorum is lost for good
    Recover(RecoverFlags),
    /// Inspect, verify and repair the Raft log of a stopped node
    #[command(subcommand)]
    Log(LogCommand),
    /// Maintain the data of a stopped node
    #[command(subcommand)]
    Data(DataCommand),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Print the man page
    Man {
        /// Write the pages of kvd and all its commands to this directory instead
        #[arg(long, value_name = "DIRECTORY")]
        to: Option<PathBuf>,
    },
    /// Print the version
    Version,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Back up a running cluster, all its shards or a stopped node
    Save(Box<SaveFlags>),
    /// Restore a backup as the only member of a new cluster
    Restore {
        /// Backup file, or the directory of a backup set
        file: PathBuf,
        /// The shard of a backup set to restore
        #[arg(long, value_name = "NAME")]
        shard: Option<String>,
        #[command(flatten)]
        restore: RestoreFlags,
    },
    /// Copy keys from a backup into a running cluster
    Load {
        /// Backup file, or the directory of a backup set
        file: PathBuf,
        #[command(flatten)]
        load: Box<LoadFlags>,
    },
    /// Check the integrity of a backup or a backup set, and show its time and number of keys
    Verify {
        /// Backup file, or the directory of a backup set
        file: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Return a stopped node's dead disk space to the file system
    Compact {
        /// Data directory
        directory: PathBuf,
        #[command(flatten)]
        engine: EngineFlags,
    },
    /// Check a stopped node's log, engine, keys and snapshots
    Verify {
        /// Data directory
        directory: PathBuf,
        #[command(flatten)]
        engine: EngineFlags,
    },
}

pub(crate) fn definition() -> clap::Command {
    Command::augment_subcommands(clap::Command::new("kvd"))
        .version(env!("CARGO_PKG_VERSION"))
        .about(env!("CARGO_PKG_DESCRIPTION"))
        .args(config::node_flags())
        .args_conflicts_with_subcommands(true)
        .after_help(AFTER_HELP)
}

/// Whether a command line has no subcommand where one can stand.
pub(crate) fn is_for_node(args: &[OsString]) -> bool {
    let first = args.iter().skip(1).find(|word| *word != "kvd");
    !first
        .and_then(|word| word.to_str())
        .is_some_and(Command::has_subcommand)
}

/// Parses the process's arguments and, for a node, its environment and configuration file.
pub(crate) fn parse(given: &[OsString]) -> Result<Invocation, Failed> {
    let usage = |error| Failed::new(exit::USAGE, error);
    let (definition, mut sources) = (definition(), Sources::default());
    let mut args = given.to_vec();
    bare_words::remove_program_name(&mut args);
    bare_words::prefer_data_directory(&mut args);
    let is_command = |word: &OsString| word == "help" || definition.find_subcommand(word).is_some();
    let mut stray = StrayWords::default();
    if !args.get(1).is_some_and(is_command) {
        sources.read_environment(std::env::vars_os());
        args = sources
            .take_redis_arguments(args, stray_words::holds_node)
            .map_err(usage)?;
        if has_words_and_redis_files(&args, &mut sources).map_err(usage)? {
            let is_redis_syntax = sources.has_redis_syntax();
            stray = stray_words::resolve(&mut args, sources.bare_words(), is_redis_syntax)?;
        }
    }
    let (typed, mut args) = (args.clone(), config::rewrite_arguments(args));
    // `kvd shard` has none of a node's switches, and its last words must keep their number.
    let also_directory = (args.get(1).is_none_or(|word| word != "shard"))
        .then(|| bare_words::attach_switch_values(&mut args, &definition))
        .flatten();
    let matches = definition
        .try_get_matches_from(&args)
        .map_err(|error| rejected(&error, &args))?;
    if matches.subcommand().is_some() {
        let mut command =
            Command::from_arg_matches(&matches).map_err(|error| rejected(&error, &args))?;
        if let Command::Shard(flags) = &mut command {
            flags.restore_words(&typed);
        }
        return Ok(Invocation::Command(Box::new(command), matches));
    }
    sources.read_flags(&matches).map_err(usage)?;
    let mut warnings = stray.warnings;
    match (matches.get_one::<OsString>("directory"), also_directory) {
        (Some(directory), _) => bare_words::check_directory(Path::new(directory))?,
        (None, Some(word)) if !matches.contains_id("dir") => {
            warnings.push(format!(
                "'{word}' is used both as a switch's value and as the existing data directory \
                 ./{word}; name the directory with --dir"
            ));
            sources.set("directory", word).map_err(usage)?;
        }
        (None, _) => {}
    }
    let is_redis_syntax = sources.has_redis_syntax();
    let mut node = NodeConfig::load(sources).map_err(usage)?;
    node.warnings.extend(warnings);
    node.values.redis_layout.is_directory_stray = stray.names_node;
    if is_redis_syntax || node.values.redis_files {
        node.warnings
            .extend(foreign_variables::warnings(given, &node.values));
    }
    Ok(Invocation::Node(Box::new(node)))
}

/// Whether the bare words of a node's command line need [`stray_words`].
fn has_words_and_redis_files(
    args: &[OsString],
    sources: &mut Sources,
) -> Result<bool, config::ConfigError> {
    let words = sources.bare_words().iter();
    let indexes: Vec<_> = words.map(|word| word.index).collect();
    if indexes.is_empty() {
        return Ok(false);
    }
    let definition = definition();
    let mut flags = config::rewrite_arguments(stray_words::without(args, &indexes));
    bare_words::attach_switch_values(&mut flags, &definition);
    // The caller reports the error, when it parses the whole line.
    let Ok(matches) = definition.try_get_matches_from(flags) else {
        return Ok(false);
    };
    if let Some(file) = matches.get_one::<PathBuf>("config") {
        sources.set_file(file);
    }
    let flag = matches.get_raw("redis-files").and_then(Iterator::last);
    sources.has_redis_files(flag)
}

/// Reduces clap's error to one line and a hint. For help and version, prints them and exits.
fn rejected(error: &clap::Error, args: &[OsString]) -> Failed {
    if matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    ) {
        error.exit();
    }
    // In `kvd backup FILE` the mistake is the first word, not the surplus argument.
    if let Some(first) = args.get(1)
        && !first.as_encoded_bytes().starts_with(b"-")
        && definition().find_subcommand(first).is_none()
        && let Err(failed) = bare_words::check_directory(Path::new(first))
    {
        return failed;
    }
    let text = args.iter().fold(error.to_string(), without_login);
    let mut lines = text.lines().map(str::trim);
    let message: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let tip = lines.find_map(|line| {
        line.strip_prefix("tip: ")
            .filter(|tip| tip.contains("similar"))
    });
    Failed::new(exit::USAGE, message.join(" ").trim_start_matches("error: "))
        .with_hint(tip.or(Some("kvd --help")))
}

/// Hides the user and password of `arg` in `text`, if it is a URL.
fn without_login(text: String, arg: &OsString) -> String {
    let arg = arg.to_string_lossy();
    match arg
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once('@'))
    {
        Some((login, _)) => text.replace(&format!("://{login}@"), "://***@"),
        None => text,
    }
}

/// `kvd completions`.
pub(crate) fn completions(shell: Shell) {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition(), "kvd", &mut script);
    output::write(format_args!("{}", String::from_utf8_lossy(&script)));
}

/// `kvd man`.
pub(crate) fn man(directory: Option<&Path>) -> Result<(), Failed> {
    if let Some(directory) = directory {
        return std::fs::create_dir_all(directory)
            .and_then(|()| clap_mangen::generate_to(definition(), directory))
            .map_err(|error| Failed::io(directory, &error));
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(definition())
        .render(&mut page)
        .expect("writing to memory succeeds");
    output::write(format_args!("{}", String::from_utf8_lossy(&page)));
    Ok(())
}
