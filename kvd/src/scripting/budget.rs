//! The limits of one script, and the reason for which it was aborted.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvd_core::allowance;
use kvd_core::resp::Reply;
use tokio::time::Instant;

/// The most bytes of Lua heap that a script may add. Its changes have the same limit.
///
/// Only this limit keeps Lua's lexer from CVE-2025-46819. Keep it well below 1 GiB.
pub(super) const MEMORY_BYTES_MAX: usize = 256 << 20;

/// The script must stop. The reason is in its [`Budget`].
#[derive(Debug)]
pub(super) struct Aborted;

pub(super) struct Budget {
    began: Instant,
    time_limit: Duration,
    /// The name of the work in the time limit's error.
    subject: &'static str,
    /// Never cleared, so that a script cannot catch an abort.
    abort: OnceLock<Reply>,
    /// Set once the proposer no longer wants the result. `None` for a read-only script.
    cancelled: Option<Arc<AtomicBool>>,
}

impl Budget {
    pub(super) fn new(subject: &'static str, time_limit: Duration) -> Self {
        Budget {
            began: Instant::now(),
            time_limit,
            subject,
            abort: OnceLock::new(),
            cancelled: None,
        }
    }

    pub(super) fn cancelled_by(self, cancelled: Option<Arc<AtomicBool>>) -> Self {
        Budget { cancelled, ..self }
    }

    /// Whether writes wait for this script.
    pub(super) fn blocks_writes(&self) -> bool {
        self.cancelled.is_some()
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.cancelled.as_ref().is_some_and(|it| it.load(SeqCst))
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(super) fn check(&self) -> Result<(), Aborted> {
        if self.elapsed() > self.time_limit {
            // Loading a library has a fixed limit.
            let setting = match self.subject {
                "script" => " (script-time-limit)",
                _ => "",
            };
            self.abort(Reply::error(format!(
                "ERR {} timeout: it exceeded the time limit of {} ms; nothing was written{setting}",
                self.subject,
                self.time_limit.as_millis()
            )));
        }
        if self.is_cancelled() {
            self.abort(Reply::error("ERR script cancelled; nothing was written"));
        }
        if let Err(stopped) = allowance::reserve(0) {
            self.abort(stopped.into());
        }
        self.abort.get().map_or(Ok(()), |_| Err(Aborted))
    }

    /// Aborts the script if it needs `bytes` of memory for one purpose, and may not have them.
    pub(super) fn check_memory(&self, bytes: usize) -> Result<(), Aborted> {
        match bytes > MEMORY_BYTES_MAX {
            true => Err(self.out_of_memory()),
            false => Ok(()),
        }
    }

    pub(super) fn out_of_memory(&self) -> Aborted {
        self.abort(Reply::error(format!(
            "ERR script exceeded the memory limit of {MEMORY_BYTES_MAX} bytes; nothing was written"
        )))
    }

    /// Stops the script at its next check. Any thread may call this; the first reason stays.
    pub(super) fn abort(&self, reason: Reply) -> Aborted {
        self.abort.get_or_init(|| reason);
        Aborted
    }

    pub(super) fn abort_reason(&self) -> Option<&Reply> {
        self.abort.get()
    }
}
