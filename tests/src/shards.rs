//! Clusters with shards, and a client that follows their redirects.

use std::collections::BTreeMap;
use std::path::Path;

use kvd::metrics::shards::ShardsStatus;
use kvd::resp::Reply;

use crate::{Client, Node, join, until};

/// Starts a cluster of `members` nodes in the folder `shardN` of `root`. It is not a shard yet.
pub fn start(root: &Path, number: usize, members: usize, flags: &[&str]) -> Vec<Node> {
    let dir = root.join(format!("shard{number}"));
    std::fs::create_dir_all(&dir).expect("the folder can be made");
    let node = |n| Node::new(&dir, &format!("node{n}"), "redb").with(flags);
    let mut nodes = Vec::from_iter((0..members).map(node));
    join(&mut nodes);
    nodes
}

/// Starts `count` shards, named `shard0` and so on, with equal ranges of slots in that order.
pub fn even(root: &Path, count: usize, members: usize, flags: &[&str]) -> Vec<Vec<Node>> {
    let shards = Vec::from_iter((0..count).map(|n| start(root, n, members, flags)));
    for (n, shard) in shards.iter().enumerate().skip(1) {
        let bound = |n: usize| n * 16384 / count;
        let name = add(&shards[0][0], &shard[0]);
        move_slots(
            &shards[0][0],
            bound(n) as u16,
            (bound(n + 1) - 1) as u16,
            &name,
        );
    }
    assert_eq!(
        shards[0][0].client().call(&["SHARD", "SYNC"]),
        Reply::Array(Vec::new())
    );
    shards
}

/// Adds the cluster of `new` to the shards of `to`, and returns its name.
#[track_caller]
pub fn add(to: &Node, new: &Node) -> String {
    match to.client().call(&["SHARD", "ADD", &new.raft_addr()]) {
        Reply::Bulk(name) => String::from_utf8_lossy(&name).into_owned(),
        other => panic!("SHARD ADD answered {other:?}"),
    }
}

/// Moves slots from the shard of `from`, in as many moves as it takes.
#[track_caller]
pub fn move_slots(from: &Node, mut first: u16, last: u16, to: &str) {
    let mut client = from.client();
    until("the slots have moved", || {
        while first <= last {
            let range = [first, last].map(|slot| slot.to_string());
            match client.call(&["SHARD", "MOVE", &range[0], &range[1], to, "FORCE"]) {
                Reply::Array(fields) if let Reply::Int(moved) = fields[3] => {
                    first = moved as u16 + 1
                }
                // A busy machine can make a move miss its deadline.
                reply if reply.error_prefix() == Some("TRYAGAIN") => return false,
                other => panic!("SHARD MOVE answered {other:?}"),
            }
        }
        true
    });
}

/// SHARD STATUS.
pub fn status(node: &Node) -> ShardsStatus {
    match node.client().call(&["SHARD", "STATUS"]) {
        Reply::Bulk(json) => serde_json::from_slice(&json).expect("the status is valid"),
        other => panic!("SHARD STATUS answered {other:?}"),
    }
}

/// Sends each command to one node first, and follows MOVED from there.
pub struct Follower {
    first: String,
    connections: BTreeMap<String, Client>,
}

impl Follower {
    /// Connects when it is first used.
    pub fn new(node: &Node) -> Self {
        Follower {
            first: node.addr(),
            connections: BTreeMap::new(),
        }
    }

    /// The first reply that is neither MOVED nor TRYAGAIN.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        let (mut addr, mut reply) = (self.first.clone(), Reply::Null);
        until("the redirects end", || {
            for _ in 0..3 {
                let connect = || Client::connect(&addr).expect("the node accepts a connection");
                reply = self
                    .connections
                    .entry(addr.clone())
                    .or_insert_with(connect)
                    .call(args);
                match &reply {
                    Reply::Error(text) if text.starts_with("MOVED") => {
                        addr = text.rsplit(' ').next().unwrap_or_default().to_owned();
                    }
                    _ => return reply.error_prefix() != Some("TRYAGAIN"),
                }
            }
            false
        });
        reply
    }
}
