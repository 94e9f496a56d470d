//! The node's side of the peer protocol: admits connections and handles requests.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kvd_core::crash_point;
use kvd_core::keyspace::State;
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::pubsub::Message;
use kvd_core::resp::Reply;
use kvd_core::storage::Caps;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{Request, Response};
use crate::data_dir::Stage;
use crate::env::BoxFuture;
use crate::exit_code;
use crate::node::Node;
use crate::node::core::{Core, Leadership};
use crate::node::membership::removed_error;
use crate::raft::snapshot::spool::{SnapshotMeta, SnapshotSink, SpoolWriter};
use crate::raft::transport::{ConnKind, Hello, PeerIdentity, Refusal, RefusalCode, Welcome};
use crate::raft::{Member, NodeId, transport};

/// The node's handler for peer connections.
pub(in crate::node) struct PeerPort {
    pub(in crate::node) node: Node,
}

impl transport::Gate for PeerPort {
    fn identity(&self) -> transport::Identity {
        let shared = &self.node.shared;
        let identity = self.node.identity();
        transport::Identity {
            cluster: identity.cluster,
            node: identity.node,
            incarnations: identity.incarnations,
            name: identity.name,
            addr: shared.settings.raft_addr.clone(),
            feature_level: u32::from(crate::node::membership::feature_level::offered(
                &shared.tuning,
                *shared.storable_level.get().unwrap_or(&FEATURE_LEVEL),
            )),
        }
    }

    fn admit(&self, hello: &Hello) -> Result<Welcome, Refusal> {
        let own = self.identity();
        let refuse = |code, text: String| Err(Refusal::new(code, text));
        if hello.group != 0 {
            return refuse(RefusalCode::Other, "there is one group only".to_owned());
        }
        if hello.sender.node == own.node {
            return refuse(
                RefusalCode::Target,
                "a node cannot talk to itself".to_owned(),
            );
        }
        if hello.target != 0 && hello.target != own.node {
            if hello.sender.cluster != own.cluster {
                self.suspect_loss(hello);
            }
            return refuse(
                RefusalCode::Target,
                format!(
                    "meant for node {:016x}, this is {:016x}",
                    hello.target, own.node
                ),
            );
        }
        // Only the first contact of a JOIN and the calls of another shard come from another cluster.
        let first_contact = hello.kind == ConnKind::Request && hello.target == 0;
        if hello.sender.cluster != own.cluster && !first_contact {
            return refuse(
                RefusalCode::Cluster,
                format!(
                    "cluster {:032x}, this is {:032x}",
                    hello.sender.cluster, own.cluster
                ),
            );
        }
        if hello.sender.cluster == own.cluster {
            self.note(&hello.sender)?;
        }
        let lacking = *self
            .node
            .shared
            .lacking
            .lock()
            .expect("no panic while held");
        if let Some((bytes, since)) = lacking
            && hello.kind == ConnKind::Snapshot
            && self.node.shared.disk.free() < bytes
            && since.elapsed() < LACKING_TIME
        {
            // Refuse before the leader writes another snapshot file.
            let text = format!("{bytes} bytes are needed on this node's disk for a snapshot");
            return refuse(RefusalCode::NotReady, text);
        }
        Ok(own)
    }

    fn confirm(&self, hello: &Hello, welcome: &Welcome) -> Result<(), Refusal> {
        let first_contact = hello.kind == ConnKind::Request && hello.target == 0;
        if first_contact {
            return Ok(());
        }
        if hello.target != welcome.node || hello.sender.cluster != welcome.cluster {
            return Err(Refusal::new(
                RefusalCode::Target,
                format!(
                    "dialed node {:016x}, met {:016x}",
                    hello.target, welcome.node
                ),
            ));
        }
        self.note(welcome)
    }

    fn moved_to(&self, peer: NodeId) -> Option<String> {
        let core = self.node.shared.core()?;
        let mut members = core.members().into_iter();
        let (_, member) = members.find(|(id, _)| *id == peer)?;
        Some(core.moved.of(peer, member.raft_addr))
    }

    fn tls_addr(&self) -> Option<&str> {
        self.node.shared.tuning.announce_tls_addr.as_deref()
    }

    fn learn_tls_addr(&self, peer: NodeId, addr: Option<String>) {
        self.node.shared.tls_addrs.record(peer, addr);
    }

    fn sentinel_addr(&self) -> Option<&str> {
        self.node.shared.tuning.announce_sentinel_addr.as_deref()
    }

    fn learn_sentinel_addr(&self, peer: NodeId, addr: Option<String>) {
        self.node.shared.sentinel_addrs.record(peer, addr);
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.node.shared.disk.spend_as_follower(bytes)
    }

    fn refused(&self, refusal: &Refusal) {
        if refusal.code != RefusalCode::Incarnation {
            return;
        }
        let port = PeerPort {
            node: self.node.clone(),
        };
        let reason = refusal.text.clone();
        crate::env::spawn(async move {
            let _one = port.node.shared.life.lock().await;
            if port.withdraw().await {
                tracing::error!(%reason, "this node has stopped serving");
            }
        });
    }
}

impl PeerPort {
    /// Records a peer's incarnation, and refuses a peer whose history lacks the one last seen here.
    fn note(&self, peer: &transport::Identity) -> Result<(), Refusal> {
        let mut dir = self.node.shared.dir.lock().expect("no panic while held");
        match dir.note_peer(peer.node, &peer.incarnations) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(seen)) => Err(Refusal::new(
                RefusalCode::Incarnation,
                format!(
                    "the data directory of '{}' lacks its start {} that was seen before: it was \
                     restored from an old copy, or is in use twice; LEAVE {}, and JOIN it with an \
                     empty directory",
                    peer.name, seen.number, peer.name
                ),
            )),
            Err(error) => Err(Refusal::new(RefusalCode::Other, error.to_string())),
        }
    }
}

impl transport::RequestHandler for PeerPort {
    fn handle(&self, from: PeerIdentity, request: Bytes) -> BoxFuture<'static, Bytes> {
        let port = PeerPort {
            node: self.node.clone(),
        };
        Box::pin(async move {
            let stranger = from.cluster != port.node.identity().cluster;
            let response = match Request::decode(request) {
                Ok(Request::Announce {
                    raft_addr,
                    client_addr,
                }) if !stranger => match port.node.shared.core() {
                    Some(core) => core.told(from.node, &raft_addr, &client_addr).await,
                    None => Response::Refused,
                },
                Ok(Request::Greet { member }) if !stranger => {
                    port.node.shared.moved.forget(from.node);
                    match port.node.shared.core() {
                        Some(core) => core.greeted(from.node, member).await,
                        None => Response::Refused,
                    }
                }
                Ok(Request::Shard(call)) => port.node.answer_shard(from.cluster, call).await,
                Ok(Request::Publish { messages }) if stranger && port.is_shard(from.cluster) => {
                    port.publish(messages).await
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
            response.encode()
        })
    }
}

impl SnapshotSink for PeerPort {
    fn begin(&self, meta: &SnapshotMeta, bytes: u64) -> io::Result<Box<dyn SpoolWriter>> {
        let Some(core) = self.node.shared.core() else {
            return Err(io::Error::other("this node belongs to no cluster"));
        };
        // The engine writes a second copy before the file or the old contents are deleted.
        let copies = match core.machine.store().engine().caps().contains(Caps::DURABLE) {
            true => 2,
            false => 1,
        };
        let (free, needed) = (core.disk.free(), bytes.saturating_mul(copies));
        if free < needed {
            let lacking = Some((needed, Instant::now()));
            *self
                .node
                .shared
                .lacking
                .lock()
                .expect("no panic while held") = lacking;
            let message = format!("{free} bytes are free on this disk, and {needed} are needed");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        core.machine.snapshot_dir().begin(meta, bytes)
    }
}

impl PeerPort {
    async fn answer(&self, asker: NodeId, request: Request, stranger: bool) -> Response {
        match request {
            Request::Adopt { cluster, name } => self.adopt(cluster, name).await,
            // A joining node may ask any member, and asks again if the leader that adopted it did
            // not finish.
            Request::Join(request) if stranger || !self.is_member(asker) => {
                match self.node.shared.core() {
                    Some(core) => Response::Reply(core.join(request).await),
                    None => Response::Refused,
                }
            }
            _ if stranger => Response::Refused,
            Request::Removed => self.removed().await,
            Request::Publish { messages } => self.publish(messages).await,
            other => match self.node.shared.core() {
                Some(core) => answer(&core, asker, other).await,
                None => Response::Refused,
            },
        }
    }

    /// Delivers a peer's messages to local subscribers, off the Raft thread since there may be
    /// many.
    async fn publish(&self, messages: Vec<Message>) -> Response {
        let shared = self.node.shared.clone();
        // Deliver requests in order, even if the previous request's connection has closed.
        let turn = shared.publishing.clone().lock_owned().await;
        let (done, wait) = oneshot::channel();
        crate::env::spawn_on(&self.node.shared.io, async move {
            let _turn = turn;
            for message in &messages {
                shared.audience.topics.publish(message);
            }
            // The requester may have disconnected.
            let _ = done.send(());
        });
        match wait.await {
            Ok(()) => Response::Published,
            Err(_) => Response::Unknown,
        }
    }

    fn is_shard(&self, cluster: u128) -> bool {
        let table = self.node.shared.routing.table();
        table.is_some_and(|it| {
            it.state
                .map
                .shards
                .iter()
                .any(|shard| shard.cluster == cluster)
        })
    }

    fn is_member(&self, id: NodeId) -> bool {
        let core = self.node.shared.core();
        core.is_some_and(|core| core.members().iter().any(|(member, _)| *member == id))
    }

    /// Joins another cluster, if this node has no data to lose.
    async fn adopt(&self, cluster: u128, name: String) -> Response {
        let shared = &self.node.shared;
        let _one = shared.life.lock().await;
        let identity = self.node.identity();
        if identity.stage == Stage::Removed {
            return Response::Reply(removed_error(&name));
        }
        if identity.cluster != cluster {
            crash_point!("adopt_before");
            if let Err(reason) = self.give_up_own_cluster(&name).await {
                return Response::Reply(Reply::error(reason));
            }
            crash_point!("adopt_given_up");
            let adopted = shared.dir.lock().expect("no panic while held").adopt(
                cluster,
                &name,
                shared.settings.addresses(),
            );
            if let Err(error) = adopted {
                (shared.fatal)(exit_code::of_data_dir(&error), &error.to_string());
                return Response::Refused;
            }
            tracing::info!(cluster = %format!("{cluster:032x}"), %name, "adopted by a cluster");
            crash_point!("adopt_wiped");
            if let Err(error) = self.node.open().await {
                (shared.fatal)(crate::node::error::of_start(&error), &error.to_string());
                return Response::Refused;
            }
        }
        crash_point!("adopt_after");
        let member = Member {
            name,
            ..shared.settings.member()
        };
        Response::Adopted {
            id: identity.node,
            member,
            level: FEATURE_LEVEL,
            was_member: identity.cluster == cluster && identity.member,
        }
    }

    /// Stops the cluster of one that this node bootstrapped, if nothing was ever written to it.
    pub(in crate::node) async fn give_up_own_cluster(&self, name: &str) -> Result<(), String> {
        let shared = &self.node.shared;
        let keeps = || {
            Err(format!(
                "ERR '{name}' holds data of its own or belongs to another cluster; start it on an \
                 empty data directory"
            ))
        };
        let is_used = |core: &Core| shared.used.load(Ordering::SeqCst) || holds_something(core);
        let Some(core) = shared.core() else {
            // A node that is out of service still has its data.
            return match self.node.identity().stage {
                Stage::Joining => Ok(()),
                _ => keeps(),
            };
        };
        // Any peer can trigger this, so keep serving until the node is almost certainly blank.
        if is_used(&core) || !is_settled(&core).await || is_used(&core) {
            return keeps();
        }
        drop(core);
        let running = shared.running.write().expect("no panic while held").take();
        let Some(running) = running else {
            return keeps();
        };
        shared.slot.set(None);
        // The core is withdrawn, so nothing can be proposed after this check.
        if is_settled(&running.core).await && !is_used(&running.core) {
            shared.audience.all_changed();
            return running.end().await.map_err(|error| error.to_string());
        }
        shared.slot.set(Some(Arc::new(running.core.raft.clone())));
        *shared.running.write().expect("no panic while held") = Some(running);
        keeps()
    }

    pub(in crate::node) async fn removed(&self) -> Response {
        let shared = &self.node.shared;
        let _one = shared.life.lock().await;
        crash_point!("removed_before");
        let update = shared
            .dir
            .lock()
            .expect("no panic while held")
            .update(|identity| identity.stage = Stage::Removed);
        if let Err(error) = update {
            (shared.fatal)(exit_code::of_data_dir(&error), &error.to_string());
            return Response::Refused;
        }
        crash_point!("removed_noted");
        // Log before clients see the error.
        tracing::warn!("this node was removed from its cluster and has stopped serving");
        self.withdraw().await;
        crash_point!("removed_after");
        Response::Reply(Reply::Ok)
    }

    /// Takes this node out of service until its next start. Returns whether it was in service.
    pub(in crate::node) async fn withdraw(&self) -> bool {
        let shared = &self.node.shared;
        let running = shared.running.write().expect("no panic while held").take();
        let Some(running) = running else { return false };
        shared.slot.set(None);
        // No further invalidations will be sent.
        shared.audience.all_changed();
        if let Err(error) = running.end().await {
            tracing::error!(%error, "the engine could not be closed");
        }
        true
    }
}

/// How long the size of a refused snapshot serves as the estimate for the next.
const LACKING_TIME: Duration = Duration::from_secs(60);

/// How long a node may take to apply its log before another cluster adopts it.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Waits until the whole log is applied, and returns whether it is. A new node may still have its
/// bootstrap entries pending.
async fn is_settled(core: &Core) -> bool {
    let last = core.log.stats().last_index;
    let mut progress = core.machine.progress();
    let settled = progress.wait_for(|progress| progress.index >= last);
    drop(timeout(SETTLE_TIME, settled).await);
    core.machine.position().index() == core.log.stats().last_index
}

/// Whether the node has ever taken a write, or has other members.
fn holds_something(core: &Core) -> bool {
    let status = core.status();
    let alone = status.members.iter().all(|member| member.id == core.id);
    let used = match core.machine.store().read() {
        Ok(view) => State::read(&view).map_or(true, |state| state.used),
        Err(_) => true,
    };
    !alone || used
}

async fn answer(core: &Arc<Core>, asker: NodeId, request: Request) -> Response {
    let leads = matches!(core.leadership(), Leadership::Mine { .. });
    match request {
        Request::Forward { term, groups } => {
            core.proposer.append_forwarded(core, term, groups).await
        }
        Request::Stand { term } => match core.log.standing().stands_by(term) {
            true => Response::Stands,
            false => Response::Refused,
        },
        Request::Status => core.answer_status(),
        Request::Absent if leads => Response::Absent(core.absent()),
        Request::Absent => Response::Refused,
        Request::FetchUsers { known } => core.users_after(known).await,
        Request::PushUsers { index, stored } => core.receive_users(index, stored).await,
        Request::Barrier { term } => match core.barrier.confirm(core, Some((asker, term))).await {
            Some(point) => Response::Barrier {
                index: point.index,
                time_ms: point.time_ms,
            },
            None => Response::Refused,
        },
        Request::Join(request) if leads => Response::Reply(core.join(request).await),
        Request::Replicas {
            index,
            wanted,
            patience_ms,
        } => {
            let deadline = Instant::now() + Duration::from_millis(patience_ms);
            match core.replicas_here(index, wanted, deadline).await {
                Some(holders) => Response::Reply(Reply::Int(holders as i64)),
                None => Response::Refused,
            }
        }
        Request::Ticket(chore) => core.answer_ticket(chore),
        Request::KillScript { function } => core
            .scripts
            .running
            .kill(function)
            .map_or(Response::Refused, Response::Reply),
        Request::Digest { index } => core.digest_here(index).await,
        Request::Limits => Response::Limits(core.machine.store().engine().limits()),
        Request::Transfer { to } if leads => {
            Response::Reply(core.transfer_here((to != 0).then_some(to)).await)
        }
        Request::Leave { id, name } if leads => Response::Reply(core.leave_as(id, name).await),
        _ => Response::Refused,
    }
}
