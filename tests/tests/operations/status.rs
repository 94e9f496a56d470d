//! The cluster status and readiness, over HTTP and through `kvd status`.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use kvd::exit;
use kvd_tests::http::{self, MARKUP_NAME, get, listening};
use kvd_tests::{Node, built, free_port, kvd, leader, refused, shared, text, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

fn status_when(port: u16, wanted: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    until("the status is as expected", || {
        status = serde_json::from_str(&get(port, "/v1/status").body).unwrap();
        wanted(&status)
    });
    status
}

fn column(status: &Value, field: &str) -> Value {
    let members = status["members"].as_array().unwrap();
    members.iter().map(|member| member[field].clone()).collect()
}

#[test]
fn every_node_reports_all_members_and_the_elections() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut nodes, ports) = http::cluster(temp.path());
    for port in &ports {
        let status = status_when(*port, |status| {
            status["health"] == "healthy" && column(status, "lag") == json!([0, 0, 0])
        });
        assert_eq!(
            column(&status, "name"),
            json!(["node0", "node1", MARKUP_NAME])
        );
        assert_eq!(column(&status, "engine"), json!(["redb", "fjall", "sled"]));
        assert_eq!(status["members"][2]["version"], env!("CARGO_PKG_VERSION"));
        assert!(status["members"][2]["disk"]["free_bytes"].as_u64() > Some(0));
    }
    until("kvd status prints all members", || {
        let output = kvd(&["status", "--addr", &nodes[2].addr()]);
        let table = String::from_utf8(output.stdout).unwrap();
        output.status.success()
            && ["leader", "fjall", "x<img"]
                .iter()
                .all(|word| table.contains(word))
    });
    let dead = leader(&nodes);
    nodes[dead].kill();
    let status = status_when(ports[(dead + 1) % 3], |status| {
        status["health"] == "degraded" && status["elections"][0]["leader"] == status["leader"]
    });
    assert_eq!(status["members"][dead]["reachable"], false);
    assert!(status["elections"][1].is_object());
}

#[test]
fn a_leader_whose_followers_hang_is_alive_but_not_ready() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (nodes, ports) = http::cluster(temp.path());
    let first = leader(&nodes);
    let (port, others) = (ports[first], [1, 2].map(|n| &nodes[(first + n) % 3]));
    others.into_iter().for_each(Node::pause);
    until("the node is not ready", || {
        get(port, "/readyz").status == 503
    });
    assert_eq!(get(port, "/livez").status, 200);
    assert!(get(port, "/metrics").body.contains("\nkvd_ready 0\n"));
    let output = kvd(&["status", "--json", "--addr", &nodes[first].addr()]);
    assert_eq!(output.status.code(), Some(exit::NO_QUORUM));
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(status["health"], "no_quorum");
    assert!(status["leader"].is_null());
    others[0].resume();
    until("the node is ready again", || {
        get(port, "/readyz").status == 200
    });
}

#[test]
fn watch_follows_a_node_through_bootstrap_and_restart() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let node = Node::new(temp.path(), "node0", "redb").with(&["--no-bootstrap", "--name=a\x1b[2J"]);
    let (mut node, port) = listening(node, "127.0.0.1");
    let addr = node.addr();
    let args = ["status", "--watch", "--json", "--addr", &addr];
    refused(&args, exit::IO, &addr);
    node.start();
    assert_eq!(get(port, "/readyz").body, "no cluster\n");
    let mut watch = Command::new(built().join("kvd"))
        .args(args)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut expect = |word| until(word, || lines.next().unwrap().unwrap().contains(word));
    expect("no_cluster");
    node.client().call(&["RAFT.CLUSTER", "INIT"]);
    node.kill();
    expect("error");
    node.start();
    expect("healthy");
    let table = kvd(&["status", "--addr", &addr]).stdout;
    assert!(!table.is_empty() && !table.contains(&0x1b));
    drop(lines);
    assert_eq!(watch.wait().unwrap().code(), Some(exit::UNREAD));
}

#[test]
fn dev_prints_the_url_of_the_page_even_if_the_usual_port_is_taken() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let port = free_port();
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port + 2000));
    let mut dev = Command::new(built().join("kvd"))
        .args(["dev", "--nodes=1", text(temp.path())])
        .args([
            format!("--port={port}"),
            format!("--raft-port={}", free_port()),
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(dev.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let page = lines.find_map(|line| {
        let port = line.strip_prefix("dev   | status page of node0: http://127.0.0.1:")?;
        Some(get(port.trim_end_matches('/').parse().ok()?, "/"))
    });
    kill_process(Pid::from_child(&dev), Signal::TERM).unwrap();
    dev.wait().unwrap();
    assert!(page.unwrap().body.contains("<title>kvd</title>"));
}
