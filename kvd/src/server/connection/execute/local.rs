//! Runs the handler of a session command, and does around it what needs the socket: writes pending
//! push messages first, or gives the handler up when the client goes.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::data::search::session::CursorRequest;
use kvd_core::command::session::effect::{Backup, ReplyMode};
use kvd_core::command::{Action, Effect};
use kvd_core::pubsub::Family;
use kvd_core::resp::{Protocol, Reply};
use tokio::time::Instant;

use super::sync::sync;
use crate::server::backups::SaveAtStop;
use crate::server::connection::batch::BatchStep;
use crate::server::connection::output::ReplyWriter;
use crate::server::connection::socket::{Activity, Disconnected, HALF_CLOSE_GRACE};
use crate::server::handlers::{handle, handshake, parse_action, publish};
use crate::server::host::internal;
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;
use crate::server::stats::Took;

/// Performs a local step, and sends its reply.
pub(super) async fn answer(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    step: BatchStep,
) -> Result<(), Disconnected> {
    if let BatchStep::Local(request, Some(action)) = &step
        && let Action::Cursor(CursorRequest::Read { id, count }) = **action
    {
        let cursors = shared.reader.cursors();
        let started = Instant::now();
        let page = Box::pin(cursors.begin_page(session, id, count)).await;
        shared.stats.count_one(
            session,
            request,
            page.is_err(),
            Took::working(started.elapsed()),
        );
        match page {
            Ok(page) => Box::pin(output.send_page(session, cursors, page)).await?,
            Err(error) => output.put(&error, session.protocol()),
        }
    } else if let Some(reply) = perform_step(shared, session, output, step).await {
        output.put(&reply, session.protocol());
    }
    output.socket().flush_if_large().await
}

/// Performs and counts a local step. Returns its reply, if it has one.
pub(super) async fn perform_step(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    step: BatchStep,
) -> Option<Reply> {
    let BatchStep::Local(request, Some(action)) = step else {
        unreachable!("the caller passes a local step of the batch");
    };
    let is_delegated = is_delegated(&action);
    let (reply, took) = Took::measure(pin!(async {
        match *action {
            Action::ConstantReply => {
                output.put_encoded(&constant_reply(shared, session, &request));
                None
            }
            action if request.is_met_by_commit => {
                Some(Box::pin(count_replicas(shared, session, output, &request, action)).await)
            }
            action => perform(shared, session, output, action).await,
        }
    }))
    .await;
    let has_failed = reply.as_ref().is_some_and(Reply::is_error);
    count(shared, session, &request, has_failed, took, is_delegated);
    reply
}

/// Counts a local command, and returns its execution time.
fn count(
    shared: &Shared,
    session: &mut Session,
    request: &Request,
    has_failed: bool,
    mut took: Took,
    is_delegated: bool,
) -> Duration {
    if is_delegated {
        took = Took::working(took.latency);
    }
    session.refresh_settings(&shared.settings);
    shared.stats.count_one(session, request, has_failed, took);
    took.execution
}

/// Whether a command's task waits for that command's own work, which a worker or a timer does.
fn is_delegated(action: &Action) -> bool {
    matches!(
        action,
        Action::Save
            | Action::Compact
            | Action::Cursor(_)
            | Action::Effect(Effect::Sleep(_) | Effect::Compare | Effect::Backup(_))
    )
}

/// Performs a WAIT that the commit has satisfied. It would not block in Redis, so the client's close ends
/// only its wait for the leader's count, and the commands behind it still run.
async fn count_replicas(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    request: &Request,
    action: Action,
) -> Reply {
    let socket = output.socket();
    let counted = handle(session, shared, action);
    if let Some(reply) = socket
        .while_served(&shared.clients, counted, HALF_CLOSE_GRACE)
        .await
    {
        return reply;
    }
    let action = without_wait(parse_action(session, request));
    socket.watching(pin!(handle(session, shared, action))).await
}

/// Makes a WAIT reply at once.
fn without_wait(mut action: Action) -> Action {
    if let Action::Effect(Effect::Wait { timeout, .. }) | Action::WaitAof { timeout, .. } =
        &mut action
    {
        *timeout = Some(Duration::ZERO);
    }
    action
}

fn constant_reply(shared: &Shared, session: &Session, request: &Request) -> Bytes {
    let build = || match parse_action(session, request) {
        Action::Effect(Effect::Reply(reply)) => reply,
        _ => internal(),
    };
    shared
        .operations
        .constant_replies
        .encoded(request.spec, session.protocol(), build)
}

/// Performs and counts a session command of a transaction. Returns its replies and its execution time.
pub(super) async fn perform_queued(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    request: &Request,
) -> (Vec<Reply>, Duration) {
    // As in Redis, WAIT does not block inside a transaction.
    let action = without_wait(parse_action(session, request));
    let is_delegated = is_delegated(&action);
    let (replies, took) =
        Took::measure(pin!(queued_replies(shared, session, output, action))).await;
    let has_failed = replies.iter().any(Reply::is_error);
    let time = count(shared, session, request, has_failed, took, is_delegated);
    (replies, time)
}

async fn queued_replies(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    action: Action,
) -> Vec<Reply> {
    match action {
        Action::Effect(Effect::Subscribe {
            family: Family::Shard,
            ..
        }) => {
            vec![Reply::error(
                "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
            )]
        }
        // One element per name. Redis counts only one, which desynchronizes its clients.
        Action::Effect(Effect::Subscribe { family, names }) => {
            session.subscriptions.subscribe(family, names)
        }
        Action::Effect(Effect::Unsubscribe { family, names }) => {
            let confirmations = session.subscriptions.unsubscribe(family, names);
            // Outside subscriber mode, a RESP2 client would take a late message for a reply.
            if session.protocol() == Protocol::Resp2
                && !session.subscriptions.any()
                && session.discard_pushes().await.is_err()
            {
                session.close();
            }
            confirmations
        }
        action => vec![
            perform(shared, session, output, action)
                .await
                .unwrap_or(Reply::Ok),
        ],
    }
}

async fn perform(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    action: Action,
) -> Option<Reply> {
    match action {
        // The future of all handlers costs more than a message without subscribers.
        Action::Effect(Effect::Publish(message)) => {
            let receivers = publish(&*shared.host, message);
            shared.host.audience().topics.backlog.wait_for_spool().await;
            Some(receivers)
        }
        other => Box::pin(dispatch(shared, session, output, other)).await,
    }
}

async fn dispatch(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    action: Action,
) -> Option<Reply> {
    match action {
        Action::Sync => Box::pin(sync(shared, session, output)).await,
        Action::Effect(Effect::Subscribe { family, names }) => {
            let confirmations = session.subscriptions.subscribe(family, names);
            output.put_confirmations(&confirmations, session.protocol());
            None
        }
        Action::Effect(Effect::Unsubscribe { family, names }) => {
            let confirmations = session.subscriptions.unsubscribe(family, names);
            deliver_first(session, output).await;
            output.put_confirmations(&confirmations, session.protocol());
            None
        }
        Action::Effect(Effect::Hello(hello)) => {
            let settings = &shared.settings;
            if let Err(reply) =
                handshake::authenticate_hello(session, &shared.logins, settings, &hello).await
            {
                return Some(reply);
            }
            if hello.protocol == Some(2) && session.protocol() == Protocol::Resp3 {
                deliver_first(session, output).await;
            }
            let cut_off = &shared.operations.cut_off;
            Some(handshake::hello(
                session,
                &*shared.host,
                settings,
                cut_off,
                hello,
            ))
        }
        Action::Effect(Effect::Reset) => {
            session.stop_listening();
            deliver_first(session, output).await;
            output.set_mode(ReplyMode::On);
            session.reset(shared.logins.reset_login(&session.entry));
            Some(Reply::simple("RESET"))
        }
        Action::Effect(Effect::ReplyMode(mode)) => {
            output.set_mode(mode);
            (mode == ReplyMode::On).then_some(Reply::Ok)
        }
        Action::SaveAndShutdown(shutdown) => {
            let writes_dump = shared.settings.get().writes_dump();
            if writes_dump && shared.operations.backups.save().await.is_error() && !shutdown.force {
                return Some(Reply::error("ERR Errors trying to SHUTDOWN. Check logs."));
            }
            shared.operations.backups.dumps.choose(SaveAtStop::Always);
            let action = Action::Effect(Effect::Shutdown(shutdown));
            Box::pin(dispatch(shared, session, output, action)).await
        }
        Action::ShutdownWithoutSave(shutdown) => {
            shared.operations.backups.dumps.choose(SaveAtStop::Never);
            let action = Action::Effect(Effect::Shutdown(shutdown));
            Box::pin(dispatch(shared, session, output, action)).await
        }
        Action::Effect(Effect::Shutdown(ref shutdown)) if !shutdown.abort => {
            handle(session, shared, action).await;
            session.close();
            // The socket stays open until the process exits: the client takes the close as the sign
            // that the data directory is unlocked.
            if output.socket().flush().await.is_ok() {
                shared.clients.keep_open(output.socket().take_stream());
            }
            None
        }
        _ if ends_with_its_client(&action) => {
            let handled = handle(session, shared, action);
            let reply = output
                .socket()
                .while_served(&shared.clients, handled, HALF_CLOSE_GRACE)
                .await;
            if reply.is_none() {
                session.close();
            }
            reply
        }
        _ => {
            let socket = output.socket();
            let activity = socket.set_activity(Activity::Watching);
            let reply = socket.watching(pin!(handle(session, shared, action))).await;
            socket.set_activity(activity);
            Some(reply)
        }
    }
}

/// Delivers the pending push messages while the client still expects them. In RESP2 it would take
/// a later one for the reply to its next request.
async fn deliver_first(session: &mut Session, output: &mut ReplyWriter) {
    if output.deliver(session).await.is_err() {
        session.close();
    }
}

/// Whether a command is given up when its client goes or the server stops. The others run to
/// completion.
fn ends_with_its_client(action: &Action) -> bool {
    matches!(
        action,
        Action::Shard(_)
            | Action::WaitAof { .. }
            | Action::Effect(
                Effect::Wait { .. }
                    | Effect::Sleep(_)
                    | Effect::Enter { .. }
                    | Effect::Compare
                    | Effect::Backup(Backup::Open)
            )
    )
}
