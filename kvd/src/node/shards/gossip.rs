//! Keeps the map and the other shards' leaders current. There is no directory: every member asks every
//! other shard, and leaders also pass on and commit what is newer.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use kvd_core::resp::Reply;
use kvd_core::shards::{Map, Shard, Step};
use tokio::time::{MissedTickBehavior, interval};

use super::link::{Depth, Description, Question};
use super::{Outcome, ShardNode};
use crate::routing::Table;

/// It bounds how long a redirect may name a former leader.
const INTERVAL: Duration = Duration::from_millis(250);

impl ShardNode {
    pub(super) async fn gossip(&self) {
        let mut every = interval(INTERVAL);
        every.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut changes = self.routing().changes();
        // A shard that is down must not delay the news of the others.
        let (mut asking, mut asked) = (FuturesUnordered::new(), BTreeSet::new());
        let mut has_warned = false;
        loop {
            tokio::select! {
                biased;
                Some(id) = asking.next() => {
                    asked.remove(&id);
                    continue;
                }
                _ = every.tick() => {}
                _ = changes.changed() => if !self.routing().has_unseen_shard() {
                    continue;
                },
            }
            let Some(table) = self.routing().shared().filter(|it| it.fence.is_none()) else {
                continue;
            };
            if self.routing().is_standalone.load(SeqCst)
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!(
                    "this node is in a shard, but cluster clients cannot use it: set cluster-enabled yes"
                );
            }
            for shard in table.state.others().chain([table.state.own()]) {
                if asked.insert(shard.id) {
                    let shard = shard.clone();
                    asking.push(async move {
                        match shard.cluster == self.core.cluster {
                            true => {
                                drop(self.announce().await);
                                self.read_libraries().await;
                            }
                            false => self.visit(&shard).await,
                        }
                        shard.id
                    });
                }
            }
        }
    }

    async fn visit(&self, shard: &Shard) {
        let before = self.routing().table();
        if let Ok(answer) = self.exchange(shard, Depth::Local).await
            && let Some(before) = before.filter(|it| self.leads() && !it.is_checking())
            && !answer.has_move_to(before.state.own().id)
        {
            // The next visit tries again.
            drop(Box::pin(self.end_forgotten_move(shard, &before.state)).await);
        }
    }

    /// On the leader, records the members if they have changed.
    pub(super) async fn announce(&self) -> Outcome {
        if let Some(table) = self.routing().table().filter(|_| self.leads()) {
            let known = &table.state.own().members;
            let members = self.members(known);
            if members != *known && !members.is_empty() {
                self.commit(&Step::Announce(members)).await?;
            }
        }
        Ok(())
    }

    /// A leader's question has the map, unless the shard has last reported the same.
    pub(super) fn question(&self, shard: &Shard, depth: Depth) -> Question {
        let Some(table) = self.routing().table() else {
            return Question::bare(depth);
        };
        let theirs = self
            .routing()
            .sighting(shard)
            .map(|it| it.report.fingerprint);
        let tells = self.leads() && table.fence.is_none() && theirs != Some(table.fingerprint);
        Question {
            fingerprint: table.fingerprint,
            map: tells.then(|| table.state.map.clone()),
            depth,
        }
    }

    /// Asks a shard, and judges its map. A leader also exchanges maps with it.
    pub(super) async fn exchange(
        &self,
        shard: &Shard,
        depth: Depth,
    ) -> Result<Description, String> {
        let answer = self.sight(shard, &self.question(shard, depth)).await?;
        // The answer has no map if that is the same.
        let table = self.routing().table();
        let same = table.filter(|it| it.fingerprint == answer.report.fingerprint);
        let map = (answer.map.as_ref()).or(same.as_ref().map(|it| &it.state.map));
        if let Some(map) = map.filter(|_| !answer.is_copy) {
            let heard = match self.leads() {
                true => Box::pin(self.learn(shard.cluster, map)).await,
                false => Box::pin(self.judge(shard.id, map)).await,
            };
            // Otherwise the next exchange tries again.
            if heard.is_ok() && answer.is_from_leader() {
                self.routing().note_heard(shard.id);
            }
        }
        Ok(answer)
    }

    /// Commits what is newer in the map of the cluster `from`, unless that has been replaced.
    pub(super) async fn learn(&self, from: u128, map: &Map) -> Outcome {
        let Some(table) = self.routing().table() else {
            return Ok(());
        };
        let state = &table.state;
        let is_current = |claimed: &Shard| {
            let known = state.map.shard(claimed.id);
            known.is_none_or(|known| known.cluster == from || known.generation < claimed.generation)
        };
        let senders = (map.shards.iter()).filter(|it| it.cluster == from && is_current(it));
        // A cluster that was removed and added again is in the map twice.
        let Some(sender) = senders.min_by_key(|it| it.is_removed) else {
            return Ok(());
        };
        if state.is_copy_in(self.core.cluster) || state.map.id != map.id {
            return Ok(());
        }
        self.judge(sender.id, map).await?;
        let is_fenced = |table: &Table| table.fence.is_some() || table.pending.is_some();
        if self.routing().table().is_none_or(|table| is_fenced(&table)) {
            return Ok(());
        }
        if state.is_reassured_by(sender.id, map) {
            self.commit(&Step::Witness(sender.id, map.clone(), None))
                .await?;
        } else if *map != state.map && state.would_learn(map) {
            self.commit(&Step::Learn(map.clone())).await?;
        }
        Ok(())
    }

    /// Exchanges maps with all shards, and then passes on what they have told. Returns the names of
    /// those that have not answered.
    pub(super) async fn sync(&self) -> Outcome<Vec<String>> {
        self.announce().await?;
        let mut silent = Vec::new();
        for round in 0..2 {
            let Some(table) = self.routing().table() else {
                break;
            };
            let needs_news = |shard: &&Shard| {
                let known = self
                    .routing()
                    .sighting(shard)
                    .map(|it| it.report.fingerprint);
                !silent.contains(&shard.name) && (round == 0 || known != Some(table.fingerprint))
            };
            let shards = Vec::from_iter(table.state.others().filter(needs_news));
            let asked = shards
                .iter()
                .map(|shard| self.exchange(shard, Depth::Current));
            for (shard, answer) in shards.iter().zip(join_all(asked).await) {
                if !answer.is_ok_and(|answer| answer.capacity.is_some()) {
                    silent.push(shard.name.clone());
                }
            }
        }
        Ok(silent)
    }

    pub(super) async fn sync_command(&self) -> Outcome<Reply> {
        self.catch_up().await?;
        match self.routing().shared().map(|table| table.fence.clone()) {
            Some(Some(fence)) => return Err(fence),
            Some(None) => {}
            None => return Ok(Reply::Array(Vec::new())),
        }
        Ok(Reply::Array(
            self.sync().await?.into_iter().map(Reply::bulk).collect(),
        ))
    }
}
