//! Holds a request until the node knows the feature level and the users that it depends on.

use std::pin::pin;
use std::sync::Arc;

use kvd_core::command::Role;
use kvd_core::level::FIRST_LEVEL;
use kvd_core::resp::Reply;

use super::cut_off::CutOffGuard;
use super::plan::Planner;
use super::socket::{ARRIVAL_GRACE, Disconnected, Socket};
use crate::outcome;
use crate::server::host::{Condition, Host};
use crate::server::logins::Logins;
use crate::server::request::Request;
use crate::server::session::Session;

/// What one connection has learnt about the cluster.
pub(super) struct RequestGate {
    host: Arc<dyn Host>,
    logins: Arc<Logins>,
    /// A feature level that the cluster is known to have.
    level: u16,
    /// The failure to confirm the users, which the rest of a pipeline shares instead of waiting again.
    confirmation: Result<(), Reply>,
}

impl RequestGate {
    pub(super) fn new(host: Arc<dyn Host>, logins: Arc<Logins>) -> Self {
        RequestGate {
            host,
            logins,
            level: FIRST_LEVEL,
            confirmation: Ok(()),
        }
    }

    /// New input has arrived.
    pub(super) fn forget_failure(&mut self) {
        self.confirmation = Ok(());
    }

    /// Whether [`Self::pass`] has anything to wait for.
    #[inline]
    pub(super) fn holds(&self, session: &Session, request: &Request) -> bool {
        request.level > self.level || needs_users(session, request)
    }

    /// Returns whether the request may run. Otherwise it has its error reply.
    pub(super) async fn pass(
        &mut self,
        session: &mut Session,
        socket: &mut Socket,
        planner: &mut Planner,
        request: &mut Request,
    ) -> Result<bool, Disconnected> {
        let spec = request.spec;
        if request.level > self.level {
            if let Err(reply) = self
                .host
                .ensure(Condition::Level(spec.name, request.level))
                .await
            {
                planner.refuse(session, spec, reply);
                return Ok(false);
            }
            self.level = request.level;
        }
        if !needs_users(session, request) {
            return Ok(true);
        }
        let guard = CutOffGuard::only_if(session, session.uses_leader(spec));
        let updated = guard
            .run(pin!(self.update_users(session, socket, request)))
            .await??;
        session.refresh_login();
        if let Err(mut reply) = updated {
            if spec.is(Role::Exec) {
                session.end_transaction();
            } else if spec.is_read() && reply == outcome::cluster_down() {
                reply = outcome::no_read_quorum();
            }
            planner.refuse(session, spec, reply);
            return Ok(false);
        }
        if let Err(cause) = self.logins.check(session, spec, &request.args.slices()) {
            planner.deny(session, spec, cause);
            return Ok(false);
        }
        request.grant = session.login().grant();
        Ok(!session.is_closing())
    }

    /// Makes the users as current as `request` needs them. Outdated ones must not authorize anything
    /// beyond this node.
    async fn update_users(
        &mut self,
        session: &mut Session,
        socket: &mut Socket,
        request: &Request,
    ) -> Result<Result<(), Reply>, Disconnected> {
        if !session.login().in_doubt && session.needs_fresh_users(request.spec) {
            self.host.refresh_users().await;
        }
        session.refresh_login();
        if !session.login().in_doubt {
            return Ok(Ok(()));
        }
        if !session.executes(request.spec, |spec| session.needs_quorum(spec)) {
            self.host.refresh_users().await;
            return Ok(Ok(()));
        }
        if self.confirmation.is_ok() {
            let confirmed = self.host.ensure(Condition::UsersConfirmed);
            self.confirmation = match request.blocking() {
                Some(_) => match socket.unless_gone(confirmed, ARRIVAL_GRACE).await {
                    Some(confirmation) => confirmation,
                    None if session.entry.is_killed() => return Err(Disconnected),
                    None => {
                        session.close();
                        Err(outcome::withdrawn())
                    }
                },
                None => confirmed.await,
            };
        }
        Ok(self.confirmation.clone())
    }

    /// Tries to confirm the users if the node may have missed a change, before it delivers messages.
    pub(super) async fn refresh_doubtful_login(&self, session: &mut Session) {
        self.logins.access.notice_pause();
        session.refresh_login();
        if session.login().in_doubt {
            Box::pin(self.host.refresh_users()).await;
        }
    }
}

#[inline]
fn needs_users(session: &Session, request: &Request) -> bool {
    let is_data = request.spec.is_write() || request.spec.is_read();
    session.login().in_doubt
        || session.login_is_outdated()
        || !is_data && session.needs_fresh_users(request.spec)
}
