//! Decides whether a request may run: authentication, connection state and validation.

use std::time::Duration;

use kvd_core::command::{self, Flags, Role, Spec};
use kvd_core::resp::Reply;

use super::Connection;
use crate::config::DebugCommand;
use crate::server::host::Condition;
use crate::server::listener::is_loopback;
use crate::server::request::{Args, Request};

/// The query buffer limit before authentication, as in Redis.
const UNAUTHENTICATED_QUERY_BYTES_MAX: usize = 1 << 20;

/// PING gets BUSY, as in Redis, only with a threshold below this. Connection pools and probes send
/// it, and reads must keep working with the default settings.
const PING_BUSY_THRESHOLD_MAX: Duration = Duration::from_secs(2);

/// How the subcommands of every release learn the size limit of a value. It is exempt from
/// `rename-command`, since many configurations hide CONFIG, and errors state that limit anyway.
const SIZE_LIMIT_REQUEST: &[&[u8]] = &[b"CONFIG", b"GET", b"max-entry-bytes"];

impl Connection {
    /// Looks up and checks a request. A rejected one gets its error reply here.
    pub(super) fn admit(&mut self, args: Args) -> Option<Request> {
        self.session.refresh_login();
        let checked = self.with_own_names(args).and_then(|args| {
            let (spec, level) = self.check(&args.slices())?;
            Ok((spec, level, args))
        });
        match checked {
            Ok((spec, level, args)) => Some(Request {
                spec,
                args,
                db: self.session.db,
                level,
                grant: self.session.login.grant(),
            }),
            Err(reply) => {
                self.reject(reply);
                None
            }
        }
    }

    /// Replies with an error, and makes an open transaction fail at EXEC.
    pub(super) fn reject(&mut self, reply: Reply) {
        if let Some(transaction) = &mut self.session.transaction {
            transaction.fail();
        }
        self.session.reset_caching_flag(None);
        self.batch.push_reply(reply);
    }

    /// Rejects a request that the cluster's feature level does not allow. Returns whether it may run.
    pub(super) async fn check_level(&mut self, request: &Request) -> bool {
        let allowed = self
            .shared
            .host
            .ensure(Condition::Level(request.spec.name, request.level))
            .await;
        if let Err(reply) = allowed {
            self.shared.stats.metrics.refused(request.spec);
            self.reject(reply);
            return false;
        }
        self.session.level = request.level;
        true
    }

    /// Applies the input limits that match the authentication state.
    pub(super) fn update_input_limits(&mut self) {
        let authenticated = self.session.is_authenticated();
        self.parser.set_authenticated(authenticated);
        let limit = self.session.settings.client_query_buffer_limit;
        self.socket.query_bytes_max = match authenticated {
            true => limit,
            false => limit.min(UNAUTHENTICATED_QUERY_BYTES_MAX),
        };
    }

    /// Undoes `rename-command`. The Sentinel port stands for another server, so it has no renames.
    fn with_own_names(&self, args: Args) -> Result<Args, Reply> {
        let renames = &self.session.settings.renames;
        if renames.is_empty()
            || self.session.entry.is_sentinel
            || args.slices()[..] == *SIZE_LIMIT_REQUEST
        {
            return Ok(args);
        }
        let restored = renames
            .restore(&args.slices())?
            .map(|own| Args::copied(&own));
        Ok(restored.unwrap_or(args))
    }

    /// Returns the row and the required feature level.
    fn check(&mut self, args: &[&[u8]]) -> Result<(&'static Spec, u16), Reply> {
        let spec = match self.session.entry.is_sentinel {
            true => command::lookup_for_sentinel(args)?,
            false => command::lookup(args)?,
        };
        let Err(reply) = self.allow(spec, args) else {
            return Ok((spec, command::required_level(spec, args)));
        };
        Err(self.refusal(spec, reply))
    }

    /// Counts a refused request, and returns its reply.
    pub(super) fn refusal(&mut self, spec: &Spec, cause: Reply) -> Reply {
        self.shared.stats.metrics.refused(spec);
        match spec.is(Role::Exec) {
            true => self.session.abort_exec(&cause),
            false => cause,
        }
    }

    /// Checks a request in the same order as Redis.
    fn allow(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        // A wrong arity is reported, below, even before authentication.
        if spec.accepts(args.len()) {
            if spec.has(Flags::DEBUG) && !self.may_debug() {
                return Err(Reply::error(
                    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \
                     \"local\", you can run it from a local connection, otherwise you need to set \
                     this option in the configuration file, and then restart the server.",
                ));
            }
            self.shared.logins.check(&self.session, spec, args)?;
            self.session.check_subscriber_mode(spec)?;
            self.check_busy(spec)?;
        }
        let limits = self.shared.host.limits().keyspace();
        let validate = match &self.session.transaction {
            // Queued unchecked, the password in `ONCE ... AUTH` would reach the log.
            Some(_) if spec.is(Role::Once) && command::replicated::acl::redacted(args) != args => {
                command::validate
            }
            Some(_) => command::validate_queued,
            None => command::validate,
        };
        validate(spec, args, &limits)
            .map_err(|reply| command::size_error(spec, args, &limits).unwrap_or(reply))?;
        if self.session.transaction.is_some() && spec.has(Flags::NO_MULTI) {
            return Err(Reply::error("ERR Command not allowed inside a transaction"));
        }
        if !self.session.settings.cluster_enabled && spec.inherits(Flags::CLUSTER_ONLY) {
            return Err(Reply::error(
                "ERR This instance has cluster support disabled",
            ));
        }
        Ok(())
    }

    /// Refuses a write that would wait for a slow script on this node. The proposer does the same
    /// for writes that are already queued or come from other nodes.
    fn check_busy(&self, spec: &Spec) -> Result<(), Reply> {
        let running = &self.shared.scripts.running;
        if !running.any() || self.session.entry.is_sentinel {
            return Ok(());
        }
        let writes = |request: &Request| request.spec.is_write();
        let threshold = self.session.settings.busy_reply_threshold;
        let busy = match &self.session.transaction {
            _ if spec.is(Role::Ping) && threshold < PING_BUSY_THRESHOLD_MAX => running.busy(false),
            Some(queued) if spec.is(Role::Exec) && queued.requests().iter().any(writes) => {
                running.busy(true)
            }
            _ if spec.is_write() => running.busy(true),
            _ => None,
        };
        busy.map_or(Ok(()), Err)
    }

    fn may_debug(&self) -> bool {
        match self.session.settings.enable_debug_command {
            DebugCommand::No => false,
            DebugCommand::Yes => true,
            DebugCommand::Local => is_loopback(&self.session.entry.addr),
        }
    }
}
