//! Hides the secrets of the command line from `ps`, by overwriting them in the process's memory.

use std::ffi::{OsString, c_char};
use std::ops::Range;

use kvd::config::is_secret_flag;

/// The flags of subcommands that take a password. `-a` is their short form.
const PASSWORD_FLAGS: [&str; 2] = ["password", "pass"];

/// An engine's option is taken for a secret if it has one of these words.
const SECRET_OPTION_WORDS: [&str; 4] = ["pass", "secret", "token", "key="];

/// Overwrites the secrets with asterisks. `args` are the process's arguments, which must not be read
/// from the system again.
#[expect(unsafe_code, reason = "the standard library only copies the arguments")]
pub(crate) fn hide_secrets(args: &[OsString], is_node: bool) {
    unsafe extern "C" {
        /// The C library's pointer to the first argument.
        static program_invocation_name: *mut c_char;
    }
    let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_encoded_bytes()).collect();
    let mut start = unsafe { program_invocation_name }.cast::<u8>();
    for (arg, secret) in args.iter().zip(secrets(&args, is_node)) {
        // Linux puts the arguments one after the other, each with a NUL, into writable memory that no
        // other thread reads yet.
        let original = unsafe { std::slice::from_raw_parts_mut(start, arg.len()) };
        if original != *arg {
            return;
        }
        original[secret].fill(b'*');
        start = start.wrapping_add(arg.len() + 1);
    }
}

/// The part to hide of each argument.
fn secrets(args: &[&[u8]], is_node: bool) -> Vec<Range<usize>> {
    let mut flag = String::new();
    let mut earlier_values = 0;
    let mut secrets = Vec::new();
    for arg in args {
        // A password and a user's rule may start with one dash.
        let awaits_value = earlier_values == 0 && takes_secret(&flag) || is_node && flag == "user";
        let is_value = awaits_value && !arg.starts_with(b"--");
        let mut value_at = 0;
        if let Some((name, end)) = flag_in(arg, is_node).filter(|_| !is_value) {
            flag = name;
            earlier_values = 0;
            value_at = end;
        }
        let secret = secret_in(&arg[value_at..], &flag, earlier_values).unwrap_or(0..0);
        secrets.push(value_at + secret.start..value_at + secret.end);
        if value_at == 0 || value_at < arg.len() || arg.ends_with(b"=") {
            earlier_values += 1;
        }
    }
    secrets
}

/// The name of the flag with which `arg` begins, and the position of a value in the same argument.
fn flag_in(arg: &[u8], is_node: bool) -> Option<(String, usize)> {
    let text = arg.strip_prefix(b"--").or(arg.strip_prefix(b"-"))?;
    let name = text.split(|byte| b"= ".contains(byte)).next()?;
    let value_at = arg.len().min(arg.len() - text.len() + name.len() + 1);
    let name = String::from_utf8_lossy(name).to_ascii_lowercase();
    let name = name.replace('_', "-");
    if arg == b"-a" || !is_node && arg.starts_with(b"-a") && name != "addr" {
        return Some((PASSWORD_FLAGS[0].to_owned(), 2));
    }
    Some((name, value_at))
}

fn takes_secret(flag: &str) -> bool {
    PASSWORD_FLAGS.contains(&flag) || is_secret_flag(flag)
}

/// The part to hide of a word that follows `flag` and `earlier_values` other words.
fn secret_in(word: &[u8], flag: &str, earlier_values: usize) -> Option<Range<usize>> {
    let find = |part: &[u8]| word.windows(part.len()).position(|window| window == part);
    let lower = String::from_utf8_lossy(word).to_ascii_lowercase();
    let password_rule_at = word.iter().position(|byte| b"><#!".contains(byte));
    match flag {
        "user" if password_rule_at.is_some() && !lower.starts_with("redis") => {
            Some(password_rule_at? + 1..word.len())
        }
        "rename-command" if earlier_values < 2 => Some(0..word.len()),
        "backend-opt" if SECRET_OPTION_WORDS.iter().any(|part| lower.contains(part)) => {
            Some(find(b"=")? + 1..word.len())
        }
        _ if flag != "user" && earlier_values == 0 && takes_secret(flag) => Some(0..word.len()),
        _ => {
            let login_at = find(b"://")? + 3;
            let host_at = word.iter().rposition(|byte| *byte == b'@')?;
            (login_at < host_at).then_some(login_at..host_at)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::secrets;

    #[test]
    fn every_form_of_a_secret_is_hidden_and_nothing_else() {
        for (line, expected) in [
            ("--requirepass|pw|--port|1", "--requirepass|**|--port|1"),
            ("--requirepass|-pw|data", "--requirepass|***|data"),
            ("--Require_Pass=p w|data", "--Require_Pass=***|data"),
            ("--requirepass=|data", "--requirepass=|data"),
            ("--requirepass pw|data", "--requirepass **|data"),
            ("-requirepass|pw", "-requirepass|**"),
            ("-addr|a:1|--masterauth|pw", "-addr|a:1|--masterauth|**"),
            ("--user|a|-@all|-acl|>pw", "--user|a|-@all|-acl|>**"),
            ("--user a on >pw ~*", "--user a on >*****"),
            ("--rename-command|KEYS|k|/d", "--rename-command|****|*|/d"),
            ("--backend-opt|token=t|a=b", "--backend-opt|token=*|a=b"),
            ("import|-a|pw|x.rdb|-apw", "import|-a|**|x.rdb|-a**"),
            ("import|--user|a|-a|pw", "import|--user|a|-a|**"),
            ("import|--pass|pw|x.rdb", "import|--pass|**|x.rdb"),
            ("import|redis://u:p@w@host", "import|redis://*****@host"),
            ("--user|a|redis://:pw@host", "--user|a|redis://***@host"),
            ("--requirepass-file|/run/pw", "--requirepass-file|/run/pw"),
        ] {
            let args: Vec<&[u8]> = line.split('|').map(str::as_bytes).collect();
            let mut shown: Vec<_> = args.iter().map(|arg| arg.to_vec()).collect();
            let is_node = args[0] != b"import";
            for (arg, secret) in shown.iter_mut().zip(secrets(&args, is_node)) {
                arg[secret].fill(b'*');
            }
            assert_eq!(String::from_utf8(shown.join(&b'|')).unwrap(), expected);
        }
    }
}
