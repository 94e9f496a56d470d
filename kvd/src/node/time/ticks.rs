//! Proposes the entries that move replicated time: ticks for expiry, and resets.

use std::sync::Arc;
use std::time::Duration;

use derive_new::new;
use kvd_core::keyspace::{Failure, View};
use kvd_core::level::RESET_TIME_LEVEL;
use kvd_core::resp::{Reply, refusal};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, Timekeeper};
use crate::env::{Watched as _, next_poll};
use crate::node::core::{Core, Leadership};
use crate::node::membership::feature_level::Levels;
use crate::node::write::Proposer;
use crate::outcome;
use crate::raft::apply::entries::batch::META_RESET_TIME;
use crate::raft::apply::state_machine::ApplyProgress;
use crate::raft::entry::GroupBuilder;

/// The pause between ticks while expiry has a backlog; each tick does a bounded part of it.
const BACKLOG_TICK_INTERVAL: Duration = Duration::from_millis(1);

/// How often the leader checks whether a key has expired.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// An idle leader still ticks this often: a restarted member takes the time from the last entry.
const IDLE_TICK_INTERVAL: Duration = Duration::from_secs(60);

/// A reset is refused unless a majority of the clocks fix the time within this many milliseconds.
const RESET_SKEW_MS_MAX: u64 = 5000;

/// Moves replicated time while no write does.
#[derive(new)]
pub(in crate::node) struct Ticker {
    core: Arc<Core>,
    time: Arc<Timekeeper>,
    proposer: Arc<Proposer>,
    levels: Arc<Levels>,
}

impl Ticker {
    /// Proposes a tick whenever expiry needs the time and no write has carried it.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        loop {
            let backlog = self.tick_if_needed().await && self.has_expiry_backlog().await;
            sleep(if backlog {
                BACKLOG_TICK_INTERVAL
            } else {
                TICK_INTERVAL
            })
            .await;
            if !self.core.machine.progress().current().expiring {
                tokio::select! {
                    biased;
                    () = self.core.until_active() => {}
                    () = next_poll(POLL_INTERVAL) => {}
                }
            }
        }
    }

    /// Returns whether a tick was applied. A refused one is proposed again in the next round.
    pub(in crate::node) async fn tick_if_needed(&self) -> bool {
        let log = |reply: &Reply| tracing::debug!(?reply, "tick refused");
        self.needs_tick().await && self.tick().await.inspect_err(log).is_ok()
    }

    async fn needs_tick(&self) -> bool {
        let Leadership::Mine { term } = self.core.leadership() else {
            return false;
        };
        let Some(now) = self.time.leader_time(term).await else {
            return false;
        };
        let progress = self.core.machine.progress().current();
        let idle = progress.at.elapsed();
        // Local reads compute TTLs from the last entry's time, so they need to hear of a step.
        let stepped = now > progress.time_ms + (idle + POLL_INTERVAL).as_millis() as u64;
        if progress.due_left || idle >= IDLE_TICK_INTERVAL {
            return true;
        }
        // The first stamped entry since startup has removed the keys that expired earlier.
        let from_ms = match progress.stamped {
            0 => 0,
            _ => progress.time_ms,
        };
        let next = self.read_expiry_time(&progress, move |view| {
            let times = [view.next_row_ms(from_ms)?, view.next_visit_ms()?];
            Ok(times.into_iter().flatten().min())
        });
        next.await.is_some_and(|at| stepped || at <= now)
    }

    /// Brings replicated time to the leader's: keys that have expired are gone afterwards.
    pub(in crate::node) async fn tick(&self) -> Result<(), Reply> {
        let written = self
            .proposer
            .propose(GroupBuilder::internal().finish())
            .await?;
        let deadline = Instant::now() + self.core.settings.hold;
        let applied = self.core.readable(written.index, deadline).await;
        applied
            .map(drop)
            .ok_or_else(|| self.core.busy_or(outcome::cluster_down))
    }

    /// `RAFT.RESETTIME`, on any node.
    pub(in crate::node) async fn reset_time(&self) -> Result<(), Reply> {
        self.levels
            .require_level("raft.resettime", RESET_TIME_LEVEL)?;
        let majority = self.time.majority().await;
        let majority = majority.ok_or_else(outcome::cluster_down)?;
        if majority.latest - majority.earliest > RESET_SKEW_MS_MAX {
            return refusal("ERR the clocks of the reachable voters disagree; correct them first");
        }
        let mut reset = GroupBuilder::internal();
        reset.command(&[META_RESET_TIME]);
        self.proposer.propose(reset.finish()).await?;
        tracing::warn!("replicated time was reset to the wall clock");
        Ok(())
    }

    /// Whether the last entry has left expired keys, or rows of the index that it should have visited.
    async fn has_expiry_backlog(&self) -> bool {
        let progress = self.core.machine.progress().current();
        if progress.due_left {
            return true;
        }
        let next = self.read_expiry_time(&progress, |view| view.next_visit_ms());
        next.await.is_some_and(|at| at <= progress.time_ms)
    }

    /// Reads a time from the expiry index, on a worker. `None` if the index is empty.
    async fn read_expiry_time(
        &self,
        progress: &ApplyProgress,
        read: impl FnOnce(&View<'_>) -> Result<Option<u64>, Failure> + Send + 'static,
    ) -> Option<u64> {
        if !progress.expiring {
            return None;
        }
        self.core.read_state(read).await.flatten()
    }
}
