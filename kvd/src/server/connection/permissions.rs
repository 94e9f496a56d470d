//! Enforces the user's ACL rules on a connection, also when they change.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use kvd_core::command::replicated::acl::Denial;
use kvd_core::command::{self, Flags, Role, Spec};
use kvd_core::resp::Reply;

use super::blocking::ARRIVAL_GRACE;
use super::socket::Disconnected;
use super::transaction::Transaction;
use super::{Connection, Session};
use crate::access::{Caller, Context};
use crate::node::ReadLevel;
use crate::outcome;
use crate::server::blocked::Recheck;
use crate::server::host::Condition;
use crate::server::request::Request;

fn not_authenticated() -> Reply {
    Reply::error("NOAUTH Authentication required.")
}

impl Connection {
    /// Checks an admitted request again, once the users are as current as it needs them. Returns
    /// whether it may run.
    pub(super) async fn readmit(&mut self, request: &mut Request) -> Result<bool, Disconnected> {
        if !self.session.login.in_doubt && self.session.needs_fresh_users(request.spec) {
            self.session.shared.refresh_users().await;
        }
        self.session.refresh_login();
        let mut confirmed = Ok(());
        if self.session.login.in_doubt {
            confirmed = self.confirm_users(request).await?;
            self.session.refresh_login();
        }
        if let Err(mut reply) = confirmed {
            if request.spec.is(Role::Exec) {
                self.session.end_transaction();
            } else if request.spec.is_read() && reply == outcome::cluster_down() {
                reply = outcome::no_read_quorum();
            }
            self.session.shared.metrics.refused(request.spec);
            self.reject(reply);
        } else if let Err(reply) = self
            .session
            .check_permissions(request.spec, &request.args.slices())
        {
            let reply = self.session.refusal(request.spec, reply);
            self.reject(reply);
        } else {
            request.grant = self.session.login.grant();
            return Ok(!self.session.closing);
        }
        Ok(false)
    }

    /// Outdated users must not authorize anything beyond this node.
    async fn confirm_users(
        &mut self,
        request: &Request,
    ) -> Result<Result<(), Reply>, Disconnected> {
        let host = self.session.shared.host.clone();
        if !self
            .session
            .executes(request.spec, |spec| self.session.needs_quorum(spec))
        {
            self.session.shared.refresh_users().await;
            return Ok(Ok(()));
        }
        if self.confirmation.is_ok() {
            let confirmed = host.ensure(Condition::UsersConfirmed);
            self.confirmation = match request.blocking() {
                Some(_) => self
                    .socket
                    .unless_gone(confirmed, ARRIVAL_GRACE)
                    .await
                    .ok_or(Disconnected)?,
                None => confirmed.await,
            };
        }
        Ok(self.confirmation.clone())
    }
}

impl Session {
    /// Checks a request that has just arrived.
    pub(super) fn check_permissions(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        if !self.is_authenticated() && !spec.has(Flags::NO_AUTH) {
            return Err(not_authenticated());
        }
        let Some(user) = self.login.restricted() else {
            return Ok(());
        };
        if let Err(denial) = user.check(spec, args) {
            // For a key or a channel, only the client's line in ACL LOG names the command.
            self.entry.info().command = spec.name;
            return Err(self
                .logged(denial, self.context())
                .error(&self.login.name, self.shared.redis()));
        }
        match self.transaction {
            Some(_) => Ok(()),
            None => user.check_sort(spec, args),
        }
    }

    /// Checks a request again if its user has changed since it was allowed. The caller has passed a
    /// read barrier or confirmed the users, and then refreshed the login.
    pub(super) fn recheck(&self, request: &Request) -> Result<(), Reply> {
        if request.grant == self.login.grant() {
            return Ok(());
        }
        self.check_permissions(request.spec, &request.args.slices())
    }

    /// The same for the dispatcher, which may serve a blocked client before its connection wakes.
    pub(super) fn recheck_later(&self, request: &Request) -> Recheck {
        let (entry, request) = (self.entry.clone(), request.clone());
        let redis = self.shared.redis();
        Box::new(move || {
            let login = entry.login.lock();
            match &login.user {
                Some(user) if login.grant() != request.grant => {
                    if !login.authenticated && !user.is_open() {
                        return Err(not_authenticated());
                    }
                    let args = request.args.slices();
                    user.check(request.spec, &args)
                        .map_err(|denial| denial.error(&login.name, redis))
                }
                _ => Ok(()),
            }
        })
    }

    /// Checks a queued request again at EXEC.
    pub(super) fn check_queued(&self, request: &mut Request) -> Result<(), Reply> {
        request.grant = self.login.grant();
        let Some(user) = self.login.restricted() else {
            return Ok(());
        };
        let args = request.args.slices();
        user.check(request.spec, &args)
            .map_err(|denial| self.logged(denial, Context::Transaction).error_at_exec())?;
        user.check_sort(request.spec, &args)
    }

    fn logged<'a>(&self, denial: Denial<'a>, context: Context) -> Denial<'a> {
        self.shared
            .access()
            .log
            .record(&self.caller(), context, denial.parts());
        denial
    }

    fn context(&self) -> Context {
        match self.transaction {
            Some(_) => Context::Transaction,
            None => Context::TopLevel,
        }
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller {
            user: self.login.name.clone(),
            client: self.entry.line().into(),
        }
    }

    /// This client, if it is restricted and one of the requests runs a script.
    pub(super) fn script_caller<'r>(
        &self,
        mut requests: impl Iterator<Item = &'r Request>,
    ) -> Option<Arc<Caller>> {
        self.login.restricted()?;
        requests
            .any(|request| {
                command::unwrapped(request.spec, &request.args.slices())
                    .0
                    .has(Flags::INTERPRETED)
            })
            .then(|| Arc::new(self.caller()))
    }

    pub(super) fn login_is_outdated(&self) -> bool {
        self.entry.login.changed.load(SeqCst)
    }

    /// Takes over a change of the user. Closes the connection if it has lost the right to something
    /// that it receives.
    pub(crate) fn refresh_login(&mut self) {
        if !self.login_is_outdated() {
            return;
        }
        self.entry.login.changed.store(false, SeqCst);
        self.login = self.entry.login.lock().clone();
        let Some(user) = &self.login.user else { return };
        let receives =
            self.subscriptions.any() || self.monitor.is_some() || self.tracking.is_some();
        if self.login.deleted
            || receives && !self.is_authenticated()
            || self.monitor.is_some() && !user.may_run(b"monitor")
            || !self.subscriptions.are_allowed(user)
        {
            self.closing = true;
            self.unsubscribe_all();
            self.untrack();
            drop(self.entry.inbox.take());
        }
    }

    /// Tries to confirm the users if the node may have missed a change, before it delivers messages.
    pub(super) async fn refresh_doubtful_login(&mut self) {
        self.shared.access().notice_pause();
        self.refresh_login();
        if self.login.in_doubt {
            Box::pin(self.shared.refresh_users()).await;
        }
    }

    /// Whether the users must be confirmed before the request, because no barrier or check at the
    /// leader would notice a change: it administers the cluster, or its login is provisional.
    pub(super) fn needs_fresh_users(&self, spec: &Spec) -> bool {
        self.executes(spec, |spec| {
            !spec.is_read()
                && !spec.is_write()
                && (self.login.provisional || self.needs_quorum(spec))
        })
    }

    /// Whether a request with this row executes, now, a command for which `test` holds.
    pub(super) fn executes(&self, spec: &Spec, test: impl Fn(&Spec) -> bool) -> bool {
        match &self.transaction {
            Some(_) if Transaction::queues(spec) => false,
            Some(queued) if spec.is(Role::Exec) => {
                queued.requests().iter().any(|queued| test(queued.spec))
            }
            _ => test(spec),
        }
    }

    /// An administrative command counts as one unless it is known to be local.
    pub(super) fn needs_quorum(&self, spec: &Spec) -> bool {
        if spec.is_read() {
            return self.read_level() != ReadLevel::Local && !spec.has(Flags::LOCAL);
        }
        spec.has(Flags::NEEDS_QUORUM)
            || (spec.is_write() || spec.has(Flags::ADMIN)) && !spec.inherits(Flags::NODE_LOCAL)
    }
}
