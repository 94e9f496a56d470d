//! Progress bars for long subcommands.
//!
//! A bar is drawn on standard error only if that is a terminal, and is erased when it is dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// A bar is redrawn this often even without progress, to show that the command is alive.
const REDRAW: Duration = Duration::from_millis(100);

/// Creates the bar for each step of an operation, from its label and total: [`bytes`], or `hidden`.
pub type Bars = fn(&str, Option<u64>) -> ProgressBar;

/// A bar that is never drawn, for callers of the library.
pub(crate) fn hidden(_: &str, _: Option<u64>) -> ProgressBar {
    ProgressBar::hidden()
}

/// A bar that counts bytes; without a total, a spinner.
pub fn bytes(label: &str, total: Option<u64>) -> ProgressBar {
    let counts = match total {
        Some(_) => "{bytes}/{total_bytes}, {bytes_per_sec}",
        None => "{bytes}, {bytes_per_sec}",
    };
    bar(label, total, counts)
}

/// A bar that counts keys, entries or other items; without a total, a spinner.
pub fn items(label: &str, total: Option<u64>) -> ProgressBar {
    let counts = match total {
        Some(_) => "{human_pos}/{human_len}",
        None => "{human_pos}",
    };
    bar(label, total, counts)
}

/// A spinner for a step that has nothing to count.
pub fn spinner(label: &str) -> ProgressBar {
    bar(label, None, "")
}

fn bar(label: &str, total: Option<u64>, counts: &str) -> ProgressBar {
    let template = match total {
        Some(_) => format!("{{prefix}} [{{wide_bar}}] {counts} ({{eta}} left) {{msg}}"),
        None => format!("{{spinner}} {{prefix}} [{{elapsed}}] {counts} {{msg}}"),
    };
    let style = ProgressStyle::with_template(&template).expect("the templates are valid");
    let bar = total
        .map_or_else(ProgressBar::no_length, ProgressBar::new)
        .with_style(style.progress_chars("=> "))
        .with_prefix(label.to_owned());
    if !bar.is_hidden() {
        bar.enable_steady_tick(REDRAW);
    }
    bar
}
