//! Signal handlers.

use kvd::exit;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Failed;

/// Installs a handler. Until then the signal kills the process, or is lost if the parent ignores
/// it, as a shell does for background jobs. Call this before serving the first client.
pub(crate) fn listen(kind: SignalKind) -> Result<Signal, Failed> {
    signal(kind).map_err(|error| Failed::new(exit::PANIC, format!("signals: {error}")))
}

/// For subcommands: calls `handle` on another thread at each SIGINT or SIGTERM.
#[expect(clippy::disallowed_methods, reason = "there is no node")]
pub(crate) fn on_stop(mut handle: impl FnMut() + Send + 'static) -> Result<(), Failed> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_io().build().map_err(Failed::no_thread)?;
    let mut signals = runtime.block_on(async { StopSignals::new() })?;
    let watch = move || {
        loop {
            runtime.block_on(signals.recv());
            handle();
        }
    };
    let spawned = std::thread::Builder::new().spawn(watch);
    spawned.map(drop).map_err(Failed::no_thread)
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
