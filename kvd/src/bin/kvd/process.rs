//! What a running node needs of its process: signals, the log and the service manager.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use kvd::daemon::Process;
use kvd::exit;
use kvd::tls::Tls;
use tokio::signal::unix::SignalKind;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::secret::ClusterSecrets;
use crate::signals::{StopSignals, listen, on_stop};
use crate::{logging, supervisor};

/// Signals this close together count as one: Ctrl-C reaches both a node and its supervisor, which
/// forwards it.
const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(500);

/// The node has its own handlers of the stop signals.
static IS_STARTED: AtomicBool = AtomicBool::new(false);

/// Lets SIGTERM and SIGINT end a long start. The first process of a container gets no signal for
/// which it has no handler.
pub(crate) fn exit_on_signal_until_started() -> Result<(), crate::Failed> {
    on_stop(|| {
        if !IS_STARTED.load(Ordering::SeqCst) {
            logging::exit_with(exit::INTERRUPTED, || {
                logging::print_failure("stopped by a signal during the start", None)
            });
        }
    })
}

pub(crate) struct NodeProcess {
    tls: Option<Arc<Tls>>,
    secrets: Option<ClusterSecrets>,
    /// Since when the node has been asked to stop, by a signal or by SHUTDOWN.
    stop: watch::Sender<Option<Instant>>,
}

impl NodeProcess {
    pub(crate) fn new(tls: Option<Arc<Tls>>, secrets: Option<ClusterSecrets>) -> Self {
        let stop = watch::Sender::new(None);
        NodeProcess { tls, secrets, stop }
    }
}

/// Notes the first request to stop, and returns its time.
fn request(stop: &watch::Sender<Option<Instant>>) -> Instant {
    let mut first = Instant::now();
    stop.send_modify(|since| first = *since.get_or_insert(first));
    first
}

impl Process for NodeProcess {
    fn started(&mut self) -> io::Result<()> {
        let failed = |failed: crate::Failed| io::Error::other(failed.message);
        let mut signals = StopSignals::new().map_err(failed)?;
        IS_STARTED.store(true, Ordering::SeqCst);
        let mut hangup = listen(SignalKind::hangup()).map_err(failed)?;
        if let Some(secrets) = self.secrets.take() {
            kvd::env::spawn(secrets.reload_on(listen(SignalKind::hangup()).map_err(failed)?));
        }
        let (stop, tls) = (self.stop.clone(), self.tls.clone());
        kvd::env::spawn(async move {
            loop {
                tokio::select! {
                    () = signals.recv() => if request(&stop).elapsed() >= SIGNAL_DEBOUNCE {
                        logging::exit_with(exit::OK, || {
                            logging::print_failure("stopped immediately by a second signal", None)
                        });
                    },
                    // SIGHUP, as from a closed terminal, does not stop the node.
                    _ = hangup.recv() => if let Some(tls) = &tls {
                        tls.request_reload();
                    },
                }
            }
        });
        supervisor::ready();
        Ok(())
    }

    fn accepting(&self) {
        logging::end_of_start();
    }

    fn stop_requested(&self) -> LocalBoxFuture<'_, ()> {
        let mut stop = self.stop.subscribe();
        Box::pin(async move { drop(stop.wait_for(Option::is_some).await) })
    }

    fn stopping(&self) {
        request(&self.stop);
        supervisor::stopping();
    }
}
