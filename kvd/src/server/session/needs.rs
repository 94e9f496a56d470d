//! Who a client is, and what its requests need of the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use kvd_core::command::{Flags, Role, Spec};

use super::{Session, Transaction};
use crate::access::Caller;
use crate::config::Consistency;
use crate::server::request::Request;

impl Session {
    /// Whether the client has authenticated, or needs no authentication.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.login.authenticated
            || match &self.login.user {
                Some(user) => user.is_open(),
                None => self.port_password(&self.settings).is_none(),
            }
    }

    pub(crate) fn caller(&self) -> Caller {
        Caller {
            user: self.login.name.clone(),
            client: self.entry.line().into(),
        }
    }

    /// This client, if it is restricted and one of the requests runs a script.
    pub(crate) fn script_caller<'r>(
        &self,
        mut requests: impl Iterator<Item = &'r Request>,
    ) -> Option<Arc<Caller>> {
        self.login.restricted()?;
        requests
            .any(Request::runs_script)
            .then(|| Arc::new(self.caller()))
    }

    pub(crate) fn login_is_outdated(&self) -> bool {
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
        let receives = self.subscriptions.any() || self.monitor.is_some() || self.tracker.is_on();
        if self.login.deleted
            || receives && !self.is_authenticated()
            || self.monitor.is_some() && !user.may_run(b"monitor")
            || !self.subscriptions.are_allowed(user)
        {
            self.closing = true;
            self.subscriptions.unsubscribe_all();
            self.tracker.untrack();
            drop(self.entry.inbox.take());
        }
    }

    /// Whether the users must be confirmed before the request, because no barrier or check at the
    /// leader would notice a change: it administers the cluster, or its login is provisional.
    pub(crate) fn needs_fresh_users(&self, spec: &Spec) -> bool {
        self.executes(spec, |spec| {
            !spec.is_read()
                && !spec.is_write()
                && (self.login.provisional || self.needs_quorum(spec))
        })
    }

    /// Whether a request with this row executes, now, a command for which `test` holds.
    pub(crate) fn executes(&self, spec: &Spec, test: impl Fn(&Spec) -> bool) -> bool {
        match &self.transaction {
            Some(_) if Transaction::queues(spec) => false,
            Some(queued) if spec.is(Role::Exec) => {
                queued.requests().iter().any(|queued| test(queued.spec))
            }
            _ => test(spec),
        }
    }

    /// An administrative command counts as one unless it is known to be local.
    pub(crate) fn needs_quorum(&self, spec: &Spec) -> bool {
        if spec.is_read() {
            return self.read_level() != Consistency::Local && !spec.has(Flags::LOCAL);
        }
        spec.has(Flags::NEEDS_QUORUM)
            || (spec.is_write() || spec.has(Flags::ADMIN)) && !spec.inherits(Flags::NODE_LOCAL)
    }

    /// Whether a request with this row reads or writes keys now, and needs the leader for it.
    pub(crate) fn uses_leader(&self, spec: &Spec) -> bool {
        self.executes(spec, |spec| {
            spec.is(Role::Watch) || (spec.is_read() || spec.is_write()) && self.needs_quorum(spec)
        })
    }

    pub(crate) fn read_level(&self) -> Consistency {
        if self.readonly {
            Consistency::Local
        } else {
            self.settings.read_level
        }
    }

    /// The level of a read that must not be stale, even if the session's other reads may be.
    pub(crate) fn fresh_read_level(&self) -> Consistency {
        match self.settings.read_level {
            Consistency::Local => Consistency::Linearizable,
            level => level,
        }
    }
}
