//! Holds a connection's commands during CLIENT PAUSE.
//!
//! If the client closes during the pause, the commands that arrived during it never run, as in Redis.
//! Redis would have executed the earlier ones already, so those run after the pause.

use std::future::poll_fn;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::command::replicated::eval::ScriptOperation;
use kvd_core::command::{Flags, Role};

use super::batch::BatchStep;
use super::socket::Socket;
use crate::admission::Cancellation;
use crate::config::Consistency;
use crate::server::clients::{Clients, RunningPause};
use crate::server::proposed::BatchError;
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;
use crate::{env, outcome, scripting};

/// A request that has to wait for the end of a pause.
pub(super) struct Paused {
    writes: bool,
    is_blocking: bool,
    /// It is the last that was parsed. Only such a request can have arrived during the pause.
    is_unplanned: bool,
}

/// How a wait for a pause has ended.
#[derive(PartialEq, Eq)]
pub(super) enum PauseEnd {
    Resumed,
    /// The connection is to close without a further reply.
    Closed,
    /// The connection is to close after [`outcome::withdrawn`], for a blocking command from before the
    /// pause.
    Withdrawn,
}

impl Paused {
    /// `None` if no pause holds a request that is about to be planned. The pause that it was
    /// `abandoned_in` counts even if it is over.
    pub(super) async fn of_request(
        shared: &Shared,
        session: &Session,
        request: &Request,
        abandoned_in: Option<RunningPause>,
    ) -> Option<Self> {
        let pause = abandoned_in.or_else(|| shared.clients.pause.running())?;
        let parts = match session.transaction() {
            Some(transaction) if request.spec.is(Role::Exec) => {
                transaction.requests().iter().collect()
            }
            _ => vec![request],
        };
        let paused = Paused::of(shared, session, pause, request, parts).await?;
        Some(Paused {
            is_unplanned: true,
            ..paused
        })
    }

    /// `None` if no pause holds any of these steps. One may have begun since they were planned.
    pub(super) async fn of_steps(
        shared: &Shared,
        session: &Session,
        steps: &[BatchStep],
    ) -> Option<Self> {
        let pause = shared.clients.pause.running()?;
        for step in steps {
            let parts = step.requests().collect();
            if let Some(request) = step.request()
                && let Some(paused) = Paused::of(shared, session, pause, request, parts).await
            {
                return Some(paused);
            }
        }
        None
    }

    /// `parts` are the requests that `request` executes.
    async fn of(
        shared: &Shared,
        session: &Session,
        pause: RunningPause,
        request: &Request,
        parts: Vec<&Request>,
    ) -> Option<Self> {
        // CLIENT is exempt, so that a pause can be ended.
        if request.spec.inherits(Flags::CLIENT_CONTROL) || session.entry.is_sentinel {
            return None;
        }
        let mut writes = false;
        for request in parts {
            writes = writes || counts_as_write(shared, request, session.last_write()).await;
        }
        pause.holds(writes).then_some(Paused {
            writes,
            is_blocking: request.blocking().is_some() && session.transaction().is_none(),
            is_unplanned: false,
        })
    }

    /// A connection whose client has left still finishes the writes that arrived before the pause, except
    /// for a blocking command and what follows it.
    pub(super) async fn wait(
        self,
        shared: &Shared,
        session: &Session,
        socket: &mut Socket,
    ) -> PauseEnd {
        session.entry.info().paused = true;
        let clients = &shared.clients;
        let over = clients.pause.over(self.writes);
        let waited = socket.while_served(clients, over, Duration::ZERO).await;
        let has_left = socket.is_half_closed() || socket.has_given_up();
        let end = if self.is_unplanned && socket.abandoning_pause().is_some() {
            PauseEnd::Closed
        } else if waited.is_some() {
            PauseEnd::Resumed
        } else if !has_left || session.entry.is_killed() {
            PauseEnd::Closed
        } else if self.is_blocking {
            PauseEnd::Withdrawn
        } else if self.writes || socket.has_pending_writes() {
            self.wait_without_client(shared, session).await
        } else {
            PauseEnd::Closed
        };
        session.entry.info().paused = false;
        end
    }

    async fn wait_without_client(&self, shared: &Shared, session: &Session) -> PauseEnd {
        tokio::select! {
            biased;
            () = shared.clients.pause.over(self.writes) => return PauseEnd::Resumed,
            () = shared.clients.stopped() => shared.departed.record_drop(&outcome::stopping()),
            () = session.entry.cancellation.cancelled() => if !session.entry.is_killed() {
                shared.departed.record_drop(&outcome::overloaded());
            },
        }
        PauseEnd::Closed
    }
}

/// Completes a `proposal`. `None` if a pause has begun while it was queued, and it was taken back.
pub(super) async fn unless_paused<T>(
    clients: &Clients,
    client: &Cancellation,
    mut proposal: impl Future<Output = Result<T, BatchError>> + Unpin,
) -> Result<Option<T>, BatchError> {
    let is_paused = || clients.pause.any() && clients.pause.holds(true);
    let is_exempt = is_paused();
    let mut is_recalled = false;
    let proposed = poll_fn(|cx| {
        if !is_exempt && is_paused() && !client.is_cancelled() {
            is_recalled = true;
            client.cancel();
        }
        proposal.poll_unpin(cx)
    })
    .await;
    if is_recalled {
        client.restore();
    }
    match proposed {
        Err(BatchError::Overloaded) if is_recalled => Ok(None),
        proposed => proposed.map(Some),
    }
}

/// Whether CLIENT PAUSE WRITE holds a request. The exceptions are those of Redis.
async fn counts_as_write(shared: &Shared, request: &Request, after: u64) -> bool {
    let spec = request.spec;
    match spec.script_operation() {
        Some(ScriptOperation::LoadScript) => false,
        Some(ScriptOperation::Body | ScriptOperation::Sha | ScriptOperation::Function)
            if spec.is_write() =>
        {
            declares_no_writes(shared, request, after).await != Some(true)
        }
        _ => spec.is_write() || spec.has(Flags::MAY_REPLICATE),
    }
}

async fn declares_no_writes(shared: &Shared, request: &Request, after: u64) -> Option<bool> {
    let reading = shared.host.read(Consistency::Local, after).await.ok()?;
    let (operation, source) = (request.spec.script_operation()?, request.args[1].to_vec());
    let look_up =
        move || scripting::declares_no_writes(operation, &source, &reading.view().ok()?).ok();
    env::blocking(&*shared.env.workers, look_up).await?
}
