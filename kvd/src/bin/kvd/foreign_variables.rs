//! Warns of the variables with which other images configure Redis. kvd reads none of them.

use std::ffi::OsString;

use kvd::config::Values;

const PASSWORD_REMEDY: &str = "set KVD_REQUIREPASS, or give --requirepass";
const PASSWORD_FILE_REMEDY: &str = "set KVD_REQUIREPASS_FILE";
const FLAGS_REMEDY: &str = "put its flags into the command";

/// One warning for each such variable, unless a shell has passed its value on. No value is shown.
pub(crate) fn warnings(args: &[OsString], values: &Values) -> Vec<String> {
    let line = args.join(" ".as_ref());
    let line = line.to_string_lossy();
    let mut warnings = Vec::new();
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        let value = value.to_string_lossy();
        let suffix = name.strip_prefix("REDIS_").or(name.strip_prefix("VALKEY_"));
        let is_passed_on = || value.split_whitespace().all(|word| line.contains(word));
        let (remedy, has_effect) = match suffix {
            Some("PASSWORD") => (
                PASSWORD_REMEDY,
                values.requirepass.as_deref() == Some(&*value),
            ),
            Some("PASSWORD_FILE") => (PASSWORD_FILE_REMEDY, values.requirepass.is_some()),
            Some("ACLFILE") => ("set KVD_ACLFILE", values.aclfile.is_some()),
            Some("DISABLE_COMMANDS") => ("use rename-command", !values.renames.is_empty()),
            Some("ARGS" | "EXTRA_FLAGS") => (FLAGS_REMEDY, is_passed_on()),
            _ => continue,
        };
        if !value.is_empty() && !has_effect {
            warnings.push(format!(
                "the variable {name} has no effect in kvd; {remedy}"
            ));
        }
    }
    warnings
}
