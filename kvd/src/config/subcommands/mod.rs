//! Arguments of the maintenance and plugin subcommands.

mod backend;
mod maintenance;
mod plugin;

use std::ops::RangeInclusive;
use std::time::Duration;

pub use self::backend::{BackendCommand, MigrateFlags};
pub use self::maintenance::{EngineFlags, LogCommand, RecoverFlags};
pub use self::plugin::{PluginBenchFlags, PluginCheckFlags, PluginNewFlags, PluginTrialFlags};
use super::syntax::{Invalid, Size, Syntax, Time};
use super::units::SECOND;

/// A clap parser for a size within `range`.
fn size(range: RangeInclusive<i128>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| parse(&Size(range.clone()), text)
}

/// A clap parser for a duration within `range`, rounded up to whole seconds.
fn seconds(range: RangeInclusive<i128>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let time: Duration = parse(&Time(SECOND, range.clone()), text)?;
        Ok(time.as_millis().div_ceil(1000) as u64)
    }
}

/// Parses bytes per second: a size, with or without `/s`.
#[doc(hidden)]
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.trim().to_ascii_lowercase();
    size(1..=1 << 50)(text.strip_suffix("/s").unwrap_or(&text))
}

/// Parses `--max-entry-bytes`. [`EngineFlags::settings`] checks its range.
fn entry_bytes(text: &str) -> Result<usize, String> {
    parse(&Size(0..=usize::MAX as i128), text)
}

fn parse<T>(syntax: &impl Syntax<T>, text: &str) -> Result<T, String> {
    let form = syntax.form();
    syntax.parse(text).map_err(|invalid| match invalid {
        Invalid::Form => format!("expected {}", form.expected()),
        Invalid::Range { min, max, .. } => {
            format!(
                "must be between {} and {}",
                form.format(min),
                form.format(max)
            )
        }
        Invalid::Other(reason) => reason,
    })
}
