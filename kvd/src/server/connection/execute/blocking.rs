//! Executes a blocking command: a first step on this connection, then a wait for the dispatcher.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::command::data::blocking::{Blocking, Step};
use kvd_core::command::session::effect::Unblocked;
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep};

use super::redirect::refusals;
use crate::admission::{Cancellation, WorkClass};
use crate::env;
use crate::node::ReadLevel;
use crate::raft::entry::Group;
use crate::server::blocked::{Served, Ticket, Waiter};
use crate::server::clients::unblocked_error;
use crate::server::connection::batch::BatchStep;
use crate::server::connection::cut_off::CutOffGuard;
use crate::server::connection::output::ReplyWriter;
use crate::server::connection::slots::Hold;
use crate::server::connection::socket::{ARRIVAL_GRACE, Disconnected, HALF_CLOSE_GRACE, Socket};
use crate::server::host::{Host, internal};
use crate::server::proposed::BatchError;
use crate::server::reads::ReadAttempts;
use crate::server::replies::HeldReply;
use crate::server::request::{Args, Request};
use crate::server::session::Session;
use crate::server::shared::Shared;

/// Executes a blocking step, and sends its reply.
pub(super) async fn execute(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    step: &BatchStep,
) -> Result<(), Disconnected> {
    let request = step.request().expect("it is no reply");
    output.socket().report_running(request);
    session.tracker.track_all(step.requests());
    let guard = CutOffGuard::new(session, session.needs_quorum(request.spec));
    guard
        .run(pin!(answer(shared, session, output, step, request)))
        .await?
}

async fn answer(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    step: &BatchStep,
    request: &Request,
) -> Result<(), Disconnected> {
    let mut command = None;
    let mut hold = Hold::default();
    let arrived = Instant::now();
    let mut started = arrived;
    let reply: HeldReply = loop {
        if let [Some(reply)] =
            &refusals(shared, session, std::slice::from_ref(step), &mut hold).await[..]
        {
            output.put(reply, session.protocol());
            return Ok(());
        }
        let waited_from = started;
        let Some(outcome) = serve(
            shared,
            session,
            output,
            request,
            arrived,
            &mut started,
            &mut command,
        )
        .await
        else {
            session.close();
            return Ok(());
        };
        match outcome {
            Served::Misplaced => {}
            Served::Reply(reply, index) => {
                session.record_write(index);
                break request.shaped(reply, session.protocol()).into();
            }
            Served::Read(args) => {
                let args = Args::copied(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
                let read = shared.reader.read_some(
                    session,
                    vec![Request {
                        args,
                        ..request.clone()
                    }],
                    true,
                );
                match Box::pin(read).await.1.map(|mut held| held.remove(0)) {
                    // The entries have gone meanwhile, so the client waits after all.
                    Ok(held) if held.is_null_array(session.protocol()) => continue,
                    Ok(held) => break held,
                    Err(BatchError::Misplaced) => {}
                    Err(error) => break error.into_reply().into(),
                }
            }
        }
        // The time that it was blocked does not count as held.
        if started != waited_from {
            hold = Hold::default();
        }
        hold.back_off().await;
    };
    shared
        .stats
        .count_one(session, request, reply.is_error(), started.elapsed());
    match reply {
        HeldReply::Built(reply, None) => {
            output
                .send(session, &shared.reader, vec![reply], None)
                .await
        }
        held => output.send_held(session, held).await,
    }
}

/// `None` if the connection is to close. Moves `started` past a wait, which is not execution time.
async fn serve(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    request: &Request,
    arrived: Instant,
    started: &mut Instant,
    again: &mut Option<Blocking>,
) -> Option<Served> {
    let command = again
        .take()
        .or_else(|| request.blocking())
        .expect("the request may wait");
    let ticket = Ticket::take(&shared.blocked, command.awaited_keys(session.db()));
    if request.spec.is_write()
        && shared.blocked.may_skip_barrier()
        && ticket.is_first_in(command.queues(request.db))
    {
        let waiter = new_waiter(shared, session, request, command.clone());
        let socket = output.socket();
        if socket
            .unless_gone(
                is_promising(shared, request, command.clone()),
                ARRIVAL_GRACE,
            )
            .await?
        {
            let batch = waiter.unconfirmed_batch(&command.whole_attempt(), request.grant);
            let proposed = socket
                .unless_gone(shared.host.propose(batch), HALF_CLOSE_GRACE)
                .await?;
            if !proposed.is_refused()
                && let Some(served) = unless_empty(proposed.into())
            {
                return Some(served);
            }
        }
    }
    let first = first_step(session, shared, request, command);
    let (command, step) = match output.socket().unless_gone(first, ARRIVAL_GRACE).await? {
        Ok(first) => first,
        Err(error) => return Some(error.into()),
    };
    session.refresh_login();
    if let Err(denied) = shared.logins.recheck(session, request) {
        return Some(denied.into());
    }
    let waiter = new_waiter(shared, session, request, command);
    match step {
        Step::Wait => {}
        Step::Reply(reply) => return Some(reply.into()),
        Step::Attempt(args) if request.spec.is_read() => return Some(Served::Read(args)),
        Step::Attempt(args) => {
            output
                .socket()
                .unless_gone(ticket.yield_to_older(&waiter), ARRIVAL_GRACE)
                .await?;
            let served = attempt(&*shared.host, output.socket(), waiter.batch(&args)).await?;
            if let Some(served) = unless_empty(served) {
                return Some(served);
            }
        }
    }
    if output.socket().is_half_closed() {
        return None;
    }
    ticket.block(&waiter);
    let served = wait_blocked(shared, session, output, request, &waiter, arrived.elapsed()).await?;
    *started = Instant::now();
    // If that read finds nothing, `$` must keep its meaning.
    *again = matches!(served, Served::Read(_)).then(|| waiter.command.clone());
    // ONCE must store a timeout too: an earlier try may be waiting, or served, on another node.
    if waiter.command.is_once() && served.is_timeout() {
        output
            .socket()
            .while_served(
                &shared.clients,
                shared.clients.pause.over(true),
                Duration::ZERO,
            )
            .await?;
        let batch = waiter.batch(&request.args.slices());
        return attempt(&*shared.host, output.socket(), batch).await;
    }
    Some(served)
}

fn new_waiter(
    shared: &Shared,
    session: &Session,
    request: &Request,
    command: Blocking,
) -> Arc<Waiter> {
    Arc::new(Waiter::new(
        command,
        request.slot_use().ok(),
        request.db,
        session.tracker.author(),
        shared.logins.recheck_later(session, request),
    ))
}

/// Whether a blocking pop will probably be served at once, so that it may begin a proposal.
pub(super) async fn is_worth_trying(shared: &Shared, socket: &mut Socket, pop: &Request) -> bool {
    let command = pop.blocking().expect("the request may wait");
    shared.blocked.may_skip_barrier()
        && socket
            .unless_gone(is_promising(shared, pop, command), ARRIVAL_GRACE)
            .await
            == Some(true)
}

/// Completes a `proposal` that begins with a blocking pop. It is withdrawn if the client closes while it
/// is queued. Once it is in the log its replies are awaited, since the client may still read them.
pub(super) async fn unless_withdrawn<T>(
    socket: &mut Socket,
    client: &Cancellation,
    mut proposal: impl Future<Output = Result<T, BatchError>> + Unpin,
) -> Result<Result<T, BatchError>, Disconnected> {
    if let Some(proposed) = socket.unless_gone(&mut proposal, HALF_CLOSE_GRACE).await {
        return Ok(proposed);
    }
    client.cancel();
    match proposal.await {
        Err(BatchError::Overloaded) => Err(Disconnected),
        proposed => Ok(proposed),
    }
}

/// Whether this node's view has something to take. An attempt then needs no barrier. After a failure
/// the first step runs as usual, and reports it.
async fn is_promising(shared: &Shared, request: &Request, command: Blocking) -> bool {
    let Ok(reading) = shared.host.read(ReadLevel::Local, 0).await else {
        return false;
    };
    let db = request.db;
    let look = move || {
        let view = reading.database(db);
        view.is_ok_and(|view| matches!(command.is_promising(&view), Ok(true)))
    };
    let views = &shared.reader.views;
    if is_quick(request)
        && let Some(is_promising) = views.inline(&look)
    {
        return is_promising;
    }
    views.on_worker(look).await == Some(true)
}

fn is_quick(request: &Request) -> bool {
    request.spec.is_cheap(request.args.len())
}

/// The outcome of a first attempt, unless the client has to wait.
fn unless_empty(served: Served) -> Option<Served> {
    let is_empty = matches!(served, Served::Reply(Reply::Null | Reply::NullArray, _));
    (!is_empty).then_some(served)
}

async fn attempt(host: &dyn Host, socket: &mut Socket, batch: Group) -> Option<Served> {
    let served = host.propose(batch).map(Served::from);
    socket.unless_gone(served, HALF_CLOSE_GRACE).await
}

/// Waits for the reply, and writes push messages meanwhile.
async fn wait_blocked(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    request: &Request,
    waiter: &Waiter,
    elapsed: Duration,
) -> Option<Served> {
    let entry = session.entry.clone();
    let unblocked = entry.block();
    let clients = shared.clients.clone();
    let expired = async {
        match waiter.command.timeout {
            Some(timeout) => sleep(timeout.saturating_sub(elapsed)).await,
            None => pending().await,
        }
    };
    let mut outcome = pin!(async {
        let reply = tokio::select! {
            biased;
            served = waiter.served() => return Some(served),
            Ok(with) = unblocked => Some(match with {
                Unblocked::Timeout => Reply::NullArray,
                Unblocked::Error => unblocked_error(),
            }),
            () = expired => Some(Reply::NullArray),
            () = clients.stopped() => None,
        };
        let stops = reply.is_none();
        waiter.end(reply.unwrap_or(Reply::NullArray).into()).await;
        Some(waiter.served().await).filter(|served| !stops || !served.is_timeout())
    });
    loop {
        // The socket registers the waker that the inbox uses.
        let pushed = poll_fn(|_| {
            if entry.inbox.any() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        tokio::select! {
            biased;
            served = &mut outcome => return served,
            _ = output.socket().pump_until_eof() => return None,
            // The invalidations that an attempt causes must follow its reply.
            () = pushed.then(|()| waiter.idle()) => {}
        }
        let delivery = session.begin_delivery();
        if session.is_closing() {
            return None;
        }
        // A change of the user arrives like a push message.
        if let Err(denied) = shared
            .logins
            .check(session, request.spec, &request.args.slices())
        {
            waiter.end(denied.into()).await;
        }
        output.send_pushes(session, delivery).await.ok()?;
    }
}

/// Reads the keys of a request that has just arrived.
async fn first_step(
    session: &mut Session,
    shared: &Shared,
    request: &Request,
    mut command: Blocking,
) -> Result<(Blocking, Step), BatchError> {
    // A client that repeats this step has been waiting since the last barrier.
    session.forget_barrier();
    let mut attempts = ReadAttempts::new(if request.spec.is_read() {
        session.read_level()
    } else {
        ReadLevel::Linearizable
    });
    let requests = std::slice::from_ref(request);
    let db = request.db;
    let views = &shared.reader.views;
    let mut is_inline = is_quick(request);
    loop {
        let ticket = (!is_inline).then(|| session.entry.ticket(WorkClass::Short, 0));
        let (reading, _permit) = views
            .checked(session, &mut attempts, requests, ticket.as_ref())
            .await?;
        let look = move |command: &mut Blocking| {
            let view = reading.database(db).map_err(Into::into);
            view.and_then(|view| Ok((command.first_step(&view)?, view.met_due())))
        };
        let seen = if !is_inline {
            let looked = env::blocking(&*shared.env.workers, move || (look(&mut command), command));
            let (seen, returned) = looked.await.ok_or_else(internal)?;
            command = returned;
            seen
        } else if let Some(seen) = views.inline(|| look(&mut command)) {
            seen
        } else {
            attempts.keep_barrier();
            is_inline = false;
            continue;
        };
        match seen {
            Ok((Step::Reply(_), met_due)) if attempts.must_repeat(met_due) => {}
            Ok((step, _)) => return Ok((command, step)),
            Err(failure) => return Ok((command, shared.blocked.failed_step(failure))),
        }
    }
}
