//! Describes all shards, for SHARD STATUS, the status page and the metrics.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvd_core::keyspace::SlotRange;
use kvd_core::shards::{Map, Shard};

use super::link::{Depth, Question};
use super::{ShardPort, reason};
use crate::metrics::shards::{MoveStatus, ShardMember, ShardStatus, ShardsStatus, Slots};
use crate::routing::{Digests, Report, Sighting};

/// The name that a cluster gets when a second shard is added.
pub(super) const FIRST_NAME: &str = "shard0";

impl ShardPort {
    /// From what the node has last heard; `None` without shards.
    pub(in crate::node) fn last_status(&self) -> Option<ShardsStatus> {
        self.shard.routing().shared()?;
        Some(self.status(self.report()))
    }

    /// Asks every shard first.
    pub(super) async fn fresh_status(&self) -> ShardsStatus {
        let caught_up = tokio::time::timeout(self.core.peer_timeout(), self.shard.catch_up());
        drop(caught_up.await);
        let mut counts = BTreeMap::new();
        if let Some(table) = self.shard.routing().shared() {
            let question = Question {
                fingerprint: table.fingerprint,
                ..Question::bare(Depth::Current)
            };
            let count = async |shard: &Shard| {
                let answer = self.shard.sight(shard, &question).await.ok()?;
                Some((shard.name.clone(), answer.report.keys?))
            };
            let answers = join_all(table.state.others().map(count)).await;
            counts.extend(answers.into_iter().flatten());
        }
        self.shard.read_libraries().await;
        let down = self.core.leaders_absent(&self.core.status()).await;
        let report = self.report();
        let mut status = self.status(Report {
            keys: self.shard.count_keys().await,
            down: down.unwrap_or(report.down.clone()),
            ..report
        });
        // Meanwhile, gossip may have replaced an answer by a report whose count is a second old.
        for shard in &mut status.shards {
            shard.keys = counts.remove(&shard.name).or(shard.keys);
        }
        status
    }

    fn status(&self, report: Report) -> ShardsStatus {
        let table = self.shard.routing().table();
        let table =
            table.filter(|it| it.state.is_shared() || !it.state.is_copy_in(self.core.cluster));
        let alone = Shard {
            id: 0,
            name: FIRST_NAME.to_owned(),
            cluster: self.core.cluster,
            generation: 0,
            version: 0,
            is_removed: false,
            members: Vec::new(),
        };
        let (map, own) = match &table {
            Some(table) => (&table.state.map, table.state.own()),
            None => (&Map::new(0, alone.clone()), &alone),
        };
        let fenced = table.as_ref().and_then(|table| {
            let reason = reason(table.fence.as_ref()?);
            Some(match report.keys.filter(|_| table.state.is_stand_in()) {
                Some(1) => format!("{reason}. It keeps the 1 key that clients wrote to it"),
                Some(keys @ 2..) => {
                    format!("{reason}. It keeps the {keys} keys that clients wrote to it")
                }
                _ => reason.to_owned(),
            })
        });
        let describe = |shard: &Shard| match shard.id == own.id {
            true => {
                let current = Shard {
                    cluster: self.core.cluster,
                    members: self.shard.members(&shard.members),
                    ..shard.clone()
                };
                let sighting = Sighting {
                    report: report.clone(),
                    is_reachable: true,
                    fence: fenced.clone(),
                    digests: Some(self.shard.digests()),
                };
                describe(map, &current, Some(sighting))
            }
            false => describe(map, shard, self.shard.routing().sighting(shard)),
        };
        let mut shards = Vec::from_iter(map.live().map(describe));
        // So that shard10 follows shard9.
        shards.sort_by_cached_key(|(shard, _)| {
            let stem = shard.name.trim_end_matches(|c: char| c.is_ascii_digit());
            (stem.to_owned(), shard.name.len(), shard.name.clone())
        });
        let sharded = table.as_ref().is_some_and(|table| table.state.is_shared());
        ShardsStatus {
            sharded,
            set_id: sharded.then(|| format!("{:032x}", map.id)),
            own: own.name.clone(),
            fenced,
            shards: compared(&shards),
        }
    }
}

/// Says which shards are alike. The digests stay here, since they would let a reader test passwords.
fn compared(shards: &[(ShardStatus, Option<Digests>)]) -> Vec<ShardStatus> {
    let first_like = |own: Option<Digests>, part: fn(Digests) -> Option<u128>| {
        let own = own.and_then(part)?;
        let first = shards.iter().find(|it| it.1.and_then(part) == Some(own))?;
        Some(first.0.name.clone())
    };
    Vec::from_iter(shards.iter().map(|(shard, digests)| ShardStatus {
        needs_login: digests.map(|it| it.needs_login),
        users_as: first_like(*digests, |it| Some(it.users)),
        functions_as: first_like(*digests, |it| it.libraries),
        ..shard.clone()
    }))
}

fn slots(range: SlotRange) -> Slots {
    [range.first, range.last]
}

fn describe(
    map: &Map,
    shard: &Shard,
    sighting: Option<Sighting>,
) -> (ShardStatus, Option<Digests>) {
    let digests = sighting.as_ref().and_then(|it| it.digests);
    let reachable = sighting.as_ref().is_some_and(|it| it.is_reachable);
    let (report, fenced) = sighting.map(|it| (it.report, it.fence)).unwrap_or_default();
    let ranges = |lost| {
        map.ranges_of(shard.id, lost)
            .into_iter()
            .map(slots)
            .collect()
    };
    let leader = shard.members.iter().find(|it| Some(it.id) == report.leader);
    let moving = report.moving.map(|(phase, (range, peer))| {
        let peer = map
            .shard(peer)
            .map_or(String::new(), |peer| peer.name.clone());
        let (from, to) = match phase.is_outgoing() {
            true => (shard.name.clone(), peer),
            false => (peer, shard.name.clone()),
        };
        MoveStatus {
            from,
            to,
            slots: slots(range),
            phase: phase.name().to_owned(),
        }
    });
    let mut members = Vec::from_iter(shard.members.iter().map(|member| ShardMember {
        name: member.name.clone(),
        raft_addr: member.raft_addr.clone(),
        client_addr: member.plain_addr.clone(),
        tls_addr: member.tls_addr.clone(),
        down: !reachable || report.down.contains(&member.id),
    }));
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let status = ShardStatus {
        name: shard.name.clone(),
        cluster_id: format!("{:032x}", shard.cluster),
        slots: ranges(false),
        lost_slots: ranges(true),
        reachable,
        fenced,
        leader: leader.map(|leader| leader.name.clone()),
        keys: report.keys,
        moving,
        members,
        ..ShardStatus::default()
    };
    (status, digests)
}
