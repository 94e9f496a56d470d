//! Decides whether a request may run: authentication, connection state and validation.

use std::time::Duration;

use kvd_core::command::{self, Flags, Role, Spec};
use kvd_core::resp::Reply;

use crate::config::DebugCommand;
use crate::server::listener::is_loopback;
use crate::server::request::{Args, Request};
use crate::server::session::Session;
use crate::server::shared::Shared;

/// PING gets BUSY, as in Redis, only with a threshold below this. Connection pools and probes send
/// it, and reads must keep working with the default settings.
const PING_BUSY_THRESHOLD_MAX: Duration = Duration::from_secs(2);

/// How the subcommands of every release learn the size limit of a value. It is exempt from
/// `rename-command`, since many configurations hide CONFIG, and errors state that limit anyway.
const SIZE_LIMIT_REQUEST: &[&[u8]] = &[b"CONFIG", b"GET", b"max-entry-bytes"];

/// The error comes with the row, if the command is known.
#[inline]
pub(super) fn check(
    shared: &Shared,
    session: &Session,
    args: Args,
) -> Result<Request, (Option<&'static Spec>, Reply)> {
    let args = with_own_names(session, args).map_err(|reply| (None, reply))?;
    let slices = args.slices();
    let found = if session.entry.is_sentinel {
        command::lookup_for_sentinel(&slices)
    } else {
        command::lookup(&slices)
    };
    let spec = found.map_err(|reply| (None, reply))?;
    allow(shared, session, spec, &slices).map_err(|reply| (Some(spec), reply))?;
    let level = command::required_level(spec, &slices);
    drop(slices);
    Ok(Request {
        spec,
        args,
        db: session.db(),
        level,
        grant: session.login().grant(),
        is_tracked: false,
        is_attempt: false,
        is_met_by_commit: false,
    })
}

/// Undoes `rename-command`. The Sentinel port stands for another server, so it has no renames.
fn with_own_names(session: &Session, args: Args) -> Result<Args, Reply> {
    let renames = &session.settings().renames;
    if renames.is_empty() || session.entry.is_sentinel || args.slices()[..] == *SIZE_LIMIT_REQUEST {
        return Ok(args);
    }
    let restored = renames
        .restore(&args.slices())?
        .map(|own| Args::copied(&own));
    Ok(restored.unwrap_or(args))
}

/// Checks a request in the same order as Redis.
fn allow(shared: &Shared, session: &Session, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
    // A wrong arity is reported, below, even before authentication.
    if spec.accepts(args.len()) {
        if spec.has(Flags::DEBUG) && !may_debug(session) {
            return Err(Reply::error(
                "ERR DEBUG command not allowed. If the enable-debug-command option is set to \
                     \"local\", you can run it from a local connection, otherwise you need to set \
                     this option in the configuration file, and then restart the server.",
            ));
        }
        shared.logins.check(session, spec, args)?;
        session.check_subscriber_mode(spec)?;
        check_busy(shared, session, spec)?;
    }
    let limits = shared.host.limits().keyspace();
    let validate = match session.transaction() {
        // Queued unchecked, the password in `ONCE ... AUTH` would reach the log.
        Some(_) if spec.is(Role::Once) && command::replicated::acl::redacted(args) != args => {
            command::validate
        }
        Some(_) => command::validate_queued,
        None => command::validate,
    };
    validate(spec, args, &limits)
        .map_err(|reply| command::size_error(spec, args, &limits).unwrap_or(reply))?;
    if session.transaction().is_some() && spec.has(Flags::NO_MULTI) {
        return Err(Reply::error("ERR Command not allowed inside a transaction"));
    }
    if !session.settings().cluster_enabled && spec.inherits(Flags::CLUSTER_ONLY) {
        return Err(Reply::error(
            "ERR This instance has cluster support disabled",
        ));
    }
    Ok(())
}

/// Refuses a write that would wait for a slow script on this node. The proposer does the same
/// for writes that are already queued or come from other nodes.
fn check_busy(shared: &Shared, session: &Session, spec: &Spec) -> Result<(), Reply> {
    let running = &shared.scripts.running;
    if !running.any() || session.entry.is_sentinel {
        return Ok(());
    }
    let writes = |request: &Request| request.spec.is_write();
    let threshold = session.settings().busy_reply_threshold;
    let busy = match session.transaction() {
        _ if spec.is(Role::Ping) && threshold < PING_BUSY_THRESHOLD_MAX => running.busy(false),
        Some(queued) if spec.is(Role::Exec) && queued.requests().iter().any(writes) => {
            running.busy(true)
        }
        _ if spec.is_write() => running.busy(true),
        _ => None,
    };
    busy.map_or(Ok(()), Err)
}

fn may_debug(session: &Session) -> bool {
    match session.settings().enable_debug_command {
        DebugCommand::No => false,
        DebugCommand::Yes => true,
        DebugCommand::Local => is_loopback(&session.entry.addr),
    }
}
