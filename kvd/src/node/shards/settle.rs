//! Brings a move to its end, also one that an earlier leader has left.

use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::keyspace::Phase;
use kvd_core::shards::{Handover, MoveId, Shard, ShardId, ShardState, Step};
use tokio::time::{Instant, sleep, timeout};

use super::link::Depth;
use super::{Outcome, ShardNode, reason, refusal};

/// How often the leader looks for a move that nobody leads.
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);

impl ShardNode {
    /// Aborts an undecided move, and delivers the decision. Returns when the target had it. The caller
    /// has the turn.
    pub(super) async fn settle(&self) -> Outcome<Instant> {
        let mut delivered_at = Instant::now();
        while let Some(table) = self.routing().table()
            && let Some((phase, _, details)) = table.state.moving().filter(|it| it.0.is_outgoing())
        {
            if matches!(phase, Phase::Preparing | Phase::Frozen) {
                self.commit(&Step::Decide(details.number, false)).await?;
                continue;
            }
            let target = table.state.map.shard(details.peer);
            let Some(target) = target.filter(|shard| shard.cluster == details.peer_cluster) else {
                return refusal("TRYAGAIN the target of an earlier move is being replaced");
            };
            if self.keeps_history() && table.state.is_handover_overtaken() {
                self.commit(&Step::Close(details.number)).await?;
                continue;
            }
            let id = MoveId {
                source: self.core.cluster,
                number: details.number,
            };
            let time_ms = details.decided_ms;
            let handover = (phase == Phase::Moved).then_some(Handover { time_ms });
            self.send(target, Step::Conclude(id, handover), None, self.patience(0))
                .await?;
            delivered_at = Instant::now();
            if phase == Phase::Moved {
                self.tell_bystanders(&table.state, target.id).await;
            }
            self.commit(&Step::Close(details.number)).await?;
        }
        Ok(delivered_at)
    }

    /// Closing a move ends its shard subscriptions. Their clients then ask any shard for the new
    /// owner, and ioredis asks only once. They miss messages meanwhile, so the wait is short.
    async fn tell_bystanders(&self, state: &ShardState, target: ShardId) {
        let is_up = |shard: &&Shard| {
            let sighting = self.routing().sighting(shard);
            sighting.is_some_and(|it| it.is_reachable && it.report.leader.is_some())
        };
        let bystanders = state.others().filter(|it| it.id != target).filter(is_up);
        let told = Vec::from_iter(bystanders.map(|shard| self.exchange(shard, Depth::Local)));
        drop(timeout(self.core.settings.hold / 50, join_all(told)).await);
    }

    /// Deletes the records that a move has left, in bounded entries.
    pub(super) async fn discard_leftovers(&self) -> Outcome {
        while self
            .routing()
            .table()
            .is_some_and(|it| it.state.has_leftovers())
        {
            self.commit(&Step::Discard).await?;
        }
        Ok(())
    }

    pub(super) async fn run_settling(&self) {
        let mut changes = self.routing().changes();
        loop {
            let has_work = changes.wait_for(|table| {
                let table = table
                    .as_ref()
                    .filter(|it| it.fence.is_none() && !it.is_checking());
                table.is_some_and(|table| match table.state.moving() {
                    Some((phase, ..)) => phase.is_outgoing(),
                    None => table.state.has_leftovers(),
                })
            });
            if has_work.await.is_err() {
                return;
            }
            if self.leads()
                && let Ok(_turn) = self.mover.turn.try_lock()
                && let Err(error) = (self.settle().await).and(self.discard_leftovers().await)
            {
                tracing::debug!(reason = reason(&error), "cannot yet finish or abort a move");
            }
            sleep(SETTLE_INTERVAL).await;
        }
    }
}
