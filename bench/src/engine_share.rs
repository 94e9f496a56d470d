//! kvd's write throughput as a fraction of its bare engine's.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::cleanup;
use crate::outcome::Outcome;
use crate::rows::Row;
use crate::run::Sizes;
use crate::sample::Sample;
use crate::steal::Host;
use crate::systems::{Kind, Setup, System};
use crate::table::grouped;
use crate::work::Work;

/// What kvd gives its engine for a key of 16 bytes and a value of 3.
const KEY_BYTES: &str = "29";
const VALUE_BYTES: &str = "17";

/// As large as what comes at once to a busy node.
const BATCH: &str = "1000";

/// How long it may take to fill its engine.
const FILL_TIME: Duration = Duration::from_secs(300);

/// Measures the row, in turns.
pub(crate) fn measure(
    row: &Row,
    engine: &'static str,
    setup: &Setup,
    sizes: &Sizes,
) -> Result<Outcome> {
    let mut system = System::start(Kind::Kvd(1, engine), setup)?;
    let work = Work::set(50, 16);
    let warm = system.warm_up(&work, sizes.short, setup)?;
    let (mut samples, mut figures, mut alone) = (Vec::new(), Vec::new(), Vec::new());
    let mut host = Host::new(sizes.tries);
    for round in 0..sizes.rounds {
        let sample = host.undisturbed(|| system.measure(&warm, sizes.long, true, setup))?;
        let rate = host.undisturbed(|| of_engine(engine, setup, sizes))?;
        eprintln!(
            "  round {}: {}/s of {}/s",
            round + 1,
            grouped(sample.rate),
            grouped(rate)
        );
        figures.push(sample.rate / rate);
        samples.push(sample);
        alone.push(Sample {
            rate,
            ..Sample::default()
        });
    }
    let sides = vec![
        (
            format!("kvd, {engine}: {work}"),
            Sample::median_of(&samples),
        ),
        (format!("{engine} alone"), Sample::median_of(&alone)),
    ];
    Ok(host.noted(Outcome::new(row, figures, sides)))
}

fn of_engine(engine: &str, setup: &Setup, sizes: &Sizes) -> Result<f64> {
    let time = sizes.long.max(Duration::from_secs(1));
    let output = cleanup::run(
        Command::new(setup.built.join("kvd"))
            .args(["plugin", "bench", engine, "--batch", BATCH])
            .args(["--key-bytes", KEY_BYTES, "--value-bytes", VALUE_BYTES])
            .args(["--keys", &setup.keys.to_string()])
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
    fn the_rate_of_large_batches_is_found() {
        let text = "  fill, batches of 1000                  107000 /s        9.35 us each\n  \
                    write, batches of 1000                 145000 /s        6.90 us each\n";
        assert_eq!(parse(text), Some(145_000.0));
        assert_eq!(parse("  fill, batches of 1000    1 /s"), None);
    }
}
