//! Presents the shards as a Redis Cluster, with each leader as its primary.

use kvd_core::command::session::effect::Cluster;
use kvd_core::keyspace::SlotRange;
use kvd_core::resp::Reply;
use sha2::{Digest as _, Sha256};

use super::host::{Host, MemberPort};
use super::topology::{Listed, Topology};
use crate::config::address;
use crate::node::{MemberStatus, Role, Status};

/// The Redis Cluster node id: 40 hex digits.
pub(super) fn node_name(cluster: u128, node: u64) -> String {
    let mut digest = Sha256::new();
    digest.update(cluster.to_le_bytes());
    digest.update(node.to_le_bytes());
    kvd_core::hex::text(&digest.finalize()[..20])
}

/// Splits `host:port`, and removes the brackets of an IPv6 host.
pub(super) fn host_port(addr: &str) -> (String, i64) {
    let (host, port) = address::split(addr);
    (host.to_owned(), port.parse().unwrap_or(0))
}

/// `status` as a client on a TLS connection, or else on a plain one, should see it: each member's
/// `client_addr` is its address for that kind of connection.
///
/// A member without such a port is down, with port 0. If that member leads, this node appears as
/// the primary, since it forwards commands.
pub(super) fn for_transport(host: &dyn Host, mut status: Status, tls: bool) -> Status {
    let mut stands_in = false;
    for peer in &mut status.members {
        let addr = host.addr(MemberPort::Client { of: peer, tls });
        peer.member.client_addr = addr.unwrap_or_else(|| {
            stands_in |= std::mem::take(&mut peer.leader);
            peer.is_down = true;
            address::join(address::split(&peer.member.client_addr).0, 0)
        });
    }
    if let Some(own) = status.members.iter_mut().find(|peer| peer.id == status.id) {
        own.leader |= stands_in;
        status.member.clone_from(&own.member);
    }
    if stands_in {
        (status.role, status.leader) = (Role::Leader, Some(status.id));
    }
    status
}

/// The reachable members other than the leader. A leader that has lost its quorum is listed in
/// neither role.
fn reachable_replicas(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    let own = (status.role == Role::Leader).then_some(status.id);
    let members = status.members.iter();
    members.filter(move |member| !member.leader && !member.is_down && own != Some(member.id))
}

/// Members with the leader first.
fn members(status: &Status) -> Vec<&MemberStatus> {
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|member| (!member.leader, member.id));
    members
}

pub(super) fn reply(what: &Cluster, topology: &Topology, wall_ms: u64, tls: bool) -> Reply {
    let (own, shards) = (&topology.own, topology.shards.iter());
    match what {
        Cluster::MyId => Reply::bulk(node_name(own.cluster, own.id)),
        Cluster::Slots => slots(topology),
        Cluster::Shards => Reply::Array(shards.map(|it| shard(it, tls)).collect()),
        Cluster::Nodes => Reply::text(shards.map(nodes).collect::<String>()),
        Cluster::Info => Reply::text(info(topology)),
        Cluster::Links => links(own, wall_ms),
        Cluster::Replicas(of) => replicas(topology, of),
    }
}

/// The id of this node's shard. No node has the id 0.
pub(super) fn shard_id(status: &Status) -> Reply {
    Reply::bulk(node_name(status.cluster, 0))
}

fn links(status: &Status, wall_ms: u64) -> Reply {
    let text = |text: &str| Reply::bulk_from(text);
    let links = status.members.iter().filter_map(|member| {
        let since_ms = wall_ms.saturating_sub(member.connected_ms?);
        Some(Reply::fields([
            ("direction", text("to")),
            ("node", Reply::bulk(node_name(status.cluster, member.id))),
            ("create-time", Reply::Int(since_ms as i64)),
            ("events", text("rw")),
            ("send-buffer-allocated", Reply::Int(0)),
            ("send-buffer-used", Reply::Int(0)),
        ]))
    });
    Reply::Array(links.collect())
}

/// The lines of NODES that name `of` as their primary.
fn replicas(topology: &Topology, of: &str) -> Reply {
    let found = topology.shards.iter().find_map(|shard| {
        let wanted = |member: &&MemberStatus| node_name(shard.status.cluster, member.id) == of;
        Some((shard, shard.status.members.iter().find(wanted)?))
    });
    let Some((shard, member)) = found else {
        return Reply::error(format!("ERR Unknown node {of}"));
    };
    if !member.leader {
        return Reply::error("ERR The specified node is not a master");
    }
    let lines = nodes(shard);
    let lines = lines.lines().filter(|line| !line.starts_with(of));
    Reply::Array(lines.map(Reply::bulk_from).collect())
}

fn bounds(range: &SlotRange) -> [Reply; 2] {
    [range.first, range.last].map(|slot| Reply::Int(slot.into()))
}

fn slots(topology: &Topology) -> Reply {
    let mut ranges = Vec::new();
    for shard in &topology.shards {
        let nodes = slot_nodes(&shard.status);
        let entry = |range| Reply::Array([&bounds(range)[..], &nodes].concat());
        ranges.extend(shard.slots.iter().map(|range| (range.first, entry(range))));
    }
    ranges.sort_by_key(|(first, _)| *first);
    Reply::Array(ranges.into_iter().map(|(_, entry)| entry).collect())
}

fn slot_nodes(status: &Status) -> Vec<Reply> {
    let leader = status.members.iter().filter(|member| member.leader);
    let nodes = leader.chain(reachable_replicas(status)).map(|member| {
        let (host, port) = host_port(&member.member.client_addr);
        Reply::Array(vec![
            Reply::bulk(host),
            Reply::Int(port),
            Reply::bulk(node_name(status.cluster, member.id)),
            Reply::Map(Vec::new()),
        ])
    });
    nodes.collect()
}

fn shard(Listed { slots, status, .. }: &Listed, tls: bool) -> Reply {
    let text = |text: &str| Reply::bulk_from(text);
    let nodes = members(status).into_iter().map(|member| {
        let (host, port) = host_port(&member.member.client_addr);
        let mut fields = vec![
            ("id", Reply::bulk(node_name(status.cluster, member.id))),
            ("port", Reply::Int(port)),
            ("ip", text(&host)),
            ("endpoint", text(&host)),
            (
                "role",
                text(if member.leader { "master" } else { "replica" }),
            ),
            (
                "replication-offset",
                Reply::Int(member.matched.unwrap_or(status.committed) as i64),
            ),
            (
                "health",
                text(if member.is_down { "fail" } else { "online" }),
            ),
        ];
        // Some clients read only `port`, so it has the TLS port too.
        if tls {
            fields.insert(2, ("tls-port", Reply::Int(port)));
        }
        Reply::fields(fields)
    });
    Reply::fields([
        (
            "slots",
            Reply::Array(slots.iter().flat_map(bounds).collect()),
        ),
        ("nodes", Reply::Array(nodes.collect())),
    ])
}

fn nodes(
    Listed {
        slots,
        epoch,
        status,
    }: &Listed,
) -> String {
    let slots: String = slots.iter().map(|range| format!(" {range}")).collect();
    let primary = status.members.iter().find(|member| member.leader);
    let primary = primary.map_or("-".to_owned(), |member| {
        node_name(status.cluster, member.id)
    });
    let line = |member: &MemberStatus| {
        let (host, port) = host_port(&member.member.client_addr);
        let (_, raft_port) = host_port(&member.member.raft_addr);
        let myself = if member.id == status.id {
            "myself,"
        } else {
            ""
        };
        let (role, of, slots) = match member.leader {
            true => ("master", "-", slots.as_str()),
            false => ("slave", primary.as_str(), ""),
        };
        let (fail, link) = match member.is_down {
            true => (",fail", "disconnected"),
            false => ("", "connected"),
        };
        format!(
            "{} {host}:{port}@{raft_port} {myself}{role}{fail} {of} 0 0 {epoch} {link}{slots}\n",
            node_name(status.cluster, member.id),
        )
    };
    members(status).into_iter().map(line).collect()
}

/// The state is that of this node's own shard, which serves while others are down.
fn info(topology: &Topology) -> String {
    let (own, shards) = (&topology.own, || topology.shards.iter());
    let count = |shard: &Listed| shard.slots.iter().map(|it| it.count()).sum::<usize>();
    let assigned: usize = shards().map(count).sum();
    let served: usize = shards()
        .filter(|it| it.status.leader.is_some())
        .map(count)
        .sum();
    let is_ok = own.leader.is_some() && !topology.is_fenced;
    format!(
        "cluster_enabled:1\r\ncluster_state:{}\r\ncluster_slots_assigned:{assigned}\r\n\
         cluster_slots_ok:{served}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\n\
         cluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{}\r\n\
         cluster_my_epoch:{}\r\n",
        if is_ok { "ok" } else { "fail" },
        if is_ok { assigned - served } else { 0 },
        shards().map(|it| it.status.members.len()).sum::<usize>(),
        shards().filter(|it| !it.slots.is_empty()).count(),
        shards().map(|it| it.epoch).fold(0, u64::max),
        topology.own_epoch,
    )
}

/// ROLE.
pub(super) fn role(status: &Status) -> Reply {
    let text = |text: &str| Reply::bulk_from(text);
    if status.role == Role::Leader {
        let others = reachable_replicas(status).map(|member| {
            let (host, port) = host_port(&member.member.client_addr);
            let offset = member.matched.unwrap_or(0);
            Reply::Array(vec![
                text(&host),
                Reply::bulk(port.to_string()),
                Reply::bulk(offset.to_string()),
            ])
        });
        return Reply::Array(vec![
            text("master"),
            Reply::Int(status.committed as i64),
            Reply::Array(others.collect()),
        ]);
    }
    let leader = status.members.iter().find(|member| member.leader);
    let (host, port) = leader.map_or((String::new(), 0), |leader| {
        host_port(&leader.member.client_addr)
    });
    Reply::Array(vec![
        text("slave"),
        text(&host),
        Reply::Int(port),
        text(if leader.is_some() {
            "connected"
        } else {
            "connect"
        }),
        Reply::Int(status.applied as i64),
    ])
}

/// The replicas as INFO lists them, and the leader's address.
pub(super) fn replication(status: &Status) -> Vec<(String, String)> {
    let mut lines = Vec::new();
    let mut line = |name: &str, value: String| lines.push((name.to_owned(), value));
    if status.role == Role::Leader {
        line("role", "master".to_owned());
        let others: Vec<_> = reachable_replicas(status).collect();
        line("connected_slaves", others.len().to_string());
        for (n, member) in others.iter().enumerate() {
            let (host, port) = host_port(&member.member.client_addr);
            let lag = member.heard_ms.map_or(0, |ms| ms / 1000);
            let offset = member.matched.unwrap_or(0);
            let text = format!("ip={host},port={port},state=online,offset={offset},lag={lag}");
            line(&format!("slave{n}"), text);
        }
    } else {
        line("role", "slave".to_owned());
        if let Some(leader) = status.members.iter().find(|member| member.leader) {
            let (host, port) = host_port(&leader.member.client_addr);
            line("master_host", host);
            line("master_port", port.to_string());
        }
        let up = if status.leader.is_some() {
            "up"
        } else {
            "down"
        };
        line("master_link_status", up.to_owned());
        line("connected_slaves", "0".to_owned());
    }
    line("master_repl_offset", status.committed.to_string());
    lines
}
