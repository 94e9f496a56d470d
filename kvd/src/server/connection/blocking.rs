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

use super::redirect::{redirect_target, redirected};
use super::slots::Hold;
use super::socket::Disconnected;
use super::{Connection, HALF_CLOSE_GRACE};
use crate::env;
use crate::node::ReadLevel;
use crate::raft::entry::Group;
use crate::server::blocked::{Served, Ticket, Waiter};
use crate::server::clients::unblocked_error;
use crate::server::host::internal;
use crate::server::proposed::BatchError;
use crate::server::reads::ReadAttempts;
use crate::server::replies::{HeldReply, OWN_BYTES};
use crate::server::request::{Args, Request};
use crate::server::session::Session;
use crate::server::shared::Shared;

/// The time that a half-closed client gets to reach its first attempt. It is
/// short, because a client that gave up during a failover looks the same and must take nothing.
pub(super) const ARRIVAL_GRACE: Duration = Duration::from_millis(100);

impl Connection {
    pub(super) async fn execute_blocking(
        &mut self,
        request: Request,
        command: Blocking,
    ) -> Result<(), Disconnected> {
        self.report_running(&request);
        self.session.tracker.track_read(&request);
        self.session.reset_caching_flag(Some(request.spec));
        let (mut command, mut hold) = (Some(command), Hold::default());
        let arrived = Instant::now();
        let mut started = arrived;
        let reply: HeldReply = loop {
            if let Err(reply) = self.place_blocking(&request, &mut hold).await {
                self.batch.push_reply(reply);
                return Ok(());
            }
            let next = command.take().or_else(|| request.blocking());
            let (next, waited_from) = (next.expect("the request may wait"), started);
            let Some(outcome) = self
                .serve_blocking(&request, next, arrived, &mut started, &mut command)
                .await
            else {
                self.session.closing = true;
                return Ok(());
            };
            match outcome {
                Served::Misplaced => {}
                Served::Reply(reply, index) => {
                    self.session.record_write(index);
                    break request.shaped(reply, self.session.protocol).into();
                }
                Served::Read(args) => {
                    let args = Args::copied(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>());
                    let read = self.shared.reader.read_some(
                        &mut self.session,
                        vec![Request {
                            args,
                            ..request.clone()
                        }],
                        true,
                    );
                    match Box::pin(read).await.1.map(|mut held| held.remove(0)) {
                        // The entries have gone meanwhile, so the client waits after all.
                        Ok(held) if held.is_null_array(self.session.protocol) => continue,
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
        self.count(
            std::slice::from_ref(&request),
            |_| reply.is_error(),
            started,
        );
        match reply {
            HeldReply::Built(reply, None) if reply.bytes() > OWN_BYTES => {
                self.send_large(vec![reply], &[None]).await.map(drop)
            }
            held => self.send_held(held).await,
        }
    }

    /// `Err` sends the client to another shard, or to the leader.
    async fn place_blocking(&mut self, request: &Request, hold: &mut Hold) -> Result<(), Reply> {
        if self.shared.routing.any() {
            self.placer()
                .place_together(std::slice::from_ref(request), hold)
                .await?;
        }
        let redirect = redirect_target(&self.session, &*self.shared.host);
        let moved = redirect.and_then(|leader| redirected(&self.session, request, &leader));
        moved.map_or(Ok(()), Err)
    }

    /// `None` if the connection is to close. Moves `started` past a wait, which is not execution time.
    async fn serve_blocking(
        &mut self,
        request: &Request,
        command: Blocking,
        arrived: Instant,
        started: &mut Instant,
        again: &mut Option<Blocking>,
    ) -> Option<Served> {
        let shared = self.shared.clone();
        let ticket = Ticket::take(&shared.blocked, command.awaited_keys(self.session.db));
        let first = first_step(&mut self.session, &shared, request, command);
        let (command, step) = match self.socket.unless_gone(first, ARRIVAL_GRACE).await? {
            Ok(first) => first,
            Err(error) => return Some(error.into()),
        };
        self.session.refresh_login();
        if let Err(denied) = self.shared.logins.recheck(&self.session, request) {
            return Some(denied.into());
        }
        let recheck = self.shared.logins.recheck_later(&self.session, request);
        let waiter = Arc::new(Waiter::new(
            command,
            request.slot_use().ok(),
            self.session.db,
            self.session.tracker.author(),
            recheck,
        ));
        match step {
            Step::Wait => {}
            Step::Reply(reply) => return Some(reply.into()),
            Step::Attempt(args) if request.spec.is_read() => return Some(Served::Read(args)),
            Step::Attempt(args) => {
                self.socket
                    .unless_gone(ticket.yield_to_older(&waiter), ARRIVAL_GRACE)
                    .await?;
                let served = self.attempt(waiter.batch(&args)).await?;
                if !matches!(served, Served::Reply(Reply::Null | Reply::NullArray, _)) {
                    return Some(served);
                }
            }
        }
        if self.socket.is_half_closed() {
            return None;
        }
        ticket.block(&waiter);
        let served = self
            .wait_blocked(request, &waiter, arrived.elapsed())
            .await?;
        *started = Instant::now();
        // If that read finds nothing, `$` must keep its meaning.
        *again = matches!(served, Served::Read(_)).then(|| waiter.command.clone());
        // ONCE must store a timeout too: an earlier try may be waiting, or served, on another node.
        if waiter.command.is_once() && served.is_timeout() {
            self.wait_with_grace(shared.clients.pause.over(true), Duration::ZERO)
                .await?;
            let batch = waiter.batch(&request.args.slices());
            return self.attempt(batch).await;
        }
        Some(served)
    }

    async fn attempt(&mut self, batch: Group) -> Option<Served> {
        let served = self.shared.host.propose(batch).map(Served::from);
        self.socket.unless_gone(served, HALF_CLOSE_GRACE).await
    }

    /// Waits for the reply, and writes push messages meanwhile.
    async fn wait_blocked(
        &mut self,
        request: &Request,
        waiter: &Waiter,
        elapsed: Duration,
    ) -> Option<Served> {
        let entry = self.session.entry.clone();
        let (unblocked, clients) = (entry.block(), self.shared.clients.clone());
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
                _ = self.socket.pump_until_eof() => return None,
                // The invalidations that an attempt causes must follow its reply.
                () = pushed.then(|()| waiter.idle()) => {}
            }
            let delivery = self.session.begin_delivery();
            if self.session.closing {
                return None;
            }
            // A change of the user arrives like a push message.
            if let Err(denied) =
                self.shared
                    .logins
                    .check(&self.session, request.spec, &request.args.slices())
            {
                waiter.end(denied.into()).await;
            }
            self.send_pushes(delivery).await.ok()?;
        }
    }
}

/// Reads the keys of a request that has just arrived.
async fn first_step(
    session: &mut Session,
    shared: &Shared,
    request: &Request,
    mut command: Blocking,
) -> Result<(Blocking, Step), BatchError> {
    let mut attempts = ReadAttempts::new(if request.spec.is_read() {
        session.read_level()
    } else {
        ReadLevel::Linearizable
    });
    let (requests, db) = (std::slice::from_ref(request), request.db);
    let inline = request.spec.is_cheap(request.args.len()) && shared.host.reads_are_fast();
    loop {
        let (reading, _permit) = shared
            .reader
            .views
            .checked(session, &mut attempts, requests, !inline)
            .await?;
        let inline = inline && reading.fetcher.is_none();
        let look = move || {
            let view = reading.database(db).map_err(Into::into);
            let seen = view.and_then(|view| Ok((command.first_step(&view)?, view.met_due())));
            (command, seen)
        };
        let seen;
        (command, seen) = if inline {
            look()
        } else {
            let looked = env::blocking(&*shared.env.workers, look).await;
            looked.ok_or_else(internal)?
        };
        match seen {
            Ok((Step::Reply(_), met_due)) if attempts.must_repeat(met_due) => {}
            Ok((step, _)) => return Ok((command, step)),
            Err(failure) => return Ok((command, shared.blocked.failed_step(failure))),
        }
    }
}
