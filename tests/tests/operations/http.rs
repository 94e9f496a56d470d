//! The HTTP listener: metrics, access control and limits.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::Path;

use kvd::exit;
use kvd_tests::http::{exchange, get, listening, send};
use kvd_tests::tls::{authority, client_config};
use kvd_tests::{Node, free_port, refused, repository, shards, shared, text, until};
use rustls::{ClientConnection, StreamOwned};

fn start(root: &Path, host: &str, flags: &[&str]) -> (Node, u16) {
    let node = Node::new(root, "node0", "redb").with(flags);
    let (mut node, port) = listening(node.open_files_max(256), host);
    node.spawn();
    until("the node is ready", || get(port, "/readyz").status == 200);
    (node, port)
}

fn sample(metrics: &str, series: &str) -> f64 {
    let value = metrics
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value
        .unwrap_or_else(|| panic!("no {series} in {metrics}"))
        .parse()
        .unwrap()
}

fn declared(metrics: &str) -> BTreeSet<&str> {
    let types = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "));
    types.filter_map(|line| line.split(' ').next()).collect()
}

#[test]
fn metrics_count_commands_and_reveal_no_data() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = format!("--archive={}/archive", temp.path().display());
    let (node, port) = start(temp.path(), "localhost", &[&archive]);
    let mut client = node.client();
    client.call(&["SET", "private-key", "private-value"]);
    client.call(&["INCR", "private-key"]);
    client.call(&["GET", "private-key"]);
    client.call(&["GET"]);
    client.call(&["EVAL_RO", "return {err = 'private'}", "0"]);
    let metrics = get(port, "/metrics").body;
    for (series, value) in [
        ("kvd_raft_is_leader", 1.0),
        ("kvd_raft_leader_changes_total", 1.0),
        (r#"kvd_keys{db="0"}"#, 1.0),
        (r#"kvd_commands_total{cmd="set"}"#, 1.0),
        (r#"kvd_commands_failed_total{cmd="incr"}"#, 1.0),
        (r#"kvd_commands_rejected_total{cmd="get"}"#, 1.0),
        (r#"kvd_command_duration_seconds_count{kind="write"}"#, 2.0),
    ] {
        assert_eq!(sample(&metrics, series), value, "{series}");
    }
    for phase in ["log_fsync", "raft_commit", "raft_apply", "engine_write"] {
        let series = format!("kvd_{phase}_duration_seconds_bucket{{le=\"+Inf\"}}");
        until(&series, || {
            sample(&get(port, "/metrics").body, &series) > 0.0
        });
    }
    // A metric would be empty if its INFO field were renamed.
    for name in declared(&metrics) {
        let optional = name.starts_with("kvd_raft_peer_") || name.starts_with("kvd_tls_");
        let has_series = metrics.contains(&format!("\n{name}"));
        if name == "kvd_write_throttle_info" {
            assert!(!has_series, "no write was throttled");
        } else {
            assert!(optional || has_series, "{name}");
        }
    }
    assert!(!(metrics + &get(port, "/v1/status").body).contains("private"));
}

#[test]
fn alerts_dashboard_and_manual_name_only_metrics_that_exist() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (node, port) = start(temp.path(), "127.0.0.1", &[]);
    // Some metrics exist only with shards.
    let second = shards::start(temp.path(), 1, 1, &[]);
    shards::add(&node, &second[0]);
    until("it has shards", || node.info("shard_count").is_some());
    let metrics = get(port, "/metrics").body;
    let declared = declared(&metrics);
    for file in [
        "deploy/prometheus/alerts.yml",
        "deploy/grafana/kvd.json",
        "docs/operate/monitoring.md",
    ] {
        let content = std::fs::read_to_string(repository().join(file)).unwrap();
        let used: BTreeSet<_> = content
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
            .filter(|word| word.starts_with("kvd_") || word.starts_with("process_"))
            .map(|name| name.trim_end_matches("_bucket"))
            .collect();
        assert!(used.len() > 10, "{file}");
        assert_eq!(&used - &declared, BTreeSet::new(), "{file}");
    }
}

#[test]
fn bad_requests_and_idle_connections_leave_the_node_serving() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (node, port) = start(temp.path(), "127.0.0.1", &[]);
    let _idle: Vec<_> = (0..300)
        .map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap())
        .collect();
    let long = format!("GET / HTTP/1.0\r\nCookie: {}\r\n\r\n", "x".repeat(40_000));
    for (request, status) in [
        ("GET /livez?verbose HTTP/1.0\r\n\r\n", 200),
        ("HEAD / HTTP/1.0\r\n\r\n", 200),
        ("*1\r\n$4\r\nPING\r\n", 400),
        ("GET /../NODE HTTP/1.0\r\n\r\n", 404),
        ("POST / HTTP/1.0\r\nContent-Length: 999999999\r\n\r\n", 405),
        (&long, 431),
    ] {
        assert_eq!(send(port, request).status, status, "{request:.40}");
    }
    assert!(!node.client().call(&["SET", "k", "v"]).is_error());
}

/// The status code of `/metrics` for Base64 credentials.
fn status_with(port: u16, credentials: &str) -> u16 {
    let request = format!("GET /metrics HTTP/1.0\r\nAuthorization: Basic {credentials}\r\n\r\n");
    send(port, &request).status
}

#[test]
fn off_loopback_all_but_the_probes_need_the_password() {
    const DEFAULT_A_B: &str = "ZGVmYXVsdDphOmI=";
    const NO_USER_A_B: &str = "OmE6Yg==";
    const DEFAULT_EMPTY: &str = "ZGVmYXVsdDo=";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (node, port) = start(temp.path(), "0.0.0.0", &["--requirepass", "a:b"]);
    assert_eq!(get(port, "/livez").status, 200);
    for path in ["/", "/metrics", "/v1/status"] {
        let refusal = get(port, path);
        assert_eq!(refusal.status, 401);
        assert!(refusal.head.contains("www-authenticate: Basic"));
    }
    let statuses =
        || [DEFAULT_A_B, NO_USER_A_B, DEFAULT_EMPTY, "!"].map(|sent| status_with(port, sent));
    assert_eq!(statuses(), [200, 200, 401, 401]);
    // Removing the password must not open the port.
    let mut client = node.client();
    client.call(&["AUTH", "a:b"]);
    client.call(&["CONFIG", "SET", "requirepass", ""]);
    assert_eq!(statuses(), [401; 4]);
}

#[test]
fn a_user_needs_a_password_and_permission_to_run_info() {
    const MONITOR_PW: &str = "bW9uaXRvcjpwdw==";
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (node, port) = start(temp.path(), "0.0.0.0", &["--requirepass", "admin"]);
    let mut client = node.client();
    client.call(&["AUTH", "admin"]);
    for (rule, status) in [(">pw", 401), ("+info", 200), ("off", 401), ("nopass", 401)] {
        assert!(
            !client
                .call(&["ACL", "SETUSER", "monitor", "on", rule])
                .is_error()
        );
        assert_eq!(status_with(port, MONITOR_PW), status, "{rule}");
    }
}

#[test]
fn off_loopback_a_node_without_a_password_starts_only_with_the_opt_out() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let [addr, raft] =
        ["addr", "raft-addr"].map(|flag| format!("--{flag}=127.0.0.1:{}", free_port()));
    let http = format!("--http-addr=0.0.0.0:{}", free_port());
    refused(
        &[&addr, &raft, &http, text(temp.path())],
        exit::USAGE,
        "--insecure-http",
    );
    let (_node, port) = start(temp.path(), "0.0.0.0", &["--insecure-http"]);
    assert_eq!(get(port, "/metrics").status, 200);
}

#[test]
fn https_needs_no_client_certificate_and_reports_the_expiry() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = Node::new(temp.path(), "node0", "redb").with_tls();
    // Without a cluster it cannot create the user, so it stays in the last step of its start.
    let users = temp.path().join("users.acl");
    std::fs::write(&users, "user app on >secret +@all\n").unwrap();
    let node = node.with(&["--no-bootstrap", "--aclfile", text(&users)]);
    let (mut node, port) = listening(
        node.with(&["--http-tls", "--tls-auth-clients=yes"]),
        "127.0.0.1",
    );
    node.spawn();
    until("plain HTTP is refused", || {
        get(port, "/livez").status == 400
    });
    node.await_log("serving no clients until the configured users exist");
    let [_stalled, socket] = [(); 2].map(|()| TcpStream::connect(("127.0.0.1", port)).unwrap());
    let config = client_config(&[authority()], None);
    let session = ClientConnection::new(config, "127.0.0.1".try_into().unwrap()).unwrap();
    let metrics = exchange(
        StreamOwned::new(session, socket),
        "GET /metrics HTTP/1.0\r\n\r\n",
    )
    .body;
    assert!(sample(&metrics, "kvd_tls_cert_expiry_timestamp_seconds") > 1e9);
}
