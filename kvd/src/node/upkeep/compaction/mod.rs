//! Compaction: returns the engine's dead space to the file system, automatically or on demand.
//!
//! Compaction is local and writes nothing to the log. Members take [turns](super::turns).

mod policy;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::{Failure, estimate_live_bytes, measure_live_bytes};
use kvd_core::resp::Reply;
use kvd_core::storage::{Caps, Read};
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::{Instant, timeout};

use self::policy::{DEAD_BYTES_MIN, Policy, space_needed};
use super::turns::Turns;
use crate::env;
use crate::node::core::{Core, Leadership};
use crate::node::messages::Chore;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A node is quiet after this long with fewer changes per check than [`BUSY_CHANGES`].
const QUIET_AFTER: Duration = Duration::from_secs(20);
const BUSY_CHANGES: u64 = 2000;

/// The pause after a full scan that found too little dead space, and after a compaction, in
/// multiples of their duration.
const SCAN_REST_FACTOR: u32 = 50;
const COMPACTION_REST_FACTOR: u32 = 10;

/// With more live data a leader transfers leadership first: its memtables could fill up during the
/// copy, and stall every write.
const LEADER_COPY_BYTES_MAX: u64 = 256 << 20;

const STOPPING: &str = "the node is stopping";

/// Decides when the engine is compacted, and does it.
#[derive(new)]
pub(in crate::node) struct Compactor {
    core: Arc<Core>,
    turns: Arc<Turns>,
    /// Clients waiting in COMPACT.
    #[new(default)]
    requests: Mutex<Vec<oneshot::Sender<Reply>>>,
    #[new(default)]
    requested: Notify,
    #[new(default)]
    pub(in crate::node) running: AtomicBool,
    #[new(default)]
    pub(in crate::node) completed: AtomicU64,
    /// The latest estimate or measurement.
    #[new(default)]
    pub(in crate::node) live_bytes: AtomicU64,
}

impl Compactor {
    /// Compacts this member's engine, and replies when that is done. The caller must hold no other
    /// reference to the compactor, whose end is what fails a request when the member stops.
    pub(in crate::node) async fn compact(self: Arc<Self>) -> Reply {
        let (done, wait) = oneshot::channel();
        self.requests.lock().await.push(done);
        self.requested.notify_one();
        drop(self);
        wait.await
            .unwrap_or_else(|_| Reply::error(format!("ERR {STOPPING}")))
    }

    /// Sweeps after FLUSHALL, and compacts on request or, if `automatic`, when it is due.
    pub(in crate::node) async fn run(self: Arc<Self>, automatic: bool) {
        let mut policy = Policy::default();
        let (mut changes, mut busy_at) = (0, Instant::now());
        // A pause ends early when the live size falls to half of what it was.
        let (mut rest_until, mut live_at_rest) = (Instant::now(), 0);
        for round in 0.. {
            drop(timeout(CHECK_INTERVAL, self.requested.notified()).await);
            self.serve_compaction_requests(&mut policy).await;
            self.core.machine.sweep().await;
            let before = std::mem::replace(&mut changes, self.core.machine.store().changes());
            if changes - before >= BUSY_CHANGES {
                busy_at = Instant::now();
            }
            let Ok(estimate) = self
                .live_bytes(move |read| estimate_live_bytes(read, round))
                .await
            else {
                continue;
            };
            policy.observe(estimate);
            let quiet = busy_at.elapsed() >= QUIET_AFTER;
            let halved = live_at_rest >= DEAD_BYTES_MIN && estimate < live_at_rest / 2;
            let rested = Instant::now() >= rest_until || halved;
            if automatic
                && rested
                && self.can_compact()
                && policy.is_due(&self.core.disk.budget(), estimate, quiet)
            {
                let rest = self.compact_if_confirmed(&mut policy, quiet).await;
                (rest_until, live_at_rest) = (Instant::now() + rest, estimate);
            }
        }
    }

    /// Checks an estimate by a full scan before acting on it; returns the pause that should follow.
    async fn compact_if_confirmed(&self, policy: &mut Policy, quiet: bool) -> Duration {
        // A FLUSHALL may have reached the engine since the last sweep.
        self.core.machine.sweep().await;
        let started = Instant::now();
        if let Ok(live) = self.live_bytes(measure_live_bytes).await
            && policy.is_due(&self.core.disk.budget(), live, quiet)
        {
            return self.compact_in_turn(policy, live).await.1;
        }
        started.elapsed() * SCAN_REST_FACTOR
    }

    async fn serve_compaction_requests(&self, policy: &mut Policy) {
        let requests = std::mem::take(&mut *self.requests.lock().await);
        if requests.is_empty() {
            return;
        }
        let reply = match self.compact_on_demand(policy).await {
            Ok(()) => Reply::Ok,
            Err(reason) => Reply::error(format!("ERR cannot compact: {reason}")),
        };
        for request in requests {
            drop(request.send(reply.clone()));
        }
    }

    async fn compact_on_demand(&self, policy: &mut Policy) -> Result<(), String> {
        if !self.can_compact() {
            let name = self.core.machine.store().engine().name();
            return Err(format!("the engine '{name}' does not support compaction"));
        }
        self.core.machine.store_all().await;
        self.core.machine.sweep().await;
        let live = self.live_bytes(measure_live_bytes).await?;
        self.compact_in_turn(policy, live).await.0
    }

    /// Returns the outcome and the pause before the next automatic compaction.
    async fn compact_in_turn(
        &self,
        policy: &mut Policy,
        live: u64,
    ) -> (Result<(), String>, Duration) {
        let flushed = self.core.machine.store().stored_changes();
        let turn = self.turns.take_turn(Chore::Compaction, Duration::MAX).await;
        let leads = matches!(self.core.leadership(), Leadership::Mine { .. });
        if live > LEADER_COPY_BYTES_MAX
            && leads
            && self.core.alone().is_none()
            && let Err(reason) = self.core.hand_over(None).await
        {
            tracing::warn!(%reason, "compacting as the leader; writes may wait");
        }
        self.core.measure_disk().await;
        let (before, started) = (self.core.disk.budget().engine, Instant::now());
        let result = self
            .compact_now(policy.compacted_size(live).min(before))
            .await;
        let (after, took) = (self.core.disk.budget().engine, started.elapsed());
        match &result {
            Ok(()) => tracing::info!(before, after, ?took, "compaction finished"),
            Err(reason) => tracing::warn!(%reason, "compaction failed"),
        }
        drop(turn);
        // The ratio of the two sizes means nothing if a flush came between, or a view pins old files.
        if result.is_ok()
            && after <= before
            && flushed == self.core.machine.store().stored_changes()
        {
            policy.calibrate(live, after);
        }
        let backoff = policy.record(live, before, after);
        (result, backoff.max(took * COMPACTION_REST_FACTOR))
    }

    async fn compact_now(&self, copy_bytes: u64) -> Result<(), String> {
        let (free, needed) = (self.core.disk.budget().free, space_needed(copy_bytes));
        if free < needed {
            return Err(format!(
                "a copy of the live data needs {needed} bytes and {free} are free; delete keys or \
                 enlarge the volume"
            ));
        }
        tracing::info!(copy_bytes, "compaction started");
        self.running.store(true, Ordering::Relaxed);
        self.core.disk.set_compacting(Some(copy_bytes));
        let result = self.core.machine.compact().await;
        self.core.measure_disk().await;
        self.core.disk.set_compacting(None);
        self.running.store(false, Ordering::Relaxed);
        result.map_err(|error| error.to_string())?;
        self.completed.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn live_bytes(
        &self,
        method: impl FnOnce(&dyn Read) -> Result<u64, Failure> + Send + 'static,
    ) -> Result<u64, String> {
        let engine = self.core.machine.store().engine().clone();
        let live = env::blocking(&*self.core.env.workers, move || method(&*engine)).await;
        let live = live.ok_or(STOPPING)?.map_err(|error| error.to_string())?;
        self.live_bytes.store(live, Ordering::Relaxed);
        Ok(live)
    }

    fn can_compact(&self) -> bool {
        let caps = self.core.machine.store().engine().caps();
        caps.contains(Caps::COMPACT) || !caps.contains(Caps::DURABLE)
    }
}
