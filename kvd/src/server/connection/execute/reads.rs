//! Executes reads outside the log: inline if they are cheap, otherwise through the `Reader`.

use kvd_core::resp::Reply;
use tokio::time::Instant;

use super::answers::Executed;
use super::inline_reads;
use crate::admission::limits::OWN_REPLY_BYTES;
use crate::server::connection::batch::{Batch, BatchStep, commands};
use crate::server::connection::output::ReplyWriter;
use crate::server::connection::socket::{Disconnected, Socket};
use crate::server::proposed::BatchError;
use crate::server::reads::Reader;
use crate::server::replies::HeldReply;
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// Answers as many of the first `len` steps as fit in memory. They are reads and known replies.
pub(super) async fn answer_some(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    batch: &mut Batch,
    len: usize,
    started: Instant,
) -> Result<Result<(), BatchError>, Disconnected> {
    let steps = &batch.steps()[..len];
    let may_inline = output.is_on() && inline_reads::are_possible(session, steps);
    if may_inline {
        let socket = output.socket();
        let pending = socket.out.len();
        match inline_reads::answer_some(shared, session, socket, steps, started).await {
            Ok(0) => {}
            Ok(answered) => {
                batch.discard(answered);
                let shared_bytes = (socket.out.len() - pending).checked_sub(OWN_REPLY_BYTES);
                let _grant = shared_bytes.map(|bytes| shared.admission.replies.charge(bytes));
                return socket.flush_if_large().await.map(Ok);
            }
            Err(error) => return Ok(Err(error)),
        }
    }
    let requests: Vec<Request> = commands(steps).cloned().collect();
    let read = Box::pin(shared.reader.read_some(session, requests, may_inline));
    let read = Box::pin(output.socket().while_connected(read)).await?;
    let (replies, mut times) = match read {
        Some(Ok(executed)) => executed,
        Some(Err(error)) => return Ok(Err(error)),
        None => {
            batch.discard(len);
            return Ok(Ok(()));
        }
    };
    let share = started.elapsed() / replies.len().max(1) as u32;
    times.complete(replies.len(), share);
    let failures = replies.iter().map(HeldReply::is_error);
    shared.stats.count(
        session,
        commands(steps).zip(failures),
        times.as_nanos(),
        share,
    );
    for reply in replies {
        while let BatchStep::Reply(known) = batch.pop() {
            output.put(&known, session.protocol());
        }
        output.send_held(session, reply).await?;
    }
    Ok(Ok(()))
}

/// Executes the reads of a transaction without writes on one view. A broken stream ends its queries.
pub(super) async fn read_transaction(
    reader: &Reader,
    session: &mut Session,
    socket: &mut Socket,
    step: &BatchStep,
) -> Result<Result<Executed, BatchError>, Disconnected> {
    let requests: Vec<Request> = step.commands().cloned().collect();
    if !requests.iter().any(|request| request.spec.is_query()) {
        let read = Box::pin(read_watched(reader, session, step, requests));
        return Ok(socket.watching(read).await);
    }
    let read = Box::pin(read_watched(reader, session, step, requests));
    if let Some(executed) = socket.while_connected(read).await? {
        return Ok(executed);
    }
    // Its local commands, such as SELECT and PUBLISH, still take effect unless WATCH aborts it.
    let checked = Box::pin(read_watched(reader, session, step, Vec::new())).await;
    Ok(checked.map(|executed| Executed {
        replies: vec![Reply::Null; step.commands().count()],
        ..executed
    }))
}

/// Executes `requests`, unless a key that `step` watches has changed.
async fn read_watched(
    reader: &Reader,
    session: &mut Session,
    step: &BatchStep,
    requests: Vec<Request>,
) -> Result<Executed, BatchError> {
    let watched = step.watched().cloned().unwrap_or_default();
    let claim = reader.claim(session, &requests);
    let (replies, times) = if requests.is_empty() && watched.is_empty() {
        Default::default()
    } else {
        reader
            .read_together(session, requests, watched, &claim)
            .await?
    };
    Ok(Executed {
        steps: 1,
        replies,
        times,
        claim: Some(claim),
    })
}
