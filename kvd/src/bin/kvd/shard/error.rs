//! The failures of `kvd shard`, and how long it retries those that may pass.

use std::fmt::Display;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvd::env::stopwatch;
use kvd::exit;

use crate::client::pause;
use crate::output::printable;
use crate::{Failed, signals};

/// How long a command waits before it has changed anything: longer than a failover.
pub(super) const GRACE: Duration = Duration::from_secs(3);

/// How long it waits without progress once it has begun.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// One attempt may itself take longer than the whole wait.
const ATTEMPTS_MIN: u32 = 3;

const POLL: Duration = Duration::from_millis(100);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

pub(super) type Result<T = (), E = Error> = std::result::Result<T, E>;

#[derive(Debug)]
pub(super) struct Error {
    pub(super) code: i32,
    pub(super) message: String,
    hint: Option<String>,
    /// Whether another attempt may succeed.
    pub(super) is_transient: bool,
}

impl Error {
    pub(super) fn new(code: i32, message: impl Display) -> Self {
        Error {
            code,
            message: printable(&message.to_string()),
            hint: None,
            is_transient: false,
        }
    }

    pub(super) fn refused(message: impl Display) -> Self {
        Error::new(exit::CONFIG, message)
    }

    /// A node or a shard is down, or has no leader.
    pub(super) fn unavailable(message: impl Display) -> Self {
        Error::new(exit::IO, message).transient()
    }

    pub(super) fn transient(self) -> Self {
        Error {
            is_transient: true,
            ..self
        }
    }

    /// Adds a hint, unless there is one.
    pub(super) fn hint(mut self, hint: impl Display) -> Self {
        self.hint.get_or_insert(printable(&hint.to_string()));
        self
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        Failed::new(error.code, error.message).with_hint(error.hint.as_deref())
    }
}

/// Repeats `attempt` while it fails transiently, until failures have lasted for `limit`. An attempt
/// that has made progress sets its flag, which starts that time anew.
pub(super) fn persist<T>(
    limit: Duration,
    mut attempt: impl FnMut(&mut bool) -> Result<T>,
) -> Result<T> {
    let (mut since, mut failures) = (stopwatch(), 0);
    loop {
        let mut has_progressed = false;
        let error = match attempt(&mut has_progressed) {
            Err(error) if error.is_transient => error,
            ended => return ended,
        };
        if has_progressed {
            (since, failures) = (stopwatch(), 0);
        }
        failures += 1;
        if failures >= ATTEMPTS_MIN && stopwatch() >= since + limit {
            return Err(error);
        }
        wait_until(stopwatch() + POLL)?;
    }
}

/// As [`persist`], for a single step.
pub(super) fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    persist(limit, |_| attempt())
}

/// Sleeps until the [`stopwatch`] shows `due`. Fails once a signal has arrived.
pub(super) fn wait_until(due: Duration) -> Result {
    while !IS_INTERRUPTED.load(Relaxed) {
        let Some(left) = due.checked_sub(stopwatch()) else {
            return Ok(());
        };
        pause(left.min(POLL));
    }
    Err(Error::new(exit::INTERRUPTED, "interrupted"))
}

/// The first signal ends the command after the running move. The second ends the process.
pub(super) fn catch_signals() -> Result {
    let caught = signals::on_stop(|| {
        if IS_INTERRUPTED.swap(true, Relaxed) {
            std::process::exit(exit::INTERRUPTED);
        }
    });
    caught.map_err(|failed| Error::new(failed.code, failed.message))
}
