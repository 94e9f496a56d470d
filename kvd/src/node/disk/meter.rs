//! Keeps the disk guard's measurements current.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvd_core::lock::Locked as _;
use kvd_core::storage::{Call, Engine};
use kvd_plugin_api::space;
use tokio::time::{Instant, sleep};

use super::budget::{AtRest, Budget, DEAD_BYTES_MIN, SpaceVerdict};
use super::{DiskGuard, ballast};
use crate::env::{self, Watched as _, Workers};
use crate::raft::apply::state_machine::StateMachine;
use crate::raft::log::LogStore;
use crate::raft::slow_delete;

/// The time between two measurements while writes wait for room, while entries arrive, and otherwise.
const URGENT_INTERVAL: Duration = Duration::from_millis(5);
const BUSY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// A slow measurement is followed by a pause of this many times its duration.
const REST_FACTOR: u32 = 5;

/// Readers keep the files that a compaction has replaced. Writes wait this long for that space.
const RELEASE_TIME: Duration = Duration::from_secs(60);

/// A full disk has recovered once a write of this size fits.
const RECOVERY_BYTES: u64 = 512 << 10;

/// What the measurements remember.
#[derive(Default)]
pub(super) struct MeterState {
    /// The upkeep is making the state durable.
    pub(super) is_syncing: bool,
    /// The engine's calls when it was last asked for its reusable space, and when it may be asked again.
    reusable_asked: Option<(EngineCalls, Instant)>,
    compaction: Option<LastCompaction>,
    /// When the engine was last found at rest.
    rested_at: Option<Instant>,
}

/// How many calls have changed the engine's files.
type EngineCalls = Option<[u64; 4]>;

struct LastCompaction {
    /// When it was last seen running.
    ran_at: Instant,
    replaced_bytes: u64,
    /// The space that was free or in the node's files before it.
    known_bytes: u64,
}

impl MeterState {
    pub(super) fn compaction_begins(&mut self, budget: &Budget) {
        self.compaction = Some(LastCompaction {
            ran_at: Instant::now(),
            replaced_bytes: budget.engine,
            known_bytes: budget.free + budget.state + budget.transient,
        });
    }

    /// The time at rest since the last call. The wait for replaced files has a limit of its own.
    fn time_at_rest(&mut self) -> Duration {
        let before = self.rested_at.replace(Instant::now());
        if (self.compaction.as_ref()).is_some_and(|last| last.replaced_bytes > DEAD_BYTES_MIN) {
            return Duration::ZERO;
        }
        // The engine may have worked in a longer gap.
        before.map_or(Duration::ZERO, |at| at.elapsed().min(2 * BUSY_INTERVAL))
    }

    /// The space of replaced files that has not come back, if `known_bytes` are accounted for now.
    fn unreleased_bytes(&mut self, known_bytes: u64, is_compacting: bool) -> u64 {
        self.compaction
            .take_if(|last| !is_compacting && last.ran_at.elapsed() > RELEASE_TIME);
        let Some(last) = &mut self.compaction else {
            return 0;
        };
        let missing = last.known_bytes.saturating_sub(known_bytes);
        let unreleased = missing.min(last.replaced_bytes);
        if is_compacting {
            last.ran_at = Instant::now();
        } else {
            // Space that goes missing later belongs to another program.
            last.replaced_bytes = unreleased;
        }
        unreleased
    }
}

fn calls_of(engine: &dyn Engine) -> EngineCalls {
    let calls = [Call::Write, Call::Sync, Call::Compact, Call::Replace];
    let costs = engine.costs()?;
    Some(calls.map(|call| costs.of(call).calls))
}

impl DiskGuard {
    /// Keeps the measurements current for as long as `machine` runs. Awaits `on_below` each time that
    /// the space falls below the floor.
    pub(in crate::node) async fn run<F: Future<Output = ()>>(
        self: &Arc<Self>,
        machine: &StateMachine,
        log: &LogStore,
        workers: &dyn Workers,
        on_below: impl Fn() -> F,
    ) {
        *self.store.locked() = Arc::downgrade(machine.store());
        *self.meter.locked() = MeterState::default();
        self.set_compacting(None);
        // Calls into the engine may block for long, and must not delay the volume's measurement.
        let watch_volume = async {
            let mut was_below = false;
            loop {
                let began = Instant::now();
                let guard = self.clone();
                let state = machine.clone();
                let log = log.clone();
                env::blocking(workers, move || guard.measure_files(&state, &log)).await;
                let took = began.elapsed();
                let is_below = self.is_below();
                if is_below && !was_below {
                    on_below().await;
                }
                was_below = is_below;
                self.pause(machine, took, BUSY_INTERVAL).await;
            }
        };
        let watch_engine = async {
            loop {
                let began = Instant::now();
                self.measure(machine, log, workers).await;
                let budget = self.budget();
                let has_plenty = budget.available(0) / 16 > budget.floor && !budget.is_short();
                let interval = if has_plenty {
                    IDLE_INTERVAL
                } else {
                    BUSY_INTERVAL
                };
                self.pause(machine, began.elapsed(), interval).await;
            }
        };
        tokio::join!(watch_volume, watch_engine);
    }

    /// Waits for the next measurement after one that `took` so long.
    async fn pause(&self, machine: &StateMachine, took: Duration, busy_interval: Duration) {
        let rest = (took * REST_FACTOR).clamp(URGENT_INTERVAL, IDLE_INTERVAL);
        let mut progress = machine.progress();
        let is_idle = progress.current().at.elapsed() >= IDLE_INTERVAL;
        let usual = async {
            if is_idle && !self.is_short() {
                tokio::select! {
                    biased;
                    _ = progress.changed() => {}
                    () = env::next_poll(IDLE_INTERVAL) => {}
                }
            } else {
                sleep(busy_interval.max(rest)).await;
            }
        };
        let urgent = async {
            self.until_awaited().await;
            sleep(rest).await;
        };
        tokio::select! {
            biased;
            () = usual => {}
            () = urgent => {}
        }
    }

    /// Measures the engine's files, its reserve and the volume now.
    pub(in crate::node) async fn measure(
        self: &Arc<Self>,
        machine: &StateMachine,
        log: &LogStore,
        workers: &dyn Workers,
    ) {
        let guard = self.clone();
        let machine = machine.clone();
        let log = log.clone();
        env::blocking(workers, move || guard.measure_engine(&machine, &log)).await;
    }

    fn measure_engine(&self, machine: &StateMachine, log: &LogStore) {
        let engine = &**machine.store().engine();
        let calls = calls_of(engine);
        let is_at_rest = || {
            !machine.flusher().is_working()
                && !self.meter.locked().is_syncing
                && calls_of(engine) == calls
        };
        let was_at_rest = is_at_rest();
        let reserve = if machine.has_durable_engine() {
            let reserve = engine.listed_property(space::RESERVE_BYTES);
            reserve.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
        } else {
            // The state is in a snapshot file, and the next one is written beside it.
            let newest = machine.snapshot_dir().complete().unwrap_or_default().pop();
            let bytes = newest.map_or(0, |(_, path)| space::allocated_bytes(&path));
            self.lock().engine = bytes;
            bytes
        };
        let mut current = self.lock();
        current.reserve = reserve;
        let is_syncing = self.meter.locked().is_syncing;
        let synced = if is_syncing { 0 } else { current.syncing };
        drop(current);
        self.measure_files(machine, log);
        // The measurement now includes what the last sync has written.
        let mut current = self.lock();
        current.syncing = current.syncing.saturating_sub(synced);
        current.synced += synced;
        drop(current);
        if !was_at_rest {
            return;
        }
        let mut budget = self.budget();
        budget.at_rest = AtRest {
            state: budget.state,
            reserve,
            reusable: 0,
        };
        let is_asked = machine.has_durable_engine() && reserve > 0 && budget.is_low();
        let reusable = if is_asked {
            self.reusable_bytes(engine, calls)
        } else {
            Some(0)
        };
        let mut current = self.lock();
        if !is_at_rest() {
            return;
        }
        // Otherwise entries that a leader keeps resending would count against the budget forever.
        let durable = machine.durable().map_or(0, |position| position.index());
        if durable >= machine.progress().current().index {
            current.admitted = 0;
        }
        current.add_time_at_rest(self.meter.locked().time_at_rest());
        if let Some(reusable) = reusable {
            current.at_rest = AtRest {
                reusable,
                ..budget.at_rest
            };
            current.synced = 0;
        }
        drop(current);
        self.publish(machine);
    }

    /// How much of its files the engine can reuse. `None` while it rests from this slow question.
    fn reusable_bytes(&self, engine: &dyn Engine, calls: EngineCalls) -> Option<u64> {
        let began = Instant::now();
        let asked = self.meter.locked().reusable_asked;
        let known = self.budget().at_rest;
        match asked {
            Some((calls_then, _)) if calls_then == calls && known.reusable > 0 => {
                return Some(known.reusable);
            }
            Some((_, rests_until)) if began < rests_until => return None,
            _ => {}
        }
        let reusable = engine.property(space::REUSABLE_BYTES);
        let rests_until = Instant::now() + began.elapsed() * REST_FACTOR;
        self.meter.locked().reusable_asked = Some((calls, rests_until));
        Some(reusable.and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
    }

    /// Measures the volume and the node's files, without a call to the engine.
    fn measure_files(&self, machine: &StateMachine, log: &LogStore) {
        let is_durable = machine.has_durable_engine();
        let state_dir = if is_durable {
            &self.engine_dir
        } else {
            machine.snapshot_dir().path()
        };
        let sizes = || {
            let mut transient = log.stats().bytes + slow_delete::deleted_bytes();
            if is_durable {
                transient += space::allocated_bytes(machine.snapshot_dir().path());
            }
            (space::allocated_bytes(state_dir), transient)
        };
        // Files grow and shrink meanwhile. No space may be missing from both them and the free space.
        let before = sizes();
        let Ok(volume) = env::usable_space(&self.dir) else {
            return;
        };
        let after = sizes();
        let mut budget = self.lock();
        budget.free = volume.free_bytes;
        budget.state = before.0.max(after.0);
        let transient = before.1.max(after.1);
        let known_bytes = budget.free + budget.state + transient;
        let is_compacting = budget.compaction_peak > 0;
        let unreleased = self
            .meter
            .locked()
            .unreleased_bytes(known_bytes, is_compacting);
        budget.transient = transient + unreleased;
        if is_durable {
            budget.engine = after.0;
        } else {
            // A volatile engine writes nothing until the log is purged.
            budget.admitted = 0;
        }
        drop(budget);
        self.publish(machine);
    }

    /// Measures the free space alone, before the node's files are open.
    pub(super) fn measure_volume(&self) {
        if let Ok(volume) = env::usable_space(&self.dir) {
            self.lock().free = volume.free_bytes;
            let budget = self.budget();
            ballast::adjust(&self.dir, budget.free, budget.floor);
        }
    }

    /// Acts on a new measurement.
    fn publish(&self, machine: &StateMachine) {
        let budget @ Budget {
            free,
            floor,
            reserve,
            ..
        } = self.budget();
        ballast::adjust(&self.dir, free, floor);
        machine.flusher().set_disk_allowance(budget.allowance());
        if self.is_awaited() || budget.is_short() {
            self.upkeep_wanted.notify_one();
        }
        // Free space varies by itself, and each change is logged.
        let margin = if self.is_below() { RECOVERY_BYTES } else { 0 };
        let below = budget.verdict(margin) == SpaceVerdict::Never;
        match (self.below.swap(below, Ordering::Relaxed), below) {
            (false, true) => tracing::error!(
                free,
                floor,
                reserve,
                "the disk is nearly full: commands that may grow the data are refused"
            ),
            (true, false) => tracing::info!(free, floor, "the disk has enough free space again"),
            _ => {}
        }
    }
}
