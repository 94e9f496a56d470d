//! The checks that every read of a client passes: the barrier, its slots, its user and expiry.

use std::pin::pin;
use std::sync::Arc;

use derive_new::new;
use futures_util::FutureExt as _;
use kvd_core::resp::Reply;
use kvd_core::{allowance, keyspace, storage};

use super::worker::WorkerGrant;
use crate::admission::{Admission, Refused, Ticket};
use crate::config::Consistency;
use crate::env::{self, Workers};
use crate::node::Reading;
use crate::routing::Routing;
use crate::server::host::{Condition, Host};
use crate::server::proposed::BatchError;
use crate::server::request::Request;
use crate::server::session::Session;

/// How often a read that finds expired keys advances replicated time and retries.
const TICKS_MAX: usize = 4;

/// The attempts of one read, each on a view of its own.
#[derive(new)]
pub(crate) struct ReadAttempts {
    level: Consistency,
    #[new(default)]
    ticks: usize,
    /// Replicated time must advance before the next view.
    #[new(default)]
    needs_tick: bool,
    #[new(value = "true")]
    may_share_barrier: bool,
}

impl ReadAttempts {
    /// Whether the read must drop its result and take another view. `met_due` says that it found a
    /// key that has expired by the clock, but not yet in replicated time.
    pub(crate) fn must_repeat(&mut self, met_due: bool) -> bool {
        self.needs_tick = met_due && self.level != Consistency::Local && self.ticks < TICKS_MAX;
        self.needs_tick
    }

    /// The attempt only moves to a worker, so the next one needs no new barrier.
    pub(crate) fn keep_barrier(&mut self) {
        self.may_share_barrier = true;
    }
}

/// What an I/O thread may read without waiting. A write of the engine can still begin just after the
/// check, so do not keep this across an `await`.
#[derive(Clone, Copy)]
pub(crate) enum InlineAccess {
    TableOnly,
    TableAndEngine,
}

impl InlineAccess {
    pub(crate) fn of(host: &dyn Host) -> Self {
        if host.reads_are_fast() {
            InlineAccess::TableAndEngine
        } else {
            InlineAccess::TableOnly
        }
    }

    /// Runs `read` on this thread. `None` if it must start again on a worker.
    #[inline]
    pub(crate) fn attempt<T>(self, read: impl FnOnce() -> T) -> Option<T> {
        match self {
            InlineAccess::TableAndEngine => Some(read()),
            InlineAccess::TableOnly => allowance::from_table(read).ok(),
        }
    }
}

/// Hands out the views for clients' reads.
#[derive(new)]
pub(crate) struct Views {
    host: Arc<dyn Host>,
    routing: Arc<Routing>,
    pub(in crate::server) admission: Arc<Admission>,
    workers: Arc<dyn Workers>,
}

impl Views {
    /// The view for the next attempt, in which this shard serves all `requests`. With
    /// a `ticket`, it comes with the right to execute them on a worker.
    ///
    /// The login is then at least as new as the view, so the caller can check the requests again.
    pub(crate) async fn checked(
        &self,
        session: &mut Session,
        attempts: &mut ReadAttempts,
        requests: &[Request],
        ticket: Option<&Ticket>,
    ) -> Result<(Reading, Option<WorkerGrant>), BatchError> {
        let level = attempts.level;
        let after = session.last_write();
        if std::mem::take(&mut attempts.needs_tick) {
            attempts.ticks += 1;
            Box::pin(self.host.ensure(Condition::TimeAdvanced)).await?;
        }
        // A repeated attempt needs a newer view, and must notice the loss of the quorum.
        let may_share = std::mem::take(&mut attempts.may_share_barrier);
        let reading = match session.barrier_ms(level).filter(|_| may_share) {
            Some(now_ms) => Box::pin(self.after_barrier(now_ms, level, after)).await?,
            None => self.host.read(level, after).await?,
        };
        if level != Consistency::Local {
            session.record_barrier(level, reading.now_ms());
        }
        let (mut reading, permit) = if let Some(ticket) = ticket {
            let permit = WorkerGrant::take(&self.admission, ticket, requests);
            let (reading, permit) =
                Box::pin(self.admit_read(reading, (level, after), permit)).await?;
            (
                reading,
                Some(permit.map_err(|Refused| BatchError::Overloaded)?),
            )
        } else {
            (reading, None)
        };
        if self.routing.any() && self.inline(|| drop(reading.ownership())).is_none() {
            // The clone shares what it has read. An error recurs in the check.
            let same = reading.clone();
            Box::pin(env::blocking(&*self.workers, move || {
                drop(same.ownership())
            }))
            .await;
        }
        self.check_slots(&reading, requests.iter())?;
        reading.reads.take_if(|_| session.entry.info().no_touch);
        session.refresh_login();
        Ok((reading, permit))
    }

    /// Fails unless this shard serves all `requests` in this view.
    #[inline]
    pub(crate) fn check_slots<'r>(
        &self,
        reading: &Reading,
        mut requests: impl Iterator<Item = &'r Request>,
    ) -> Result<(), BatchError> {
        if self.routing.any() {
            let ownership = reading.ownership();
            if let Some(own) =
                ownership.map_err(|failure| self.host.read_failed(&failed(failure)))?
                && !requests.all(|request| request.slot_use().is_ok_and(|slot| own.serves(slot)))
            {
                return Err(BatchError::Misplaced);
            }
        }
        Ok(())
    }

    /// A view for a request that has passed its barrier at `now_ms`. The node's state only advances,
    /// so a local view is fresh enough.
    async fn after_barrier(
        &self,
        now_ms: u64,
        level: Consistency,
        after: u64,
    ) -> Result<Reading, Reply> {
        match self.host.read(Consistency::Local, after).await {
            Ok(reading) => Ok(reading.not_before(now_ms)),
            Err(_) => self.host.read(level, after).await,
        }
    }

    /// Waits for `permit`, and returns it with a view that is at least as fresh as `reading`, which
    /// was taken with `level` and `after`. A view keeps memtables and engine pages alive, so none is
    /// held during the wait.
    async fn admit_read<P>(
        &self,
        reading: Reading,
        (level, after): (Consistency, u64),
        permit: impl Future<Output = P>,
    ) -> Result<(Reading, P), Reply> {
        let mut permit = pin!(permit);
        if let Some(permit) = permit.as_mut().now_or_never() {
            return Ok((reading, permit));
        }
        let now_ms = reading.now_ms();
        drop(reading);
        let permit = permit.await;
        // Another barrier would keep the permit idle for a round trip.
        let reading = self.after_barrier(now_ms, level, after).await?;
        Ok((reading, permit))
    }

    /// Tries a short read on this thread. `None` if it would have to wait for the engine.
    pub(crate) fn inline<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        InlineAccess::of(&*self.host).attempt(read)
    }
}

/// An untyped read can fail only because of the engine.
pub(crate) fn failed(failure: keyspace::Failure) -> storage::Error {
    match failure {
        keyspace::Failure::Engine(error) => error,
        other => storage::Error::new(storage::ErrorKind::Corruption, other.to_string()),
    }
}
