//! Takes what is Redis's out of a node's command line, and leaves the rest to clap.
//!
//! Redis reads all words up to the next flag as a directive's values. In kvd a data directory may
//! follow, so a flag takes only the words that can belong to it.

use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::net::IpAddr;
use std::path::Path;

use super::directives::{is_directive, is_secret_flag, similar, takes_several};
use super::{Directive, split_line};
use crate::config::setting::Attribute;
use crate::config::{ConfigError, Setting, Sources, parse_bool};

/// Under these names, kvd starts with Redis's defaults.
const SERVERS: [&str; 2] = ["redis-server", "valkey-server"];

/// As the first argument, it selects those defaults without Redis's syntax.
const DEFAULTS_FLAG: &str = "--redis-defaults";

/// An argument that is no flag, no flag's value and no configuration file. In kvd's syntax it is the
/// data directory.
#[derive(Debug, Clone)]
pub struct BareWord {
    /// Its position in the result of [`Sources::take_redis_arguments`].
    pub index: usize,
    /// What it follows.
    pub place: WordPlace,
}

/// Where a [`BareWord`] stands, which decides what Redis makes of it.
#[derive(Debug, Clone)]
pub enum WordPlace {
    /// It is the first argument.
    First,
    /// It follows the hosts of the `--bind` that has this position.
    AfterBind(usize),
    /// It follows the value of another flag.
    AfterFlag {
        /// The flag, without its dashes.
        name: String,
        /// Whether the value must stay out of messages.
        is_secret: bool,
    },
    /// It follows a configuration file, a switch or a first word.
    Elsewhere,
}

impl Sources {
    /// The bare words that [`Self::take_redis_arguments`] has left.
    #[doc(hidden)]
    pub fn bare_words(&self) -> &[BareWord] {
        &self.bare_words
    }

    /// Whether the program was called by the name of Redis's server.
    #[doc(hidden)]
    pub fn has_redis_syntax(&self) -> bool {
        self.has_redis_syntax
    }

    /// Takes a configuration file and Redis's own flags from a node's arguments, of which the first
    /// is the program, and returns the others. `is_data_directory` recognizes an existing one.
    #[doc(hidden)]
    pub fn take_redis_arguments(
        &mut self,
        args: Vec<OsString>,
        is_data_directory: fn(&Path) -> bool,
    ) -> Result<Vec<OsString>, ConfigError> {
        let mut args = VecDeque::from(args);
        let mut kept = Vec::from_iter(args.pop_front());
        // The command of a container may start with the program's name.
        let is_program = |word: &mut OsString| is_server(word) && !is_data_directory(word.as_ref());
        self.has_redis_syntax =
            kept.iter().any(|name| is_server(name)) | args.pop_front_if(is_program).is_some();
        self.as_redis =
            self.has_redis_syntax | args.pop_front_if(|arg| arg == DEFAULTS_FLAG).is_some();
        let mut next_place = WordPlace::First;
        while let Some(arg) = args.pop_front() {
            let place = std::mem::replace(&mut next_place, WordPlace::Elsewhere);
            if arg == "--" {
                kept.push(arg);
                for word in args {
                    self.bare_words.push(BareWord {
                        index: kept.len(),
                        place: WordPlace::Elsewhere,
                    });
                    kept.push(word);
                }
                break;
            }
            if let Some(flag) = arg.to_str().and_then(flag_text) {
                next_place = self.take_flag(flag, &arg, &mut args, &mut kept)?;
            } else if arg == "-" && !is_data_directory(arg.as_ref()) {
                kept.push("--config=/dev/stdin".into());
            } else if arg == "-v" && self.as_redis {
                kept.push("--version".into());
            } else if is_configuration(arg.as_ref()) {
                kept.push(attached("config", &arg));
            } else if is_short_flag(&arg) {
                let takes_value = arg == "-p";
                kept.push(arg);
                kept.extend(args.pop_front_if(|_| takes_value));
                next_place = after("port");
            } else {
                if !matches!(place, WordPlace::First) {
                    next_place = place.clone();
                }
                let index = kept.len();
                self.bare_words.push(BareWord { index, place });
                kept.push(arg);
            }
        }
        Ok(kept)
    }

    /// `flag` is `arg` without its dashes. Returns the place of a word that follows its values.
    fn take_flag(
        &mut self,
        flag: &str,
        arg: &OsStr,
        rest: &mut VecDeque<OsString>,
        kept: &mut Vec<OsString>,
    ) -> Result<WordPlace, ConfigError> {
        let (given, tail) = flag.split_at(flag.find(['=', ' ']).unwrap_or(flag.len()));
        let name = given.to_ascii_lowercase().replace('_', "-");
        let mut values = match tail.strip_prefix('=') {
            Some(value) => vec![value.into()],
            // Redis also takes a flag and its values as one argument.
            None => split_line(tail).map_err(|why| ConfigError(format!("--{name}: {why}")))?,
        };
        let setting = Setting::find(&name);
        let is_switch = setting.is_some_and(|setting| setting.is(&Attribute::Switch));
        let is_directive = is_directive(&name);
        if setting.is_none() && !is_directive && name != "config" {
            if let Some(similar) = similar(&name).filter(|similar| self::is_directive(similar)) {
                return Err(ConfigError(format!(
                    "unexpected argument '--{name}'; did you mean --{similar}?"
                )));
            }
            kept.push(arg.to_owned());
            return Ok(WordPlace::Elsewhere);
        }
        if tail.is_empty() && !is_switch {
            // A password or an optional address may start with a dash.
            let may_dash = is_directive
                || setting.is_some_and(|setting| setting.is(&Attribute::Lenient))
                || matches!(&*name, "requirepass" | "bind");
            let is_value = |word: &mut OsString| match name == "save" {
                true => is_numbers(word),
                false => {
                    !is_long_flag(word) && (may_dash || word.to_str().and_then(flag_text).is_none())
                }
            };
            values.extend(rest.pop_front_if(is_value));
            while rest
                .front()
                .is_some_and(|word| continues(&name, &values, word, rest.get(1)))
            {
                values.extend(rest.pop_front());
            }
        }
        let place = if is_switch {
            WordPlace::Elsewhere
        } else if name == "bind" && !values.is_empty() {
            WordPlace::AfterBind(kept.len())
        } else {
            after(&name)
        };
        if is_directive {
            self.directives.push(Directive {
                name,
                args: values,
                origin: "--".to_owned(),
            });
        } else if values.is_empty() {
            kept.push(arg.to_owned());
            let is_value = |word: &mut OsString| word.to_str().and_then(parse_bool).is_some();
            kept.extend(rest.pop_front_if(|word| is_switch && is_value(word)));
        } else {
            kept.push(attached(&name, &values.join(" ".as_ref())));
        }
        Ok(place)
    }
}

fn after(flag: &str) -> WordPlace {
    WordPlace::AfterFlag {
        name: flag.to_owned(),
        is_secret: is_secret_flag(flag),
    }
}

/// Such as `-h` or `-p7000`, once long flags are ruled out.
fn is_short_flag(word: &OsStr) -> bool {
    matches!(word.as_encoded_bytes(), [b'-', letter, ..] if letter.is_ascii_alphabetic())
}

fn is_server(program: &OsStr) -> bool {
    let name = Path::new(program).file_name();
    name.is_some_and(|name| SERVERS.iter().any(|server| name == *server))
}

/// A long flag without its one or two dashes.
fn flag_text(arg: &str) -> Option<&str> {
    let flag = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-'))?;
    let mut letters = flag.chars();
    (letters.next()?.is_alphabetic() && letters.next()?.is_alphabetic()).then_some(flag)
}

fn is_long_flag(word: &OsStr) -> bool {
    word.as_encoded_bytes().starts_with(b"--")
}

fn attached(name: &str, value: &OsStr) -> OsString {
    OsString::from_iter([format!("--{name}=").as_ref(), value])
}

/// Whether a word without a flag names a configuration file rather than a data directory.
fn is_configuration(path: &Path) -> bool {
    let has_extension = path
        .extension()
        .is_some_and(|end| end.eq_ignore_ascii_case("conf") || end.eq_ignore_ascii_case("toml"));
    match path.metadata() {
        Ok(file) if file.is_file() => has_extension || file.len() > 0,
        // A pipe, as from a shell's `<(...)`.
        Ok(other) => std::os::unix::fs::FileTypeExt::is_fifo(&other.file_type()),
        Err(_) => has_extension,
    }
}

/// Whether `word` is a further value of the flag `name`, after `values` and before `next`.
fn continues(name: &str, values: &[OsString], word: &OsStr, next: Option<&OsString>) -> bool {
    let text = word.to_string_lossy();
    // A path is the data directory.
    let is_plain = !is_long_flag(word) && !text.starts_with(['/', '.']);
    match name {
        "bind" | "rdma-bind" => {
            let host = text
                .trim_start_matches('-')
                .split('%')
                .next()
                .unwrap_or_default();
            matches!(host, "*" | "::*" | "localhost") || host.parse::<IpAddr>().is_ok()
        }
        "save" | "oom-score-adj-values" | "latency-tracking-info-percentiles" => is_numbers(word),
        "client-output-buffer-limit" => {
            let classes = ["normal", "pubsub", "replica", "slave"];
            let is_size = |word: &OsStr| {
                word.as_encoded_bytes()
                    .first()
                    .is_some_and(u8::is_ascii_digit)
            };
            // Even an invalid limit keeps its four words, so that none becomes the data directory.
            let given = values.join(" ".as_ref());
            let is_partial = !given
                .to_string_lossy()
                .split_whitespace()
                .count()
                .is_multiple_of(4);
            let is_class = !text.starts_with('-')
                && !is_configuration(word.as_ref())
                && next.is_some_and(|next| is_size(next) && !is_configuration(next.as_ref()));
            is_size(word)
                || is_plain && (is_partial || is_class)
                || classes.iter().any(|class| text.eq_ignore_ascii_case(class))
        }
        "rename-command" => {
            let lacks_name = matches!(values, [one] if !one.as_encoded_bytes().contains(&b' '));
            lacks_name && is_plain
        }
        _ => takes_several(name) && is_plain,
    }
}

/// Also true of `""`, with or without the quotes.
fn is_numbers(word: &OsStr) -> bool {
    let text = word.to_string_lossy();
    text == "\"\""
        || text
            .split_whitespace()
            .all(|number| number.parse::<f64>().is_ok())
}
