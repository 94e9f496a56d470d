//! Runs the handler of a session command, and does around it what needs the socket: writes pending
//! push messages first, or gives the handler up when the client goes.

use kvd_core::command::session::effect::{Backup, ReplyMode};
use kvd_core::command::{Action, Effect};
use kvd_core::resp::{self, Protocol, Reply};

use super::{Connection, HALF_CLOSE_GRACE};
use crate::server::handlers::{handle, handshake};
use crate::server::request::Request;
use crate::server::session::Session;

impl Connection {
    /// Performs a session command and returns its reply, if it has one.
    pub(super) async fn perform(&mut self, action: Action) -> Option<Reply> {
        match action {
            Action::Effect(Effect::Exec) => Some(Box::pin(self.exec()).await),
            other => self.perform_single(other).await,
        }
    }

    /// Performs any command but EXEC, which calls this for its queued commands.
    pub(super) async fn perform_single(&mut self, action: Action) -> Option<Reply> {
        match action {
            Action::Sync => Box::pin(self.sync()).await,
            Action::Effect(Effect::Subscribe { family, names }) => {
                let confirmations = self.session.subscriptions.subscribe(family, names);
                self.put_confirmations(&confirmations);
                None
            }
            Action::Effect(Effect::Unsubscribe { family, names }) => {
                let confirmations = self.session.subscriptions.unsubscribe(family, names);
                self.deliver_first().await;
                self.put_confirmations(&confirmations);
                None
            }
            Action::Effect(Effect::Hello(hello)) => {
                let shared = self.shared.clone();
                let (session, logins, settings) =
                    (&mut self.session, &shared.logins, &shared.settings);
                if let Err(reply) =
                    handshake::authenticate_hello(session, logins, settings, &hello).await
                {
                    return Some(reply);
                }
                if hello.protocol == Some(2) && self.session.protocol == Protocol::Resp3 {
                    self.deliver_first().await;
                }
                let (session, cut_off) = (&mut self.session, &shared.operations.cut_off);
                let host = &*shared.host;
                Some(handshake::hello(session, host, settings, cut_off, hello))
            }
            Action::Effect(Effect::Reset) => {
                self.session.stop_listening();
                self.deliver_first().await;
                Some(handshake::reset(&mut self.session, &self.shared.logins))
            }
            Action::Effect(Effect::ReplyMode(ReplyMode::Off | ReplyMode::Skip)) => {
                handle(&mut self.session, &self.shared, action).await;
                None
            }
            Action::Effect(Effect::Shutdown(ref shutdown)) if !shutdown.abort => {
                handle(&mut self.session, &self.shared, action).await;
                self.close_at_exit().await;
                None
            }
            _ if ends_with_its_client(&action) => {
                let clients = &self.shared.clients;
                let handled = handle(&mut self.session, &self.shared, action);
                let reply = self
                    .socket
                    .while_served(clients, handled, HALF_CLOSE_GRACE)
                    .await;
                self.session.closing |= reply.is_none();
                reply
            }
            _ => Some(handle(&mut self.session, &self.shared, action).await),
        }
    }

    /// Delivers the pending push messages while the client still expects them. In RESP2 it would take
    /// a later one for the reply to its next request.
    async fn deliver_first(&mut self) {
        self.session.closing |= self.deliver().await.is_err();
    }

    /// Encodes the confirmations of subscriptions, which CLIENT REPLY does not suppress.
    fn put_confirmations(&mut self, confirmations: &[Reply]) {
        for confirmation in confirmations {
            resp::write(confirmation, self.session.protocol, &mut self.socket.out);
        }
        if self.session.reply_mode == ReplyMode::Skip {
            self.session.reply_mode = ReplyMode::On;
        }
    }

    /// Keeps the socket open until the process exits: a client that sent SHUTDOWN takes the close
    /// as the sign that the data directory is unlocked.
    async fn close_at_exit(&mut self) {
        self.session.closing = true;
        if self.socket.flush().await.is_ok() {
            self.shared.clients.keep_open(self.socket.take_stream());
        }
    }
}

/// Whether a command is given up when its client goes or the server stops. The others run to
/// completion.
fn ends_with_its_client(action: &Action) -> bool {
    matches!(
        action,
        Action::Shard(_)
            | Action::WaitAof { .. }
            | Action::Effect(
                Effect::Wait { .. }
                    | Effect::Sleep(_)
                    | Effect::Enter { .. }
                    | Effect::Compare
                    | Effect::Backup(Backup::Open)
            )
    )
}

/// Parses a session command.
pub(super) fn parse_action(session: &Session, request: &Request) -> Action {
    match session.subscriber_pong(request) {
        Some(pong) => Action::Effect(Effect::Reply(pong)),
        None => match session
            .settings
            .renames
            .action(request.spec, &request.args.slices())
        {
            Some(Action::Select(db)) if db == session.db => {
                Action::Effect(Effect::Reply(Reply::Ok))
            }
            action => action.expect("the caller passes only session commands"),
        },
    }
}
