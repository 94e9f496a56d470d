//! A joint configuration, which a leader up to 0.5.0 leaves behind if it crashes during a change of
//! the voters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvd::raft::log::{Identity, LogStore};
use kvd::raft::{Entry, Member, NodeId, log_id};
use kvd_tests::{Node, QUICK_TIMEOUTS, assert_equal_replicas, cluster_with, shared, until};
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{EntryPayload, Membership, RaftLogReader as _};

use super::proxied::{members_are, name};
use crate::dialogue::{Dialogue as _, shown};

fn identity_of(node: &Node) -> Identity {
    Identity {
        cluster: u128::from_str_radix(&node.info("raft_cluster_id").unwrap(), 16).unwrap(),
        group: 0,
        node: u64::from_str_radix(&node.info("raft_node_id").unwrap(), 16).unwrap(),
    }
}

/// Appends a membership to the log of a stopped node, in a term that no other member has seen.
async fn append(node: &Node, identity: Identity, membership: Membership<NodeId, Member>) {
    let dir = node.dir.join("groups/0/log");
    let mut log = LogStore::open(&dir, identity, Arc::new(|_| {})).unwrap();
    let last = log.get_log_state().await.unwrap().last_log_id.unwrap();
    let mut vote = log.read_vote().await.unwrap().unwrap();
    vote.leader_id.term += 10;
    log.save_vote(&vote).await.unwrap();
    let entry = Entry {
        log_id: log_id(vote.leader_id.term, last.index + 1),
        payload: EntryPayload::Membership(membership),
    };
    log.blocking_append([entry]).await.unwrap();
}

#[test]
fn the_next_leader_leaves_a_joint_configuration() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    nodes[0].client().asks("SET kept 1", "OK");
    assert_equal_replicas(&nodes);
    let identities: Vec<Identity> = nodes.iter().map(identity_of).collect();
    let mut members = BTreeMap::new();
    // The first node stops last, so that it has every committed entry.
    for (n, node) in nodes.iter_mut().enumerate().rev() {
        let member = Member {
            name: name(n),
            raft_addr: node.raft_addr(),
            client_addr: node.addr(),
        };
        members.insert(identities[n].node, member);
        node.kill();
    }
    // The first step of `LEAVE node2`.
    let before = members.keys().copied().collect();
    let after = BTreeSet::from([identities[0].node, identities[1].node]);
    let joint = Membership::new(vec![before, after], members).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(append(&nodes[0], identities[0], joint));
    drop(runtime);

    nodes[0].start();
    nodes[1].start();
    members_are(&[&nodes[0], &nodes[1]], 2, 2);
    until("the two members serve reads", || {
        shown(&nodes[1].client().call(&["GET", "kept"])) == "1"
    });
}
