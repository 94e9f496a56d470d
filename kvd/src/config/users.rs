//! Reads users in Redis's forms: an ACL file, the `user` lines of a redis.conf, and ACL LIST.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use kvd_core::command::replicated::acl::{self, DEFAULT_USER, Declared, Reading, User};

use super::redis::{self, Directive};
use super::text_file::check_blanks;
use super::{ConfigError, Sources, TextFile, Values};

/// The users of an ACL file, or of a redis.conf and the ACL file that it names. With `all_channels`,
/// users start with access to all channels.
pub fn users_in_file(path: &Path, all_channels: bool) -> Result<Vec<Declared>, ConfigError> {
    let text = read(path, "")?;
    let is_user = |line: &str| {
        let words = words(line);
        words
            .first()
            .is_some_and(|word| word.eq_ignore_ascii_case("user"))
    };
    let is_conf = path.extension().is_some_and(|end| end == "conf")
        || lines(&text).next().is_some_and(|(_, line)| !is_user(line));
    if !is_conf {
        let reading = Reading {
            all_channels,
            is_from_server: false,
        };
        return users_in_list(&path.display().to_string(), &text, reading);
    }
    let mut merged = Sources::default().merge_with(Some((path, &text)))?;
    merged.redis.check_understood()?;
    merged.values.acl_pubsub_default |= all_channels;
    configured(&merged.values, &merged.redis.users, None)
}

/// The users of the lines of an ACL file or of ACL LIST. `source` names them in errors.
pub fn users_in_list(
    source: &str,
    text: &str,
    reading: Reading,
) -> Result<Vec<Declared>, ConfigError> {
    parse(&listed(source, text)?, reading, None)
}

fn listed(source: &str, text: &str) -> Result<Vec<Directive>, ConfigError> {
    let mut directives = Vec::new();
    for (number, line) in lines(text) {
        let origin = format!("{source} line {number}: ");
        let failed = |reason: &str| Err(ConfigError(format!("{origin}{reason}")));
        let mut args = words(line);
        if line.contains(char::REPLACEMENT_CHARACTER) {
            return failed("the line is not valid UTF-8");
        } else if args.len() < 2 || !args.remove(0).eq_ignore_ascii_case("user") {
            let blank = check_blanks(line).err();
            return failed(
                blank
                    .as_deref()
                    .unwrap_or("the line must start with `user` and a name"),
            );
        }
        let name = "user".to_owned();
        directives.push(Directive { name, args, origin });
    }
    Ok(directives)
}

/// The users that a node creates in a cluster that has none.
pub(super) fn initial(
    values: &Values,
    lines: &[Directive],
    warnings: &mut Vec<String>,
) -> Result<Vec<Declared>, ConfigError> {
    let mut users = configured(values, lines, Some(warnings))?;
    let Some(at) = users.iter().position(|one| one.name == DEFAULT_USER) else {
        return Ok(users);
    };
    let local = User::local_default(values.requirepass.as_deref());
    if users[at].user.is_open() && !local.nopass {
        return Err(ConfigError(
            "requirepass contradicts `user default on nopass`, which needs no password; remove one \
             of them"
                .to_owned(),
        ));
    }
    // CONFIG REWRITE always writes this user. Storing it would freeze `requirepass`.
    if users[at].is_like(&local) {
        users.remove(at);
    }
    Ok(users)
}

fn configured(
    values: &Values,
    lines: &[Directive],
    warnings: Option<&mut Vec<String>>,
) -> Result<Vec<Declared>, ConfigError> {
    let reading = Reading {
        all_channels: values.acl_pubsub_default,
        is_from_server: false,
    };
    match (&values.aclfile, lines.first()) {
        (None, _) => parse(lines, reading, warnings),
        (Some(path), None) => {
            let source = format!("aclfile {}", path.display());
            parse(
                &listed(&source, &read(path, "aclfile ")?)?,
                reading,
                warnings,
            )
        }
        (Some(_), Some(line)) => Err(ConfigError(format!(
            "{}user contradicts aclfile; keep all users in one place",
            line.origin
        ))),
    }
}

/// An invisible character in a user's line is an error, or with `warnings` one of those: a node must
/// start with a file that an earlier release accepted.
fn parse(
    lines: &[Directive],
    reading: Reading,
    mut warnings: Option<&mut Vec<String>>,
) -> Result<Vec<Declared>, ConfigError> {
    let (mut users, mut names) = (Vec::new(), BTreeSet::new());
    for Directive { args, origin, .. } in lines {
        // Otherwise the rules after it would become part of a name or a password.
        let line = args.join(" ".as_ref());
        // The two joiners are part of the spelling of Persian and of Indic scripts.
        let line = line.to_string_lossy().replace(['\u{200c}', '\u{200d}'], "");
        if !reading.is_from_server
            && let Err(reason) = check_blanks(&line)
        {
            match &mut warnings {
                Some(warnings) => warnings.push(format!("{origin}{reason}")),
                None => return Err(ConfigError(format!("{origin}{reason}"))),
            }
        }
        let mut words: Vec<_> = args.iter().map(|arg| arg.as_encoded_bytes()).collect();
        // As in Redis, a single argument holds the whole declaration.
        if let [line] = words[..] {
            words = line.split(u8::is_ascii_whitespace).collect();
        }
        let failed = |reason: &str| {
            ConfigError(format!(
                "{origin}user '{}': {reason}",
                acl::quoted(words[0])
            ))
        };
        if !names.insert(words[0]) {
            return Err(failed("it is declared twice"));
        }
        let user = Declared::parse(words[0], &words[1..], reading);
        users.push(user.map_err(|reason| failed(&reason))?);
    }
    Declared::check_total(&users).map_err(ConfigError)?;
    Ok(users)
}

fn read(path: &Path, role: &str) -> Result<String, ConfigError> {
    TextFile::read_config(path)
        .map_err(|reason| ConfigError(format!("{role}{}: {reason}", path.display())))
}

/// The lines that are neither empty nor comments, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let numbered = (1..).zip(text.lines().map(str::trim_ascii));
    numbered.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// An ACL file has no quoting, but redis-cli prints a line as `1) "user ..."` on a terminal.
fn words(line: &str) -> Vec<OsString> {
    let unquoted = match redis::split_line(line).as_deref() {
        Ok([number, line]) if number.as_encoded_bytes().ends_with(b")") => {
            line.to_str().map(str::to_owned)
        }
        _ => None,
    };
    let words = unquoted.as_deref().unwrap_or(line).split_ascii_whitespace();
    words.map(OsString::from).collect()
}
