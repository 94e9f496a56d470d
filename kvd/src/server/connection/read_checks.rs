//! The checks that every read of a client passes: the barrier, its slots, its user and expiry.

use futures_util::FutureExt as _;
use kvd_core::command::Flags;
use kvd_core::resp::Reply;
use kvd_core::{keyspace, storage};

use super::{Session, internal};
use crate::node::{ReadLevel, Reading};
use crate::server::Shared;
use crate::server::host::Condition;
use crate::server::proposed::BatchError;
use crate::server::request::Request;
use crate::server::worker_reads::{Permit, Turn};

/// How often a read that finds expired keys advances replicated time and retries.
const TICKS_MAX: usize = 4;

/// The attempts of one read, each on a view of its own.
pub(super) struct ReadAttempts {
    level: ReadLevel,
    ticks: usize,
    /// Replicated time must advance before the next view.
    needs_tick: bool,
}

impl ReadAttempts {
    pub(super) fn new(level: ReadLevel) -> Self {
        ReadAttempts {
            level,
            ticks: 0,
            needs_tick: false,
        }
    }

    /// Whether the read must drop its result and take another view. `met_due` says that it found a
    /// key that has expired by the clock, but not yet in replicated time.
    pub(super) fn must_repeat(&mut self, met_due: bool) -> bool {
        self.needs_tick =
            met_due && self.level == ReadLevel::Linearizable && self.ticks < TICKS_MAX;
        self.needs_tick
    }
}

impl Session {
    /// The view for the next attempt, in which this shard serves all `requests`. With
    /// `needs_permit`, it comes with the right to execute them on a worker.
    ///
    /// The login is then at least as new as the view, so the caller can [`recheck`](Self::recheck).
    pub(super) async fn checked_view(
        &mut self,
        attempts: &mut ReadAttempts,
        requests: &[Request],
        needs_permit: bool,
    ) -> Result<(Reading, Option<Permit>), BatchError> {
        let (shared, level, after) = (&self.shared, attempts.level, self.last_write);
        if std::mem::take(&mut attempts.needs_tick) {
            attempts.ticks += 1;
            Box::pin(shared.host.ensure(Condition::TimeAdvanced)).await?;
        }
        let reading = shared.host.read(level, after).await?;
        let (reading, permit) = if needs_permit {
            let permit = permit_for(shared, requests).map(Some);
            Box::pin(shared.admit_read(reading, (level, after), permit)).await?
        } else {
            (reading, None)
        };
        if shared.routing.any() {
            let ownership = reading.ownership();
            if let Some(own) = ownership.map_err(|failure| shared.read_failed(&failed(failure)))?
                && !requests
                    .iter()
                    .all(|request| request.slot_use().is_ok_and(|it| own.serves(it)))
            {
                return Err(BatchError::Misplaced);
            }
        }
        self.refresh_login();
        Ok((reading, permit))
    }
}

impl Shared {
    /// Reports a failure of the engine, which stops the node, and returns the client's reply.
    pub(in crate::server) fn read_failed(&self, error: &storage::Error) -> Reply {
        self.host.engine_failed(error);
        internal()
    }
}

/// Waits for the right to execute these reads on a worker.
async fn permit_for(shared: &Shared, requests: &[Request]) -> Permit {
    let runs_script = |request: &Request| {
        request.spec.has(Flags::INTERPRETED) && !request.spec.has(Flags::ALLOW_BUSY)
    };
    if requests.iter().any(runs_script) {
        let (running, turn) = (shared.scripts.reader().await, Turn::default());
        return Permit { running, turn };
    }
    let turn = match requests.iter().any(|request| request.spec.is_query()) {
        true => shared.worker_reads.turn().await,
        false => Turn::default(),
    };
    let running = shared.worker_reads.permit().await;
    Permit { running, turn }
}

/// An untyped read can fail only because of the engine.
pub(super) fn failed(failure: keyspace::Failure) -> storage::Error {
    match failure {
        keyspace::Failure::Engine(error) => error,
        other => storage::Error::new(storage::ErrorKind::Corruption, other.to_string()),
    }
}
