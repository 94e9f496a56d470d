//! Reads the TLS files for CONFIG SET, so that a hung volume fails only that command.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use crate::config::Values;
use crate::env::{Lane, Workers};
use crate::tls::Credentials;

/// How long a command waits for earlier ones and for the files.
const WAIT_TIME_MAX: Duration = Duration::from_secs(5);

/// More than one, so that a command can name other files after some have hung.
const THREADS_MAX: usize = 8;

const NO_ANSWER: &str = "the TLS files do not answer; the old certificates stay in use";

pub(super) struct TlsChanges {
    queue: Mutex<()>,
    reads: Lane,
}

/// No other command changes a TLS setting while this exists.
pub(super) struct TlsChange<'a> {
    _guard: MutexGuard<'a, ()>,
    reads: &'a Lane,
    deadline: Instant,
}

impl TlsChanges {
    pub(super) fn new(workers: Arc<dyn Workers>) -> Self {
        TlsChanges {
            queue: Mutex::default(),
            reads: Lane::new(workers, THREADS_MAX),
        }
    }

    /// Changes come in order, and each ends by its deadline.
    pub(super) async fn begin(&self) -> TlsChange<'_> {
        let deadline = Instant::now() + WAIT_TIME_MAX;
        TlsChange {
            _guard: self.queue.lock().await,
            reads: &self.reads,
            deadline,
        }
    }
}

impl TlsChange<'_> {
    /// `None` if no port uses TLS. The error is the reason for the client.
    pub(super) async fn load(&self, values: Values) -> Result<Option<Credentials>, String> {
        // The commands that have queued behind a hung one must not take the other threads.
        if self.deadline < Instant::now() + WAIT_TIME_MAX / 2 {
            return Err(NO_ANSWER.to_owned());
        }
        let load = self.reads.run(move || Credentials::load(&values));
        let loaded = timeout_at(self.deadline, load).await.ok().flatten();
        loaded.ok_or(NO_ANSWER)?.map_err(|error| error.0)
    }
}
