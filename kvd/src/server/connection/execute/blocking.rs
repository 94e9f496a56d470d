//! Executes a blocking command: a first step on this connection, then a wait for the dispatcher.
//!
//! The timeout ends only that wait. A null reply says that the keys were empty, so it would not be
//! linearizable for a pop whose element has been there since its arrival.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvd_core::command::data::blocking::{Blocking, Step};
use kvd_core::command::session::effect::Unblocked;
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use super::redirect::refusals;
use crate::admission::{Cancellation, WorkClass};
use crate::config::Consistency;
use crate::env;
use crate::server::blocked::{RETRY_AFTER, Served, Ticket, Waiter};
use crate::server::clients::unblocked_error;
use crate::server::connection::batch::BatchStep;
use crate::server::connection::cut_off::CutOffGuard;
use crate::server::connection::output::ReplyWriter;
use crate::server::connection::slots::Hold;
use crate::server::connection::socket::{ARRIVAL_GRACE, Disconnected, HALF_CLOSE_GRACE, Socket};
use crate::server::host::internal;
use crate::server::proposed::{BatchError, Proposed};
use crate::server::reads::ReadAttempts;
use crate::server::replies::HeldReply;
use crate::server::request::{Args, Request};
use crate::server::session::Session;
use crate::server::shared::Shared;
use crate::server::stats::Took;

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

/// The times of a blocking command so far.
struct BlockingTimes {
    arrived: Instant,
    /// Its arrival, or the end of its last wait for a key, which is no latency.
    resumed: Instant,
    execution: Duration,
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
    let mut times = BlockingTimes {
        arrived,
        resumed: arrived,
        execution: Duration::ZERO,
    };
    let reply: HeldReply = loop {
        if let [Some(reply)] =
            &refusals(shared, session, std::slice::from_ref(step), &mut hold).await[..]
        {
            output.put(reply, session.protocol());
            return Ok(());
        }
        let waited_from = times.resumed;
        let Some(outcome) = serve(shared, session, output, request, &mut times, &mut command).await
        else {
            session.close();
            return Ok(());
        };
        match outcome {
            Served::Misplaced => {}
            Served::Reply(reply, attempt) => {
                session.record_write(attempt.map(|attempt| attempt.index));
                if let Some(attempt) = attempt {
                    let latency = || times.resumed.elapsed();
                    times.execution += attempt.execution.unwrap_or_else(latency);
                }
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
                let held = Box::pin(read).await.map(|(mut held, read_times)| {
                    times.execution += read_times.total().unwrap_or_default();
                    held.remove(0)
                });
                match held {
                    // The entries have gone meanwhile, so the client waits after all.
                    Ok(held) if held.is_null_array(session.protocol()) => continue,
                    Ok(held) => break held,
                    Err(BatchError::Misplaced) => {}
                    Err(error) => break error.into_reply().into(),
                }
            }
        }
        // The time that it was blocked does not count as held.
        if times.resumed != waited_from {
            hold = Hold::default();
        }
        hold.back_off().await;
    };
    let took = Took {
        latency: times.resumed.elapsed(),
        execution: times.execution,
    };
    shared
        .stats
        .count_one(session, request, reply.is_error(), took);
    match reply {
        HeldReply::Built(reply, None) => {
            output
                .send(session, &shared.reader, vec![reply], None)
                .await
        }
        held => output.send_held(session, held).await,
    }
}

/// `None` if the connection is to close.
async fn serve(
    shared: &Shared,
    session: &mut Session,
    output: &mut ReplyWriter,
    request: &Request,
    times: &mut BlockingTimes,
    again: &mut Option<Blocking>,
) -> Option<Served> {
    let mut command = again
        .take()
        .or_else(|| request.blocking())
        .expect("the request may wait");
    let ticket = Ticket::take(
        &shared.blocked,
        session.arrival.ticket(),
        &command,
        session.db(),
    );
    let socket = output.socket();
    let waiter = loop {
        let first = first_step(session, shared, request, command, &mut times.execution);
        let (resolved, step) = match socket.unless_given_up(first, ARRIVAL_GRACE).await {
            Some(Ok(first)) => first,
            Some(Err(error)) => return Some(error.into()),
            None => return withdraw(session),
        };
        session.refresh_login();
        if let Err(denied) = shared.logins.recheck(session, request) {
            return Some(denied.into());
        }
        let waiter = new_waiter(shared, session, request, resolved);
        let args = match step {
            Step::Wait => break waiter,
            Step::Reply(reply) => return Some(reply.into()),
            Step::Attempt(args) if request.spec.is_read() => return Some(Served::Read(args)),
            Step::Attempt(args) => args,
        };
        let turn = ticket.yield_to_older(&waiter);
        if socket.unless_given_up(turn, ARRIVAL_GRACE).await.is_none() {
            return withdraw(session);
        }
        let batch = waiter.attempt(&args, None);
        let (proposed, has_left) = {
            let proposal = pin!(shared.writer.submit_pop(session, batch));
            first_attempt(socket, &waiter.withdrawal, proposal).await
        };
        let is_delayed =
            matches!(&proposed, Proposed::Failed(error) if error.only_delays_attempt());
        let patience = session.settings().hold + session.settings().write_timeout;
        if is_delayed && has_left {
            return withdraw(session);
        }
        if !is_delayed || times.resumed.elapsed() >= patience {
            match unless_empty(proposed.into()) {
                Some(served) => return Some(served),
                None if has_left => return None,
                None => break waiter,
            }
        }
        let retry = socket.unless_gone(sleep(RETRY_AFTER), Duration::ZERO);
        if retry.await.is_none() {
            return withdraw(session);
        }
        command = waiter.command.clone();
    };
    if output.socket().is_half_closed() {
        return None;
    }
    ticket.block(&waiter);
    let served = wait_blocked(
        shared,
        session,
        output,
        request,
        &waiter,
        times.arrived.elapsed(),
    )
    .await?;
    times.resumed = Instant::now();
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
        return store_timeout(shared, session, output.socket(), request, &waiter).await;
    }
    Some(served)
}

/// Ends the connection of a client that has left before its command found the keys empty. It may have
/// closed only its writing side, so it gets an error first.
fn withdraw(session: &mut Session) -> Option<Served> {
    session.close();
    (!session.entry.is_killed()).then(|| BatchError::Withdrawn.into())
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

/// Whether a blocking pop finds something after a read barrier, so that it may begin a proposal.
/// Otherwise it runs alone, and that reports any failure.
pub(super) async fn is_worth_trying(
    shared: &Shared,
    session: &mut Session,
    socket: &mut Socket,
    pop: &Request,
) -> bool {
    /// The pop waits for a missing quorum only once, when it runs alone.
    const BARRIER_TIME_MAX: Duration = Duration::from_secs(1);
    let command = pop.blocking().expect("the request may wait");
    let mut execution = Duration::ZERO;
    let first = first_step(session, shared, pop, command, &mut execution);
    let first = timeout(BARRIER_TIME_MAX, first);
    let seen = socket.unless_given_up(first, ARRIVAL_GRACE).await;
    matches!(seen, Some(Ok(Ok((_, Step::Attempt(_))))))
}

/// Completes a `proposal` that begins with a blocking pop, unless the client leaves before its append.
pub(super) async fn unless_withdrawn<T>(
    socket: &mut Socket,
    client: &Cancellation,
    proposal: impl Future<Output = Result<T, BatchError>> + Unpin,
) -> Result<T, BatchError> {
    let (proposed, has_left) = first_attempt(socket, client, proposal).await;
    if has_left {
        if proposed
            .as_ref()
            .is_err_and(BatchError::only_delays_attempt)
        {
            return Err(BatchError::Withdrawn);
        }
        client.restore();
    }
    proposed
}

/// Completes the `proposal` of a pop, and returns whether its client has left meanwhile. That cancels
/// `attempt`. A pop that is in the log by then keeps its outcome, since the client may still read it.
async fn first_attempt<T>(
    socket: &mut Socket,
    attempt: &Cancellation,
    mut proposal: impl Future<Output = T> + Unpin,
) -> (T, bool) {
    if let Some(proposed) = socket
        .unless_given_up(&mut proposal, HALF_CLOSE_GRACE)
        .await
    {
        return (proposed, false);
    }
    attempt.cancel();
    (socket.watching(proposal).await, true)
}

fn is_quick(request: &Request) -> bool {
    request.spec.is_cheap(request.args.len())
}

/// The outcome of a first attempt, unless the client has to wait.
fn unless_empty(served: Served) -> Option<Served> {
    let is_empty = matches!(served, Served::Reply(Reply::Null | Reply::NullArray, _));
    (!is_empty).then_some(served)
}

/// Proposes a ONCE request with its own timeout, which stores whatever it finds. It may wait for a
/// leader, because a retry gets the stored reply.
async fn store_timeout(
    shared: &Shared,
    session: &Session,
    socket: &mut Socket,
    request: &Request,
    waiter: &Waiter,
) -> Option<Served> {
    let mut batch = waiter.batch(&request.args.slices());
    batch.ticket = Some(
        session
            .entry
            .ticket(WorkClass::of_bytes(batch.bytes()), batch.bytes()),
    );
    let proposal = pin!(shared.writer.submit_pop(session, batch));
    match first_attempt(socket, &session.entry.cancellation, proposal).await {
        (Proposed::Failed(_), true) => None,
        (proposed, _) => Some(proposed.into()),
    }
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

/// Reads the keys of a request that has just arrived, and adds the time of that to `execution`.
async fn first_step(
    session: &mut Session,
    shared: &Shared,
    request: &Request,
    mut command: Blocking,
    execution: &mut Duration,
) -> Result<(Blocking, Step), BatchError> {
    // A client that repeats this step has been waiting since the last barrier.
    session.forget_barrier();
    let mut attempts = ReadAttempts::new(if request.spec.is_read() {
        session.read_level()
    } else {
        Consistency::Linearizable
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
            let began = Instant::now();
            let view = reading.database(db).map_err(Into::into);
            let seen = view.and_then(|view| Ok((command.first_step(&view)?, view.met_due())));
            (seen, began.elapsed())
        };
        let (seen, time) = if !is_inline {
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
        *execution += time;
        match seen {
            Ok((Step::Reply(_), met_due)) if attempts.must_repeat(met_due) => {}
            Ok((step, _)) => return Ok((command, step)),
            Err(failure) => return Ok((command, shared.blocked.failed_step(failure))),
        }
    }
}
