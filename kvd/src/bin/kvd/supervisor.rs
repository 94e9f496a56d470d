//! Notifications to systemd. They do nothing unless `NOTIFY_SOCKET` is set.

use sd_notify::NotifyState;

/// Reports that the node accepts connections. This must not wait for a quorum: starting the first
/// member of a cluster would block until the others run.
pub(crate) fn ready() {
    notify(NotifyState::Ready);
}

/// Reports that a graceful stop has begun.
pub(crate) fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify the service manager at NOTIFY_SOCKET");
    }
}
