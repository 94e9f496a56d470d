//! The reads around a request that changes a search index.
//!
//! Such a request names no keys, so its user's access depends on the index. And FT.DROPINDEX with DD
//! waits twice: for a fill before it is proposed, and for the deletion before its reply.

use kvd_core::command::data::search::{ACCESS_CHECK, DELETION_WAIT, deletes_documents};
use kvd_core::command::{self, Spec};
use kvd_core::resp::Reply;

use super::cut_off::CutOffGuard;
use super::socket::Disconnected;
use crate::server::host::internal;
use crate::server::reads::Reader;
use crate::server::request::Request;
use crate::server::session::{Session, Watched};

/// Whether [`check_index_change`] must follow the earlier requests, and precede this one.
#[inline]
pub(super) fn needs_index_check(session: &Session, request: &Request) -> bool {
    request.changes_index() && (session.login().restricted().is_some() || deletes(request))
}

/// Returns an error reply unless the request may run.
pub(super) async fn check_index_change(
    session: &mut Session,
    reader: &Reader,
    request: &Request,
) -> Result<Reply, Disconnected> {
    // The check would not hold at EXEC, which may run the request in another database.
    if session.transaction().is_some() {
        return Ok(Reply::error(
            "NOPERM a user with limited permissions cannot change an index in a transaction",
        ));
    }
    let guard = CutOffGuard::new(session, true);
    guard
        .run(Box::pin(read_as(session, reader, &ACCESS_CHECK, request)))
        .await
}

/// The reply to a request that has been applied without an error.
pub(super) async fn finish_index_change(
    session: &mut Session,
    reader: &Reader,
    request: &Request,
) -> Reply {
    if !deletes(request) {
        return Reply::Ok;
    }
    match read_as(session, reader, &DELETION_WAIT, request).await {
        // A read's own error would claim that nothing was done.
        Reply::Error(_) => Reply::error(
            "TIMEOUT the index is dropped, but its documents may still be being deleted",
        ),
        reply => reply,
    }
}

/// Runs the query of `spec` with the arguments of `request`.
async fn read_as(
    session: &mut Session,
    reader: &Reader,
    spec: &'static Spec,
    request: &Request,
) -> Reply {
    session.forget_barrier();
    let read = Request {
        spec,
        grant: session.login().grant(),
        ..request.clone()
    };
    let requests = vec![read];
    let claim = reader.claim(session, &requests);
    match reader
        .read_together(session, requests, Watched::new(), &claim)
        .await
    {
        Ok((mut replies, _)) => replies.pop().unwrap_or_else(internal),
        Err(error) => error.into_reply(),
    }
}

fn deletes(request: &Request) -> bool {
    let args = request.args.slices();
    let (spec, args) = command::unwrapped(request.spec, &args);
    deletes_documents(spec, args)
}
