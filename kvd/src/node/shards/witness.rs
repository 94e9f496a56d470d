//! Compares this cluster with what the other shards know of it, and fences one that is not the shard
//! that they have known. See `kvd_core::shards` for what counts as evidence.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvd_core::keyspace::{Phase, SlotRange};
use kvd_core::level::{HISTORY_LEVEL, SHARDS_LEVEL};
use kvd_core::resp::refusal;
use kvd_core::shards::{Map, MoveId, Shard, ShardId, ShardState, Step, stand_in_map};
use tokio::time::{sleep, timeout};

use super::link::{Depth, Description, Question};
use super::status::FIRST_NAME;
use super::{Outcome, RETRY_AFTER, ShardNode};
use crate::routing::{Finding, Table};

/// The delay before a fence that could not be committed is proposed again.
const RECORD_INTERVAL: Duration = Duration::from_millis(250);

impl ShardNode {
    /// Asks every other shard once before this node serves keys. One that does not answer in time is
    /// asked later, like any other.
    pub(super) async fn check_start(&self) {
        let (mut changes, patience) = (self.routing().changes(), self.core.peer_timeout());
        loop {
            let serving = changes.wait_for(|table| {
                let table = table.as_ref();
                table.is_some_and(|it| it.state.is_shared() && it.fence.is_none())
            });
            let Ok(Some(table)) = serving.await.map(|table| table.clone()) else {
                return;
            };
            let shards = Vec::from_iter(table.state.others());
            let ask = async |shard: &Shard| {
                let question = Question::bare(Depth::Local);
                let answer = timeout(2 * patience, self.sight(shard, &question)).await;
                answer.ok()?.ok().filter(|answer| !answer.is_copy)
            };
            // The barrier applies the end of the log, which may have brought slots.
            let asked = join_all(shards.iter().map(|shard| ask(shard)));
            let (answers, _) = tokio::join!(biased; asked, timeout(patience, self.catch_up()));
            let (mut unheard, mut is_judged) = (Vec::new(), true);
            for (shard, answer) in shards.iter().zip(&answers) {
                if let Some(map) = answer.as_ref().and_then(|answer| answer.map.as_ref()) {
                    let judged = timeout(patience, self.judge(shard.id, map)).await;
                    is_judged &= matches!(judged, Ok(Ok(())));
                }
                if !answer.as_ref().is_some_and(Description::is_from_leader) {
                    unheard.push(shard.id);
                }
            }
            let was_asked = |new: &Shard| shards.iter().any(|old| old.cluster == new.cluster);
            let now = self.routing().table().filter(|it| it.fence.is_none());
            if is_judged && now.is_some_and(|it| it.state.others().all(was_asked)) {
                return self.routing().end_check(unheard);
            }
            sleep(RETRY_AFTER).await;
        }
    }

    /// Waits for [`Self::check_start`], if that is running.
    pub(super) async fn await_check(&self) -> Outcome {
        let mut changes = self.routing().changes();
        let ended = changes.wait_for(|table| !table.as_ref().is_some_and(|it| it.is_checking()));
        match timeout(self.core.settings.hold, ended).await.is_ok() {
            true => Ok(()),
            false => Err(crate::routing::still_checking()),
        }
    }

    /// Fences this node if the map of the shard `from` shows that it must not serve.
    pub(super) async fn judge(&self, from: ShardId, map: &Map) -> Outcome {
        self.judge_succession(map);
        let table = self.unfenced_table();
        if table.is_some_and(|it| it.state.contradiction(from, map).is_some()) {
            // This member may only be behind its own shard.
            self.catch_up().await?;
            if let Some(table) = self.unfenced_table()
                && let Some(evidence) = table.state.contradiction(from, map)
            {
                let step = Step::Witness(from, map.clone(), None);
                (self.routing()).fence(&table.state, Finding::Diverged(evidence), step);
            }
        }
        Ok(())
    }

    /// Fences this node if any map has another cluster in the place of its own.
    pub(super) fn judge_succession(&self, map: &Map) {
        if let Some(table) = self
            .unfenced_table()
            .filter(|it| it.state.is_superseded_in(map))
        {
            let step = Step::Learn(map.clone());
            self.routing().fence(&table.state, Finding::Replaced, step);
        }
    }

    fn unfenced_table(&self) -> Option<Arc<Table>> {
        let table = self.routing().table();
        table.filter(|it| it.fence.is_none() && !it.state.is_copy_in(self.core.cluster))
    }

    /// Commits a fence that only this node has, so that it holds for all members and after a restart.
    pub(super) async fn record_fences(&self) {
        let mut changes = self.routing().changes();
        loop {
            let pending = changes.wait_for(|it| it.as_ref().is_some_and(|it| it.pending.is_some()));
            let Ok(Some(step)) = pending.await.map(|it| it.as_ref()?.pending.clone()) else {
                return;
            };
            let is_known = matches!(step, Step::Learn(_)) || self.keeps_history();
            if is_known && self.commit(&step).await.is_ok() {
                let is_other = |pending: Option<&Step>| pending != Some(&step);
                let done =
                    changes.wait_for(|it| is_other(it.as_ref().and_then(|it| it.pending.as_ref())));
                drop(done.await);
            } else {
                sleep(RECORD_INTERVAL).await;
            }
        }
    }

    pub(super) fn keeps_history(&self) -> bool {
        self.core.feature_level() >= HISTORY_LEVEL
    }

    /// Refuses to begin a move that another history of these slots may have made differently. The
    /// epochs of the two would then not tell which is the later.
    pub(super) async fn check_history(&self, range: SlotRange) -> Outcome {
        self.await_check().await?;
        let table = self.serving_table().await?;
        let awaited = Vec::from_iter(table.state.awaited_for(range).map(|shard| shard.id));
        let unheard = |shard: &&Shard| !self.routing().has_heard(shard.id);
        let open = (table.state.others()).filter(|it| unheard(it) || awaited.contains(&it.id));
        let open = Vec::from_iter(open);
        if open.is_empty() {
            return Ok(());
        }
        join_all(
            open.iter()
                .map(|shard| self.exchange(shard, Depth::Current)),
        )
        .await;
        let table = self.serving_table().await?;
        if let Some(refusal) = table.state.doubt_about(range) {
            return Err(refusal);
        }
        match table.state.others().find(unheard) {
            Some(shard) => refusal(format!(
                "TRYAGAIN {} has not answered since this node started, and may know of later moves",
                shard.name
            )),
            None => Ok(()),
        }
    }

    /// Ends an incoming move that `source` no longer has. Unless it was aborted while this shard was
    /// removed, one of the two was put back in time.
    pub(super) async fn end_forgotten_move(&self, source: &Shard, before: &ShardState) -> Outcome {
        let is_from_source =
            |phase: Phase, cluster| !phase.is_outgoing() && cluster == source.cluster;
        let moving = before.moving();
        let Some((_, _, details)) = moving.filter(|it| is_from_source(it.0, it.2.peer_cluster))
        else {
            return Ok(());
        };
        let answer = self.sight(source, &Question::bare(Depth::Current)).await;
        let Some(answer) = answer
            .ok()
            .filter(|it| it.capacity.is_some() && !it.is_copy && !it.has_move_to(before.own().id))
        else {
            return Ok(());
        };
        let id = MoveId {
            source: source.cluster,
            number: details.number,
        };
        let moving = self.routing().table().and_then(|it| it.state.moving());
        // A source that is about to be fenced needs the copy.
        let is_sure = (answer.standing.0.as_ref()).is_none_or(|it| it.has_heard_all);
        match answer.map {
            _ if moving.is_none_or(|it| it.2.number != id.number) => {}
            _ if before.is_removed() => drop(self.commit(&Step::Conclude(id, None)).await?),
            Some(map) if is_sure && self.keeps_history() => {
                self.commit(&Step::Witness(source.id, map, Some(id)))
                    .await?;
            }
            _ => {}
        }
        Ok(())
    }

    /// A source that has decided a later move has closed the one that this shard may still be in. That
    /// one can have the same epoch, so the maps alone do not show that this shard was put back.
    pub(super) async fn end_overtaken_move(&self, later: MoveId) -> Outcome {
        if let Some(table) = self.unfenced_table().filter(|_| self.keeps_history())
            && let Some((phase, _, details)) = table.state.moving()
            && !phase.is_outgoing()
            && details.peer_cluster == later.source
            && details.number < later.number
            && let Some(source) = table.state.map.shard(details.peer)
            && let Ok(answer) = self.sight(source, &Question::bare(Depth::Current)).await
            && let Some(map) = answer.capacity.and(answer.map)
        {
            let closed = MoveId {
                number: details.number,
                ..later
            };
            let step = Step::Witness(source.id, map, Some(closed));
            self.commit(&step).await?;
        }
        Ok(())
    }

    /// Another shard has found this cluster at the addresses of a member of the shard `id`.
    pub(super) async fn be_displaced(&self, id: ShardId, map: Map) -> Outcome {
        // Below the level, the fence would keep the shard's other members from adding this node again.
        let has_peers = map.shard(id).is_some_and(|shard| shard.members.len() > 1);
        match has_peers && !self.keeps_history() {
            true => Ok(()),
            false => self.stand_in(id, map).await,
        }
    }

    /// Fences this cluster, which has no shards, as a stand-in for the shard `id` of `map`.
    pub(super) async fn stand_in(&self, id: ShardId, map: Map) -> Outcome {
        self.levels.await_level("shard", SHARDS_LEVEL).await?;
        self.catch_up().await?;
        let Some(shard) = map.shard(id).filter(|_| self.routing().shared().is_none()) else {
            return Ok(());
        };
        let is_blank = self.is_blank_beside(shard);
        let map = stand_in_map(map, id, self.core.cluster);
        let step = match self.keeps_history() {
            true => Step::Displace(id, map, is_blank),
            false => Step::Rejoin(id, map),
        };
        self.commit(&step).await.map(drop)
    }

    /// Whether this cluster began empty, so that its keys are no copy of those of `shard`. The log of
    /// a restored or recovered cluster begins at its backup, and with another membership.
    pub(super) fn is_blank_beside(&self, shard: &Shard) -> bool {
        let membership = self.core.machine.position().membership;
        let is_first = membership.log_id().as_ref().is_none_or(|id| id.index == 0);
        let is_origin = shard.cluster == self.core.cluster && shard.name == FIRST_NAME;
        (is_first || self.core.status().purged == 0) && !is_origin
    }
}
