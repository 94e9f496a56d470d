//! Ends a command that needs the leader, without a reply, when the node is cut off.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;

use super::socket::Disconnected;
use crate::server::clients::ClientEntry;
use crate::server::session::Session;

/// Watches one command of a connection; see `server::cut_off`.
pub(super) struct CutOffGuard(Option<Arc<ClientEntry>>);

impl CutOffGuard {
    /// Records whether the next command needs the leader.
    pub(super) fn new(session: &Session, uses_leader: bool) -> Self {
        session.entry.reliance.record(uses_leader);
        CutOffGuard(Some(session.entry.clone()))
    }

    /// For a command that says nothing about its client unless it needs the leader.
    pub(super) fn only_if(session: &Session, uses_leader: bool) -> Self {
        if uses_leader {
            CutOffGuard::new(session, true)
        } else {
            CutOffGuard(None)
        }
    }

    /// Runs `work`, but gives up if it has to wait while the connection must close.
    pub(super) async fn run<T>(
        self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Result<T, Disconnected> {
        poll_fn(|cx| {
            if let Poll::Ready(result) = work.poll_unpin(cx) {
                return Poll::Ready(Ok(result));
            }
            let Some(entry) = &self.0 else {
                return Poll::Pending;
            };
            entry.waker.register(cx.waker());
            match entry.reliance.must_close() {
                true => Poll::Ready(Err(Disconnected)),
                false => Poll::Pending,
            }
        })
        .await
    }
}
