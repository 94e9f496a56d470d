//! Keeps a switch's value or a mistaken command from being used as a new data directory.
//!
//! The data directory is a positional argument, so any stray word would otherwise start a server
//! in a new folder. An existing data directory always opens, and `./word` creates one of any name.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::Path;

use kvd::config::parse_bool;
use kvd::data_dir::DataDir;
use kvd::exit;

use crate::Failed;

/// Words that people try as commands, with the way to do it in kvd.
const GUESSES: &[(&str, &str)] = &[
    ("backup bgsave dump save", "use `kvd snapshot save FILE`"),
    ("load restore", "use `kvd snapshot restore FILE DIRECTORY`"),
    (
        "bootstrap daemon init launch run serve server start up",
        "`kvd DIRECTORY` runs a node",
    ),
    (
        "down exit kill quit reload restart shutdown stop",
        "SIGTERM or `redis-cli SHUTDOWN` stops a node",
    ),
    ("cluster info nodes stats", "use `kvd status`"),
    (
        "cli client connect del get keys monitor ping put set shell",
        "send commands with redis-cli",
    ),
    (
        "add join leave remove",
        "use --join, or see `kvd member --help`",
    ),
    (
        "check compact defrag doctor fsck validate verify",
        "see `kvd data --help`",
    ),
    ("rebalance reshard", "see `kvd shard --help`"),
    ("inspect logs repair", "see `kvd log --help`"),
    ("migrate", "use `kvd backend migrate`"),
    (
        "bench benchmark install list ls new uninstall",
        "see `kvd plugin --help`",
    ),
    ("config configure", "use --config FILE"),
    ("? reset update upgrade usage", "see `kvd --help`"),
    ("disable disabled enable enabled", SWITCH_HINT),
];

const SWITCH_HINT: &str = "give a switch its value as --switch=yes or --switch=no";

/// Commands that an earlier release took for directories, so that data may exist under these names.
const FORMER_DIRECTORIES: &[&str] = &[
    "acl",
    "archive",
    "completions",
    "export",
    "health",
    "import",
    "man",
    "member",
    "shard",
    "status",
    "version",
];

/// Rewrites `kvd kvd status` as `kvd status`: the command of a container often starts with the name of
/// its program. Elsewhere the word is a data directory, unless another word follows.
pub(crate) fn remove_program_name(args: &mut Vec<OsString>) {
    let is_in_image = std::env::var_os("KVD_DEFAULT_DIRECTORY").is_some();
    let is_word = |arg: &OsString| !arg.as_encoded_bytes().starts_with(b"-");
    if args.get(1).is_some_and(|first| first == "kvd")
        && (args.get(2).is_some_and(is_word) || is_in_image && !DataDir::exists(Path::new("kvd")))
    {
        args.remove(1);
    }
}

/// Rewrites `kvd version` as `kvd ./version` if that is a data directory.
pub(crate) fn prefer_data_directory(args: &mut [OsString]) {
    if let Some(first) = args.get_mut(1)
        && FORMER_DIRECTORIES.iter().any(|word| first == word)
        && DataDir::exists(Path::new(first))
    {
        *first = Path::new(".").join(&first).into();
    }
}

/// Rewrites `--switch false` as `--switch=false`. Returns a value that also names a data directory.
pub(crate) fn attach_switch_values(
    args: &mut Vec<OsString>,
    command: &clap::Command,
) -> Option<String> {
    let switches: Vec<OsString> = command
        .get_arguments()
        .filter(|arg| arg.is_require_equals_set())
        .filter_map(|arg| Some(format!("--{}", arg.get_long()?).into()))
        .collect();
    let (mut at, mut directory) = (1, None);
    while at + 1 < args.len() && args[at] != "--" {
        let word = args[at + 1].to_string_lossy().into_owned();
        if switches.contains(&args[at]) && parse_bool(&word).is_some() {
            args.remove(at + 1);
            args[at].push(format!("={word}"));
            if DataDir::exists(Path::new(&word)) {
                directory = Some(word);
            }
        }
        at += 1;
    }
    directory
}

/// Refuses a positional argument that was probably not meant as a data directory.
pub(crate) fn check_directory(path: &Path) -> Result<(), Failed> {
    let word = path.to_string_lossy();
    let lower = word.to_lowercase();
    if !path.is_dir()
        && [".conf", ".toml", ".yaml", ".yml"]
            .iter()
            .any(|end| lower.ends_with(end))
    {
        let message = format!("'{word}' looks like a configuration file, not a data directory");
        let hint = "use --config FILE, with a TOML file or a redis.conf";
        return Err(Failed::new(exit::USAGE, message).with_hint(Some(hint)));
    }
    if word.contains('/') || DataDir::exists(path) {
        return Ok(());
    }
    let Some(hint) = likely_intent(&lower) else {
        return Ok(());
    };
    let message = format!("'{word}' is not a command here, nor an existing data directory");
    let hint = format!("{hint}; to create a data directory of that name, write ./{word}");
    Err(Failed::new(exit::USAGE, message).with_hint(Some(&hint)))
}

fn likely_intent(word: &str) -> Option<String> {
    // Short words and numbered ones, such as `db` or `backend1`, are plausible directory names.
    let is_alphabetic = word.chars().all(char::is_alphabetic);
    let resembles = |known: &str| {
        word == known || is_alphabetic && known.len() > 4 && strsim::osa_distance(word, known) == 1
    };
    if ["share", "shared"].contains(&word) {
        return None;
    }
    let definition = crate::cli::definition();
    let mut commands = definition
        .get_subcommands()
        .map(clap::Command::get_name)
        .chain(["help"]);
    if let Some(command) = commands.find(|name| *name != "data" && resembles(name)) {
        return Some(format!("use `kvd {command}`, with any flags after it"));
    }
    let has_port = kvd_core::address::parse(word).is_some();
    let hint = if is_alphabetic && parse_bool(word).is_some() || resembles("false") {
        SWITCH_HINT
    } else if has_port || word.contains('=') || word.parse::<IpAddr>().is_ok() {
        "a flag takes one value, and the items of a list are separated by commas"
    } else if word.starts_with(['–', '—']) {
        "flags start with two plain hyphens"
    } else if "kb mb gb kib mib gib ms sec seconds"
        .split(' ')
        .any(|unit| unit == word)
    {
        "write a unit directly after its number, as in 64mb"
    } else {
        GUESSES
            .iter()
            .find(|(words, _)| words.split(' ').any(|guess| guess == word))?
            .1
    };
    Some(hint.to_owned())
}
