//! The `NODE` file: a node's ids, name, lifecycle stage and engine.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::DataDirError;
use crate::data_dir::ids::NodeId;
use crate::data_dir::incarnation::{Incarnation, Incarnations};
use crate::env::Random;

const MAGIC: &str = "kvd-node";
const FORMAT: u32 = 1;

/// A node's lifecycle stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Bootstrapping a cluster of one; the only stage that may initialise Raft.
    Founding,
    /// It is a member, or was when it last ran.
    Founded,
    /// Waiting to be added to a cluster, or being added.
    Joining,
    /// Removed from its cluster; it no longer serves.
    Removed,
}

/// The contents of the `NODE` file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub(super) magic: String,
    pub(super) format: u32,
    /// This node's id: random and never reused.
    #[serde(with = "crate::hex::u64")]
    pub node: NodeId,
    /// The cluster; 0 while it belongs to none.
    #[serde(with = "crate::hex::u128")]
    pub cluster: u128,
    /// The node's name in the cluster.
    pub name: String,
    /// One incarnation per start, so that peers detect a directory restored from an old copy.
    pub incarnations: Incarnations,
    /// The lifecycle stage.
    pub stage: Stage,
    /// The node has applied a membership that includes it. A later membership without it then means
    /// that it was removed, not that it has yet to be added.
    #[serde(default)]
    pub member: bool,
    /// The engine that wrote the directory.
    pub backend: String,
    /// The latest known incarnation of each peer, by node id in hex.
    #[serde(default)]
    pub(super) peers: BTreeMap<String, Incarnation>,
    /// The configured addresses at the time the cluster last recorded this node's addresses.
    #[serde(default)]
    pub addresses: Option<Addresses>,
    /// Addresses announced since then, which the cluster may or may not have recorded.
    #[serde(default)]
    pub told: Option<Addresses>,
    /// A wipe for joining another cluster is in progress, and must finish before any read.
    #[serde(default)]
    pub wiping: bool,
    /// A restore or recovery is in progress; only that command may use the directory.
    #[serde(default)]
    pub rebuilding: bool,
    /// A migration is in progress; only that command may use the directory.
    #[serde(default)]
    pub migrating: bool,
    /// A leader has asked this node for promises, so each start must assume that one is running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) makes_promises: bool,
}

/// A node's advertised addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The Raft address.
    pub raft: String,
    /// The client address.
    pub client: String,
}

/// The initial identity of a new data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Birth {
    /// The node's name.
    pub name: String,
    /// The engine's name.
    pub backend: String,
    /// Bootstrap a cluster of one instead of waiting to join one.
    pub found: bool,
}

/// Generates a node id and a cluster id. Neither is zero, which means "unknown" on the wire.
pub fn new_ids(random: &Random) -> (NodeId, u128) {
    let nonzero = || random.next() | 1 << 63;
    let cluster = u128::from(nonzero()) << 64 | u128::from(random.next());
    (nonzero(), cluster)
}

pub(super) fn read_identity(path: &Path, bytes: &[u8]) -> Result<Identity, DataDirError> {
    let foreign = |reason: String| DataDirError::Foreign {
        path: path.to_owned(),
        reason,
    };
    let identity: Identity =
        serde_json::from_slice(bytes).map_err(|error| foreign(error.to_string()))?;
    if identity.magic != MAGIC {
        return Err(foreign(format!("magic '{}'", identity.magic)));
    }
    if identity.format != FORMAT {
        return Err(foreign(format!(
            "format {} (this kvd reads {FORMAT})",
            identity.format
        )));
    }
    Ok(identity)
}

pub(super) fn new_identity(birth: &Birth, random: &Random) -> Identity {
    let (node, cluster) = new_ids(random);
    Identity {
        magic: MAGIC.to_owned(),
        format: FORMAT,
        node,
        cluster: if birth.found { cluster } else { 0 },
        name: birth.name.clone(),
        incarnations: Incarnations::default(),
        member: false,
        stage: if birth.found {
            Stage::Founding
        } else {
            Stage::Joining
        },
        backend: birth.backend.clone(),
        peers: BTreeMap::new(),
        addresses: None,
        told: None,
        wiping: false,
        rebuilding: false,
        migrating: false,
        makes_promises: false,
    }
}

impl Identity {
    /// The latest start of a peer that this node has seen.
    pub(crate) fn last_seen(&self, peer: NodeId) -> Option<Incarnation> {
        self.peers.get(&format!("{peer:016x}")).copied()
    }
}
