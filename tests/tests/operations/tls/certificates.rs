//! Certificate files: their formats, their errors and reloading them.

use std::fs;
use std::time::{Duration, SystemTime};

use kvd::exit;
use kvd::resp::Reply;
use kvd_tests::tls::{Authority, Issued, authority};
use kvd_tests::{refused, shared, text, until};
use rcgen::date_time_ymd;
use rustix::process::Signal;

use super::{assert_mentions, serves, tls_node};

/// Certificates that a member cannot use, each with a part of its error.
fn unusable() -> Vec<(Issued, &'static str)> {
    let ca = authority();
    let with_cert = |cert: &str| Issued {
        cert: cert.to_owned(),
        ..ca.server()
    };
    let with_key = |key: &str| Issued {
        key: key.to_owned(),
        ..ca.server()
    };
    vec![
        (
            ca.issue(|it| it.not_after = date_time_ymd(2001, 2, 3)),
            "expired at 2001-02-03",
        ),
        (
            ca.issue(|it| it.not_before = date_time_ymd(3001, 2, 3)),
            "not yet valid",
        ),
        (with_key(&ca.server().key), "does not match the key"),
        (with_key(&ca.pem()), "BEGIN PRIVATE KEY"),
        (
            with_key(&ca.server().key.replace("PRIVATE", "ENCRYPTED PRIVATE")),
            "passphrase",
        ),
        (with_cert(""), "BEGIN CERTIFICATE"),
        (with_cert(&ca.pem()[..200]), "truncated"),
        (
            Authority::new("other").server(),
            "not signed by a trusted CA",
        ),
        (ca.client(), "does not allow server authentication"),
        (
            ca.issue(|it| drop(it.subject_alt_names.remove(0))),
            "does not have 127.0.0.1",
        ),
    ]
}

#[test]
fn an_unusable_certificate_fails_a_start_and_a_reload_keeps_the_old_one() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &["--tls-raft", "require"]);
    node.start();
    let [cert, key, ca] = ["cert", "key", "ca-cert"].map(|role| node.tls_file(role));
    let (addr, raft_addr) = (node.addr(), node.raft_addr());
    let start = [
        ["--addr", &addr],
        ["--raft-addr", &raft_addr],
        ["--dir", text(&node.dir)],
        ["--tls-raft", "require"],
        ["--tls-cert-file", text(&cert)],
        ["--tls-key-file", text(&key)],
        ["--tls-ca-cert-file", text(&ca)],
    ];
    let expect = |part| {
        refused(start.as_flattened(), exit::CONFIG, part);
        assert_mentions(
            &node
                .client()
                .call(&["CONFIG", "SET", "tls-key-file", text(&key)]),
            part,
        );
        node.signal(Signal::HUP);
        node.await_log(part);
        assert!(serves(&node, authority(), None));
    };
    for (issued, part) in unusable() {
        node.write_certificate(&issued);
        expect(part);
    }
    fs::remove_file(&key).unwrap();
    expect("cannot read it");
    fs::create_dir(&key).unwrap();
    expect("not a regular file");
}

#[test]
fn pem_files_load_as_editors_and_tools_save_them() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &[]);
    node.start();
    let formats: [fn([String; 3]) -> Vec<u8>; 5] = [
        |parts| {
            parts
                .map(|part| format!("\u{feff}{part}"))
                .concat()
                .replace('\n', "\r\n")
                .into()
        },
        |parts| {
            format!("\u{feff}{}", parts.concat())
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |parts| parts.map(|part| part.trim().to_owned()).concat().into(),
        |parts| parts.join("Bag Attributes\n").replace('\n', " \n\t").into(),
        |[leaf, intermediate, key]| [key, intermediate, leaf].concat().into(),
    ];
    for (n, format) in formats.into_iter().enumerate() {
        let root = Authority::new("root");
        let intermediate = root.intermediate();
        let Issued { cert, key } = intermediate.server();
        let file = temp.path().join(format!("all {n}.pem"));
        fs::write(&file, format([cert, intermediate.pem(), key])).unwrap();
        let set = [
            "CONFIG",
            "SET",
            "tls-cert-file",
            text(&file),
            "tls-key-file",
            text(&file),
        ];
        assert_eq!(node.client().call(&set), Reply::Ok);
        assert!(serves(&node, &root, None), "format {n}");
    }
}

#[test]
fn a_changed_file_is_loaded_once_its_certificate_is_valid() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut node = tls_node(temp.path(), 0, &[]);
    node.start();
    let ca = Authority::new("new");
    node.write_certificate(&ca.issue(|it| {
        it.not_before = (SystemTime::now() + Duration::from_secs(3)).into();
        it.not_after = date_time_ymd(2100, 1, 1);
    }));
    until("the new certificate is served", || serves(&node, &ca, None));
    assert_eq!(node.info_number("tls_cert_not_after"), 4_102_444_800);
}
