//! Rotates the cluster's secret.

use std::fs;
use std::path::Path;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::{Client, Node, QUICK_TIMEOUTS, join, refused, shards, shared, text, until};
use rustix::process::Signal;
use tempfile::tempdir;

use crate::dialogue::Dialogue as _;

/// A file with several lines is one secret.
const OLD: &str = "the first line of the old one\nthe second line of the old one\n";
const NEW: &str = "the new secret of the cluster\n";

fn write_secrets(node: &Node, current: &str, old: &str) {
    fs::write(node.dir.with_extension("secret"), current).unwrap();
    fs::write(node.dir.with_extension("old"), old).unwrap();
}

fn nodes<const N: usize>(root: &Path) -> [Node; N] {
    std::array::from_fn(|n| {
        let node = Node::new(root, &format!("node{n}"), "redb").with(&[QUICK_TIMEOUTS]);
        let [current, old] = ["secret", "old"].map(|it| node.dir.with_extension(it));
        fs::write(&current, OLD).unwrap();
        node.env("KVD_CLUSTER_SECRET_FILE", text(&current))
            .env("KVD_OLD_CLUSTER_SECRET_FILE", text(&old))
    })
}

fn reload(node: &Node, current: &str, old: &str) {
    let reloads = || node.log().matches("cluster secret reloaded").count();
    let before = reloads();
    write_secrets(node, current, old);
    node.signal(Signal::HUP);
    until("the secret is reloaded", || reloads() > before);
}

fn answers(node: &Node, command: &[&str], reply: &Reply) -> bool {
    let answer = Client::connect(&node.addr()).and_then(|mut client| client.try_call(command));
    answer.is_ok_and(|answer| answer == *reply)
}

#[test]
fn rolling_restarts_rotate_the_secret_of_all_shards() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = nodes::<4>(root.path());
    join(&mut nodes[..3]);
    nodes[3].start();
    let name = shards::add(&nodes[0], &nodes[3]);
    for old in [OLD, ""] {
        for n in [1, 3, 0, 2] {
            assert_eq!(nodes[n].terminate(), Some(exit::OK));
            write_secrets(&nodes[n], NEW, old);
            nodes[n].start();
            for node in &nodes {
                until(
                    "the node reaches its leader, and that the other shard",
                    || answers(node, &["SHARD", "SYNC"], &Reply::Array(Vec::new())),
                );
            }
        }
    }
    shards::move_slots(&nodes[0], 0, 0, &name);
}

#[test]
fn reloads_rotate_the_secret_and_cut_off_a_member_that_has_only_the_old_one() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = nodes::<3>(root.path());
    join(&mut nodes);
    let serves = |node| answers(node, &["SET", "k", "v"], &Reply::Ok);
    for old in [OLD, ""] {
        until("all serve", || nodes.iter().all(serves));
        for node in &nodes[..2] {
            reload(node, NEW, old);
        }
    }
    nodes[2].await_log("did not prove the secret");
    until("the others serve", || nodes[..2].iter().all(serves));
    reload(&nodes[2], NEW, "");
    until("all serve", || nodes.iter().all(serves));
}

#[test]
fn a_failed_reload_keeps_the_secrets() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let mut nodes = nodes::<2>(root.path());
    nodes.iter_mut().for_each(Node::start);
    write_secrets(&nodes[0], NEW, "short");
    nodes[0].signal(Signal::HUP);
    nodes[0].await_log("shorter than 16 bytes; the reload failed");
    let command = format!("JOIN node1 {}", nodes[1].raft_addr());
    nodes[0].client().asks(&command, "OK");
}

#[test]
fn an_old_secret_needs_a_current_one() {
    let (_shared, root) = (shared(), tempdir().unwrap());
    let args = ["--old-cluster-secret-file=old", text(root.path())];
    refused(&args, exit::USAGE, "needs --cluster-secret-file");
}
