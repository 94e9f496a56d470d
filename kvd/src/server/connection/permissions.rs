//! Enforces the user's ACL rules on a connection, also when they change.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::Connection;
use super::blocking::ARRIVAL_GRACE;
use super::socket::Disconnected;
use super::transaction::Transaction;
use crate::access::{Caller, Context};
use crate::command::acl::Denial;
use crate::command::{self, Flags, Spec};
use crate::node::ReadLevel;
use crate::outcome;
use crate::resp::Reply;
use crate::server::Service;
use crate::server::request::Request;

impl<S: Service> Connection<S> {
    /// Checks a request that has just arrived.
    pub(super) fn check_permissions(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        if !self.is_authenticated() && !spec.has(Flags::NO_AUTH) {
            return Err(Reply::error("NOAUTH Authentication required."));
        }
        let Some(user) = self.login.restricted() else {
            return Ok(());
        };
        if let Err(denial) = user.check(spec, args) {
            // For a key or a channel, only the client's line in ACL LOG names the command.
            self.entry.info().command = spec.name;
            return Err(self.logged(denial, self.context()).error());
        }
        match self.transaction {
            Some(_) => Ok(()),
            None => user.check_sort(spec, args),
        }
    }

    /// Checks a queued request again at EXEC.
    pub(super) fn check_queued(&self, request: &Request) -> Result<(), Reply> {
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

    /// Checks an admitted request again, once the users are as current as it needs them. Returns
    /// whether it may run.
    pub(super) async fn readmit(&mut self, request: &Request) -> Result<bool, Disconnected> {
        self.refresh_login();
        let mut confirmed = Ok(());
        if self.login.in_doubt {
            confirmed = self.confirm_users(request).await?;
            self.refresh_login();
        }
        if let Err(mut reply) = confirmed {
            if request.spec.name == "exec" {
                self.end_transaction();
            } else if request.spec.is_read() && reply == outcome::cluster_down() {
                reply = outcome::no_read_quorum();
            }
            self.shared.metrics.refused(request.spec);
            self.reject(reply);
        } else if let Err(reply) = self.check_permissions(request.spec, &request.args.slices()) {
            let reply = self.refusal(request.spec, reply);
            self.reject(reply);
        } else {
            return Ok(!self.closing);
        }
        Ok(false)
    }

    /// Outdated users must not authorize anything beyond this node.
    async fn confirm_users(
        &mut self,
        request: &Request,
    ) -> Result<Result<(), Reply>, Disconnected> {
        let (service, spec) = (self.shared.service.clone(), request.spec);
        let needs_quorum = match &self.transaction {
            Some(_) if Transaction::queues(spec) => false,
            Some(queued) if spec.name == "exec" => queued
                .requests()
                .iter()
                .any(|queued| self.needs_quorum(queued.spec)),
            _ => self.needs_quorum(spec),
        };
        if !needs_quorum {
            service.refresh_users().await;
            return Ok(Ok(()));
        }
        if self.confirmation.is_ok() {
            self.confirmation = match request.blocking() {
                Some(_) => self
                    .unless_gone(service.confirm_users(), ARRIVAL_GRACE)
                    .await
                    .ok_or(Disconnected)?,
                None => service.confirm_users().await,
            };
        }
        Ok(self.confirmation.clone())
    }

    /// An administrative command counts as one unless it is known to be local.
    fn needs_quorum(&self, spec: &Spec) -> bool {
        match (spec.top_name(), spec.short_name()) {
            _ if spec.is_read() => self.read_level() != ReadLevel::Local && !spec.has(Flags::LOCAL),
            ("acl", "setuser" | "deluser") | ("cluster" | "sentinel", "failover") => true,
            (
                "acl" | "client" | "cluster" | "compact" | "config" | "debug" | "latency"
                | "monitor" | "raft.cluster" | "sentinel" | "shutdown" | "slowlog",
                _,
            ) => false,
            _ => spec.is_write() || spec.has(Flags::ADMIN),
        }
    }
}
