//! Standard output of subcommands. A closed pipe ends the process quietly, as SIGPIPE would.

use std::ffi::OsStr;
use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write as _};

use kvd::exit;

/// A longer cell shifts only its own row.
const COLUMN_WIDTH_MAX: usize = 80;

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

/// Replaces control characters, which a terminal would interpret.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

/// Quotes a word of a command that is printed for the user to run.
pub(crate) fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = printable(&word.as_ref().to_string_lossy());
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,+@%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word,
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Aligns rows under their headings. There is no final newline.
pub(crate) fn table<const N: usize>(
    headings: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut all = vec![headings.map(str::to_owned)];
    all.extend(rows.map(|row| row.map(|cell| printable(&cell))));
    let width = |n: usize| all.iter().map(|row| row[n].chars().count()).max();
    let widths: [usize; N] = std::array::from_fn(|n| width(n).unwrap_or(0).min(COLUMN_WIDTH_MAX));
    let lines = all.iter().map(|row| {
        let cells = row.iter().zip(widths);
        let line: String = cells
            .map(|(cell, width)| format!("{cell:width$}  "))
            .collect();
        line.trim_end().to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}
