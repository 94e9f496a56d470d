//! What cluster clients rely on while shards change.

use std::collections::BTreeSet;

use kvd::keyspace::slot;
use kvd::resp::Reply;
use kvd_tests::shards::{add, move_slots, start};
use kvd_tests::{Node, shared, until};

use super::cli::shard;
use super::text;
use crate::dialogue::Dialogue as _;

/// The config epoch of its own shard, from which a cluster scan concludes that no slot has arrived.
fn own_epoch(node: &Node) -> u64 {
    let info = text(node.client().call(&["CLUSTER", "INFO"]));
    let epoch = (info.lines()).find_map(|line| line.strip_prefix("cluster_my_epoch:"));
    epoch.unwrap().parse().unwrap()
}

/// The config epoch that `node` lists for `of`.
fn listed_epoch(node: &Node, of: &Node) -> Option<u64> {
    let nodes = text(node.client().call(&["CLUSTER", "NODES"]));
    let addr = format!(" {}@", of.addr());
    let line = nodes.lines().find(|line| line.contains(&addr))?;
    line.split(' ').nth(6)?.parse().ok()
}

#[test]
fn config_epochs_are_unique_and_rise_with_every_gain_of_slots() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let shards = [(0, 1), (1, 2), (2, 1)].map(|(n, size)| start(temp.path(), n, size, &[]));
    let [first, second, third] = shards.each_ref().map(|members| &members[0]);
    let (follower, alone) = (&shards[1][1], own_epoch(first));
    add(first, second);
    add(first, third);
    assert!(own_epoch(first) > alone);
    // A slot with a low epoch follows one with a high epoch, and the last gain only makes up for a loss.
    for (from, slot, to, gainer) in [
        (first, 0, "shard2", third),
        (third, 0, "shard1", follower),
        (first, 1, "shard1", follower),
        (second, 1, "shard0", first),
        (first, 2, "shard1", follower),
    ] {
        let before = [gainer, from].map(own_epoch);
        move_slots(from, slot, slot, to);
        assert!(own_epoch(gainer) > before[0] && own_epoch(from) >= before[1]);
    }
    let all = || shards.iter().flatten();
    until("all nodes list the same epochs", || {
        all().all(|node| all().all(|of| listed_epoch(node, of) == Some(own_epoch(of))))
    });
    assert_eq!(own_epoch(second), own_epoch(follower));
    assert_eq!(BTreeSet::from_iter(all().map(own_epoch)).len(), 3);

    shard(first, "remove shard2");
    let before = own_epoch(first);
    shard(first, "remove shard1");
    assert!(own_epoch(first) > before);
}

#[test]
fn a_removed_shard_closes_its_subscribers() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (staying, leaving) = (start(temp.path(), 0, 1, &[]), start(temp.path(), 1, 2, &[]));
    add(&staying[0], &leaving[0]);
    let [mut kept, mut channel, mut pattern, mut plain] =
        [&staying[0], &leaving[0], &leaving[1], &leaving[0]].map(Node::client);
    kept.asks("SUBSCRIBE news", "[subscribe news 1]");
    channel.asks("SUBSCRIBE news", "[subscribe news 1]");
    pattern.asks("PSUBSCRIBE n*", "[psubscribe n* 1]");
    shard(&staying[0], "remove shard1");
    let await_closed = || {
        until("the subscribers are closed", || {
            (leaving.iter()).all(|node| {
                node.client().call(&["CLIENT", "LIST", "TYPE", "pubsub"]) == Reply::bulk("")
            })
        });
    };
    await_closed();
    assert!(channel.receive().is_err() && pattern.receive().is_err());
    // A client that returns to the same node must not stay either.
    plain.asks("PING", "PONG");
    plain.say("SUBSCRIBE news; PSUBSCRIBE n*");
    let moved = format!("MOVED {} {}", slot(b"news"), staying[0].addr());
    assert_eq!(plain.receive().unwrap(), Reply::error(moved));
    plain.hears("-MOVED");
    await_closed();
    until("it is closed too", || plain.try_call(&["PING"]).is_err());
    staying[0].client().asks("PUBLISH news x", "1");
    kept.hears("[message news x]");
}
