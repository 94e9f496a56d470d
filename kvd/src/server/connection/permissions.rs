//! Makes the node's users as current as a request needs them.

use kvd_core::command::Role;
use kvd_core::resp::Reply;

use super::Connection;
use super::blocking::ARRIVAL_GRACE;
use super::socket::Disconnected;
use crate::outcome;
use crate::server::host::Condition;
use crate::server::request::Request;

impl Connection {
    /// Checks an admitted request again, once the users are as current as it needs them. Returns
    /// whether it may run.
    pub(super) async fn readmit(&mut self, request: &mut Request) -> Result<bool, Disconnected> {
        if !self.session.login.in_doubt && self.session.needs_fresh_users(request.spec) {
            self.shared.host.refresh_users().await;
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
            self.shared.stats.metrics.refused(request.spec);
            self.reject(reply);
        } else if let Err(reply) =
            self.shared
                .logins
                .check(&self.session, request.spec, &request.args.slices())
        {
            let reply = self.refusal(request.spec, reply);
            self.reject(reply);
        } else {
            request.grant = self.session.login.grant();
            return Ok(!self.session.closing);
        }
        Ok(false)
    }

    /// Tries to confirm the users if the node may have missed a change, before it delivers messages.
    pub(super) async fn refresh_doubtful_login(&mut self) {
        self.shared.logins.access.notice_pause();
        self.session.refresh_login();
        if self.session.login.in_doubt {
            Box::pin(self.shared.host.refresh_users()).await;
        }
    }

    /// Outdated users must not authorize anything beyond this node.
    async fn confirm_users(
        &mut self,
        request: &Request,
    ) -> Result<Result<(), Reply>, Disconnected> {
        let host = &self.shared.host;
        if !self
            .session
            .executes(request.spec, |spec| self.session.needs_quorum(spec))
        {
            self.shared.host.refresh_users().await;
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
