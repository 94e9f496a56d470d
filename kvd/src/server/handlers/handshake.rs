//! AUTH, HELLO and RESET.

use kvd_core::command::replicated::acl::DEFAULT_USER;
use kvd_core::command::session::effect::{Credentials, Hello, ReplyMode};
use kvd_core::keyspace::Db;
use kvd_core::resp::{Protocol, Reply};

use crate::access::{Caller, Context, Login};
use crate::node::Role;
use crate::server::Host;
use crate::server::connection::{Connection, Session};
use crate::server::listener::is_loopback;

impl<S: Host> Connection<S> {
    pub(super) async fn hello(&mut self, hello: Hello) -> Reply {
        if let Some(credentials) = &hello.auth {
            let reply = self.session.auth("HELLO", credentials).await;
            if reply.is_error() {
                return reply;
            }
        }
        if !self.session.is_authenticated() {
            return Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
                 the RESP protocol version at the same time",
            );
        }
        if hello.protocol == Some(2) && self.session.protocol == Protocol::Resp3 {
            // Deliver pending pushes first: in RESP2 they would look like replies.
            self.session.closing |= self.deliver().is_err();
        }
        match hello.protocol {
            Some(3) => self.session.protocol = Protocol::Resp3,
            Some(_) => self.session.protocol = Protocol::Resp2,
            None => {}
        }
        let mut info = self.session.entry.info();
        if let Some(name) = hello.name {
            info.name = String::from_utf8_lossy(&name).into_owned();
        }
        info.protocol = self.session.protocol.version();
        drop(info);
        let leads = self.session.shown_status().role == Role::Leader;
        let text = |text: &'static str| Reply::bulk(text);
        let mut fields = vec![
            (text("server"), text("redis")),
            (
                text("version"),
                text(self.session.shared.reported_redis().version()),
            ),
            (text("proto"), Reply::Int(self.session.protocol.version())),
            (text("id"), Reply::Int(self.session.entry.id as i64)),
            (text("mode"), text(self.session.mode())),
        ];
        if !self.session.entry.is_sentinel {
            fields.push((text("role"), text(if leads { "master" } else { "replica" })));
        }
        fields.push((text("modules"), Reply::Array(Vec::new())));
        Reply::Map(fields)
    }

    pub(super) fn reset(&mut self) -> Reply {
        self.session.backup = None;
        (
            self.session.transaction,
            self.session.cluster_aware,
            self.session.readonly,
        ) = (None, false, false);
        self.session.redirectable = false;
        self.session.stop_monitoring();
        self.session.unsubscribe_all();
        // Deliver pending pushes first, since RESET returns to RESP2.
        self.session.closing |= self.deliver().is_err();
        self.session.untrack();
        self.session.watched.clear();
        self.session.select(Db::FIRST);
        self.session.protocol = Protocol::Resp2;
        self.session.reply_mode = ReplyMode::On;
        self.session.login = self.session.shared.reset_login(&self.session.entry);
        let mut info = self.session.entry.info();
        (info.name, info.protocol, info.readonly) = (String::new(), 2, false);
        (info.no_evict, info.no_touch) = (false, false);
        Reply::simple("RESET")
    }
}

impl<S: Host> Session<S> {
    /// `command` is the name for ACL LOG.
    pub(super) async fn auth(&mut self, command: &str, credentials: &Credentials) -> Reply {
        let name = credentials.username.as_deref().unwrap_or(DEFAULT_USER);
        let login = match self.local_login(name, &credentials.password) {
            Some(login) => login,
            None => self.shared.authenticate(name, &credentials.password).await,
        };
        let nopass = login.user.as_ref().map_or(
            self.port_password(&self.shared.settings()).is_none(),
            |user| user.nopass,
        );
        if credentials.username.is_none() && nopass {
            return Reply::error(
                "ERR AUTH <password> called without any password configured for the default \
                 user. Are you sure your configuration is correct?",
            );
        }
        if login.authenticated {
            self.login = self.shared.set_login(&self.entry, login);
            return Reply::Ok;
        }
        // The name stays out of the trace: it may be a misplaced password.
        tracing::warn!(client = %self.entry.addr, "authentication failed");
        let caller = Caller {
            user: login.name,
            ..self.caller()
        };
        self.shared
            .access()
            .log
            .record(&caller, Context::TopLevel, ("auth", command.as_bytes()));
        Reply::error("WRONGPASS invalid username-password pair or user is disabled.")
    }

    /// The login, if the stored users do not decide it.
    fn local_login(&self, name: &[u8], password: &[u8]) -> Option<Login> {
        if self.entry.is_sentinel {
            return Some(self.shared.sentinel_login(name, Some(password)));
        }
        if !self.settings.values.acl_recovery || !is_loopback(&self.entry.addr) {
            return None;
        }
        let login = Login::local(
            Some(self.settings.password.as_deref()?),
            name,
            Some(password),
        );
        login.authenticated.then_some(login)
    }
}
