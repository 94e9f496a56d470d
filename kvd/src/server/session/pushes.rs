//! Push messages as a client sees them, and the subscriber mode of RESP2.

use kvd_core::command::{Flags, Role, Spec};
use kvd_core::pubsub::Message;
use kvd_core::resp::{Protocol, Reply, refusal};

use super::Session;
use crate::push::{Overflow, Push};
use crate::server::request::Request;

/// The channel on which RESP2 clients receive invalidations.
const INVALIDATIONS: &str = "__redis__:invalidate";

/// The push messages that were pending at one moment, and are not sent yet.
#[derive(Default)]
pub(crate) struct Delivery {
    messages: usize,
    /// For the shard channels whose slots have moved. They follow the messages.
    confirmations: Vec<Reply>,
}

impl Session {
    pub(crate) fn begin_delivery(&mut self) -> Delivery {
        let mut messages = self.entry.inbox.begin_delivery();
        let confirmations = self.subscriptions.leave_moved_channels();
        if !confirmations.is_empty() {
            messages = self.entry.inbox.begin_delivery();
        }
        self.refresh_login();
        if self.closing {
            return Delivery::default();
        }
        Delivery {
            messages,
            confirmations,
        }
    }

    /// The next messages as the client is to see them, or `None` at the end.
    pub(crate) async fn next_pushes(
        &self,
        delivery: &mut Delivery,
    ) -> Result<Option<Vec<Reply>>, Overflow> {
        loop {
            let piece = self.entry.inbox.next_piece(&mut delivery.messages);
            let pushes = piece.inspect_err(|_| {
                tracing::warn!(client = %self.entry.addr, "closing a slow subscriber");
            })?;
            if !pushes.is_empty() {
                return Ok(Some(
                    pushes
                        .into_iter()
                        .filter_map(|push| self.shown(push))
                        .collect(),
                ));
            }
            if delivery.messages == 0 {
                let confirmations = std::mem::take(&mut delivery.confirmations);
                return Ok(Some(confirmations).filter(|all| !all.is_empty()));
            }
            self.entry.inbox.unspool().await;
        }
    }

    /// Drops the pending push messages.
    pub(crate) async fn discard_pushes(&self) -> Result<(), Overflow> {
        let mut delivery = Delivery {
            messages: self.entry.inbox.begin_delivery(),
            ..Delivery::default()
        };
        while self.next_pushes(&mut delivery).await?.is_some() {}
        Ok(())
    }

    /// Whether the client is limited to the commands with [`Flags::WHILE_SUBSCRIBED`].
    pub(crate) fn in_subscriber_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions.any()
    }

    /// Rejects a command that subscriber mode does not allow.
    pub(crate) fn check_subscriber_mode(&self, spec: &Spec) -> Result<(), Reply> {
        let name = spec.name;
        if !self.in_subscriber_mode() || spec.has(Flags::WHILE_SUBSCRIBED) {
            return Ok(());
        }
        refusal(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
             RESET are allowed in this context"
        ))
    }

    /// The reply to PING in subscriber mode.
    pub(crate) fn subscriber_pong(&self, request: &Request) -> Option<Reply> {
        let args = request.args.slices();
        if !request.spec.is(Role::Ping) || args.len() > 2 || !self.in_subscriber_mode() {
            return None;
        }
        let message = args.get(1).copied().unwrap_or_default();
        Some(Reply::Array(vec![
            Reply::bulk("pong"),
            Reply::bulk_from(message),
        ]))
    }

    /// A push message as a reply, if the client's protocol can express it.
    fn shown(&self, push: Push) -> Option<Reply> {
        let text = |text: &'static str| Reply::bulk(text);
        let is_resp3 = self.protocol == Protocol::Resp3;
        Some(Reply::Push(match push {
            Push::Message { pattern, message } => {
                let Message {
                    shard,
                    channel,
                    payload,
                } = message;
                let what = [Reply::Bulk(channel), Reply::Bulk(payload)];
                let head = match pattern {
                    Some(pattern) => vec![text("pmessage"), Reply::Bulk(pattern)],
                    None if shard => vec![text("smessage")],
                    None => vec![text("message")],
                };
                head.into_iter().chain(what).collect()
            }
            Push::Forget { keys, redirected } => {
                let keys = match keys {
                    Some(keys) => Reply::Array(keys.into_iter().map(Reply::Bulk).collect()),
                    None => Reply::Null,
                };
                match redirected {
                    _ if is_resp3 => vec![text("invalidate"), keys],
                    true if self.subscriptions.any() => {
                        vec![text("message"), text(INVALIDATIONS), keys]
                    }
                    _ => return None,
                }
            }
            Push::Orphaned { client } if is_resp3 => {
                vec![text("tracking-redir-broken"), Reply::Int(client as i64)]
            }
            Push::Orphaned { .. } => return None,
        }))
    }
}
