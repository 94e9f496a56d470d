//! AUTH and HELLO.

use kvd_core::command::replicated::acl::DEFAULT_USER;
use kvd_core::command::session::effect::{Credentials, Hello};
use kvd_core::resp::{Protocol, Reply, refusal};

use super::replication::shown_status;
use crate::access::{Caller, Context, Login};
use crate::node::Role;
use crate::server::cut_off::CutOff;
use crate::server::host::Host;
use crate::server::listener::is_loopback;
use crate::server::logins::Logins;
use crate::server::session::Session;
use crate::server::settings::LiveSettings;

/// The first step of HELLO. The error is its reply.
pub(crate) async fn authenticate_hello(
    session: &mut Session,
    logins: &Logins,
    settings: &LiveSettings,
    hello: &Hello,
) -> Result<(), Reply> {
    if let Some(credentials) = &hello.auth {
        let reply = auth(session, logins, settings, "HELLO", credentials).await;
        if reply.is_error() {
            return Err(reply);
        }
    }
    if !session.is_authenticated() {
        return refusal(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
             the RESP protocol version at the same time",
        );
    }
    Ok(())
}

/// The rest of HELLO, which may change the protocol.
pub(crate) fn hello(
    session: &mut Session,
    host: &dyn Host,
    settings: &LiveSettings,
    cut_off: &CutOff,
    hello: Hello,
) -> Reply {
    match hello.protocol {
        Some(3) => session.set_protocol(Protocol::Resp3),
        Some(_) => session.set_protocol(Protocol::Resp2),
        None => {}
    }
    let mut info = session.entry.info();
    if let Some(name) = hello.name {
        info.name = String::from_utf8_lossy(&name).into_owned();
    }
    drop(info);
    let leads = shown_status(session, host, cut_off).role == Role::Leader;
    let text = |text: &'static str| Reply::bulk(text);
    let mut fields = vec![
        ("server", text("redis")),
        ("version", text(host.reported_redis(settings).version())),
        ("proto", Reply::Int(session.protocol().version())),
        ("id", Reply::Int(session.entry.id as i64)),
        ("mode", text(session.mode())),
    ];
    if !session.entry.is_sentinel {
        fields.push(("role", text(if leads { "master" } else { "replica" })));
    }
    // A sentinel has no commands of modules.
    let level = if session.entry.is_sentinel {
        0
    } else {
        host.feature_level()
    };
    fields.push(("modules", kvd_core::command::module_list(level)));
    Reply::fields(fields)
}

/// `command` is the name for ACL LOG.
pub(super) async fn auth(
    session: &mut Session,
    logins: &Logins,
    settings: &LiveSettings,
    command: &str,
    credentials: &Credentials,
) -> Reply {
    let name = credentials.username.as_deref().unwrap_or(DEFAULT_USER);
    let login = match local_login(session, logins, name, &credentials.password) {
        Some(login) => login,
        None => logins.authenticate(name, &credentials.password).await,
    };
    let nopass = login
        .user
        .as_ref()
        .map_or(session.port_password(&settings.get()).is_none(), |user| {
            user.nopass
        });
    if credentials.username.is_none() && nopass {
        return Reply::error(
            "ERR AUTH <password> called without any password configured for the default \
             user. Are you sure your configuration is correct?",
        );
    }
    if login.authenticated {
        session.log_in(logins.set_login(&session.entry, login));
        return Reply::Ok;
    }
    // The name stays out of the trace: it may be a misplaced password.
    tracing::warn!(client = %session.entry.addr, "authentication failed");
    let caller = Caller {
        user: login.name,
        ..session.caller()
    };
    logins
        .access
        .log
        .record(&caller, Context::TopLevel, ("auth", command.as_bytes()));
    Reply::error("WRONGPASS invalid username-password pair or user is disabled.")
}

/// The login, if the stored users do not decide it.
fn local_login(session: &Session, logins: &Logins, name: &[u8], password: &[u8]) -> Option<Login> {
    if session.entry.is_sentinel {
        return Some(logins.sentinel_login(name, Some(password)));
    }
    if !session.settings().acl_recovery || !is_loopback(&session.entry.addr) {
        return None;
    }
    let login = Login::local(
        Some(session.settings().requirepass.as_deref()?),
        name,
        Some(password),
    );
    login.authenticated.then_some(login)
}
