//! Starts programs with delayed syncs, through `slow_syncs.c`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::cleanup::{self, RUN_TIMEOUT};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/delays/slow_syncs.c");

/// The compiled launcher.
#[derive(Clone, Debug)]
pub(crate) struct SlowSyncs(PathBuf);

impl SlowSyncs {
    /// Compiles it into `dir`. Fails if the kernel refuses its filter.
    pub(crate) fn build(dir: &Path) -> Result<Self> {
        let launcher = SlowSyncs(dir.join("slow_syncs"));
        let mut cc = Command::new("cc");
        cc.args(["-O2", SOURCE, "-o"]).arg(&launcher.0);
        for mut command in [cc, launcher.command(Duration::ZERO, "true")] {
            cleanup::run(&mut command, dir, RUN_TIMEOUT)
                .context("delayed syncs need a C compiler, and Linux 5.19 with seccomp")?;
        }
        Ok(launcher)
    }

    /// A command whose process becomes `program`, in which each sync takes `delay` more.
    pub(crate) fn command(&self, delay: Duration, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(&self.0);
        command.arg(delay.as_micros().to_string()).arg(program);
        command
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn both_kinds_of_sync_are_delayed() {
        let dir = tempfile::tempdir().unwrap();
        let delay = Duration::from_millis(200);
        let mut shell = SlowSyncs::build(dir.path()).unwrap().command(delay, "sh");
        shell.args(["-c", "touch file && sync file && sync --data file"]);
        let began = Instant::now();
        assert!(shell.current_dir(&dir).status().unwrap().success());
        assert!(began.elapsed() >= 2 * delay);
    }
}
