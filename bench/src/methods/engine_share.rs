//! kvd's write throughput as a fraction of its bare engine's.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::cleanup;
use crate::report::Outcome;
use crate::rows::Row;
use crate::sample::{Sample, median};
use crate::setup::Setup;
use crate::systems::{Spec, System};
use crate::turn::{self, Extent};
use crate::work::{SHORT_VALUE_BYTES, Work};

/// The encoded sizes of a key of 16 bytes and a value of 3.
const KEY_BYTES: &str = "29";
const VALUE_BYTES: &str = "17";

/// The batch size of a busy node.
const BATCH: &str = "1000";

/// The time allowed for `kvd plugin bench` to fill the engine.
const FILL_TIME: Duration = Duration::from_secs(300);

/// Measures kvd, then `kvd plugin bench`.
pub(crate) fn measure(row: &Row, engine: &'static str, setup: &Setup) -> Result<Outcome> {
    let sizes = setup.sizes;
    let mut system = System::start(Spec::KVD.on(engine).short_values(), setup)?;
    let work = Work::SET.values(SHORT_VALUE_BYTES).pipeline(16);
    let ours = turn::take(&mut system, &work, &Extent::Time(sizes.long), setup)?;
    let alone = (0..sizes.rounds)
        .map(|_| of_engine(engine, setup))
        .collect::<Result<Vec<_>>>()?;
    let alone = (format!("{engine} alone"), Sample::of_rate(median(&alone)));
    Ok(Outcome::of_rates(
        row,
        &ours.rates,
        (ours.name, ours.sample),
        alone,
    ))
}

fn of_engine(engine: &str, setup: &Setup) -> Result<f64> {
    let sizes = setup.sizes;
    let time = sizes.long.max(Duration::from_secs(1));
    let output = cleanup::run(
        Command::new(setup.built.join("kvd"))
            .args(["plugin", "bench", engine, "--batch", BATCH])
            .args(["--key-bytes", KEY_BYTES, "--value-bytes", VALUE_BYTES])
            .args(["--keys", &sizes.keys.to_string()])
            .args(["--seconds", &time.as_secs().to_string()])
            .arg("--within")
            .arg(&setup.dir),
        &setup.dir,
        FILL_TIME + 2 * time,
    )?;
    let text = String::from_utf8_lossy(&output.stdout);
    parse(&text).with_context(|| format!("plugin bench printed: {text}"))
}

fn parse(text: &str) -> Option<f64> {
    let figure = format!("write, batches of {BATCH}");
    let line = text
        .lines()
        .find_map(|line| line.trim().strip_prefix(&figure))?;
    line.split_once("/s")?.0.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_write_rate_is_parsed() {
        let text = "  fill, batches of 1000                  107000 /s        9.35 us each\n  \
                    write, batches of 1000                 145000 /s        6.90 us each\n";
        assert_eq!(parse(text), Some(145_000.0));
        assert_eq!(parse("  fill, batches of 1000    1 /s"), None);
    }
}
