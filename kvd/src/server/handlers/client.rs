//! The CLIENT subcommands that name, list, pause and close connections.

use std::sync::Arc;

use kvd_core::command::ExtraFilters;
use kvd_core::command::replicated::acl;
use kvd_core::command::session::effect::{Client, KillFilter, LibraryInfo};
use kvd_core::level::Redis;
use kvd_core::resp::Reply;

use crate::server::clients::{ClientEntry, Clients};
use crate::server::departed::DepartedClients;
use crate::server::logins::Logins;
use crate::server::session::Session;

pub(super) fn client(
    session: &mut Session,
    clients: &Clients,
    departed: &Arc<DepartedClients>,
    logins: &Logins,
    redis: Redis,
    client: Client,
) -> Reply {
    let mut info = session.entry.info();
    match client {
        Client::Id => Reply::Int(session.entry.id as i64),
        Client::SetName(name) => {
            info.name = String::from_utf8_lossy(&name).into_owned();
            Reply::Ok
        }
        Client::GetName if info.name.is_empty() => Reply::Null,
        Client::GetName => Reply::bulk(info.name.clone()),
        Client::KillAddr(addr) => {
            drop(info);
            match kill(session, clients, |entry| entry.addr == addr) {
                0 => Reply::error("ERR No such client"),
                _ => Reply::Ok,
            }
        }
        Client::Kill(filter) => {
            drop(info);
            kill_matching(session, clients, logins, &filter, &ExtraFilters::default())
        }
        Client::Unblock { id, with } => {
            drop(info);
            let clients = clients.all();
            let waited = clients.get(&id).is_some_and(|entry| entry.unblock(with));
            Reply::Int(i64::from(waited))
        }
        Client::Redirectable => {
            drop(info);
            session.allow_redirects();
            Reply::Ok
        }
        Client::Pause { time, all } => {
            drop(info);
            departed.notice_closes();
            clients.pause.begin(time, all);
            clients.wake_all();
            Reply::Ok
        }
        Client::Unpause => {
            drop(info);
            departed.notice_closes();
            clients.pause.end();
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
            Reply::text(session.entry.listed(redis))
        }
        Client::List { ids, kind } => {
            drop(info);
            let clients = clients.all();
            let lines = clients.values().filter(|entry| {
                kind.is_none_or(|kind| kind == entry.kind())
                    && ids.as_ref().is_none_or(|ids| ids.contains(&entry.id))
            });
            Reply::text(lines.map(|entry| entry.listed(redis)).collect::<String>())
        }
    }
}

pub(super) fn kill_matching(
    session: &mut Session,
    clients: &Clients,
    logins: &Logins,
    filter: &KillFilter,
    extra: &ExtraFilters,
) -> Reply {
    let user = extra.user.as_deref();
    if let Some(unknown) = user.filter(|user| logins.user(user).is_none()) {
        return acl::no_such_user(unknown);
    }
    let me = session.entry.id;
    let killed = kill(session, clients, |entry| {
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
fn kill(session: &mut Session, clients: &Clients, wanted: impl Fn(&ClientEntry) -> bool) -> i64 {
    let clients = clients.all();
    let mut killed = 0;
    for entry in clients.values().filter(|entry| wanted(entry)) {
        killed += 1;
        if entry.id == session.entry.id {
            session.close();
        } else {
            entry.kill();
        }
    }
    killed
}
