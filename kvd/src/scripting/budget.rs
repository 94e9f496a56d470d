//! The limits of one script, and the reason for which it was aborted.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvd_core::allowance;
use kvd_core::command_limit::CommandLimit;
use kvd_core::resp::Reply;
use tokio::time::Instant;

/// Lua 5.1 keeps some lengths of strings in an `int`, so no setting allows a larger heap.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

/// The script must stop. The reason is in its [`Budget`].
#[derive(Debug)]
pub(super) struct Aborted;

pub(super) struct Budget {
    began: Instant,
    time_limit: Duration,
    pub(super) command_limit: CommandLimit,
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
            command_limit: CommandLimit::FIXED,
            abort: OnceLock::new(),
            cancelled: None,
        }
    }

    pub(super) fn cancelled_by(self, cancelled: Option<Arc<AtomicBool>>) -> Self {
        Budget { cancelled, ..self }
    }

    /// The most bytes of Lua heap that the script may add. Its changes have the same limit.
    pub(super) fn memory_bytes_max(&self) -> usize {
        self.command_limit.bytes().min(MEMORY_BYTES_MAX) as usize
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
        if bytes > self.memory_bytes_max() {
            return Err(self.out_of_memory());
        }
        Ok(())
    }

    pub(super) fn out_of_memory(&self) -> Aborted {
        self.abort(self.command_limit.error(format!(
            "ERR script exceeded the memory limit of {} bytes; nothing was written",
            self.memory_bytes_max()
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
