//! Runs BullMQ jobs with `examples/job-queue/throughput.mjs`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::cleanup::{self, RUN_TIMEOUT};
use crate::programs;
use crate::sample::Load;
use crate::work::Work;

fn example() -> PathBuf {
    programs::repository().join("examples/job-queue")
}

/// Installs the example's pinned packages if they are missing.
pub(crate) fn install(dir: &Path) -> Result<()> {
    if !example().join("node_modules/bullmq").exists() {
        eprintln!("installing the packages of examples/job-queue");
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-fund", "--no-audit"]);
        cleanup::run(npm.current_dir(example()), dir, RUN_TIMEOUT)?;
    }
    Ok(())
}

pub(super) fn run(port: u16, work: &Work, count: u64, dir: &Path) -> Result<Load> {
    let mut node = Command::new("node");
    node.arg(example().join("throughput.mjs"))
        .arg(format!("--port={port}"))
        .arg(format!("--jobs={count}"))
        .arg(format!("--concurrency={}", work.clients))
        .arg(format!("--bytes={}", work.value_bytes));
    let output = cleanup::run(&mut node, dir, RUN_TIMEOUT)?;
    let text = String::from_utf8_lossy(&output.stdout);
    let seconds = text
        .trim()
        .parse()
        .with_context(|| format!("throughput.mjs printed: {text}"))?;
    Ok(Load {
        count,
        seconds,
        ..Load::default()
    })
}
