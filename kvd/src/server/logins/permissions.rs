//! Checks requests against the ACL rules of their client's user.

use kvd_core::command::replicated::acl::Denial;
use kvd_core::command::{Flags, Spec};
use kvd_core::resp::Reply;

use super::Logins;
use crate::access::Context;
use crate::server::blocked::Recheck;
use crate::server::request::Request;
use crate::server::session::Session;

impl Logins {
    /// Checks a request that has just arrived.
    pub(crate) fn check(
        &self,
        session: &Session,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply> {
        self.check_in(context(session), session, spec, args)
    }

    fn check_in(
        &self,
        context: Context,
        session: &Session,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<(), Reply> {
        if !session.is_authenticated() && !spec.has(Flags::NO_AUTH) {
            return Err(not_authenticated());
        }
        let Some(user) = session.login().restricted() else {
            return Ok(());
        };
        if let Err(denial) = user.check(spec, args) {
            // For a key or a channel, only the client's line in ACL LOG names the command.
            session.entry.info().command = spec.name;
            let denial = self.logged(session, denial, context);
            return Err(denial.error(&session.login().name, self.host.redis()));
        }
        match context {
            Context::Transaction => Ok(()),
            _ => user.check_sort(spec, args),
        }
    }

    /// Checks a request again if its user has changed since it was allowed. The caller has passed a
    /// read barrier or confirmed the users, and then refreshed the login.
    pub(crate) fn recheck(&self, session: &Session, request: &Request) -> Result<(), Reply> {
        if request.grant == session.login().grant() {
            return Ok(());
        }
        // A later request may have opened a transaction by now.
        self.check_in(
            Context::TopLevel,
            session,
            request.spec,
            &request.args.slices(),
        )
    }

    /// The same for the dispatcher, which may serve a blocked client before its connection wakes.
    pub(crate) fn recheck_later(&self, session: &Session, request: &Request) -> Recheck {
        let (entry, request) = (session.entry.clone(), request.clone());
        let redis = self.host.redis();
        Box::new(move || {
            let login = entry.login.lock();
            match &login.user {
                Some(user) if login.grant() != request.grant => {
                    if !login.authenticated && !user.is_open() {
                        return Err(not_authenticated());
                    }
                    let args = request.args.slices();
                    user.check(request.spec, &args)
                        .map_err(|denial| denial.error(&login.name, redis))?;
                }
                _ => {}
            }
            Ok(login.grant())
        })
    }

    /// Checks a queued request again at EXEC.
    pub(crate) fn check_queued(
        &self,
        session: &Session,
        request: &mut Request,
    ) -> Result<(), Reply> {
        request.grant = session.login().grant();
        let Some(user) = session.login().restricted() else {
            return Ok(());
        };
        let args = request.args.slices();
        user.check(request.spec, &args).map_err(|denial| {
            self.logged(session, denial, Context::Transaction)
                .error_at_exec()
        })?;
        user.check_sort(request.spec, &args)
    }

    fn logged<'a>(&self, session: &Session, denial: Denial<'a>, context: Context) -> Denial<'a> {
        self.access
            .log
            .record(&session.caller(), context, denial.parts());
        denial
    }
}

fn context(session: &Session) -> Context {
    match session.transaction() {
        Some(_) => Context::Transaction,
        None => Context::TopLevel,
    }
}

fn not_authenticated() -> Reply {
    Reply::error("NOAUTH Authentication required.")
}
