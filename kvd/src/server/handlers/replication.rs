//! Commands about replication: topology, membership, leadership and WAIT.

use std::time::Duration;

use kvd_core::command::session::effect::{Cluster, Successor, Unblocked};
use kvd_core::keyspace::Phase;
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep, timeout};

use crate::config::Consistency;
use crate::env::Env;
use crate::node::{JoinRequest, Role, Status};
use crate::routing::{Routing, Table};
use crate::server::clients::unblocked_error;
use crate::server::cluster;
use crate::server::cut_off::CutOff;
use crate::server::host::{Admin, Host, internal};
use crate::server::session::Session;
use crate::server::settings::LiveSettings;
use crate::server::topology::Topology;

const SIGHTING_POLL: Duration = Duration::from_millis(2);

/// WAIT, which CLIENT UNBLOCK can end.
pub(super) async fn wait(
    session: &Session,
    host: &dyn Host,
    replicas: u64,
    timeout: Option<Duration>,
) -> Reply {
    let index = session.last_write();
    let count = |patience| {
        host.administer(Admin::CountReplicas {
            index,
            wanted: replicas,
            patience,
        })
    };
    let unblocked = tokio::select! {
        biased;
        Ok(with) = session.entry.block() => with,
        holders = count(timeout) => return holders,
    };
    match unblocked {
        Unblocked::Timeout => count(Some(Duration::ZERO)).await,
        Unblocked::Error => unblocked_error(),
    }
}

pub(super) async fn wait_aof(
    session: &Session,
    host: &dyn Host,
    replicas: u64,
    timeout: Option<Duration>,
) -> Reply {
    match wait(session, host, replicas, timeout).await {
        holders @ Reply::Int(_) => Reply::Array(vec![Reply::Int(1), holders]),
        error => error,
    }
}

pub(super) async fn topology(
    session: &mut Session,
    host: &dyn Host,
    routing: &Routing,
    settings: &LiveSettings,
    env: &Env,
    what: Cluster,
) -> Reply {
    session.note_cluster_command();
    // The topology needs a leader. INFO and MYID are for diagnosis, so they do not wait for
    // one.
    let status = match what {
        Cluster::Info | Cluster::MyId => Ok(host.status()),
        _ => host.topology(settings.get().hold).await,
    };
    let wall_ms = env.clock.wall_ms();
    let is_local = matches!(what, Cluster::Info | Cluster::MyId);
    if !is_local && status.is_ok() && routing.any() {
        // A follower's map must have the moves that were acknowledged.
        drop(host.read(Consistency::Linearizable, 0).await);
        // Just after a start or an addition, it would have to guess a primary.
        let deadline = Instant::now() + session.settings().election_timeout;
        let is_checking = || routing.shared().is_some_and(|table| table.is_checking());
        while (routing.has_unseen_shard() || is_checking()) && Instant::now() < deadline {
            sleep(SIGHTING_POLL).await;
        }
    }
    let has_leader = status.as_ref().is_ok_and(|it| it.leader.is_some());
    if matches!(what, Cluster::Info) && has_leader && routing.shared().is_some() {
        let _ = timeout(
            4 * session.settings().election_timeout,
            await_arrivals(host, routing),
        )
        .await;
    }
    let table = routing.shared();
    if let Some(fence) = table
        .as_ref()
        .and_then(|it| it.fence.clone())
        .filter(|_| !is_local)
    {
        return fence;
    }
    match status {
        Ok(status) => {
            let own = cluster::for_transport(host, status, session.entry.is_tls);
            let topology = Topology::new(own, table.as_deref(), routing, session.entry.is_tls);
            cluster::reply(&what, &topology, wall_ms, session.entry.is_tls)
        }
        Err(reply) => reply,
    }
}

/// Waits until this node's config epoch counts all slots that other nodes may give its shard. A
/// client that scans takes the slots from those nodes, and the epoch from this one.
async fn await_arrivals(host: &dyn Host, routing: &Routing) {
    drop(host.read(Consistency::Linearizable, 0).await);
    let is_arriving = |table: &Table| {
        table.fence.is_none() && matches!(table.state.moving(), Some((Phase::Ready, ..)))
    };
    let mut changes = routing.changes();
    let settled = changes.wait_for(|now| !now.as_deref().is_some_and(is_arriving));
    drop(settled.await);
}

/// The status that clients see.
pub(super) fn shown_status(session: &Session, host: &dyn Host, cut_off: &CutOff) -> Status {
    let mut status = cluster::for_transport(host, host.status(), session.entry.is_tls);
    if cut_off.poses_as_primary() {
        status.role = Role::Leader;
        status.members.clear();
    }
    status
}

pub(super) fn set_readonly(session: &mut Session, on: bool) -> Reply {
    session.set_readonly(on);
    Reply::Ok
}

pub(super) async fn transfer_leader(host: &dyn Host, to: Successor) -> Reply {
    let status = host.status();
    let to = match to {
        Successor::Any => None,
        Successor::This if status.role == Role::Leader => {
            return Reply::error("ERR You should send CLUSTER FAILOVER to a replica");
        }
        Successor::This => Some(status.id),
        Successor::Named(name) => {
            let named = status
                .members
                .iter()
                .find(|member| member.member.name == name || format!("{:016x}", member.id) == name);
            match named {
                Some(member) => Some(member.id),
                None => return Reply::error("ERR invalid target node id"),
            }
        }
    };
    host.administer(Admin::Transfer(to)).await
}

/// RAFT.NODE ADD has no name argument, so the address is the name.
pub(super) async fn add_node(host: &dyn Host, addr: String) -> Reply {
    let name = addr.clone();
    let request = JoinRequest {
        name: name.clone(),
        raft_addr: addr,
        voter: true,
    };
    let reply = host.administer(Admin::Join(request)).await;
    if reply.is_error() {
        return reply;
    }
    let status = host.status();
    let added = status
        .members
        .iter()
        .find(|member| member.member.name == name);
    match added {
        Some(member) => Reply::Array(vec![
            Reply::bulk(format!("{:016x}", member.id)),
            Reply::bulk(format!("{:032x}", status.cluster)),
        ]),
        None => internal(),
    }
}

pub(super) async fn remove_node(host: &dyn Host, id: u64) -> Reply {
    let members = host.status().members;
    match members.into_iter().find(|member| member.id == id) {
        Some(member) => host.administer(Admin::Leave(member.member.name)).await,
        None => Reply::error("ERR node id does not exist"),
    }
}
