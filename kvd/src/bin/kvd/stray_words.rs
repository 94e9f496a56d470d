//! Reads the words without a flag on the command line of a node with `redis-files`.
//!
//! Such a word is kvd's way to name the data directory, and Redis has none. Taking it for one would
//! start the node empty beside Redis's data. So it means what it means to Redis, unless it is plainly
//! a directory: it holds a node, or it stands where kvd's own syntax has one.

use std::ffi::OsString;
use std::path::Path;

use kvd::config::{BareWord, WordPlace};
use kvd::data_dir::DataDir;
use kvd::exit;

use crate::output::shell_word;
use crate::{Failed, Result, privileges};

enum Meaning {
    Directory,
    /// The directory of a node that an earlier release has created for a stray word.
    ExistingNode,
    /// A further host of the `--bind` that has this index.
    Host(usize),
    /// A configuration without directives. Redis reads a folder as one.
    EmptyConfiguration,
}

/// What the node has to know about its stray words.
#[derive(Default)]
pub(crate) struct StrayWords {
    pub(crate) warnings: Vec<String>,
    /// One of them is the data directory.
    pub(crate) names_node: bool,
}

/// Leaves only a data directory among the `words` of `args`.
pub(crate) fn resolve(
    args: &mut Vec<OsString>,
    words: &[BareWord],
    is_redis_syntax: bool,
) -> Result<StrayWords> {
    let mut warnings = Vec::new();
    let mut names_node = false;
    let mut used = Vec::new();
    for word in words {
        let text = args[word.index].clone();
        let path = Path::new(&text);
        match meaning(path, &word.place, is_redis_syntax)? {
            Meaning::Directory => continue,
            Meaning::ExistingNode => {
                names_node = true;
                warnings.push(format!(
                    "{} is used as the data directory, because it holds a node; Redis would not \
                     use it, so its files elsewhere are not imported. Name the directory with --dir",
                    described(path, &word.place)
                ));
                continue;
            }
            Meaning::Host(bind) => {
                args[bind].push(" ");
                args[bind].push(&text);
            }
            Meaning::EmptyConfiguration if path.is_dir() => warnings.push(format!(
                "the configuration {} is a folder, so it sets nothing; Docker creates one if the \
                 file to mount does not exist",
                shell_word(path)
            )),
            Meaning::EmptyConfiguration => {}
        }
        used.push(word.index);
    }
    *args = without(args, &used);
    Ok(StrayWords {
        warnings,
        names_node,
    })
}

/// `args` without those that have these indexes.
pub(crate) fn without(args: &[OsString], indexes: &[usize]) -> Vec<OsString> {
    let numbered = args.iter().enumerate();
    let others = numbered.filter(|(index, _)| !indexes.contains(index));
    others.map(|(_, arg)| arg.clone()).collect()
}

/// Whether `path` is a data directory, perhaps one that is still root's.
pub(crate) fn holds_node(path: &Path) -> bool {
    let check = || DataDir::exists(path) || DataDir::holds_data(path);
    !path.as_os_str().is_empty() && (check() || privileges::as_root(check))
}

fn meaning(word: &Path, place: &WordPlace, is_redis_syntax: bool) -> Result<Meaning> {
    let is_path = word.is_absolute() || word.starts_with(".") || word.starts_with("..");
    let follows_value = matches!(place, WordPlace::AfterFlag { .. } | WordPlace::AfterBind(_));
    let is_configuration = word
        .extension()
        .is_some_and(|end| end.eq_ignore_ascii_case("conf") || end.eq_ignore_ascii_case("toml"));
    let is_kvd_syntax = !is_redis_syntax && !is_configuration && (is_path || !follows_value);
    if is_kvd_syntax || is_working_directory(word) {
        return Ok(Meaning::Directory);
    }
    if holds_node(word) {
        return Ok(Meaning::ExistingNode);
    }
    match place {
        WordPlace::AfterBind(bind) if !is_path && !word.as_os_str().is_empty() => {
            Ok(Meaning::Host(*bind))
        }
        WordPlace::First if is_redis_syntax && is_empty_configuration(word) => {
            Ok(Meaning::EmptyConfiguration)
        }
        WordPlace::First | WordPlace::Elsewhere if is_configuration => Err(refusal(
            word,
            place,
            "is a folder, not a configuration file",
        )),
        WordPlace::First => Err(refusal(word, place, "is not a configuration file")),
        _ => Err(refusal(word, place, "is unexpected").hint("quote a value that has spaces")),
    }
}

/// Redis keeps its data there unless `dir` is set.
fn is_working_directory(word: &Path) -> bool {
    word.canonicalize()
        .is_ok_and(|path| std::env::current_dir().is_ok_and(|current| current == path))
}

fn is_empty_configuration(word: &Path) -> bool {
    let is_null = word
        .canonicalize()
        .is_ok_and(|path| path == Path::new("/dev/null"));
    let is_empty = word
        .metadata()
        .is_ok_and(|file| file.is_dir() || file.is_file() && file.len() == 0);
    word.as_os_str().is_empty() || is_null || is_empty
}

fn refusal(word: &Path, place: &WordPlace, reason: &str) -> Failed {
    Failed::line(exit::USAGE, format!("{} {reason}", described(word, place)))
        .hint("with redis-files, name the data directory with --dir")
}

fn described(word: &Path, place: &WordPlace) -> String {
    match place {
        // It is probably the rest of the secret.
        WordPlace::AfterFlag { name, is_secret } if *is_secret => {
            format!("the word after the value of --{name}")
        }
        WordPlace::AfterFlag { name, .. } => format!("'{}' after --{name}", word.display()),
        _ => format!("'{}'", word.display()),
    }
}
