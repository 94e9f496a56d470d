//! The one loop that repeats what has failed transiently, and the signal that ends it.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd::exit;

use super::pause;
use crate::{Failed, Result, signals};

/// How long a subcommand that copies keys waits without progress.
pub(crate) const COPY_PATIENCE: Duration = Duration::from_secs(60);

/// One attempt may itself take longer than the whole wait.
const ATTEMPTS_MIN: u32 = 3;

const POLL: Duration = Duration::from_millis(100);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Repeats `attempt` while it fails transiently, until failures have lasted for `limit`. An attempt
/// that has made progress sets its flag, which starts that time anew.
pub(crate) fn persist<T>(
    limit: Duration,
    mut attempt: impl FnMut(&mut bool) -> Result<T>,
) -> Result<T> {
    let (mut since, mut failures) = (Duration::ZERO, 0);
    loop {
        let mut has_progressed = false;
        let failed = match attempt(&mut has_progressed) {
            Err(failed) if failed.is_transient => failed,
            ended => return ended,
        };
        check_stop()?;
        // The first failure is often a redirect, so no pause follows it.
        if has_progressed || failures == 0 {
            (since, failures) = (stopwatch(), 1);
            continue;
        }
        failures += 1;
        if failures >= ATTEMPTS_MIN && stopwatch() >= since + limit {
            return Err(failed);
        }
        wait_until(stopwatch() + POLL)?;
    }
}

/// As [`persist`], for a single step.
pub(crate) fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    persist(limit, |_| attempt())
}

/// Sleeps until the [`stopwatch`] shows `due`. Fails once a signal has arrived.
pub(crate) fn wait_until(due: Duration) -> Result {
    loop {
        check_stop()?;
        match due.checked_sub(stopwatch()) {
            Some(left) => pause(left.min(POLL)),
            None => return Ok(()),
        }
    }
}

/// Fails once a signal has arrived.
pub(crate) fn check_stop() -> Result {
    match IS_INTERRUPTED.load(Relaxed) {
        true => Err(Failed::new(exit::INTERRUPTED, "interrupted")),
        false => Ok(()),
    }
}

/// The first signal lets the subcommand finish its step and clean up. The second ends the process.
pub(crate) fn catch_signals() -> Result {
    signals::on_stop(|| {
        if IS_INTERRUPTED.swap(true, Relaxed) {
            std::process::exit(exit::INTERRUPTED);
        }
    })
}
