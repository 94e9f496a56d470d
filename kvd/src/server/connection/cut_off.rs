//! Ends a command that needs the leader, without a reply, when the node is cut off.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::FutureExt as _;
use kvd_core::command::{Role, Spec};

use super::Session;
use super::socket::Disconnected;
use crate::server::clients::ClientEntry;

/// Watches one command of a connection; see `server::cut_off`.
pub(super) struct CutOffGuard(Arc<ClientEntry>);

impl Session {
    /// Records whether the next command needs the leader.
    pub(super) fn guard(&self, uses_leader: bool) -> CutOffGuard {
        self.entry.reliance.record(uses_leader);
        CutOffGuard(self.entry.clone())
    }

    /// Whether a request with this row reads or writes keys now, and needs the leader for it.
    pub(super) fn uses_leader(&self, spec: &Spec) -> bool {
        self.executes(spec, |spec| {
            spec.is(Role::Watch) || (spec.is_read() || spec.is_write()) && self.needs_quorum(spec)
        })
    }
}

impl CutOffGuard {
    /// Runs `work`, but gives up if it has to wait while the connection must close.
    pub(super) async fn run<T>(
        self,
        mut work: impl Future<Output = T> + Unpin,
    ) -> Result<T, Disconnected> {
        poll_fn(|cx| {
            if let Poll::Ready(result) = work.poll_unpin(cx) {
                return Poll::Ready(Ok(result));
            }
            self.0.waker.register(cx.waker());
            match self.0.reliance.must_close() {
                true => Poll::Ready(Err(Disconnected)),
                false => Poll::Pending,
            }
        })
        .await
    }
}
