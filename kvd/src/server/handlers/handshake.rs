//! AUTH, HELLO and RESET.

use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::command::REDIS_VERSION;
use crate::command::effect::{Credentials, Hello, ReplyMode};
use crate::keyspace::Db;
use crate::node::Role;
use crate::resp::{Protocol, Reply};
use crate::server::Service;
use crate::server::connection::Connection;

impl<S: Service> Connection<S> {
    pub(super) fn auth(&mut self, credentials: &Credentials) -> Reply {
        let settings = self.shared.settings();
        let Some(password) = &settings.password else {
            return match credentials.username.as_deref() {
                None => Reply::error(
                    "ERR AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ),
                Some(b"default") => {
                    self.authenticated = true;
                    Reply::Ok
                }
                Some(_) => wrong_password(),
            };
        };
        let user = credentials.username.as_deref().unwrap_or(b"default");
        if user == b"default" && equal(password.as_bytes(), &credentials.password) {
            self.authenticated = true;
            return Reply::Ok;
        }
        tracing::warn!(client = %self.entry.addr, "authentication failed");
        wrong_password()
    }

    pub(super) fn hello(&mut self, hello: Hello) -> Reply {
        if let Some(credentials) = &hello.auth {
            let reply = self.auth(credentials);
            if reply.is_error() {
                return reply;
            }
        }
        if !self.is_authenticated() {
            return Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
                 the RESP protocol version at the same time",
            );
        }
        if hello.protocol == Some(2) && self.protocol == Protocol::Resp3 {
            // Deliver pending pushes first: in RESP2 they would look like replies.
            self.closing |= self.deliver().is_err();
        }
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
        Reply::Map(vec![
            (text("server"), text("redis")),
            (text("version"), text(REDIS_VERSION)),
            (text("proto"), Reply::Int(self.protocol.version())),
            (text("id"), Reply::Int(self.entry.id as i64)),
            (text("mode"), text(self.settings.mode())),
            (text("role"), text(if leads { "master" } else { "replica" })),
            (text("modules"), Reply::Array(Vec::new())),
        ])
    }

    pub(super) fn reset(&mut self) -> Reply {
        self.backup = None;
        (self.transaction, self.cluster_aware, self.readonly) = (None, false, false);
        self.redirectable = false;
        self.stop_monitoring();
        self.unsubscribe_all();
        // Deliver pending pushes first, since RESET returns to RESP2.
        self.closing |= self.deliver().is_err();
        self.untrack();
        self.watched.clear();
        self.select(Db::FIRST);
        self.protocol = Protocol::Resp2;
        self.reply_mode = ReplyMode::On;
        self.authenticated = self.shared.settings().password.is_none();
        let mut info = self.entry.info();
        (info.name, info.protocol, info.readonly) = (String::new(), 2, false);
        Reply::simple("RESET")
    }
}

fn wrong_password() -> Reply {
    Reply::error("WRONGPASS invalid username-password pair or user is disabled.")
}

/// Compares passwords in constant time. Hashing them first hides their lengths too.
fn equal(a: &[u8], b: &[u8]) -> bool {
    Sha256::digest(a)[..].ct_eq(&Sha256::digest(b)[..]).into()
}
