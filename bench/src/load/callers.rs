//! Runs callers that share one ioredis connection, with `callers.mjs`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::cleanup::{self, RUN_TIMEOUT};
use crate::sample::Load;

pub(crate) const CALLERS: u32 = 50;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/load/callers.mjs");

/// Repeats the script's call of this name, for `time` in each round.
pub(crate) fn run(
    port: u16,
    call: &str,
    time: Duration,
    rounds: u32,
    dir: &Path,
) -> Result<Vec<Load>> {
    let mut node = Command::new("node");
    node.args([SCRIPT, &port.to_string(), call, &CALLERS.to_string()])
        .args([time.as_secs_f64().to_string(), rounds.to_string()]);
    let output = cleanup::run(&mut node, dir, RUN_TIMEOUT + time * rounds)?;
    Load::parse_lines(&output.stdout).context("callers.mjs")
}
