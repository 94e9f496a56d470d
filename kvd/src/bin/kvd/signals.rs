//! Signal handlers.

use kvd::exit;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Failed;

/// Installs a handler. Until then the signal kills the process, or is lost if the parent ignores
/// it, as a shell does for background jobs. Call this before serving the first client.
pub(crate) fn listen(kind: SignalKind) -> Result<Signal, Failed> {
    signal(kind).map_err(|error| Failed::new(exit::PANIC, format!("signals: {error}")))
}

/// Signal handlers.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// See [`listen`].
    pub(crate) fn new() -> Result<Self, Failed> {
        Ok(StopSignals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next one.
    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
