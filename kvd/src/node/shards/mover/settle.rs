//! Brings a move to its end, also one that an earlier leader has left.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::keyspace::Phase;
use kvd_core::resp::refusal;
use kvd_core::shards::{Handover, MoveId, Shard, ShardId, ShardState, Step};
use tokio::time::{Instant, sleep, timeout};

use super::Mover;
use crate::node::shards::link::Depth;
use crate::node::shards::{Outcome, reason};

/// How often the leader looks for a move that nobody leads.
const SETTLE_INTERVAL: Duration = Duration::from_millis(50);

impl Mover {
    /// Aborts an undecided move, and delivers the decision. Returns when the target had it. The caller
    /// holds `moving`.
    pub(super) async fn settle(&self) -> Outcome<Instant> {
        let mut delivered_at = Instant::now();
        while let Some(table) = self.routing.table()
            && let Some((phase, _, details)) = table.state.moving().filter(|it| it.0.is_outgoing())
        {
            if matches!(phase, Phase::Preparing | Phase::Frozen) {
                self.shard
                    .commit(&Step::Decide(details.number, false))
                    .await?;
                continue;
            }
            let target = table.state.map.shard(details.peer);
            let Some(target) = target.filter(|shard| shard.cluster == details.peer_cluster) else {
                return refusal("TRYAGAIN the target of an earlier move is being replaced");
            };
            if self.shard.keeps_history() && table.state.is_handover_overtaken() {
                self.shard.commit(&Step::Close(details.number)).await?;
                continue;
            }
            let id = MoveId {
                source: self.core.cluster,
                number: details.number,
            };
            let time_ms = details.decided_ms;
            let handover = (phase == Phase::Moved).then_some(Handover { time_ms });
            self.shard
                .send(
                    target,
                    Step::Conclude(id, handover),
                    None,
                    self.shard.patience(0),
                )
                .await?;
            delivered_at = Instant::now();
            if phase == Phase::Moved {
                self.tell_bystanders(&table.state, target.id).await;
            }
            self.shard.commit(&Step::Close(details.number)).await?;
        }
        Ok(delivered_at)
    }

    /// Closing a move ends its shard subscriptions. Their clients then ask any shard for the new
    /// owner, and ioredis asks only once. They miss messages meanwhile, so the wait is short.
    async fn tell_bystanders(&self, state: &ShardState, target: ShardId) {
        let is_up = |shard: &&Shard| {
            let sighting = self.routing.sighting(shard);
            sighting.is_some_and(|it| it.is_reachable && it.report.leader.is_some())
        };
        let bystanders = state.others().filter(|it| it.id != target).filter(is_up);
        let told = Vec::from_iter(bystanders.map(|shard| self.shard.exchange(shard, Depth::Local)));
        drop(timeout(self.core.settings.hold / 50, join_all(told)).await);
    }

    /// On the leader, settles a move and deletes its leftovers while no command does.
    pub(in crate::node) async fn run(self: Arc<Self>) {
        let mut changes = self.routing.changes();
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
            if self.shard.leads()
                && let Ok(_moving) = self.moving.try_lock()
                && let Err(error) = (self.settle().await).and(self.shard.discard_leftovers().await)
            {
                tracing::debug!(reason = reason(&error), "cannot yet finish or abort a move");
            }
            sleep(SETTLE_INTERVAL).await;
        }
    }
}
