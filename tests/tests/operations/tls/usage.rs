//! Client certificates whose key usage excludes clients.

use std::fs;

use kvd_tests::tls::{Authority, Issued, authority};
use kvd_tests::{shared, until};
use rcgen::{ExtendedKeyUsagePurpose, KeyUsagePurpose};

use super::{serves, tls_node};
use crate::dialogue::Dialogue as _;

#[test]
fn a_key_usage_that_excludes_clients_is_logged_or_refused() {
    let (_shared, temp, ca) = (shared(), tempfile::tempdir().unwrap(), authority());
    let for_servers = Authority::self_signed("servers", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    let with_usage = |usage| ca.issue(|params| params.key_usages = vec![usage]);
    let chain = |issuer: Authority| {
        let mut issued = issuer.client();
        issued.cert += &issuer.pem();
        issued
    };
    let no_signer =
        ca.intermediate_with(|params| params.key_usages = vec![KeyUsagePurpose::CrlSign]);
    let excluded: [(Issued, &str); 3] = [
        (
            with_usage(KeyUsagePurpose::KeyEncipherment),
            "lacks digitalSignature",
        ),
        (
            chain(for_servers.intermediate()),
            "has a CA that does not allow client",
        ),
        (
            chain(no_signer),
            "has a CA that lacks CA:TRUE or keyCertSign",
        ),
    ];
    let mut node = tls_node(temp.path(), 0, &["--tls-auth-clients", "yes"]);
    fs::write(node.tls_file("ca-cert"), ca.pem() + &for_servers.pem()).unwrap();
    node.start();
    for (own, cause) in &excluded {
        // Such warnings are limited to one a second.
        until(cause, || {
            assert!(serves(&node, ca, Some(own)), "{cause}");
            node.log()
                .contains(&format!("accepted a client certificate that {cause}"))
        });
    }
    node.client()
        .asks("CONFIG SET tls-strict-key-usage yes", "OK");
    for (own, cause) in &excluded {
        assert!(!serves(&node, ca, Some(own)), "{cause}");
    }
    node.await_log("its certificate lacks digitalSignature");
    for own in [
        with_usage(KeyUsagePurpose::DigitalSignature),
        chain(ca.intermediate()),
    ] {
        assert!(serves(&node, ca, Some(&own)));
    }
}
