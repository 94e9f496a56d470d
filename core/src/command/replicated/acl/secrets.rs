//! Keeps passwords out of MONITOR, the slow log and error texts.

use super::selector::is_separator;
use crate::command::args::is_word;

const REDACTED: &[u8] = b"(redacted)";

/// A request with its credentials replaced, including those of a request inside it.
pub fn redacted<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    let is = |at: usize, word| args.get(at).is_some_and(|arg| is_word(arg, word));
    let mut name = 0;
    while is(name, "ONCE") || is(name, "ACL") && is(name + 1, "DRYRUN") {
        name += 3;
    }
    let mut shown = args.to_vec();
    let mut hide = |from: usize, count: usize| {
        let secrets = shown.iter_mut().skip(from).take(count);
        secrets.for_each(|arg| *arg = REDACTED);
    };
    // The options that credentials follow, and how many.
    let mut options: &[(&str, usize)] = &[];
    if is(name, "AUTH") {
        hide(name + 1, usize::MAX);
    } else if is(name, "ACL") && is(name + 1, "SETUSER") {
        hide(name + 2, usize::MAX);
    } else if is(name, "HELLO") {
        options = &[("AUTH", 2)];
    } else if is(name, "MIGRATE") {
        options = &[("AUTH", 1), ("AUTH2", 2)];
    } else if is(name, "CONFIG") && is(name + 1, "SET") {
        options = &[
            ("requirepass", 1),
            ("masterauth", 1),
            ("primaryauth", 1),
            ("tls-client-key-file-pass", 1),
        ];
    }
    for (option, count) in options {
        for at in (name + 1..args.len()).filter(|at| is(*at, option)) {
            hide(at + 1, *count);
        }
    }
    shown
}

/// Cuts an invalid rule, such as `(on >secret)`, at the first word that looks like a password.
pub(super) fn without_password(rule: &[u8]) -> Vec<u8> {
    let starts_word = |at: usize| {
        rule[..at]
            .last()
            .is_none_or(|before| is_separator(before) || b"(\"'".contains(before))
    };
    match (0..rule.len()).find(|at| b"<>".contains(&rule[*at]) && starts_word(*at)) {
        Some(at) => [&rule[..=at], REDACTED].concat(),
        None => rule.to_vec(),
    }
}
