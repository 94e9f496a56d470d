//! Presents the cluster to Sentinel clients: every member is a Sentinel, and the leader is the
//! master that they monitor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::command::session::sentinel::{Request, Subcommand};
use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep};

use crate::node::{MemberStatus, Status};
use crate::raft::{Member, NodeId};
use crate::server::cluster::{for_transport, host_port, node_name};
use crate::server::connection::Session;
use crate::server::{Host, Shared};

/// How often the node's status is checked for a new leader.
const POLL: Duration = Duration::from_millis(50);

/// The election timeouts that a query waits for a leader: enough for a failover. After that, the
/// client should ask another node.
const WAIT_TIMEOUTS: u32 = 6;

type Fields = Vec<(&'static str, String)>;

impl<S: Host> Session<S> {
    pub(super) async fn sentinel(&self, request: Request) -> Reply {
        let (host, name) = (&self.shared.host, &self.settings.values.sentinel_name);
        if request.master.is_some_and(|given| given != name.as_bytes()) {
            return match request.subcommand {
                Subcommand::MasterAddr => Reply::NullArray,
                _ => Reply::error("ERR No such master with that name"),
            };
        }
        let status = match request.subcommand {
            Subcommand::MyId | Subcommand::Failover => host.status(),
            _ => self.localize(self.status_after_election().await),
        };
        match request.subcommand {
            Subcommand::MasterAddr => master_addr(&status),
            Subcommand::Masters => Reply::Array(vec![master(&status, name)]),
            Subcommand::Master => master(&status, name),
            Subcommand::Replicas => replicas(&status),
            Subcommand::Sentinels => sentinels(&status),
            Subcommand::CheckQuorum => check_quorum(&status),
            Subcommand::MyId => Reply::bulk(node_name(status.cluster, status.id)),
            Subcommand::Failover if voters(&status).count() < 2 => {
                Reply::error("NOGOODSLAVE No suitable replica to promote")
            }
            Subcommand::Failover => host.transfer(None).await,
        }
    }

    /// The status with a live leader or, after a wait, with none. The latter is not an error,
    /// because some clients do not try their next Sentinel after an error reply.
    async fn status_after_election(&self) -> Status {
        let (host, values) = (&self.shared.host, &self.settings.values);
        // A client asks once for each of its connections, so a node that is cut off answers at once.
        let wait = match self.shared.is_cut_off.load(SeqCst) {
            true => Duration::ZERO,
            false => values.hold.min(WAIT_TIMEOUTS * values.election_timeout),
        };
        let deadline = Instant::now() + wait;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let Ok(status) = host.topology(left).await else {
                return Status {
                    leader: None,
                    ..host.status()
                };
            };
            // A killed leader keeps its lease for a moment, but not its connections.
            let is_live =
                |leader: &MemberStatus| leader.id == status.id || leader.connected_ms.is_some();
            if left.is_zero() || leader(&status).is_some_and(is_live) {
                return status;
            }
            sleep(POLL).await;
        }
    }
}

impl<S: Host> Shared<S> {
    /// Publishes `+switch-master` to this node's subscribers whenever the leader changes.
    pub(in crate::server) async fn announce_leaders(self: Arc<Self>) {
        // Plain and TLS clients know the leader by different addresses.
        let mut known = [(false, None), (true, None)];
        while !self.is_stopping() {
            let status = self.host.status();
            for (tls, known) in &mut known {
                let status = for_transport(&self.host, status.clone(), *tls);
                if let Some(new) = leader(&status).map(|leader| &leader.member.client_addr)
                    && let Some(old) = known.replace(new.clone())
                    && old != *new
                {
                    self.publish_switch(&old, new, *tls);
                }
            }
            sleep(POLL).await;
        }
    }

    fn publish_switch(&self, old: &str, new: &str, tls: bool) {
        let name = &self.settings().values.sentinel_name;
        let [(old_host, old_port), (host, port)] = [old, new].map(host_port);
        let message = Message {
            shard: false,
            channel: Bytes::from_static(b"+switch-master"),
            payload: format!("{name} {old_host} {old_port} {host} {port}").into(),
        };
        let clients: BTreeSet<u64> = self
            .clients()
            .iter()
            .filter_map(|(id, client)| (client.info().is_tls == tls).then_some(*id))
            .collect();
        self.host
            .audience()
            .topics
            .publish_to(&message, |id| clients.contains(&id));
    }
}

fn leader(status: &Status) -> Option<&MemberStatus> {
    status
        .members
        .iter()
        .find(|member| Some(member.id) == status.leader)
}

fn voters(status: &Status) -> impl Iterator<Item = &MemberStatus> {
    status.members.iter().filter(|member| member.voter)
}

fn master_addr(status: &Status) -> Reply {
    leader(status).map_or(Reply::NullArray, |leader| {
        let (host, port) = host_port(&leader.member.client_addr);
        Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
    })
}

/// Clients need an address even if there is no leader. They get this node's, marked as down.
fn master(status: &Status, name: &str) -> Reply {
    let mut fields = vec![("name", name.to_owned())];
    fields.extend(match leader(status) {
        Some(leader) => instance(status, leader.id, &leader.member, "master", false),
        None => instance(status, status.id, &status.member, "o_down,master", true),
    });
    let others = status.members.len().saturating_sub(1);
    fields.extend([
        ("role-reported", "master".to_owned()),
        ("config-epoch", status.term.to_string()),
        ("num-slaves", others.to_string()),
        ("num-other-sentinels", others.to_string()),
        ("quorum", (voters(status).count() / 2 + 1).to_string()),
    ]);
    map(fields)
}

fn replicas(status: &Status) -> Reply {
    let (link, (master_host, master_port)) = match leader(status) {
        Some(leader) => ("ok", host_port(&leader.member.client_addr)),
        None => ("err", ("?".to_owned(), 0)),
    };
    let describe = |replica: &MemberStatus| {
        let mut fields = vec![("name", replica.member.client_addr.clone())];
        fields.extend(instance(
            status,
            replica.id,
            &replica.member,
            "slave",
            replica.is_down,
        ));
        // Priority 0 marks a replica that is never promoted.
        let priority = if replica.voter { 100 } else { 0 };
        fields.extend([
            ("role-reported", "slave".to_owned()),
            ("master-link-status", link.to_owned()),
            ("master-host", master_host.clone()),
            ("master-port", master_port.to_string()),
            ("slave-priority", priority.to_string()),
        ]);
        map(fields)
    };
    let replicas = status
        .members
        .iter()
        .filter(|member| Some(member.id) != status.leader);
    Reply::Array(replicas.map(describe).collect())
}

fn sentinels(status: &Status) -> Reply {
    let describe = |peer: &MemberStatus| {
        let mut fields = vec![("name", node_name(status.cluster, peer.id))];
        fields.extend(instance(
            status,
            peer.id,
            &peer.member,
            "sentinel",
            peer.is_down,
        ));
        map(fields)
    };
    let peers = status
        .members
        .iter()
        .filter(|member| member.id != status.id);
    Reply::Array(peers.map(describe).collect())
}

fn check_quorum(status: &Status) -> Reply {
    if status.leader.is_none() {
        return Reply::error("NOQUORUM this node does not reach a majority of the voters");
    }
    let usable = voters(status).filter(|voter| !voter.is_down).count();
    Reply::simple(format!(
        "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
    ))
}

/// The fields that masters, replicas and Sentinels share.
fn instance(status: &Status, id: NodeId, member: &Member, role: &str, is_down: bool) -> Fields {
    let (host, port) = host_port(&member.client_addr);
    let flags = match is_down {
        true => format!("s_down,{role},disconnected"),
        false => role.to_owned(),
    };
    vec![
        ("ip", host),
        ("port", port.to_string()),
        ("runid", node_name(status.cluster, id)),
        ("flags", flags),
    ]
}

fn map(fields: Fields) -> Reply {
    let pair = |(name, value)| (Reply::bulk(name), Reply::bulk(value));
    Reply::Map(fields.into_iter().map(pair).collect())
}
