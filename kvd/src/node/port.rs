//! Passes each request of a peer to the part that answers it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use derive_new::new;
use kvd_core::planted;
use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::time::Instant;

use super::core::Leadership;
use super::lifecycle::Lifecycle;
use super::messages::{Request, Response};
use super::read::replicas::replicas_here;
use super::report::compare::digest_here;
use super::services::Services;
use crate::env::BoxFuture;
use crate::raft::transport::PeerIdentity;
use crate::raft::{NodeId, transport};

/// The node's handler for the requests of peers.
#[derive(Clone, new)]
pub(super) struct PeerPort {
    lifecycle: Arc<Lifecycle>,
    /// The latest connection that has brought Pub/Sub messages, by the peer's cluster and id. Held
    /// while messages are delivered.
    #[new(default)]
    publishing: Arc<Mutex<BTreeMap<(u128, NodeId), u64>>>,
    /// The latest connection on which each member has forwarded batches.
    #[new(default)]
    forwarding: watch::Sender<BTreeMap<NodeId, u64>>,
}

impl transport::RequestHandler for PeerPort {
    fn handle(&self, from: PeerIdentity, request: Bytes) -> BoxFuture<'static, Bytes> {
        let answer = self.handle_on(0, from, request);
        Box::pin(async { answer.await.unwrap_or_else(|| Response::Refused.encode()) })
    }

    fn handle_on(
        &self,
        connection: u64,
        from: PeerIdentity,
        request: Bytes,
    ) -> BoxFuture<'static, Option<Bytes>> {
        let port = self.clone();
        Box::pin(async move {
            let stranger = from.cluster != port.lifecycle.identity().cluster;
            let response = match Request::decode(request) {
                Ok(Request::Shard(call)) => port.answer_shard(from.cluster, &call).await,
                Ok(Request::Publish { messages }) if !stranger || port.is_shard(from.cluster) => {
                    port.publish(&from, connection, messages).await?
                }
                Ok(request @ Request::Forward { .. }) if !stranger => {
                    port.append_forwarded(from.node, connection, request)
                        .await?
                }
                // A lifecycle change must finish even if the peer disconnects.
                Ok(request @ (Request::Adopt { .. } | Request::Removed)) => {
                    let changed = crate::env::spawn(async move {
                        port.answer(from.node, request, stranger).await
                    });
                    changed.await.unwrap_or(Response::Unknown)
                }
                Ok(request) => port.answer(from.node, request, stranger).await,
                Err(error) => {
                    tracing::warn!(peer = %from.name, %error, "cannot decode a peer's request");
                    Response::Refused
                }
            };
            Some(response.encode())
        })
    }
}

impl PeerPort {
    /// `None` once the member forwards on a later connection. It has given these batches up by then, and
    /// they must not follow its later writes.
    async fn append_forwarded(
        &self,
        from: NodeId,
        connection: u64,
        request: Request,
    ) -> Option<Response> {
        self.forwarding.send_if_modified(|latest| {
            let is_later = latest.get(&from) < Some(&connection);
            if is_later {
                latest.insert(from, connection);
            }
            is_later
        });
        let mut latest = self.forwarding.subscribe();
        let replaced = async { drop(latest.wait_for(|latest| latest[&from] > connection).await) };
        tokio::select! {
            biased;
            () = replaced => None,
            response = Box::pin(self.answer(from, request, false)) => Some(response),
        }
    }

    async fn answer_shard(&self, from: u128, call: &[u8]) -> Response {
        let shard = match self.lifecycle.serving() {
            Ok(services) => services.shard_port.clone(),
            Err(error) => return Response::Reply(error),
        };
        match shard.accept(from, call) {
            Some(work) => Response::Reply(self.lifecycle.detached(work).await),
            None => Response::Refused,
        }
    }

    async fn answer(&self, asker: NodeId, request: Request, stranger: bool) -> Response {
        if matches!(request, Request::Greet { .. }) && !stranger {
            self.lifecycle.resources.moved.forget(asker);
        }
        match request {
            Request::Adopt { cluster, name } => self.lifecycle.adopt(cluster, name).await,
            // A joining node may ask any member, and asks again if the leader that adopted it did
            // not finish.
            Request::Join(request) if stranger || !self.is_member(asker) => {
                match self.lifecycle.services() {
                    Some(services) => Response::Reply(services.membership.join(request).await),
                    None => Response::Refused,
                }
            }
            _ if stranger => Response::Refused,
            Request::Removed => self.lifecycle.removed().await,
            other => match self.lifecycle.services() {
                Some(services) => self.answer_member(&services, asker, other).await,
                None => Response::Refused,
            },
        }
    }

    /// Delivers a peer's messages to local subscribers, off the Raft thread since there may be
    /// many.
    ///
    /// The network may still deliver a request whose connection the peer has abandoned. If later
    /// messages have passed it, it is dropped and the result is `None`.
    async fn publish(
        &self,
        from: &PeerIdentity,
        connection: u64,
        messages: Vec<Message>,
    ) -> Option<Response> {
        let audience = self.lifecycle.resources.audience.clone();
        // Deliver requests in order, even if the previous request's connection has closed.
        let mut guard = self.publishing.clone().lock_owned().await;
        let latest = guard.entry((from.cluster, from.node)).or_default();
        if connection < *latest {
            return None;
        }
        *latest = connection;
        let (done, wait) = oneshot::channel();
        crate::env::spawn_on(&self.lifecycle.setup.io_runtime, async move {
            let _guard = guard;
            for message in &messages {
                audience.topics.publish(message);
            }
            // The requester may have disconnected.
            let _ = done.send(());
        });
        match wait.await {
            Ok(()) => Some(Response::Published),
            Err(_) => Some(Response::Unknown),
        }
    }

    fn is_shard(&self, cluster: u128) -> bool {
        let table = self.lifecycle.resources.routing.table();
        table.is_some_and(|it| {
            it.state
                .map
                .shards
                .iter()
                .any(|shard| shard.cluster == cluster)
        })
    }

    fn is_member(&self, id: NodeId) -> bool {
        let core = self.lifecycle.core();
        core.is_some_and(|core| core.member(id).is_some())
    }

    async fn answer_member(
        &self,
        services: &Services,
        asker: NodeId,
        request: Request,
    ) -> Response {
        let core = &*services.core;
        let leads = matches!(core.leadership(), Leadership::Mine { .. });
        match request {
            Request::Forward {
                term,
                groups,
                may_wait,
            } => {
                services
                    .proposer
                    .append_forwarded(term, groups, may_wait)
                    .await
            }
            Request::ClientGone {
                sequence,
                is_cancelled,
            } => services.proposer.client_gone(asker, sequence, is_cancelled),
            Request::Stand { term } => match core.log.standing().stands_by(term) {
                true => Response::Stands,
                false => Response::Refused,
            },
            Request::Promise { term } => services.lease.promise(term),
            Request::Status => services.reporter.answer_status(),
            Request::Fitness => core.answer_fitness(),
            Request::Report(fitness) => {
                core.receive_fitness(asker, *fitness, Duration::ZERO);
                core.answer_fitness()
            }
            Request::Probe(padding) => Response::Reply(Reply::Bulk(padding)),
            Request::Hang(hang) => {
                core.vitals.record(asker, hang);
                Response::Reply(Reply::Ok)
            }
            Request::Greet { member } => services.greeter.answer(asker, member).await,
            Request::Announce {
                raft_addr,
                client_addr,
            } => {
                services
                    .announcer
                    .answer(asker, &raft_addr, &client_addr)
                    .await
            }
            Request::Absent if leads => Response::Absent(core.absent()),
            Request::Absent => Response::Refused,
            Request::FetchUsers { known } => services.users.users_after(known).await,
            Request::PushUsers { index, stored } => services.users.receive(index, stored).await,
            Request::Barrier { term } => {
                if planted!("lease_from_request") {
                    let now = core.env.clock.since_boot();
                    services.lease.record(asker, term, now);
                }
                match services.barrier.confirm(Some((asker, term))).await {
                    Some(point) => Response::Barrier {
                        index: point.index,
                        time_ms: point.time_ms,
                    },
                    None => Response::Refused,
                }
            }
            Request::Join(request) if leads => {
                Response::Reply(services.membership.join(request).await)
            }
            Request::Replicas {
                index,
                wanted,
                patience_ms,
            } => {
                let deadline = Instant::now() + Duration::from_millis(patience_ms);
                match replicas_here(core, index, wanted, deadline).await {
                    Some(holders) => Response::Reply(Reply::Int(holders as i64)),
                    None => Response::Refused,
                }
            }
            Request::Ticket(chore) => services.turns.answer_ticket(chore),
            Request::KillScript { function } => self
                .lifecycle
                .resources
                .scripts
                .running
                .kill(function)
                .map_or(Response::Refused, Response::Reply),
            Request::Digest { index } => digest_here(core, index).await,
            Request::Limits => Response::Limits(core.machine.store().engine().limits()),
            Request::Transfer { to } if leads => Response::Reply(
                services
                    .membership
                    .transfer_here((to != 0).then_some(to))
                    .await,
            ),
            Request::Leave { id, name } if leads => {
                Response::Reply(services.membership.leave_as(id, name).await)
            }
            _ => Response::Refused,
        }
    }
}
