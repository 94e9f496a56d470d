//! A resolver that fails, hangs or is slow, through `preload/resolver.c`.

use std::fs;
use std::path::Path;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::s3::{BUCKET, S3};
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, join, leader, shards, shared, text, until};
use tempfile::tempdir;

use super::delays::{HANG, delay, delayable};
use crate::dialogue::Dialogue as _;
use crate::preload::preload;

const FAILS: &str = "fail";
const HANGS: &str = "86400000";
const SLOW: &str = "5000";
const WORKS: &str = "0";

fn replace(file: &Path, contents: &str) {
    let staged = file.with_extension("new");
    fs::write(&staged, contents).unwrap();
    fs::rename(staged, file).unwrap();
}

fn set_resolver(nodes: &[Node], fault: &str) {
    for node in nodes {
        replace(&node.dir.with_extension("resolver"), fault);
    }
}

/// Nodes that bind and advertise `node0.test` and so on for their peers.
fn named<const N: usize>(root: &Path) -> [Node; N] {
    std::array::from_fn(|n| {
        let host = format!("node{n}.test");
        replace(&root.join(&host), "127.0.0.1");
        let node = delayable(Node::new(root, &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]));
        let armed = node.dir.with_extension("resolver");
        let libraries = ["resolver", "slow_io"].map(|name| text(&preload(name)).to_owned());
        node.raft_host(&host)
            .with(&["--insecure-raft=yes"])
            .env("LD_PRELOAD", &libraries.join(":"))
            .env("KVD_TEST_HOSTS", text(root))
            .env("KVD_TEST_RESOLVER", text(&armed))
    })
}

fn await_saved(nodes: &[Node], names: usize) {
    for node in nodes {
        until("the addresses are saved", || {
            let saved = fs::read_to_string(node.dir.join("ADDRESSES")).unwrap_or_default();
            saved.matches(".test").count() == names
        });
    }
}

/// Waits until every running node takes a write and has applied it.
fn await_service(nodes: &[Node]) {
    for node in nodes.iter().filter(|node| node.pid().is_some()) {
        for command in [["INCR", "n"], ["GET", "n"]] {
            until("the node serves", || {
                let reply = Client::connect(&node.addr()).and_then(|mut it| it.try_call(&command));
                reply.is_ok_and(|reply| !reply.is_error())
            });
        }
    }
}

fn look_ups(node: &Node) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", node.pid().unwrap())).unwrap();
    let names = threads
        .flatten()
        .flat_map(|it| fs::read_to_string(it.path().join("comm")));
    names.filter(|name| name.trim() == "kvd-resolve").count()
}

fn outlasts_its_leader_and_a_restart(fault: &str) {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = named::<3>(root.path());
    join(&mut nodes);
    await_service(&nodes);
    set_resolver(&nodes, fault);
    let dead = leader(&nodes);
    nodes[dead].kill();
    await_service(&nodes);
    nodes.swap(0, dead);
    await_saved(&nodes[1..], 3);
    for node in &mut nodes[1..] {
        node.await_log("using the last known address");
        if fault == HANGS {
            assert!((1..=4).contains(&look_ups(node)), "at most two for a peer");
        }
    }
    for node in &mut nodes[1..] {
        assert_eq!(node.terminate(), Some(exit::OK));
    }
    let logged = nodes[1].log().len();
    nodes[1..].iter_mut().for_each(Node::spawn);
    await_service(&nodes);
    // Only the dead member is dialled again and again.
    until("the restarted node has warned of that name", || {
        nodes[1].log()[logged..].contains(&format!("address of a name host=\"node{dead}.test"))
    });
    set_resolver(&nodes, WORKS);
    nodes[1].await_log("the name resolves again");
}

#[test]
fn a_cluster_whose_resolvers_fail_outlasts_its_leader_and_a_restart() {
    outlasts_its_leader_and_a_restart(FAILS);
}

#[test]
fn a_cluster_whose_resolvers_hang_outlasts_its_leader_and_a_restart() {
    outlasts_its_leader_and_a_restart(HANGS);
}

#[test]
fn a_leader_or_follower_without_a_resolver_reaches_restarted_peers() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = named::<3>(root.path());
    join(&mut nodes);
    await_service(&nodes);
    for fault in [FAILS, HANGS] {
        // First the leader has the fault and a follower restarts, and then the reverse.
        for (faulty, restarted) in [(0, 1), (1, 0)] {
            let first = leader(&nodes);
            nodes.swap(0, first);
            set_resolver(&nodes[faulty..=faulty], fault);
            nodes[restarted].kill();
            nodes[restarted].start();
            await_service(&nodes);
            set_resolver(&nodes, WORKS);
        }
    }
}

#[test]
fn a_cluster_forms_in_every_way_when_each_look_up_takes_five_seconds() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let [first, second, asking, added] = named(root.path());
    let members = [(0, &first), (1, &second)]
        .map(|(n, node)| format!("--initial-members=node{n}={}", node.raft_addr()));
    let members = members.each_ref().map(String::as_str);
    let asking = asking.with(&["--join", &first.raft_addr()]);
    let mut nodes = [first.with(&members), second.with(&members), asking, added];
    set_resolver(&nodes, SLOW);
    nodes.iter_mut().for_each(Node::spawn);
    await_service(&nodes[..1]);
    until("the last node runs", || {
        nodes[3].info("raft_role").is_some()
    });
    let command = format!("JOIN node3 {}", nodes[3].raft_addr());
    nodes[0].client().asks(&command, "OK");
    await_service(&nodes);
}

#[test]
fn a_changed_address_is_followed_also_while_it_cannot_be_saved() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = named::<2>(root.path());
    join(&mut nodes);
    await_saved(&nodes, 2);
    delay(&nodes[0], "all", HANG, "ADDRESSES");
    for (fault, address) in [(WORKS, "127.0.0.2"), ("500", "127.0.0.3")] {
        set_resolver(&nodes, fault);
        nodes[1].kill();
        replace(&root.path().join("node1.test"), address);
        nodes[1].start();
        await_service(&nodes);
    }
    assert_eq!(nodes[0].terminate(), Some(exit::OK));
}

#[test]
fn damaged_saved_addresses_are_replaced() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = named::<1>(root.path());
    nodes[0].start();
    nodes[0].kill();
    replace(&nodes[0].dir.join("ADDRESSES"), "{");
    nodes[0].start();
    await_saved(&nodes, 1);
}

#[test]
fn a_shard_is_added_with_a_slow_resolver_and_its_next_leader_found_with_none() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = named::<4>(root.path());
    join(&mut nodes[..3]);
    nodes[3].start();
    set_resolver(&nodes[3..], "3000");
    let name = shards::add(&nodes[3], &nodes[1]);
    await_saved(&nodes, 4);
    set_resolver(&nodes, FAILS);
    let dead = leader(&nodes[..3]);
    nodes[dead].kill();
    nodes[3].kill();
    nodes[3].start();
    until("the other shard answers", || {
        nodes[3].client().call(&["SHARD", "SYNC"]) == Reply::Array(Vec::new())
    });
    shards::move_slots(&nodes[3], 0, 0, &name);
}

#[test]
fn a_bucket_is_reached_when_a_look_up_outlasts_the_time_for_connecting() {
    let (_shared, root, s3) = (shared(), tempdir().unwrap(), S3::start(None));
    let mut nodes = named::<1>(root.path()).map(|node| node.raft_host("127.0.0.1"));
    for (name, value) in s3.variables() {
        nodes[0].set_env(&name, Some(&value.replace("127.0.0.1", "node0.test")));
    }
    nodes[0].set_env("KVD_ARCHIVE", Some(&format!("s3://{BUCKET}/kvd")));
    set_resolver(&nodes, "5500");
    nodes[0].start();
    await_service(&nodes);
    until("the archive has begun", || !s3.state().objects.is_empty());
    nodes[0].await_log("the resolver is slow");
}
