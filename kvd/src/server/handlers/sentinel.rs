//! The SENTINEL command, and ROLE on the Sentinel port.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use kvd_core::command::session::sentinel::{Request, Subcommand};
use kvd_core::resp::Reply;
use tokio::time::{Instant, sleep};

use crate::node::{MemberStatus, Status};
use crate::server::cluster::node_name;
use crate::server::connection::Session;
use crate::server::host::Admin;
use crate::server::sentinel::{Audience, POLL, View};

/// The election timeouts that a query waits for a leader: enough for a failover. After that, the
/// client should ask another node.
const WAIT_TIMEOUTS: u32 = 6;

impl Session {
    pub(super) async fn sentinel(&self, request: Request) -> Reply {
        if self.shared.routing.shared().is_some() {
            return Reply::error(
                "ERR a cluster with shards has no single master; use a Redis Cluster client",
            );
        }
        let name = &self.settings.sentinel_name;
        if request.master.is_some_and(|given| given != name.as_bytes()) {
            return match request.subcommand {
                Subcommand::MasterAddr => Reply::NullArray,
                _ => Reply::error("ERR No such master with that name"),
            };
        }
        let view = async || self.sentinel_view(Some(self.status_after_election().await));
        match request.subcommand {
            Subcommand::MasterAddr => view().await.master_addr(),
            Subcommand::Masters => Reply::Array(vec![view().await.describe_master()]),
            Subcommand::Master => view().await.describe_master(),
            Subcommand::Replicas => view().await.describe_replicas(),
            Subcommand::Sentinels => view().await.describe_sentinels(),
            Subcommand::CheckQuorum => view().await.check_quorum(),
            Subcommand::MyId => {
                let status = self.shared.host.status();
                Reply::bulk(node_name(status.cluster, status.id))
            }
            Subcommand::Failover => self.fail_over().await,
        }
    }

    pub(super) fn sentinel_role(&self) -> Reply {
        let masters = vec![Reply::bulk(self.settings.sentinel_name.clone())];
        Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(masters)])
    }

    /// What this client is to see of `status`, by default the node's own.
    pub(super) fn sentinel_view(&self, status: Option<Status>) -> View {
        let status = status.unwrap_or_else(|| self.shared.host.status());
        self.shared.sentinel_view(status, Audience::of(&self.entry))
    }

    async fn fail_over(&self) -> Reply {
        let shared = &self.shared;
        // A Sentinel port without a password must not grant what the client port would refuse.
        if self.entry.is_sentinel
            && self.settings.sentinel_password.is_none()
            && (!shared.default_may_run(&[b"sentinel", b"failover", b""])
                || shared.is_protected_from(&self.entry.addr))
        {
            return Reply::error(
                "NOPERM SENTINEL FAILOVER needs --sentinel-password on this port, or use the client port",
            );
        }
        let members = shared.host.status().members;
        if members.iter().filter(|member| member.voter).count() < 2 {
            return Reply::error("NOGOODSLAVE No suitable replica to promote");
        }
        shared.host.administer(Admin::Transfer(None)).await
    }

    /// The status with a live leader or, after a wait, with none. The latter is not an error,
    /// because some clients do not try their next Sentinel after an error reply.
    async fn status_after_election(&self) -> Status {
        let (host, values) = (&*self.shared.host, &self.settings);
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
            if left.is_zero()
                || status
                    .members
                    .iter()
                    .filter(|member| member.leader)
                    .any(is_live)
            {
                return status;
            }
            sleep(POLL).await;
        }
    }
}
