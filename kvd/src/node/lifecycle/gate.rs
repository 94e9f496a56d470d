//! Admits peers' connections and snapshots, and says who this node is.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use derive_new::new;
use kvd_core::lock::Locked as _;
use tokio::time::Instant;

use super::Lifecycle;
use crate::env::BoxFuture;
use crate::node::membership::feature_level::offered;
use crate::raft::snapshot::spool::{SnapshotMeta, SnapshotSink, SpoolWriter};
use crate::raft::transport::{ConnKind, Hello, Refusal, RefusalCode, Welcome};
use crate::raft::{NodeId, transport};

/// How long the size of a refused snapshot serves as the estimate for the next.
const LACKING_TIME: Duration = Duration::from_secs(60);

/// How long a handshake waits for this node's disk.
const NOTE_TIME: Duration = Duration::from_secs(1);

/// The node's side of the handshake.
#[derive(new)]
pub(in crate::node) struct PeerGate {
    lifecycle: Arc<Lifecycle>,
    /// The disk space needed by the last snapshot that did not fit, and when it was refused.
    #[new(default)]
    lacking: Mutex<Option<(u64, Instant)>>,
}

impl transport::Gate for PeerGate {
    fn identity(&self) -> transport::Identity {
        let identity = self.lifecycle.identity();
        transport::Identity {
            cluster: identity.cluster,
            node: identity.node,
            incarnations: identity.incarnations,
            name: identity.name,
            addr: self.lifecycle.setup.settings.announce_raft_addr.clone(),
            feature_level: offered(
                &self.lifecycle.setup.settings,
                self.lifecycle.opener.storable_level(),
            )
            .into(),
        }
    }

    fn admit(&self, hello: &Hello) -> Result<Welcome, Refusal> {
        let own = self.identity();
        let refuse = |code, text: String| Err(Refusal::new(code, text));
        if hello.group != 0 {
            return refuse(
                RefusalCode::Other,
                "only one Raft group is supported".to_owned(),
            );
        }
        if hello.sender.node == own.node {
            return refuse(
                RefusalCode::Target,
                "a node cannot connect to itself".to_owned(),
            );
        }
        if hello.target != 0 && hello.target != own.node {
            if hello.sender.cluster != own.cluster {
                self.lifecycle.suspect_loss(hello);
            }
            return refuse(
                RefusalCode::Target,
                format!(
                    "the connection is meant for node {:016x}, but this is node {:016x}",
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
        let lacking = *self.lacking.locked();
        if let Some((bytes, since)) = lacking
            && hello.kind == ConnKind::Snapshot
            && self.lifecycle.resources.disk.free() < bytes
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
                    "dialed node {:016x}, but node {:016x} answered",
                    hello.target, welcome.node
                ),
            ));
        }
        Ok(())
    }

    fn record<'a>(&'a self, peer: &'a transport::Identity) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(self.note(peer))
    }

    fn moved_to(&self, peer: NodeId) -> Option<String> {
        let member = self.lifecycle.core()?.member(peer)?;
        Some(self.lifecycle.resources.moved.of(peer, member.raft_addr))
    }

    fn tls_addr(&self) -> Option<&str> {
        self.lifecycle.resources.addrs.tls.own.as_deref()
    }

    fn learn_tls_addr(&self, peer: NodeId, addr: Option<String>) {
        self.lifecycle.resources.addrs.tls.record(peer, addr);
    }

    fn sentinel_addr(&self) -> Option<&str> {
        self.lifecycle.resources.addrs.sentinel.own.as_deref()
    }

    fn learn_sentinel_addr(&self, peer: NodeId, addr: Option<String>) {
        self.lifecycle.resources.addrs.sentinel.record(peer, addr);
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.lifecycle.resources.disk.spend_as_follower(bytes)
    }

    fn refused(&self, refusal: &Refusal) {
        if refusal.code != RefusalCode::Incarnation {
            return;
        }
        let lifecycle = self.lifecycle.clone();
        let reason = refusal.text.clone();
        crate::env::spawn(async move {
            let _one = lifecycle.changing.lock().await;
            if lifecycle.withdraw().await {
                tracing::error!(%reason, "this node has stopped serving");
            }
        });
    }
}

impl PeerGate {
    /// Records a peer's incarnation, and refuses a peer whose history lacks the one last seen here.
    async fn note(&self, peer: &transport::Identity) -> Result<(), Refusal> {
        let (dir, workers) = (
            &self.lifecycle.resources.dir,
            &*self.lifecycle.setup.env.workers,
        );
        if peer.cluster != dir.identity().cluster {
            return Ok(());
        }
        let hang = self.lifecycle.core().and_then(|core| core.vitals.hang());
        let patience = hang.map_or(NOTE_TIME, |_| Duration::ZERO);
        match dir
            .note_peer(workers, peer.node, &peer.incarnations, patience)
            .await
        {
            Ok(Ok(())) => Ok(()),
            Ok(Err(seen)) => Err(Refusal::new(
                RefusalCode::Incarnation,
                format!(
                    "the data directory of '{}' has no record of its start number {}, which this node has \
                     seen: it was restored from an old copy, or is in use twice; LEAVE {}, and JOIN it with \
                     an empty directory",
                    peer.name, seen.number, peer.name
                ),
            )),
            Err(error) => Err(Refusal::new(RefusalCode::Other, error)),
        }
    }
}

impl SnapshotSink for PeerGate {
    fn begin(&self, meta: &SnapshotMeta, bytes: u64) -> io::Result<Box<dyn SpoolWriter>> {
        let Some(core) = self.lifecycle.core() else {
            return Err(io::Error::other("this node belongs to no cluster"));
        };
        // The engine writes a second copy before the file or the old contents are deleted.
        let copies = match core.machine.has_durable_engine() {
            true => 2,
            false => 1,
        };
        let (free, needed) = (core.disk.free(), bytes.saturating_mul(copies));
        if free < needed {
            *self.lacking.locked() = Some((needed, Instant::now()));
            let message = format!("{free} bytes are free on this disk, and {needed} are needed");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        core.machine.snapshot_dir().begin(meta, bytes)
    }
}
