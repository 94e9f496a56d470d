//! Standard output of subcommands. A closed pipe ends the process quietly, as SIGPIPE would.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write as _};

use kvd::exit;

/// Like `println!`, but does not panic on a closed pipe.
macro_rules! say {
    ($($text:tt)*) => {
        $crate::output::write(format_args!("{}\n", format_args!($($text)*)))
    };
}
pub(crate) use say;

/// Prints `text`, and exits if that fails.
pub(crate) fn write(text: Arguments<'_>) {
    let Err(error) = io::stdout().write_fmt(text) else {
        return;
    };
    if error.kind() == ErrorKind::BrokenPipe {
        std::process::exit(exit::UNREAD);
    }
    crate::logging::print(format!("kvd: standard output: {error}\n"));
    std::process::exit(exit::IO);
}
