//! SHARD REMOVE, which succeeds only when no move to the shard can be decided any more.
//!
//! A shard that is up commits its own removal first. That is one entry in the log that its moves are
//! in too, so either the removal is refused or every later move is. For a shard that is down, every
//! shard with slots has to have committed the removal.

use futures_util::future::join_all;
use kvd_core::keyspace::Phase;
use kvd_core::level::HISTORY_LEVEL;
use kvd_core::resp::{Reply, refusal};
use kvd_core::shards::{Map, Shard, ShardState, Step};

use super::link::{Depth, Question};
use super::{Outcome, ShardNode};

impl ShardNode {
    pub(super) async fn remove(&self, name: &str) -> Outcome<Reply> {
        self.catch_up().await?;
        if let Some(table) = self.routing().table() {
            let (state, map) = (&table.state, &table.state.map);
            if state.is_stand_in() && state.own().name == name {
                self.levels
                    .await_level("shard|remove", HISTORY_LEVEL)
                    .await?;
                return self.commit(&Step::Release).await;
            }
            if map.named(name).is_none() && map.shards.iter().any(|shard| shard.name == name) {
                // The command is being repeated, perhaps because this part has failed.
                return self.confirm_removal(name).await;
            }
        }
        self.serving_table().await?;
        let silent = self.sync().await?;
        let table = self.serving_table().await?;
        let Some(shard) = table.state.map.named(name) else {
            return match table.state.map.shards.iter().any(|it| it.name == name) {
                true => self.confirm_removal(name).await,
                false => refusal(format!("ERR there is no shard named {name}")),
            };
        };
        self.check_removable(&table.state, shard, &silent)?;
        let is_own = shard.cluster == self.core.cluster;
        let has_agreed =
            is_own || !silent.contains(&shard.name) && self.ask_to_leave(shard).await?;
        self.commit(&Step::Remove(shard.id)).await?;
        tracing::info!(shard = name, "shard removed");
        if !is_own {
            // If it is down, it learns of its removal when it returns.
            drop(self.exchange(shard, Depth::Local).await);
        }
        self.sync().await?;
        match has_agreed {
            true => Ok(Reply::Ok),
            false => self.confirm_removal(name).await,
        }
    }

    /// Refuses what the shards' last answers speak against, before anything is committed.
    fn check_removable(&self, state: &ShardState, shard: &Shard, silent: &[String]) -> Outcome {
        let name = &shard.name;
        // An owner that is down may have decided to move its slots to this shard.
        let may_move = |other: &&Shard| other.id != shard.id && state.map.has_slots(other.id);
        if let Some(owner) = (state.others().filter(may_move)).find(|it| silent.contains(&it.name))
        {
            return refusal(format!("TRYAGAIN {} does not answer", owner.name));
        }
        let is_open = |phase, peer| phase != Phase::Aborted && peer == shard.id;
        let moves_to_it = |other: &Shard| {
            let moving = (self.routing().sighting(other)).and_then(|it| it.report.moving);
            moving.is_some_and(|(phase, (_, peer))| is_open(phase, peer))
        };
        if state.others().any(moves_to_it) {
            return refusal(format!("TRYAGAIN {name} is part of a move"));
        }
        if state.map.has_slots(shard.id) {
            return refusal(format!("ERR {name} still has slots"));
        }
        match state.moving().is_some_and(|it| is_open(it.0, it.2.peer)) {
            true => refusal(format!("TRYAGAIN {name} is part of a move")),
            false => Ok(()),
        }
    }

    /// Has the shard commit its own removal. Returns `false` if it cannot be asked to.
    async fn ask_to_leave(&self, shard: &Shard) -> Outcome<bool> {
        let answer = self.sight(shard, &Question::bare(Depth::Local)).await;
        let standing = answer.ok().and_then(|answer| answer.standing.0);
        if standing.is_none_or(|standing| standing.fence.is_some()) {
            return Ok(false);
        }
        let step = Step::Remove(shard.id);
        (self.send(shard, step, None, self.core.settings.write_timeout)).await?;
        Ok(true)
    }

    /// Succeeds if every shard with slots has committed the removal, and had handed none over.
    async fn confirm_removal(&self, name: &str) -> Outcome<Reply> {
        let Some(before) = self.routing().table() else {
            return refusal("ERR this cluster has no shards");
        };
        let is_gone = |map: &Map| {
            let mut removed = before.state.map.shards.iter().filter(|it| it.name == name);
            removed.all(|it| map.live().all(|live| live.id != it.id))
        };
        let question = Question {
            map: before.fence.is_none().then(|| before.state.map.clone()),
            ..Question::bare(Depth::Current)
        };
        let others = Vec::from_iter(before.state.others());
        let answers = join_all(others.iter().map(|shard| self.sight(shard, &question))).await;
        let (mut map, mut unsure) = (before.state.map.clone(), Vec::new());
        for (shard, answer) in others.into_iter().zip(answers) {
            let answer = answer
                .ok()
                .filter(|it| it.capacity.is_some() && !it.is_copy);
            let theirs = answer.and_then(|it| it.map).filter(|it| it.id == map.id);
            theirs.iter().for_each(|theirs| map.merge(theirs, None));
            unsure.extend((!theirs.as_ref().is_some_and(is_gone)).then_some(shard));
        }
        if !is_gone(&map) {
            return refusal(format!(
                "ERR {name} has received slots while it did not answer; keep its nodes and their \
                 data, and repeat the command"
            ));
        }
        match unsure.iter().find(|shard| map.has_slots(shard.id)) {
            Some(owner) => refusal(format!(
                "TRYAGAIN {} has not confirmed the removal of {name}",
                owner.name
            )),
            None => Ok(Reply::Ok),
        }
    }
}
