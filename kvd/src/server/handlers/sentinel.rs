//! The SENTINEL command, and ROLE on the Sentinel port.

use kvd_core::command::session::sentinel::{Request, Subcommand};
use kvd_core::resp::Reply;

use crate::routing::Routing;
use crate::server::cluster::node_name;
use crate::server::host::{Admin, Host};
use crate::server::logins::Logins;
use crate::server::sentinel::{Audience, Sentinel};
use crate::server::session::Session;

pub(super) async fn sentinel(
    session: &Session,
    host: &dyn Host,
    sentinel: &Sentinel,
    routing: &Routing,
    logins: &Logins,
    request: Request,
) -> Reply {
    if routing.shared().is_some() {
        return Reply::error(
            "ERR a cluster with shards has no single master; use a Redis Cluster client",
        );
    }
    let name = &session.settings().sentinel_name;
    if request.master.is_some_and(|given| given != name.as_bytes()) {
        return match request.subcommand {
            Subcommand::MasterAddr => Reply::NullArray,
            _ => Reply::error("ERR No such master with that name"),
        };
    }
    let audience = Audience::of(&session.entry);
    let view = async || sentinel.view(sentinel.status_after_election().await, audience);
    match request.subcommand {
        Subcommand::MasterAddr => view().await.master_addr(),
        Subcommand::Masters => Reply::Array(vec![view().await.describe_master()]),
        Subcommand::Master => view().await.describe_master(),
        Subcommand::Replicas => view().await.describe_replicas(),
        Subcommand::Sentinels => view().await.describe_sentinels(),
        Subcommand::CheckQuorum => view().await.check_quorum(),
        Subcommand::MyId => {
            let status = host.status();
            Reply::bulk(node_name(status.cluster, status.id))
        }
        Subcommand::Failover => fail_over(session, host, logins).await,
    }
}

pub(super) fn role(session: &Session) -> Reply {
    let masters = vec![Reply::bulk(session.settings().sentinel_name.clone())];
    Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(masters)])
}

async fn fail_over(session: &Session, host: &dyn Host, logins: &Logins) -> Reply {
    // A Sentinel port without a password must not grant what the client port would refuse.
    if session.entry.is_sentinel
        && session.settings().sentinel_password.is_none()
        && (!logins.default_may_run(&[b"sentinel", b"failover", b""])
            || logins.is_protected_from(&session.entry.addr))
    {
        return Reply::error(
            "NOPERM SENTINEL FAILOVER needs --sentinel-password on this port, or use the client port",
        );
    }
    let members = host.status().members;
    if members.iter().filter(|member| member.voter).count() < 2 {
        return Reply::error("NOGOODSLAVE No suitable replica to promote");
    }
    host.administer(Admin::Transfer(None)).await
}
