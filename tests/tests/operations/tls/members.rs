//! Mutual TLS between members.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::{fs, thread};

use kvd::resp::Reply;
use kvd_tests::tls::{Authority, authority, client_config};
use kvd_tests::{Client, Node, assert_equal_replicas, join, leader, shared, text, until};
use rustix::process::Signal;

use super::{assert_mentions, serves, tls_node};

const REQUIRE: &[&str] = &["--tls-raft", "require"];

/// Makes node `n` the leader, and writes through every node.
fn lead_and_write(nodes: &[Node], n: usize) {
    until("leadership has moved", || {
        nodes[n]
            .client()
            .call(&["RAFT.TRANSFER_LEADER", &format!("node{n}")]);
        leader(nodes) == n
    });
    for node in nodes {
        until("a write succeeds", || {
            !node.client().call(&["INCR", "writes"]).is_error()
        });
    }
    assert_equal_replicas(nodes);
}

#[test]
fn a_running_cluster_adopts_tls_node_by_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [0, 1, 2].map(|n| tls_node(temp.path(), n, &[]));
    join(&mut nodes);
    for mode in ["prefer", "require"] {
        for n in 0..nodes.len() {
            assert_eq!(nodes[n].terminate(), Some(0));
            nodes[n].set_env("KVD_TLS_RAFT", Some(mode));
            nodes[n].start();
            lead_and_write(&nodes, n);
        }
    }
}

#[test]
fn only_a_node_with_a_server_certificate_from_the_members_ca_joins() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let ca = Authority::new("members");
    let (own, own_file, ca_file) = (ca.server(), temp.path().join("own"), temp.path().join("ca"));
    fs::write(&own_file, own.cert + &own.key).unwrap();
    fs::write(&ca_file, ca.pem()).unwrap();
    let files = [
        "--tls-raft-cert-file",
        text(&own_file),
        "--tls-raft-ca-cert-file",
        text(&ca_file),
    ];
    let mut first = tls_node(temp.path(), 0, REQUIRE)
        .with(&files)
        .with(&["--max-log-bytes", "64kb"]);
    first.start();
    for own in [
        None,
        Some(ca.client()),
        Some(ca.issue(|it| it.subject_alt_names.clear())),
        Some(authority().server()),
    ] {
        let config = client_config(&[&ca], own.as_ref());
        let error = Client::connect_tls(&first.raft_addr(), config)
            .unwrap()
            .receive()
            .unwrap_err();
        assert!(error.to_string().contains("fatal alert"), "{error}");
    }

    let mut second = tls_node(temp.path(), 1, &["--join", &first.raft_addr()]).with(&files);
    second.spawn();
    second.await_log("members must use TLS");
    let mut client = first.tls_client();
    assert_mentions(
        &client.call(&["JOIN", "node1", &second.raft_addr()]),
        "--tls-raft",
    );
    second.await_log("the peer tried TLS");
    second.kill();

    until(
        "the log is purged, so that the node needs a snapshot",
        || {
            assert_eq!(client.call(&["SET", "k", &"v".repeat(300_000)]), Reply::Ok);
            first.info_number("raft_purged_index") > 0
        },
    );
    second = second.with(REQUIRE);
    second.start();
    until("it votes", || {
        second.info("raft_is_voting").unwrap() == "yes"
    });
    assert_ne!(second.info_number("raft_snapshots_installed"), 0);
    lead_and_write(&[first, second], 1);
}

#[test]
fn certificates_and_their_ca_rotate_under_load_without_a_failed_command() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = [0, 1, 2].map(|n| tls_node(temp.path(), n, REQUIRE).with(&["--hold", "60s"]));
    join(&mut nodes);
    let (old, new) = (authority(), Authority::new("new"));
    let writes = Arc::new(AtomicU64::new(0));
    let load = {
        let (config, writes) = (client_config(&[old, &new], None), Arc::downgrade(&writes));
        let addrs = nodes.each_ref().map(Node::tls_addr);
        let mut lasting = nodes.each_ref().map(Node::tls_client);
        thread::spawn(move || {
            while let Some(writes) = writes.upgrade() {
                for (addr, lasting) in addrs.iter().zip(&mut lasting) {
                    for client in [
                        lasting,
                        &mut Client::connect_tls(addr, config.clone()).unwrap(),
                    ] {
                        let reply = client.call(&["INCR", "n"]);
                        assert_eq!(reply, Reply::Int(writes.fetch_add(1, SeqCst) as i64 + 1));
                    }
                }
            }
        })
    };
    let keep_writing = || {
        let wanted = writes.load(SeqCst) + 12;
        until("writes resume", || {
            load.is_finished() || writes.load(SeqCst) >= wanted
        });
    };
    let trust = |pem: String| {
        for node in &nodes {
            let file = node.tls_file("ca-cert");
            fs::write(&file, &pem).unwrap();
            assert_eq!(
                node.client()
                    .call(&["CONFIG", "SET", "tls-ca-cert-file", text(&file)]),
                Reply::Ok
            );
            keep_writing();
        }
    };
    trust(old.pem() + &new.pem());
    for node in &nodes {
        node.write_certificate(&new.server());
        node.signal(Signal::HUP);
        until("the new certificate is served", || serves(node, &new, None));
        keep_writing();
    }
    trust(new.pem());
    drop(writes);
    load.join().unwrap();

    // New connections between members use the new CA in both directions.
    nodes[2].kill();
    nodes[2].start();
    lead_and_write(&nodes, 2);
}
