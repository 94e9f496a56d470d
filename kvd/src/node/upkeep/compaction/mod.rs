//! Compaction: returns the engine's dead space to the file system, automatically or on demand.
//!
//! Compaction is local and writes nothing to the log. Members take [turns](super::turns).

mod policy;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::{
    Failure, estimate_deleted_bytes, estimate_live_bytes, measure_live_bytes,
};
use kvd_core::lock::Locked as _;
use kvd_core::resp::Reply;
use kvd_core::storage::{Caps, Read};
use tokio::sync::{Mutex, Notify, oneshot};
use tokio::time::{Instant, sleep};

use self::policy::Policy;
use super::turns::Turns;
use crate::env;
use crate::env::disk_share::BackgroundWork;
use crate::node::core::{Core, Leadership};
use crate::node::disk::{DEAD_BYTES_MIN, space_for_copy};
use crate::node::messages::Chore;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval while writes wait for room.
const URGENT_INTERVAL: Duration = Duration::from_millis(50);

/// A node is quiet once it has not been busy for this long.
const QUIET_AFTER: Duration = Duration::from_secs(20);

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
    /// The number of flushed changes, and how much of the live data the changes after those delete.
    #[new(default)]
    deleted: std::sync::Mutex<(u64, u64)>,
}

/// The pause after an attempt to compact.
struct Rest {
    until: Instant,
    /// The live data at its start, by the estimate and by a full scan.
    live_bytes: u64,
    measured_bytes: u64,
}

impl Rest {
    fn none() -> Self {
        Rest::new(Duration::ZERO, 0)
    }

    fn new(time: Duration, measured_bytes: u64) -> Self {
        Rest {
            until: Instant::now() + time,
            live_bytes: 0,
            measured_bytes,
        }
    }

    /// It ends early when the live data has fallen to half.
    fn is_over(&self, live_bytes: u64) -> bool {
        Instant::now() >= self.until
            || self.live_bytes >= DEAD_BYTES_MIN && live_bytes < self.live_bytes / 2
    }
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

    /// About how much of the engine's data the unflushed changes delete.
    pub(in crate::node) fn deleted_bytes(&self) -> u64 {
        let (flushed, bytes) = *self.deleted.locked();
        let is_current = flushed == self.core.machine.store().stored_changes();
        if is_current { bytes } else { 0 }
    }

    /// Sweeps after FLUSHALL, and compacts on request or, if `automatic`, when it is due.
    pub(in crate::node) async fn run(self: Arc<Self>, automatic: bool) {
        let mut policy = Policy::default();
        let mut rest = Rest::none();
        let is_automatic = automatic && self.can_compact();
        // A write that lacks room waits for the first estimate.
        self.core.disk.set_compacted_size(is_automatic.then_some(0));
        for round in 0..=u64::MAX {
            self.next_round().await;
            self.serve_compaction_requests(&mut policy).await;
            self.core.machine.sweep().await;
            let Ok(estimate) = self.estimate(round).await else {
                self.core.disk.set_compacted_size(None);
                continue;
            };
            policy.observe(estimate);
            let is_rested = rest.is_over(estimate);
            // Writes wait for a compaction instead of being refused, so its rest must not hold them up.
            let is_ready = is_automatic && (is_rested || policy.is_promising());
            let live = if is_rested {
                estimate
            } else {
                estimate.max(rest.measured_bytes)
            };
            let compacted_size = is_ready.then(|| policy.compacted_size(live));
            self.core.disk.set_compacted_size(compacted_size);
            let may_begin = is_ready && (is_rested || self.core.disk.is_awaited());
            let is_quiet = self.core.machine.flusher().backlog().busy_at.elapsed() >= QUIET_AFTER;
            if may_begin && policy.is_due(&self.core.disk.budget(), live, is_quiet) {
                rest = self.compact_if_confirmed(&mut policy, is_quiet).await;
                rest.live_bytes = estimate;
            }
        }
    }

    async fn next_round(&self) {
        let awaited = async {
            self.core.disk.until_awaited().await;
            sleep(URGENT_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = self.requested.notified() => {}
            () = env::next_poll(CHECK_INTERVAL) => {}
            () = awaited => {}
        }
    }

    /// Estimates the engine's live data, and what the unflushed changes delete of it.
    async fn estimate(&self, seed: u64) -> Result<u64, String> {
        let store = self.core.machine.store().clone();
        let flushed = store.stored_changes();
        let live = self
            .live_bytes(move |read| estimate_live_bytes(read, seed))
            .await?;
        if live >= DEAD_BYTES_MIN && store.changes() > flushed {
            let estimate = move || {
                let state = store.read().ok()?;
                estimate_deleted_bytes(&**store.engine(), live, &state).ok()
            };
            let deleted = env::blocking(&*self.core.env.workers, estimate).await;
            *self.deleted.locked() = (flushed, deleted.flatten().unwrap_or(0));
        }
        Ok(live)
    }

    /// Checks an estimate by a full scan before acting on it.
    async fn compact_if_confirmed(&self, policy: &mut Policy, quiet: bool) -> Rest {
        // A FLUSHALL may have reached the engine since the last sweep.
        self.core.machine.sweep().await;
        let started = Instant::now();
        let Ok(live) = self.live_bytes(measure_live_bytes).await else {
            return Rest::new(started.elapsed() * SCAN_REST_FACTOR, u64::MAX);
        };
        if policy.is_due(&self.core.disk.budget(), live, quiet) {
            return Rest::new(self.compact_in_turn(policy, live).await.1, live);
        }
        Rest::new(started.elapsed() * SCAN_REST_FACTOR, live)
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
        // On a disk, a copy that does not fit is abandoned.
        let copy_bytes = if self.core.disk.is_in_memory {
            policy.copy_bytes_max(live, before)
        } else {
            policy.compacted_size(live).min(before)
        };
        let result = self.compact_now(copy_bytes).await;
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
        let free = self.core.disk.budget().free;
        let needed = space_for_copy(copy_bytes);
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
        self.core.disk.set_compacting(None);
        self.core.measure_disk().await;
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
        let read = move || BackgroundWork::new_job().run(|| method(&*engine));
        let live = env::blocking(&*self.core.env.workers, read).await;
        let live = live.ok_or(STOPPING)?.map_err(|error| error.to_string())?;
        self.live_bytes.store(live, Ordering::Relaxed);
        Ok(live)
    }

    fn can_compact(&self) -> bool {
        let caps = self.core.machine.store().engine().caps();
        caps.contains(Caps::COMPACT) || !caps.contains(Caps::DURABLE)
    }
}
