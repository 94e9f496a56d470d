//! A node and the tools with an archive in a bucket, and what the status says when upkeep fails.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvd::exit;
use kvd_tests::http::{get, listening};
use kvd_tests::s3::S3;
use kvd_tests::tls::authority;
use kvd_tests::{Node, built, done, join, shared, text, until};
use serde_json::Value;

use crate::dialogue::Dialogue as _;

fn archiving(root: &Path, location: &str, variables: &[(String, String)]) -> Node {
    let flags = ["--archive", location, "--archive-max-lag=1s"];
    let mut node = Node::new(root, "kvd", "redb").with(&flags);
    for (name, value) in variables {
        node.set_env(name, Some(value));
    }
    node
}

/// The exit code of `kvd archive`, and all that it prints.
fn tool(args: &[&str], variables: &[(String, String)]) -> (i32, String) {
    let mut kvd = Command::new(built().join("kvd"));
    let output = kvd
        .arg("archive")
        .args(args)
        .envs(variables.to_vec())
        .output()
        .unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), said)
}

fn write_and_archive(node: &Node) {
    node.client().asks("SET k v", "OK");
    let applied = node.info_number("raft_applied_index");
    until("the archive has caught up", || {
        node.info_number("archive_index") >= applied
            && node.info_number("archive_last_base_time") > 0
    });
}

/// Waits for a first line of `kvd status` that has `part`. The exit code is 0 throughout.
fn status_with(node: &Node, part: &str) -> String {
    until("there is a quorum", || {
        !node.client().call(&["GET", "k"]).is_error()
    });
    let mut status = String::new();
    until(part, || {
        status = done(&["status", "--addr", &node.addr()]);
        status.lines().next().unwrap().contains(part)
    });
    status
}

#[test]
fn a_missing_bucket_and_a_hanging_store_degrade_the_status_but_not_readiness() {
    let _shared = shared();
    let (temp, s3) = (tempfile::tempdir().unwrap(), S3::start(None));
    s3.state().refusal = Some(("NoSuchBucket", "The bucket does not exist".into()));
    let node = archiving(temp.path(), "s3://backups/db", &s3.variables());
    let (mut node, port) = listening(node, "127.0.0.1");
    node.start();
    let status = status_with(&node, "NoSuchBucket: The bucket does not exist");
    assert!(
        status.starts_with("Degraded: the archive fails on kvd"),
        "{status}"
    );
    let json: Value = serde_json::from_str(&get(port, "/v1/status").body).unwrap();
    assert_eq!(json["health"], "degraded");
    assert_eq!(get(port, "/readyz").status, 200);
    s3.state().refusal = None;
    write_and_archive(&node);
    assert!(status_with(&node, "Healthy").contains("\nArchive: up to entry"));
    s3.state().hangs = true;
    node.client().asks("SET k w", "OK");
    status_with(&node, "Degraded: the archive is");
    assert_eq!(get(port, "/readyz").status, 200);
}

#[test]
fn every_member_reports_another_ones_failing_backups_and_missing_archive() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (archive, blocked) = (temp.path().join("archive"), temp.path().join("blocked"));
    fs::write(&blocked, "").unwrap();
    let mut nodes = [
        Node::new(temp.path(), "node0", "memory").with(&["--archive", text(&archive)]),
        Node::new(temp.path(), "node1", "memory").with(&["--backup-dir", text(&blocked)]),
    ];
    join(&mut nodes);
    let back_up = || {
        nodes[1]
            .client()
            .asks("BGSAVE", "Background saving started")
    };
    status_with(&nodes[1], "Degraded: node1 runs without --archive.");
    back_up();
    status_with(
        &nodes[0],
        &format!("; backups fail on node1: {}", text(&blocked)),
    );
    fs::remove_file(&blocked).unwrap();
    back_up();
    status_with(&nodes[0], "Degraded: node1 runs without --archive.");
}

#[test]
fn a_strict_store_with_a_private_ca_can_be_restored_from() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (s3, ca) = (
        S3::start(Some(&authority().server())),
        temp.path().join("ca.pem"),
    );
    fs::write(&ca, authority().pem()).unwrap();
    let mut variables = s3.variables();
    variables.push(("AWS_CA_BUNDLE".into(), text(&ca).into()));
    let mut node = archiving(temp.path(), "s3://backups/db", &variables);
    node.start();
    write_and_archive(&node);
    let mut restored = Node::new(temp.path(), "restored", "redb");
    let (code, said) = tool(
        &["restore", "s3://backups/db", text(&restored.dir)],
        &variables,
    );
    assert_eq!(code, exit::OK, "{said}");
    restored.start();
    restored.client().asks("GET k", "v");
}

#[test]
fn a_query_is_refused_unless_an_archive_exists_there() {
    let _shared = shared();
    let (temp, s3) = (tempfile::tempdir().unwrap(), S3::start(None));
    let (query, variables) = ("s3://backups/db?endpoint=minio", s3.variables());
    let is_refused = |location| {
        let mut node = archiving(temp.path(), location, &variables);
        let before = node.log().len();
        node.spawn();
        let answers = |node: &Node| node.info("archive_enabled").is_some();
        until("it ends or serves", || {
            node.exited().is_some() || answers(&node)
        });
        let code = node.exited().and_then(|status| status.code());
        let said = node.log()[before..].to_owned();
        assert!(!said.contains("hunter2"), "{said}");
        code == Some(exit::USAGE) && said.contains("AWS_ENDPOINT_URL")
    };
    for (location, expected) in [
        (query, exit::CONFIG),
        ("s3://backups?endpoint=minio", exit::USAGE),
        (
            "s3://backups/db?endpoint=http://me:hunter2@minio",
            exit::USAGE,
        ),
    ] {
        assert!(is_refused(location), "{location}");
        let (code, said) = tool(&["list", location], &variables);
        assert_eq!(code, expected, "{said}");
        assert!(
            said.contains("AWS_ENDPOINT_URL") && !said.contains("hunter2"),
            "{said}"
        );
    }
    let outage = || Some(("Down", String::new()));
    s3.state().refusal = outage();
    assert!(is_refused(query));
    s3.state().refusal = None;

    let mut node = archiving(temp.path(), "s3://backups/db", &variables);
    node.start();
    write_and_archive(&node);
    node.kill();
    assert!(is_refused(query));
    let objects = std::mem::take(&mut s3.state().objects).into_iter();
    let moved = objects.map(|(key, bytes)| (key.replacen("db", "db?endpoint=minio", 1), bytes));
    s3.state().objects = moved.collect();
    assert_eq!(tool(&["list", query], &variables).0, exit::OK);
    assert!(!is_refused(query));
    s3.state().refusal = outage();
    let mut node = archiving(temp.path(), query, &variables);
    node.start();
    status_with(&node, "takes no query");
    s3.state().refusal = None;
    write_and_archive(&node);
}

#[test]
fn secrets_stay_out_of_info_the_status_the_log_and_the_tools() {
    let _shared = shared();
    let (temp, s3) = (tempfile::tempdir().unwrap(), S3::start(None));
    s3.state().refusal = Some(("InvalidToken", "TOKEN is malformed".into()));
    let mut variables = s3.variables();
    variables[0].1 = variables[0].1.replace("://", "://me:hunter2@");
    variables.push(("AWS_SESSION_TOKEN".into(), "FwoG/ZXIv+YXdz/EBYa==".into()));
    let mut node = archiving(temp.path(), "s3://backups/db", &variables);
    node.start();
    until("the failure is logged", || {
        node.log().contains("is malformed")
    });
    for said in [
        node.info("archive_last_error").unwrap(),
        node.log(),
        tool(&["list", "s3://backups/db"], &variables).1,
        status_with(&node, "is malformed"),
        done(&["status", "--json", "--addr", &node.addr()]),
    ] {
        assert!(said.contains("[redacted] is malformed"), "{said}");
        for secret in ["hunter2", "FwoG", "ZXIv", "EBYa"] {
            assert!(!said.contains(secret), "{said}");
        }
    }
}
