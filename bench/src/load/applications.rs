//! Runs Python applications that wait for each reply, with `applications.py`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::cleanup::{self, RUN_TIMEOUT};
use crate::programs;
use crate::sample::Load;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/load/applications.py");

const PACKAGES: [&str; 4] = ["Django", "django-redis", "redis", "rq"];

/// The files in which the interop tests pin those packages.
const PINS: [&str; 2] = [
    "tests/interop/clients/requirements.txt",
    "examples/agent/requirements.txt",
];

/// Repeats the script's application of this name, for `time` in each round.
pub(crate) fn run(
    port: u16,
    application: &str,
    time: Duration,
    rounds: u32,
    dir: &Path,
) -> Result<Vec<Load>> {
    let mut python = Command::new(install(dir)?);
    python
        .args([SCRIPT, &port.to_string(), application])
        .args([time.as_secs_f64().to_string(), rounds.to_string()]);
    let output = cleanup::run(&mut python, dir, RUN_TIMEOUT + time * rounds)?;
    Load::parse_lines(&output.stdout).context("applications.py")
}

/// Installs the packages below the target folder if they are missing. Returns their Python.
fn install(dir: &Path) -> Result<PathBuf> {
    let venv = programs::target()?.join("bench-python");
    let python = venv.join("bin/python");
    let installed = venv.join("installed");
    let pins = pins()?;
    let list = pins.join("\n");
    if fs::read_to_string(&installed).is_ok_and(|found| found == list) {
        return Ok(python);
    }
    eprintln!("installing {}", pins.join(", "));
    let mut create = Command::new("python3");
    create.args(["-m", "venv", "--clear"]).arg(&venv);
    cleanup::run(&mut create, dir, RUN_TIMEOUT)?;
    let mut pip = Command::new(&python);
    pip.args(["-m", "pip", "install", "--quiet"]).args(&pins);
    cleanup::run(&mut pip, dir, RUN_TIMEOUT)?;
    fs::write(installed, list)?;
    Ok(python)
}

/// Each of [`PACKAGES`] with its version, as in `rq==3.1.0`.
fn pins() -> Result<Vec<String>> {
    let mut requirements = String::new();
    for file in PINS {
        requirements += &fs::read_to_string(programs::repository().join(file)).context(file)?;
    }
    PACKAGES
        .iter()
        .map(|package| {
            let prefix = format!("{package}==");
            let pin = requirements.lines().find(|line| line.starts_with(&prefix));
            pin.map(str::to_owned)
                .with_context(|| format!("{package} is not pinned"))
        })
        .collect()
}
