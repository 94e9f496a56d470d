//! INFO: selects the sections.

use kvd_core::resp::Reply;

use super::replication::shown_status;
use crate::server::cluster;
use crate::server::host::Condition;
use crate::server::info::Info;
use crate::server::sentinel::Audience;
use crate::server::session::Session;
use crate::server::shared::Shared;

/// The sections that a bare INFO leaves out.
const ON_REQUEST: [&str; 2] = ["commandstats", "latencystats"];

pub(super) async fn info(session: &Session, shared: &Shared, sections: &[String]) -> Reply {
    let named = |name: &str| sections.iter().any(|section| section == name);
    let all = named("all") || named("everything");
    let default = sections.is_empty() || named("default");
    let wanted = |name: &str| all || named(name) || default && !ON_REQUEST.contains(&name);
    let (_, port) = cluster::host_port(match session.entry.is_unix {
        true => &session.settings().addr,
        false => &session.entry.local_addr,
    });
    let (host, parts) = (&*shared.host, &shared.operations);
    if wanted("stats") && session.last_write() > 0 {
        // A follower counts the reads among writes when it applies them, which may follow the reply.
        drop(host.ensure(Condition::Applied(session.last_write())).await);
    }
    let status = shown_status(session, host, &parts.cut_off);
    let sentinel = || parts.sentinel.view(host.status(), Audience::SentinelPort);
    let info = Info::new(shared, status, port);
    Reply::text(match session.entry.is_sentinel {
        true => info.render_sentinel(wanted, sentinel().info()),
        false => info.render(wanted).await,
    })
}
