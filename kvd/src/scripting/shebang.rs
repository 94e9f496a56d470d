//! The `#!lua` line that starts a library, and may start a script.

use kvd_core::command::replicated::eval::{ScriptFlags, parse_name};
use kvd_core::resp::parser::split_words;
use kvd_core::resp::{Reply, refusal};

/// The words of the first line, and the code after it. The line end stays, to keep line numbers.
fn split(body: &[u8]) -> Option<(Vec<String>, &[u8])> {
    const LINE_BYTES_MAX: usize = 64 << 10;
    let (line, code) =
        body.split_at(memchr::memchr(b'\n', body).filter(|len| *len <= LINE_BYTES_MAX)?);
    let words = split_words(line)?;
    Some((
        words
            .iter()
            .map(|word| String::from_utf8_lossy(word).replace(['\r', '\n'], " "))
            .collect(),
        code,
    ))
}

fn invalid<T>(text: &str, detail: &str) -> Result<T, Reply> {
    refusal(format!("ERR {text}{detail}"))
}

/// A script's flags, if it has a shebang, and its code.
pub(super) fn of_script(body: &[u8]) -> Result<(Option<ScriptFlags>, &[u8]), Reply> {
    if !body.starts_with(b"#!") {
        return Ok((None, body));
    }
    let Some((words, code)) = split(body) else {
        return invalid("Invalid script shebang", "");
    };
    if words[0] != "#!lua" {
        return invalid("Unexpected engine in script shebang: ", &words[0]);
    }
    let mut flags = ScriptFlags::default();
    for word in &words[1..] {
        let Some(names) = word.strip_prefix("flags=") else {
            return invalid("Unknown lua shebang option: ", word);
        };
        for name in names.split(',').filter(|_| !names.is_empty()) {
            let Some(more) = flags.with(name.as_bytes()) else {
                return invalid("Unexpected flag in script shebang: ", name);
            };
            flags = more;
        }
    }
    Ok((Some(flags), code))
}

/// A library's name and its code.
pub(super) fn of_library(body: &[u8]) -> Result<(String, &[u8]), Reply> {
    if !body.starts_with(b"#!") {
        return invalid("Missing library metadata", "");
    }
    let Some((words, code)) = split(body) else {
        return invalid("Invalid library metadata", "");
    };
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word
            .split_once('=')
            .filter(|(key, _)| key.eq_ignore_ascii_case("name"))
        else {
            return invalid("Invalid metadata value given: ", word);
        };
        if name.replace(value).is_some() {
            return invalid(
                "Invalid metadata value, name argument was given multiple times",
                "",
            );
        }
    }
    let Some(name) = name else {
        return invalid("Library name was not given", "");
    };
    parse_name(name.as_bytes()).or_else(|why| invalid(why, ""))?;
    match &words[0]["#!".len()..] {
        engine if engine.eq_ignore_ascii_case("lua") => Ok((name.to_owned(), code)),
        engine => refusal(format!("ERR Engine '{engine}' not found")),
    }
}
