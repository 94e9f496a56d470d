//! Redis's way of configuring a server: a redis.conf, and its directives as flags.
//!
//! `reader` and `arguments` produce [`Directive`]s. `directives` says what each of Redis's means to
//! kvd, and `translate` turns them into settings, one notice, or refusals.

mod arguments;
mod directives;
mod layout;
mod live;
mod reader;
mod remarks;
#[cfg(test)]
mod tests;
mod translate;

use std::ffi::OsString;

pub use self::arguments::{BareWord, WordPlace};
pub(super) use self::directives::is_directive;
pub use self::directives::is_secret_flag;
pub use self::layout::RedisLayout;
pub(super) use self::reader::{parse, split_line};
pub(super) use self::translate::{Translation, defaults};

/// One line of a redis.conf, or one flag with its values.
#[derive(Debug, Clone)]
pub(super) struct Directive {
    /// In lower case.
    pub(super) name: String,
    pub(super) args: Vec<OsString>,
    /// The prefix of error messages: the file and line, or `--` for a flag.
    pub(super) origin: String,
}

impl Directive {
    /// The arguments in lower case, separated by spaces.
    fn value(&self) -> String {
        let joined = self.args.join(" ".as_ref());
        joined.to_string_lossy().trim().to_ascii_lowercase()
    }
}
