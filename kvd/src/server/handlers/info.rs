//! INFO: selects the sections.

use kvd_core::resp::Reply;

use crate::server::cluster;
use crate::server::connection::Session;
use crate::server::info::Info;

/// The sections that a bare INFO leaves out.
const ON_REQUEST: [&str; 2] = ["commandstats", "latencystats"];

impl Session {
    pub(super) async fn info(&mut self, sections: &[String]) -> Reply {
        let named = |name: &str| sections.iter().any(|section| section == name);
        let all = named("all") || named("everything");
        let default = sections.is_empty() || named("default");
        let wanted = |name: &str| all || named(name) || default && !ON_REQUEST.contains(&name);
        let (_, port) = cluster::host_port(match self.entry.is_unix {
            true => &self.settings.addr,
            false => &self.entry.local_addr,
        });
        let info = Info::new(&self.shared, self.shown_status(), port);
        Reply::text(match self.entry.is_sentinel {
            true => info.render_sentinel(wanted, self.sentinel_view(None).info()),
            false => info.render(wanted).await,
        })
    }
}
