//! All shards with their slots and members, as the CLUSTER commands show them.

use kvd_core::keyspace::SlotRange;
use kvd_core::shards::Shard;

use crate::config::address;
use crate::node::{MemberStatus, Status};
use crate::raft::Member;
use crate::routing::{Routing, Table};

pub(super) struct Topology {
    /// This node's view of its own shard.
    pub(super) own: Status,
    /// Its own shard is among them, also after its removal.
    pub(super) shards: Vec<Listed>,
    /// The config epoch of its own shard.
    pub(super) own_epoch: u64,
    /// This cluster serves no keys.
    pub(super) is_fenced: bool,
}

pub(super) struct Listed {
    pub(super) slots: Vec<SlotRange>,
    pub(super) epoch: u64,
    pub(super) status: Status,
}

impl Topology {
    /// Without a table, the cluster is one shard with all slots.
    pub(super) fn new(own: Status, table: Option<&Table>, routing: &Routing, tls: bool) -> Self {
        // The last shard keeps its map, and its epoch must not fall when the others have left.
        let latest = routing.table();
        let state = table.or(latest.as_deref()).map(|table| &table.state);
        let own_epoch = state.map_or(own.term, |it| it.map.config_epoch(it.own().id));
        let mut shards = vec![Listed {
            slots: vec![SlotRange::ALL],
            epoch: own_epoch,
            status: own.clone(),
        }];
        if let Some(Table { state, .. }) = table {
            shards[0].slots = state.map.ranges_of(state.own().id, false);
            shards.extend(state.others().map(|shard| Listed {
                slots: state.map.ranges_of(shard.id, false),
                epoch: state.map.config_epoch(shard.id),
                status: status_of(shard, &own, routing, tls),
            }));
        }
        shards.sort_by_key(|shard| shard.slots.first().map_or(u16::MAX, |it| it.first));
        Topology {
            own,
            shards,
            own_epoch,
            is_fenced: table.is_some_and(|table| table.fence.is_some()),
        }
    }
}

/// Another shard, seen from this node. The member that redirects name is its primary, even while it
/// has no leader, because clients refuse a map with slots that have none.
fn status_of(shard: &Shard, own: &Status, routing: &Routing, tls: bool) -> Status {
    let sighting = routing.sighting(shard);
    let is_silent = sighting.as_ref().is_some_and(|it| !it.is_reachable);
    let report = sighting.map(|it| it.report).unwrap_or_default();
    let contacts = routing.contacts(shard);
    let primary = contacts
        .iter()
        .find(|it| routing.client_addr(it, tls).is_some());
    let primary = primary.or(contacts.first()).map(|member| member.id);
    let describe = |member: &kvd_core::shards::Member| MemberStatus {
        id: member.id,
        member: Member {
            name: member.name.clone(),
            raft_addr: member.raft_addr.clone(),
            client_addr: routing.client_addr(member, tls).map_or_else(
                || address::join(address::split(&member.raft_addr).0, 0),
                str::to_owned,
            ),
        },
        voter: true,
        leader: primary == Some(member.id),
        matched: Some(0),
        heard_ms: None,
        connected_ms: None,
        is_down: is_silent
            || report.down.contains(&member.id)
            || routing.client_addr(member, tls).is_none(),
    };
    Status {
        cluster: shard.cluster,
        leader: report.leader.filter(|_| !is_silent),
        term: report.term,
        members: shard.members.iter().map(describe).collect(),
        ..own.clone()
    }
}
