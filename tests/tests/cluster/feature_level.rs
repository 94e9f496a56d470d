//! Members agree on a feature level, and stop at an entry that they cannot apply.

use std::sync::Arc;

use kvd::keyspace::Limits;
use kvd::raft::apply::executor::Executor;
use kvd::raft::entry::{self, FEATURE_LEVEL, GroupBuilder, Rule, Stamp};
use kvd::raft::{Entry, Proposal, log_id};
use kvd::resp::Reply;
use kvd::storage::{MemoryEngine, Store};
use kvd_tests::{Node, QUICK_TIMEOUTS, join, shared, until};
use openraft::EntryPayload;

const HOLD: &str = "KVD_MAX_FEATURE_LEVEL";

fn level(node: &Node) -> u16 {
    node.info_number("raft_feature_level") as u16
}

#[test]
fn the_level_rises_once_every_member_offers_it_and_never_falls() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = ["node0", "node1", "node2"]
        .map(|name| Node::new(temp.path(), name, "redb").with(&[QUICK_TIMEOUTS]));
    nodes[1].start();
    assert_eq!(level(&nodes[1]), FEATURE_LEVEL, "a new cluster");
    nodes[1].kill();
    nodes[0].set_env(HOLD, Some("1"));
    join(&mut nodes);
    assert_eq!(
        level(&nodes[1]),
        1,
        "a blank node takes the cluster's level"
    );
    let held_by = |node: &Node, names| {
        until("the members that hold the level are known", || {
            node.info("raft_feature_level_held_by").as_deref() == Some(names)
        });
    };
    held_by(&nodes[1], "node0");
    nodes[2].kill();
    nodes[0].kill();
    nodes[0].set_env(HOLD, None);
    nodes[0].start();
    held_by(&nodes[1], "node2");
    until("a leader serves", || {
        nodes[1].client().call(&["SET", "a", "1"]) == Reply::Ok
    });
    let refusal = format!("{:?}", nodes[1].client().call(&["RAFT.RESETTIME"]));
    assert!(
        refusal.contains("needs feature level 2") && refusal.contains("node2"),
        "{refusal}"
    );
    nodes[2].start();
    until("the level has risen", || {
        nodes.iter().all(|node| level(node) == FEATURE_LEVEL)
    });
    assert_eq!(nodes[0].terminate(), Some(0));
    nodes[0].set_env(HOLD, Some("1"));
    nodes[0].start();
    assert_eq!(level(&nodes[0]), FEATURE_LEVEL);
}

#[test]
fn a_member_stops_at_an_unknown_command_flag_or_level() {
    let apply = |level, command: &[&str], flags| {
        let mut batch = GroupBuilder::new(Rule::Each);
        batch.command(command);
        let batch = batch.finish();
        let stamp = Stamp {
            level,
            time_ms: 1,
            seed: 1,
            limits: Limits::default(),
        };
        let mut bytes = entry::encode(stamp, std::slice::from_ref(&batch)).to_vec();
        let flags_at = bytes.len() - batch.bytes() + 4;
        bytes[flags_at] |= flags;
        let entry = Entry {
            log_id: log_id(1, 1),
            payload: EntryPayload::Normal(Proposal::new(bytes.into())),
        };
        let store = Arc::new(Store::new(Arc::new(MemoryEngine::new())));
        let mut executor = Executor::new(store).unwrap();
        let stopped = executor.apply([entry].iter()).err();
        assert_eq!(executor.position().index(), u64::from(stopped.is_none()));
        stopped.map(|stop| stop.to_string())
    };
    let set = ["SET", "a", "1"];
    assert_eq!(apply(FEATURE_LEVEL, &set, 0_u8), None);
    assert!(apply(1, &["NEWER", "a"], 0).unwrap().contains("'NEWER'"));
    assert!(apply(1, &set, 0x80).unwrap().contains("unknown flag"));
    assert!(
        apply(FEATURE_LEVEL + 1, &set, 0)
            .unwrap()
            .contains("feature level")
    );
}
