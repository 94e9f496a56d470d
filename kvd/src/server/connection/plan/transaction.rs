//! Turns the commands that were queued since MULTI into one step.

use kvd_core::resp::{Reply, refusal};

use crate::server::connection::batch::{BatchStep, TransactionStep};
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// Ends the session's transaction. The error is the reply of an EXEC that has nothing to execute.
pub(super) fn close(
    shared: &Shared,
    session: &mut Session,
    exec: &Request,
) -> Result<TransactionStep, Reply> {
    let Some((transaction, watched)) = session.take_transaction() else {
        return refusal("ERR EXEC without MULTI");
    };
    let Some(requests) = transaction.into_requests() else {
        return refusal("EXECABORT Transaction discarded because of previous errors.");
    };
    let part = |mut request: Request| match shared.logins.check_queued(session, &mut request) {
        // As in Redis, a command that is no longer allowed fails alone.
        Err(denied) => BatchStep::Reply(denied),
        Ok(()) if request.spec.is_write() || request.spec.is_read() => {
            request.is_tracked = session.tracker.tracks_reads();
            BatchStep::Command(request)
        }
        Ok(()) => BatchStep::Local(request, None),
    };
    let parts: Vec<BatchStep> = requests.into_iter().map(part).collect();
    // MONITOR must not show the commands of a transaction that WATCH aborts.
    let is_shown_late = !watched.is_empty() && shared.host.audience().monitors().any();
    if !is_shown_late {
        for request in parts.iter().filter_map(BatchStep::request).chain([exec]) {
            shared.stats.feed_monitors(session, request);
        }
    }
    Ok(TransactionStep {
        exec: exec.clone(),
        runs_alone: is_shown_late || parts.iter().any(BatchStep::runs_alone),
        parts,
        watched,
        is_shown_late,
    })
}
