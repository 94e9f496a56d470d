//! The TLS client port.

use std::io::Read as _;
use std::net::TcpStream;
use std::process::Command;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::tls::{Authority, authority};
use kvd_tests::{
    Client, Node, PATIENCE, built, join, leader, refused, request, shared, text, until,
};
use rcgen::date_time_ymd;

use super::{assert_mentions, serves, tls_node};

#[test]
fn client_certificates_are_ignored_optional_or_required() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &[]);
    node.start();
    let ca = authority();
    let (good, foreign) = (ca.client(), Authority::new("test CA").client());
    let expired = ca.issue(|it| it.not_after = date_time_ymd(2001, 2, 3));
    for (mode, expected) in [
        ("no", [true, true, true, true]),
        ("optional", [true, true, false, false]),
        ("yes", [true, false, false, false]),
    ] {
        assert_eq!(
            node.client()
                .call(&["CONFIG", "SET", "tls-auth-clients", mode]),
            Reply::Ok
        );
        let clients = [Some(&good), None, Some(&foreign), Some(&expired)];
        assert_eq!(
            clients.map(|own| serves(&node, ca, own)),
            expected,
            "{mode}"
        );
    }
    node.await_log("its certificate expired at 2001-02-03");
    let plain = Client::connect(&node.tls_addr()).unwrap().call(&["PING"]);
    assert_mentions(&plain, "this port requires TLS");
}

#[test]
fn buffered_replies_reach_pipelining_moving_and_blocked_clients() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &[]);
    node.start();
    let mut client = node.tls_client();
    // A lone writer moves to the Raft thread, and back for any other command.
    for n in 1..=50 {
        assert_eq!(client.call(&["INCR", "n"]), Reply::Int(n));
    }
    // More than the kernel's buffers hold, all written before any reply is read.
    let (value, count) = ("v".repeat(1000), 30_000);
    client
        .send_raw(&request(&["ECHO", &value]).repeat(count))
        .unwrap();
    client.send(&["BLPOP", "queue", "0"]).unwrap();
    for _ in 0..count {
        assert_eq!(client.receive().unwrap(), Reply::bulk_from(&value));
    }
    until("it blocks", || node.info_number("blocked_clients") == 1);
    drop(client);
    until("its close is noticed", || {
        node.info_number("blocked_clients") == 0
    });
}

#[test]
fn stalled_handshakes_are_bounded_time_out_and_lock_nobody_out() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &["--tls-handshake-timeout", "1h"]).open_files_max(256);
    node.start();
    let stall = || TcpStream::connect(node.tls_addr()).unwrap();
    let wait_for_close = |mut socket: &TcpStream| {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    };
    let stalled: Vec<_> = (0..300).map(|_| stall()).collect();
    wait_for_close(&stalled[0]);
    let mut client = node.tls_client();
    assert_eq!(
        client.call(&["CONFIG", "SET", "maxclients", "1"]),
        Reply::Ok
    );
    assert_mentions(
        &node.tls_client().receive().unwrap(),
        "max number of clients",
    );
    assert_eq!(
        client.call(&["CONFIG", "SET", "tls-handshake-timeout", "50ms"]),
        Reply::Ok
    );
    wait_for_close(&stall());
    assert!(!node.log().contains("Too many open files"));
}

#[test]
fn topology_and_redirects_name_the_port_of_the_connection() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let plain = Node::new(temp.path(), "node2", "redb");
    let mut nodes = [
        tls_node(temp.path(), 0, &[]),
        tls_node(temp.path(), 1, &[]),
        plain,
    ];
    join(&mut nodes);
    let port = |addr: &str| addr.rsplit_once(':').unwrap().1.to_owned();
    for (mut client, addr) in [
        (nodes[1].tls_client(), nodes[0].tls_addr()),
        (nodes[1].client(), nodes[0].addr()),
    ] {
        for command in [&["CLUSTER", "SLOTS"][..], &["CLUSTER", "SHARDS"], &["ROLE"]] {
            assert_mentions(&client.call(command), &format!("Int({})", port(&addr)));
        }
        assert_mentions(&client.call(&["CLUSTER", "NODES"]), &addr);
        assert_eq!(
            client.call(&["SET", "k", "v"]),
            Reply::error(format!("MOVED 7629 {addr}"))
        );
    }

    // A TLS client is never sent to a leader without a TLS port.
    until("node2 leads", || {
        nodes[0].client().call(&["RAFT.TRANSFER_LEADER", "node2"]);
        leader(&nodes) == 2 && nodes[1].info("raft_leader").unwrap() == "node2"
    });
    let mut client = nodes[1].tls_client();
    let primary = format!(
        "{}@{} myself,master",
        nodes[1].tls_addr(),
        nodes[1].raft_port
    );
    assert_mentions(&client.call(&["CLUSTER", "NODES"]), &primary);
    assert_eq!(client.call(&["SET", "k", "v"]), Reply::Ok);
}

#[test]
fn subcommands_reach_a_node_whose_plain_port_is_off() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(
        temp.path(),
        0,
        &["--addr", "off", "--tls-auth-clients", "yes"],
    );
    node.write_certificate(&authority().issue(|_| {}));
    node.spawn();
    node.await_log("Ready to accept connections");
    assert!(Client::connect(&node.addr()).is_err());

    let (file, addr, ca) = (
        temp.path().join("backup"),
        node.tls_addr(),
        node.tls_file("ca-cert"),
    );
    let save = ["snapshot", "save", text(&file)];
    for (flags, part) in [
        (&["--tls"][..], "not signed by a trusted CA"),
        (
            &["--tls-ca-cert-file", text(&ca)],
            "requires a client certificate",
        ),
    ] {
        refused(
            &[&save[..], &["--addr", &addr], flags].concat(),
            exit::IO,
            part,
        );
    }
    let output = Command::new(built().join("kvd"))
        .args(save)
        .envs([("KVD_PORT", "0"), ("KVD_TLS_ADDR", &addr)])
        .env("KVD_TLS_CA_CERT_FILE", ca)
        .env("KVD_TLS_CERT_FILE", node.tls_file("cert"))
        .env("KVD_TLS_KEY_FILE", node.tls_file("key"))
        .output()
        .unwrap();
    assert!(output.status.success() && file.exists(), "{output:?}");
}
