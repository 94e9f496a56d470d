//! AUTH, HELLO and RESET.

use kvd_core::command::replicated::acl::DEFAULT_USER;
use kvd_core::command::session::effect::{Credentials, Hello, ReplyMode};
use kvd_core::keyspace::Db;
use kvd_core::resp::{Protocol, Reply};

use crate::access::{Caller, Context, Login};
use crate::node::Role;
use crate::server::connection::Session;
use crate::server::listener::is_loopback;

impl Session {
    /// The first step of HELLO. The error is its reply.
    pub(crate) async fn authenticate_hello(&mut self, hello: &Hello) -> Result<(), Reply> {
        if let Some(credentials) = &hello.auth {
            let reply = self.auth("HELLO", credentials).await;
            if reply.is_error() {
                return Err(reply);
            }
        }
        if !self.is_authenticated() {
            return Err(Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
                 the RESP protocol version at the same time",
            ));
        }
        Ok(())
    }

    /// The rest of HELLO, which may change the protocol.
    pub(crate) fn hello(&mut self, hello: Hello) -> Reply {
        match hello.protocol {
            Some(3) => self.protocol = Protocol::Resp3,
            Some(_) => self.protocol = Protocol::Resp2,
            None => {}
        }
        let mut info = self.entry.info();
        if let Some(name) = hello.name {
            info.name = String::from_utf8_lossy(&name).into_owned();
        }
        info.protocol = self.protocol.version();
        drop(info);
        let leads = self.shown_status().role == Role::Leader;
        let text = |text: &'static str| Reply::bulk(text);
        let mut fields = vec![
            ("server", text("redis")),
            ("version", text(self.shared.reported_redis().version())),
            ("proto", Reply::Int(self.protocol.version())),
            ("id", Reply::Int(self.entry.id as i64)),
            ("mode", text(self.mode())),
        ];
        if !self.entry.is_sentinel {
            fields.push(("role", text(if leads { "master" } else { "replica" })));
        }
        // A sentinel has no commands of modules.
        let level = if self.entry.is_sentinel {
            0
        } else {
            self.shared.host.feature_level()
        };
        fields.push(("modules", kvd_core::command::module_list(level)));
        Reply::fields(fields)
    }

    /// The first step of RESET, after which no new message comes.
    pub(crate) fn stop_listening(&mut self) {
        self.stop_monitoring();
        self.unsubscribe_all();
    }

    /// The rest of RESET, which returns to RESP2.
    pub(crate) fn reset(&mut self) -> Reply {
        self.backup = None;
        self.transaction = None;
        (self.cluster_aware, self.readonly, self.redirectable) = (false, false, false);
        self.untrack();
        self.watched.clear();
        self.select(Db::FIRST);
        self.protocol = Protocol::Resp2;
        self.reply_mode = ReplyMode::On;
        self.login = self.shared.reset_login(&self.entry);
        let mut info = self.entry.info();
        (info.name, info.protocol, info.readonly) = (String::new(), 2, false);
        (info.no_evict, info.no_touch) = (false, false);
        Reply::simple("RESET")
    }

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
        if !self.settings.acl_recovery || !is_loopback(&self.entry.addr) {
            return None;
        }
        let login = Login::local(
            Some(self.settings.requirepass.as_deref()?),
            name,
            Some(password),
        );
        login.authenticated.then_some(login)
    }
}
