//! Serves a client while Redis's files are imported, as Redis does while it loads them.
//!
//! Every request gets its reply at once. A library's handshake succeeds, and the server takes the
//! connection over with what it has set up. The import creates a cluster with only the configured
//! users, so those decide the logins.

use std::io;

use bytes::{Buf as _, Bytes, BytesMut};
use kvd_core::command::replicated::acl::{DEFAULT_USER, User};
use kvd_core::command::session::effect::{Caching, Client, Credentials, Hello, LibraryInfo};
use kvd_core::command::{self, Action, Effect, Flags, Spec};
use kvd_core::level::{FEATURE_LEVEL, Redis};
use kvd_core::resp::{self, OutputBuffer, Parsed, Protocol, Reply, RequestParser};
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::logins::ConfiguredLogins;
use super::setup::{EarlySetup, EarlyTransaction};
use crate::config::Values;
use crate::env::Stream;
use crate::outcome;

/// A client that has this much to read gets no more replies until it does.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

/// One client's connection during the import.
pub(super) struct ImportSession<'a> {
    settings: &'a Values,
    logins: &'a ConfiguredLogins,
    /// `None` until the client has logged in.
    user: Option<&'a User>,
    setup: EarlySetup,
    /// The connection closes after the pending replies.
    is_closing: bool,
    /// A refused request would have changed the meaning of later ones, as WATCH does. The client may
    /// not look at that reply, so it has to connect again after the import.
    is_incomplete: bool,
}

impl<'a> ImportSession<'a> {
    pub(super) fn new(settings: &'a Values, logins: &'a ConfiguredLogins) -> Self {
        ImportSession {
            settings,
            logins,
            user: logins.open_default(),
            setup: EarlySetup::default(),
            is_closing: false,
            is_incomplete: false,
        }
    }

    /// Executes requests that have had their replies already.
    pub(super) fn repeat(&mut self, mut requests: BytesMut) {
        let mut parser = RequestParser::new(resp::Limits::default());
        self.answer_all(&mut parser, &mut requests, &mut OutputBuffer::new());
    }

    /// Answers requests until `started` ends, and leaves an incomplete one in `input`. Returns
    /// `None` if the connection is to be closed.
    pub(super) async fn serve(
        mut self,
        stream: &mut Stream,
        input: &mut BytesMut,
        started: impl Future,
    ) -> Option<EarlySetup> {
        let mut started = std::pin::pin!(started);
        let (mut reader, mut writer) = tokio::io::split(stream);
        let mut parser = RequestParser::new(resp::Limits::default());
        let mut out = OutputBuffer::new();
        let mut is_flushed = true;
        loop {
            self.answer_all(&mut parser, input, &mut out);
            is_flushed &= !out.has_remaining();
            if self.is_closing && is_flushed {
                return None;
            }
            // A client may send a whole pipeline before it reads, so reading goes on beside writing.
            let reads = !self.is_closing && out.remaining() < OUTPUT_BYTES_MAX;
            tokio::select! {
                biased;
                _ = &mut started, if is_flushed => break,
                sent = send(&mut writer, &mut out), if !is_flushed => {
                    sent.ok()?;
                    is_flushed = true;
                }
                read = reader.read_buf(input), if reads => self.is_closing = read.ok()? == 0,
            }
        }
        (!self.is_incomplete).then_some(self.setup)
    }

    fn answer_all(
        &mut self,
        parser: &mut RequestParser,
        input: &mut BytesMut,
        out: &mut OutputBuffer,
    ) {
        while !self.is_closing && !input.is_empty() && out.remaining() < OUTPUT_BYTES_MAX {
            parser.set_authenticated(self.user.is_some());
            let (reply, consumed) = match parser.parse(input) {
                Parsed::Command { args, consumed } => {
                    let args: Vec<_> = args.iter().collect();
                    (self.answer(&args), consumed)
                }
                Parsed::Nothing { consumed } => (None, consumed),
                Parsed::Incomplete { needed } => {
                    self.is_closing =
                        input.len() + needed > self.settings.client_query_buffer_limit;
                    return;
                }
                Parsed::Error(error) => {
                    self.is_closing = true;
                    (Some(error.to_reply()), 0)
                }
            };
            if let Some(reply) = reply {
                resp::write(&reply, self.setup.protocol, out);
            }
            input.advance(consumed);
        }
    }

    fn answer(&mut self, args: &[&[u8]]) -> Option<Reply> {
        // The body of a browser's request must not reach the server as commands.
        if args[0].eq_ignore_ascii_case(b"post") || args[0].eq_ignore_ascii_case(b"host:") {
            self.is_closing = true;
            return None;
        }
        let executed = self
            .settings
            .renames
            .restore(args)
            .and_then(|restored| self.execute(restored.as_deref().unwrap_or(args)));
        Some(executed.unwrap_or_else(|error| {
            if self.setup.transaction == EarlyTransaction::Open {
                self.setup.transaction = EarlyTransaction::Failed;
            }
            error
        }))
    }

    fn execute(&mut self, args: &[&[u8]]) -> Result<Reply, Reply> {
        let spec = command::lookup(args)?;
        self.check(spec, args)?;
        let action = self.settings.renames.action(spec, args);
        let transaction = self.setup.transaction;
        match action.ok_or_else(outcome::importing)? {
            Action::Effect(Effect::Quit) => {
                self.is_closing = true;
                Ok(Reply::Ok)
            }
            Action::Effect(Effect::Reset) => {
                *self = ImportSession::new(self.settings, self.logins);
                Ok(Reply::Simple("RESET".into()))
            }
            Action::Effect(effect @ (Effect::Multi | Effect::Exec | Effect::Discard)) => {
                Ok(self.control_transaction(&effect))
            }
            _ if transaction != EarlyTransaction::None => Err(outcome::importing()),
            Action::Select(db) => {
                self.setup.db = db;
                Ok(Reply::Ok)
            }
            Action::Effect(effect) => self.perform(effect),
            _ => Err(outcome::importing()),
        }
    }

    fn check(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        if !spec.accepts(args.len()) {
            return command::validate_queued(spec, args, &self.settings.limits.keyspace());
        }
        if !spec.has(Flags::NO_AUTH) {
            let user = self
                .user
                .ok_or(Reply::error("NOAUTH Authentication required."))?;
            user.check(spec, args)
                .map_err(|denial| denial.error(self.user_name(), self.redis()))?;
        }
        let is_served = spec.has(Flags::LOADING)
            && !spec.has(Flags::DEBUG)
            && command::required_level(spec, args) <= self.level();
        is_served.then_some(()).ok_or_else(outcome::importing)
    }

    /// No command can be queued, so a transaction is either empty or has failed.
    fn control_transaction(&mut self, effect: &Effect) -> Reply {
        let (reply, next) = match (effect, self.setup.transaction) {
            (Effect::Multi, EarlyTransaction::None) => (Reply::Ok, EarlyTransaction::Open),
            (Effect::Multi, open) => (Reply::error("ERR MULTI calls can not be nested"), open),
            (Effect::Exec, EarlyTransaction::None) => {
                return Reply::error("ERR EXEC without MULTI");
            }
            (_, EarlyTransaction::None) => return Reply::error("ERR DISCARD without MULTI"),
            (Effect::Exec, EarlyTransaction::Open) => {
                (Reply::Array(Vec::new()), EarlyTransaction::None)
            }
            (Effect::Exec, EarlyTransaction::Failed) => (
                Reply::error("EXECABORT Transaction discarded because of previous errors."),
                EarlyTransaction::None,
            ),
            _ => (Reply::Ok, EarlyTransaction::None),
        };
        self.setup.transaction = next;
        reply
    }

    fn perform(&mut self, effect: Effect) -> Result<Reply, Reply> {
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        match effect {
            Effect::Reply(reply) => return Ok(reply),
            Effect::Hello(hello) => return self.hello(hello),
            Effect::Info { sections } => return Ok(Reply::text(self.info(&sections))),
            Effect::Auth(credentials) => self.log_in(credentials)?,
            Effect::Client(Client::SetName(name)) => self.setup.name = text(name),
            Effect::Client(Client::SetInfo(LibraryInfo::Name, value)) => {
                self.setup.library = text(value);
            }
            Effect::Client(Client::SetInfo(LibraryInfo::Version, value)) => {
                self.setup.library_version = text(value);
            }
            Effect::Watch { .. }
            | Effect::Subscribe { .. }
            | Effect::Caching(Caching::Begin(_))
            | Effect::ReplyMode(_) => {
                self.is_incomplete = true;
                return Err(outcome::importing());
            }
            _ => return Err(outcome::importing()),
        }
        Ok(Reply::Ok)
    }

    fn log_in(&mut self, credentials: Credentials) -> Result<(), Reply> {
        if credentials.username.is_none() && self.logins.open_default().is_some() {
            return Err(Reply::error(
                "ERR AUTH <password> called without any password configured for the default \
                 user. Are you sure your configuration is correct?",
            ));
        }
        let name = credentials.username.as_deref().unwrap_or(DEFAULT_USER);
        let user = self.logins.log_in(name, &credentials.password);
        self.user = Some(user.ok_or(Reply::error(
            "WRONGPASS invalid username-password pair or user is disabled.",
        ))?);
        self.setup.credentials = Some(credentials);
        Ok(())
    }

    fn hello(&mut self, hello: Hello) -> Result<Reply, Reply> {
        if let Some(credentials) = hello.auth {
            self.log_in(credentials)?;
        }
        if self.user.is_none() {
            return Err(Reply::error(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
                 HELLO AUTH <user> <pass> option can be used to authenticate the client and select \
                 the RESP protocol version at the same time",
            ));
        }
        match hello.protocol {
            Some(3) => self.setup.protocol = Protocol::Resp3,
            Some(_) => self.setup.protocol = Protocol::Resp2,
            None => {}
        }
        if let Some(name) = hello.name {
            self.setup.name = String::from_utf8_lossy(&name).into_owned();
        }
        Ok(Reply::fields([
            ("server", Reply::bulk("redis")),
            ("version", Reply::bulk(self.redis().version())),
            ("proto", Reply::Int(self.setup.protocol.version())),
            // Only the server gives out ids.
            ("id", Reply::Int(0)),
            ("mode", Reply::bulk(self.settings.mode())),
            ("role", Reply::bulk("master")),
            ("modules", command::module_list(self.level())),
        ]))
    }

    /// The fields by which libraries and health checks tell what a server is, and whether it is ready.
    fn info(&self, wanted: &[String]) -> String {
        let server = format!(
            "redis_version:{}\r\nkvd_version:{}\r\nredis_mode:{}\r\nprocess_id:{}",
            self.redis().version(),
            env!("CARGO_PKG_VERSION"),
            self.settings.mode(),
            std::process::id(),
        );
        let cluster = format!(
            "cluster_enabled:{}",
            u8::from(self.settings.cluster_enabled)
        );
        let sections = [
            ("Server", server.as_str()),
            ("Persistence", "loading:1"),
            ("Replication", "role:master"),
            ("Cluster", cluster.as_str()),
        ];
        let is_wanted = |title: &str| {
            let names = [title, "default", "all", "everything"];
            let is_name = |word: &String| names.iter().any(|name| word.eq_ignore_ascii_case(name));
            wanted.is_empty() || wanted.iter().any(is_name)
        };
        let sections = sections.into_iter().filter(|(title, _)| is_wanted(title));
        let texts: Vec<_> = sections
            .map(|(title, fields)| format!("# {title}\r\n{fields}\r\n"))
            .collect();
        texts.join("\r\n")
    }

    fn user_name(&self) -> &[u8] {
        let credentials = self.setup.credentials.as_ref();
        let name = credentials.and_then(|credentials| credentials.username.as_deref());
        name.unwrap_or(DEFAULT_USER)
    }

    /// The feature level that the new cluster will have.
    fn level(&self) -> u16 {
        FEATURE_LEVEL.min(self.settings.max_feature_level.unwrap_or(u16::MAX))
    }

    fn redis(&self) -> Redis {
        Redis::at(self.level()).min(self.settings.redis_version)
    }
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), out: &mut OutputBuffer) -> io::Result<()> {
    writer.write_all_buf(out).await?;
    writer.flush().await
}
