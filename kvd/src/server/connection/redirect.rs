//! MOVED and REDIRECT: sends clients that understand them to the leader.

use kvd_core::keyspace;
use kvd_core::resp::Reply;

use crate::node::{ReadLevel, RedirectMode};
use crate::server::cluster;
use crate::server::host::{Host, MemberPort};
use crate::server::request::Request;
use crate::server::session::Session;

/// The target of a redirect.
pub(super) struct Redirect {
    addr: String,
    /// REDIRECT the whole connection, rather than MOVED for one slot.
    whole: bool,
}

/// The leader, if it is another node and this client is to be redirected.
pub(super) fn redirect_target(session: &Session, host: &dyn Host) -> Option<Redirect> {
    let redirects = match session.settings.follower_writes {
        RedirectMode::Auto => session.cluster_aware || session.redirectable,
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
        whole: session.redirectable && !session.cluster_aware,
    })
}

pub(super) fn redirected(session: &Session, request: &Request, leader: &Redirect) -> Option<Reply> {
    let Redirect { addr, whole } = leader;
    let slices = request.args.slices();
    let slot = request.spec.route_of(&slices).map(keyspace::slot);
    let is_local = session.read_level() == ReadLevel::Local;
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
