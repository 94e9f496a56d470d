//! The servers of a source: one, or the primaries of a Redis Cluster.
//!
//! An import takes from each primary only the keys of its own slots. That is the whole cluster if the
//! slots have the same shards at the end as at the start, and none is migrating.

mod nodes;

use std::time::Duration;

use kvd_core::hex;
use sha1::{Digest as _, Sha1};

use self::nodes::Node;
use super::redis::Redis;
use super::{Failed, Result};
use crate::client::{Endpoint, SlotSet};

/// A node that takes longer to describe the cluster counts as down.
const PROBE_TIME: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Shard {
    /// Its primary.
    pub(super) endpoint: Endpoint,
    pub(super) slots: SlotSet,
    /// The primary's id and configuration epoch.
    term: (String, String),
}

#[derive(Clone)]
pub(super) struct Topology {
    /// At least one, in the order of their first slots.
    pub(super) shards: Vec<Shard>,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    Standalone,
    /// A node of a cluster, without the others.
    SingleNode,
    Cluster(Members),
}

#[derive(Clone)]
struct Members {
    /// The node that the user has named, and its id. Its own address may be behind a tunnel.
    seed: (Endpoint, String),
    /// The addresses of all nodes.
    addrs: Vec<String>,
}

impl Topology {
    /// Asks a server for its shards, and fails unless they are settled.
    pub(super) fn discover(seed: &Endpoint, is_single_node: bool) -> Result<Self> {
        let mut server = Redis::connect(seed)?;
        let alone = |kind| Topology {
            shards: vec![Shard {
                endpoint: seed.clone(),
                slots: SlotSet::all(),
                term: Default::default(),
            }],
            kind,
        };
        if !server.is_sharded()? {
            return Ok(alone(Kind::Standalone));
        }
        if is_single_node {
            return Ok(alone(Kind::SingleNode));
        }
        let hint = |error: Failed| {
            error.hint(
                "importing a Redis Cluster needs CLUSTER NODES on every primary, at the address that \
                 it announces, and no migrating slot; --single-node imports only the named node",
            )
        };
        let nodes = view(&mut server, seed, seed).map_err(hint)?;
        let myself = nodes.iter().find(|node| node.is_myself);
        let seed = (
            seed.clone(),
            myself.map_or(String::new(), |node| node.id.clone()),
        );
        match Self::of(&seed, nodes) {
            Some(topology) => topology.confirmed().map_err(hint),
            None => Ok(alone(Kind::SingleNode)),
        }
    }

    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.kind, Kind::Standalone)
    }

    pub(super) fn is_cluster(&self) -> bool {
        matches!(self.kind, Kind::Cluster(_))
    }

    /// Says which keys of the cluster may be missing.
    pub(super) fn warning(&self) -> Option<String> {
        let served: usize = self.shards.iter().map(|shard| shard.slots.len()).sum();
        match (&self.kind, SlotSet::all().len().saturating_sub(served)) {
            (Kind::SingleNode, _) => Some(
                "the source is a node of a Redis Cluster, and has only the keys of its own slots"
                    .into(),
            ),
            (_, 0) => None,
            (_, slots) => Some(format!(
                "{slots} slots of the Redis Cluster have no primary"
            )),
        }
    }

    /// Identifies how the slots are divided, whichever nodes serve them.
    pub(super) fn layout(&self) -> String {
        let mut hash = Sha1::new();
        for shard in &self.shards {
            hash.update(shard.slots.bitmap());
        }
        hex::text(&hash.finalize()[..8])
    }

    /// Also changes with a failover, and when a slot moves away and back.
    pub(super) fn stamp(&self) -> String {
        let terms = Vec::from_iter(self.shards.iter().map(|shard| &shard.term));
        format!("{} {terms:?}", self.layout())
    }

    /// The cluster as one node sees it now. `rotation` chooses the node to try first.
    pub(super) fn ask_one_node(&self, rotation: usize) -> Result<Self> {
        let Kind::Cluster(Members { seed, addrs }) = &self.kind else {
            return Ok(self.clone());
        };
        let mut problem = Failed::refused("no slot of the Redis Cluster has a primary");
        for addr in addrs
            .iter()
            .cycle()
            .skip(rotation % addrs.len())
            .take(addrs.len())
        {
            match probe(&seed.0.at(addr), &seed.0).map(|nodes| Self::of(seed, nodes)) {
                Ok(Some(topology)) => return Ok(topology),
                Ok(None) => {}
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }

    /// The cluster as it is now. It fails unless that is settled.
    pub(super) fn survey(&self) -> Result<Self> {
        self.ask_one_node(0)?.confirmed()
    }

    /// Has each primary confirm that it serves its slots, and that none of them is migrating.
    pub(super) fn confirmed(mut self) -> Result<Self> {
        let Kind::Cluster(members) = &self.kind else {
            return Ok(self);
        };
        for shard in &mut self.shards {
            let mut nodes = probe(&shard.endpoint, &members.seed.0)?.into_iter();
            let problem = match nodes.find(|node| node.is_myself) {
                Some(Node {
                    open_slot: Some(slot),
                    ..
                }) => format!("slot {slot} is migrating"),
                Some(node) if node.id == shard.term.0 && node.slots == shard.slots => {
                    shard.term.1 = node.epoch;
                    continue;
                }
                _ => "the nodes disagree about its slots".into(),
            };
            return Err(Failed::refused(problem).at(&shard.endpoint));
        }
        Ok(self)
    }

    /// `None` if no node has a slot.
    fn of(seed: &(Endpoint, String), mut nodes: Vec<Node>) -> Option<Self> {
        for node in nodes.iter_mut().filter(|node| node.id == seed.1) {
            seed.0.addr().clone_into(&mut node.addr);
        }
        // Primaries come first, since a node without slots may have left the cluster.
        nodes.sort_by_cached_key(|node| node.slots.iter().next().unwrap_or(u16::MAX));
        let addrs = Vec::from_iter(nodes.iter().map(|node| node.addr.clone()));
        let primaries = nodes.into_iter().filter(|node| !node.slots.is_empty());
        let shards = Vec::from_iter(primaries.map(|node| Shard {
            endpoint: seed.0.at(&node.addr),
            slots: node.slots,
            term: (node.id, node.epoch),
        }));
        let seed = seed.clone();
        let kind = Kind::Cluster(Members { seed, addrs });
        (!shards.is_empty()).then_some(Topology { shards, kind })
    }
}

fn probe(node: &Endpoint, seed: &Endpoint) -> Result<Vec<Node>> {
    view(&mut Redis::connect_within(node, PROBE_TIME)?, node, seed)
}

fn view(server: &mut Redis, node: &Endpoint, seed: &Endpoint) -> Result<Vec<Node>> {
    nodes::parse(&server.cluster_nodes()?, seed.addr())
        .ok_or_else(|| Failed::broken(node, "unexpected reply to CLUSTER NODES"))
}
