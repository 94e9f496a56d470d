//! The CLIENT subcommands that name, list, pause and close connections.

use kvd_core::command::ExtraFilters;
use kvd_core::command::replicated::acl;
use kvd_core::command::session::effect::{Client, KillFilter, LibraryInfo};
use kvd_core::resp::Reply;

use crate::server::clients::ClientEntry;
use crate::server::connection::Session;

impl Session {
    pub(super) fn client(&mut self, client: Client) -> Reply {
        let mut info = self.entry.info();
        match client {
            Client::Id => Reply::Int(self.entry.id as i64),
            Client::SetName(name) => {
                info.name = String::from_utf8_lossy(&name).into_owned();
                Reply::Ok
            }
            Client::GetName if info.name.is_empty() => Reply::Null,
            Client::GetName => Reply::bulk(info.name.clone()),
            Client::KillAddr(addr) => {
                drop(info);
                match self.kill(|entry| entry.addr == addr) {
                    0 => Reply::error("ERR No such client"),
                    _ => Reply::Ok,
                }
            }
            Client::Kill(filter) => {
                drop(info);
                self.kill_matching(&filter, &ExtraFilters::default())
            }
            Client::Unblock { id, with } => {
                drop(info);
                let clients = self.shared.clients();
                let waited = clients.get(&id).is_some_and(|entry| entry.unblock(with));
                Reply::Int(i64::from(waited))
            }
            Client::Redirectable => {
                self.redirectable = true;
                Reply::Ok
            }
            Client::Pause { time, all } => {
                self.shared.pause.begin(time, all);
                Reply::Ok
            }
            Client::Unpause => {
                self.shared.pause.end();
                Reply::Ok
            }
            Client::SetInfo(property, value) => {
                let value = String::from_utf8_lossy(&value).into_owned();
                match property {
                    LibraryInfo::Name => info.library = value,
                    LibraryInfo::Version => info.library_version = value,
                }
                Reply::Ok
            }
            Client::Info => {
                drop(info);
                Reply::text(self.entry.listed(self.shared.reported_redis()))
            }
            Client::List { ids, kind } => {
                drop(info);
                let redis = self.shared.reported_redis();
                let clients = self.shared.clients();
                let lines = clients.values().filter(|entry| {
                    kind.is_none_or(|kind| kind == entry.kind())
                        && ids.as_ref().is_none_or(|ids| ids.contains(&entry.id))
                });
                Reply::text(lines.map(|entry| entry.listed(redis)).collect::<String>())
            }
        }
    }

    pub(super) fn kill_matching(&mut self, filter: &KillFilter, extra: &ExtraFilters) -> Reply {
        let user = extra.user.as_deref();
        if let Some(unknown) = user.filter(|user| self.shared.user(user).is_none()) {
            return acl::no_such_user(unknown);
        }
        let me = self.entry.id;
        let killed = self.kill(|entry| {
            filter.id.is_none_or(|id| entry.id == id)
                && filter.addr.as_ref().is_none_or(|addr| entry.addr == *addr)
                && filter
                    .local_addr
                    .as_ref()
                    .is_none_or(|addr| entry.local_addr == *addr)
                && filter.kind.is_none_or(|kind| kind == entry.kind())
                && user.is_none_or(|user| entry.login.lock().name == user)
                && extra.age.is_none_or(|age| entry.since.elapsed() >= age)
                && (entry.id != me || !filter.skip_me)
        });
        Reply::Int(killed)
    }

    /// Closes the matching connections and counts them. This one closes after its reply.
    fn kill(&mut self, wanted: impl Fn(&ClientEntry) -> bool) -> i64 {
        let clients = self.shared.clients();
        let mut killed = 0;
        for entry in clients.values().filter(|entry| wanted(entry)) {
            killed += 1;
            if entry.id == self.entry.id {
                self.closing = true;
            } else {
                entry.kill();
            }
        }
        killed
    }
}
