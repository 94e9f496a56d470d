//! MOVED and REDIRECT: finds the steps that belong to another shard, or to the leader.

use kvd_core::keyspace;
use kvd_core::resp::Reply;

use crate::config::Consistency;
use crate::node::RedirectMode;
use crate::server::cluster;
use crate::server::connection::batch::BatchStep;
use crate::server::connection::slots::{Hold, Placer};
use crate::server::host::{Host, MemberPort};
use crate::server::request::Request;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// The target of a redirect.
struct Redirect {
    addr: String,
    /// REDIRECT the whole connection, rather than MOVED for one slot.
    whole: bool,
}

/// Whether [`refusals`] can find any.
#[inline]
pub(super) fn may_refuse(shared: &Shared, session: &Session, steps: &[BatchStep]) -> bool {
    let needs_leader =
        session.read_level() != Consistency::Local || steps.iter().any(BatchStep::writes);
    shared.routing.any() || needs_leader && redirect_target(session, &*shared.host).is_some()
}

/// Waits while a move holds any of the steps. Then returns the reply of each that is not to be
/// executed on this node.
pub(super) async fn refusals(
    shared: &Shared,
    session: &Session,
    steps: &[BatchStep],
    hold: &mut Hold,
) -> Vec<Option<Reply>> {
    let mut refusals = if shared.routing.any() {
        Placer::new(session, &shared.routing)
            .place_steps(steps, hold)
            .await
    } else {
        vec![None; steps.len()]
    };
    if let Some(leader) = redirect_target(session, &*shared.host) {
        for (step, refusal) in steps.iter().zip(&mut refusals) {
            if refusal.is_none() && !matches!(step, BatchStep::Local(..)) {
                *refusal = step
                    .requests()
                    .find_map(|request| redirected(session, request, &leader));
            }
        }
    }
    refusals
}

/// The leader, if it is another node and this client is to be redirected.
fn redirect_target(session: &Session, host: &dyn Host) -> Option<Redirect> {
    let redirects = match session.settings().follower_writes {
        RedirectMode::Auto => session.is_cluster_aware() || session.is_redirectable(),
        RedirectMode::Forward => false,
        RedirectMode::Redirect => true,
    };
    if !redirects {
        return None;
    }
    let tls = session.entry.is_tls;
    let leader = host.addr(MemberPort::OtherLeader { tls })?;
    // Clients split at the last colon and do not expect brackets around an IPv6 host.
    let (host, port) = cluster::host_port(&leader);
    Some(Redirect {
        addr: format!("{host}:{port}"),
        whole: session.is_redirectable() && !session.is_cluster_aware(),
    })
}

fn redirected(session: &Session, request: &Request, leader: &Redirect) -> Option<Reply> {
    let Redirect { addr, whole } = leader;
    let slices = request.args.slices();
    let slot = request.spec.route_of(&slices).map(keyspace::slot);
    let is_local = session.read_level() == Consistency::Local;
    if !request.spec.is_write() && (is_local || slot.is_none()) {
        return None;
    }
    // Cluster clients send SCRIPT LOAD to every node, and a script without keys to any.
    if request.spec.is_scripting() && slot.is_none() && !whole {
        return None;
    }
    Some(Reply::error(match whole {
        true => format!("REDIRECT {addr}"),
        false => format!("MOVED {} {addr}", slot.unwrap_or(0)),
    }))
}
