//! Certificates that are themselves in the CA file.

use std::fs;

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::tls::{Authority, Issued, authority, client_config};
use kvd_tests::{Client, Node, done, join, refused, shared, text};
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, IsCa, SanType};

use super::{serves, tls_node};

const MUTUAL: &[&str] = &["--tls-raft", "require", "--tls-auth-clients", "yes"];
const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

fn pinned(is_ca: IsCa, has_host: bool, usages: &[ExtendedKeyUsagePurpose]) -> Authority {
    let name = format!("{is_ca:?} {has_host} {usages:?}");
    Authority::self_signed(&name, |params| {
        let host = has_host.then_some(SanType::IpAddress([127, 0, 0, 1].into()));
        params.is_ca = is_ca;
        params.subject_alt_names = Vec::from_iter(host);
        params.extended_key_usages = usages.to_vec();
    })
}

/// Whether the handshake on the Raft port succeeds. The node then hangs up on the Redis command.
fn passes_as_member(node: &Node, ca: &Authority, own: &Issued) -> bool {
    let mut client =
        Client::connect_tls(&node.raft_addr(), client_config(&[ca], Some(own))).unwrap();
    // Longer than the head of a frame. After a refusal the write may fail, and the alert is still read.
    drop(client.send(&["ECHO", &"x".repeat(100)]));
    !client
        .receive()
        .unwrap_err()
        .to_string()
        .contains("fatal alert")
}

#[test]
fn a_pinned_client_certificate_stands_only_for_itself_as_a_client() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let ca = authority();
    let clients = [
        pinned(IsCa::ExplicitNoCa, false, &[]),
        pinned(IsCa::ExplicitNoCa, false, &[ClientAuth]),
        pinned(IsCa::ExplicitNoCa, true, &[ClientAuth]),
        pinned(IsCa::NoCa, true, &[ClientAuth]),
    ];
    let (clients_ca, server) = (
        pinned(CA, false, &[ClientAuth]),
        pinned(IsCa::ExplicitNoCa, true, &[]),
    );
    let old_root = pinned(IsCa::NoCa, false, &[]);
    let listed = clients.iter().chain([ca, &clients_ca, &server, &old_root]);
    let mut node = tls_node(temp.path(), 0, MUTUAL);
    fs::write(
        node.tls_file("ca-cert"),
        String::from_iter(listed.map(Authority::pem)),
    )
    .unwrap();
    node.start();
    let ports = |own: Issued| {
        (
            serves(&node, ca, Some(&own)),
            passes_as_member(&node, ca, &own),
        )
    };
    let signed = |issuer: &Authority| issuer.issue(|_| {});
    for (n, client) in clients.iter().enumerate() {
        assert_eq!(ports(client.identity()), (true, false), "client {n}");
        assert_eq!(
            ports(signed(client)),
            (false, false),
            "signed by client {n}"
        );
    }
    assert_eq!(ports(clients_ca.identity()), (true, false));
    assert_eq!(ports(signed(&clients_ca)), (true, false));
    assert_eq!(ports(server.identity()), (true, true));
    assert_eq!(ports(signed(&server)), (false, false));
    assert_eq!(ports(signed(&old_root)), (true, true));
    assert_eq!(ports(signed(ca)), (true, true));
}

#[test]
fn subcommands_take_no_pinned_client_certificate_for_a_server() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &[]);
    node.start();
    let (file, addr) = (temp.path().join("trusted"), node.tls_addr());
    let args = [
        "member",
        "list",
        "--addr",
        &addr,
        "--tls-ca-cert-file",
        text(&file),
    ];
    let (unstated, client) = (
        pinned(IsCa::ExplicitNoCa, false, &[]),
        pinned(IsCa::ExplicitNoCa, true, &[ClientAuth]),
    );
    fs::write(&file, authority().pem() + &unstated.pem() + &client.pem()).unwrap();
    for (own, part) in [
        (client.identity(), "does not allow server authentication"),
        (client.server(), "not signed by a trusted CA"),
        (unstated.identity(), "has no DNS name or IP address"),
    ] {
        node.write_certificate(&own);
        let reload = ["CONFIG", "SET", "tls-auth-clients", "no"];
        assert_eq!(node.client().call(&reload), Reply::Ok);
        refused(&args, exit::IO, part);
    }
    fs::write(&file, unstated.pem()).unwrap();
    done(&args);
}

#[test]
fn members_share_a_self_signed_certificate_that_a_pinned_client_cannot_replace() {
    let _shared = shared();
    for own in [
        pinned(CA, false, &[]),
        pinned(IsCa::ExplicitNoCa, false, &[]),
        pinned(IsCa::ExplicitNoCa, false, &[ServerAuth]),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let client = pinned(IsCa::ExplicitNoCa, false, &[]);
        let mut nodes = [0, 1].map(|n| tls_node(temp.path(), n, MUTUAL));
        for node in &nodes {
            node.write_certificate(&own.identity());
            fs::write(node.tls_file("ca-cert"), own.pem() + &client.pem()).unwrap();
        }
        join(&mut nodes);

        let mut intruder =
            tls_node(temp.path(), 2, &MUTUAL[..2]).with(&["--join", &nodes[0].raft_addr()]);
        intruder.write_certificate(&client.identity());
        fs::copy(nodes[0].tls_file("ca-cert"), intruder.tls_file("ca-cert")).unwrap();
        intruder.spawn();
        nodes[0].await_log("its certificate has no DNS name or IP address");
    }
}

#[test]
fn members_pin_each_others_certificates_in_a_file_that_has_no_other_purpose() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let own = [0, 1].map(|_| pinned(IsCa::ExplicitNoCa, false, &[]));
    let mut nodes = [0, 1].map(|n| tls_node(temp.path(), n, &["--tls-raft", "require"]));
    for (node, certificate) in nodes.iter().zip(&own) {
        node.write_certificate(&certificate.identity());
        fs::write(node.tls_file("ca-cert"), own[0].pem() + &own[1].pem()).unwrap();
    }
    join(&mut nodes);
    assert_eq!(nodes[1].client().call(&["INCR", "n"]), Reply::Int(1));
}
