//! The status page in Chromium, and the files of deploy/ in Prometheus.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};

use kvd_tests::http::{self, MARKUP_NAME, get};
use kvd_tests::{Node, alone, free_port, repository, shards, shared, text, until};
use serde_json::{Value, json};

use crate::programs::client_script;

const CACHE: [&str; 2] = ["--maxmemory-policy=allkeys-lru", "--max-cache-bytes=64mb"];

fn succeeds(command: &mut Command) {
    let output = command.output().expect("the program is installed");
    let said = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&said)
    );
}

#[test]
fn the_status_page_follows_a_cluster_as_its_members_die() {
    // The members have the default timeouts, and the page would show an election as a change.
    let (_alone, temp) = (alone(), tempfile::tempdir().unwrap());
    let (nodes, ports) = http::cluster(temp.path());
    let members = nodes.iter().zip(ports).zip(["node0", "node1", MARKUP_NAME]);
    let members: Value = members
        .map(|((node, http), name)| json!({ "name": name, "pid": node.pid(), "port": node.port, "http": http }))
        .collect();
    succeeds(client_script("apps/status_page.js").arg(members.to_string()));
}

#[test]
fn the_status_page_shows_every_shard_and_the_cache() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut first, port) = http::listening(
        Node::new(temp.path(), "first", "redb").with(&CACHE),
        "127.0.0.1",
    );
    first.start();
    let second = shards::start(temp.path(), 1, 1, &["--name", MARKUP_NAME]).remove(0);
    first.client().call(&["SET", "a", "1"]);
    shards::add(&first, &second);
    shards::move_slots(&first, 12288, 16383, "shard1");
    let args = [port.to_string(), second.pid().unwrap().to_string()];
    succeeds(client_script("apps/status_page_shards.js").args(args));
}

struct Prometheus {
    process: Child,
    port: u16,
}

impl Prometheus {
    /// Runs the configuration of deploy/, with other targets and shorter intervals.
    fn start(dir: &Path, targets: &[u16]) -> Self {
        let deploy = repository().join("deploy/prometheus");
        let mut config = fs::read_to_string(deploy.join("prometheus.yml")).unwrap();
        for (usual, port) in (8379..).zip(targets) {
            config = config.replace(&format!(":{usual}"), &format!(":{port}"));
        }
        fs::write(dir.join("prometheus.yml"), config.replace("15s", "1s")).unwrap();
        fs::copy(deploy.join("alerts.yml"), dir.join("alerts.yml")).unwrap();
        let port = free_port();
        let process = Command::new("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=tsdb",
                "--log.level=warn",
            ])
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .current_dir(dir)
            .spawn()
            .expect("Prometheus is installed");
        let prometheus = Prometheus { process, port };
        until("Prometheus is ready", || {
            get(port, "/-/ready").status == 200
        });
        prometheus
    }

    fn has_result(&self, query: &str) -> bool {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let response = get(self.port, &format!("/api/v1/query?query={encoded}"));
        assert_eq!(response.status, 200, "{query}: {}", response.body);
        let answer: Value = serde_json::from_str(&response.body).unwrap();
        answer["data"]["result"][0].is_object()
    }

    fn wait_for(&self, query: &str) {
        until(query, || self.has_result(query));
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn dashboard_queries() -> Vec<String> {
    let dashboard = fs::read_to_string(repository().join("deploy/grafana/kvd.json")).unwrap();
    let dashboard = dashboard
        .replace("$job", "kvd")
        .replace("$instance", ".*")
        .replace("$__rate_interval", "1m");
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    targets
        .map(|target| target["expr"].as_str().unwrap().to_owned())
        .collect()
}

/// Whether its metric has a value only with shards, an archive or eviction.
fn is_optional(query: &str) -> bool {
    ["kvd_shard", "kvd_archive_", "kvd_cache_"]
        .iter()
        .any(|prefix| query.contains(prefix))
}

#[test]
fn prometheus_fills_the_panels_of_shards_the_archive_and_the_cache() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let archive = temp.path().join("archive");
    let nodes = ["a", "b", "c"].map(|name| {
        let node = Node::new(temp.path(), name, "redb")
            .with(&["--archive", text(&archive)])
            .with(&CACHE);
        let (mut node, port) = http::listening(node, "127.0.0.1");
        node.start();
        (node, port)
    });
    let prometheus = Prometheus::start(temp.path(), &nodes.each_ref().map(|(_, port)| *port));
    shards::add(&nodes[0].0, &nodes[1].0);
    let mut queries = dashboard_queries();
    queries.retain(|query| is_optional(query));
    for metric in [
        "kvd_shard_slots",
        "kvd_archive_lag_seconds",
        "kvd_cache_used_bytes",
    ] {
        assert!(queries.iter().any(|it| it.contains(metric)), "{metric}");
    }
    for query in queries {
        prometheus.wait_for(&query);
    }
}

#[test]
fn prometheus_fills_the_dashboard_and_notices_a_lost_quorum() {
    let (_shared, temp) = (shared(), tempfile::tempdir().unwrap());
    let (mut nodes, ports) = http::cluster(temp.path());
    let prometheus = Prometheus::start(temp.path(), &ports);
    nodes[0].client().call(&["SET", "k", "v"]);
    nodes[0].client().call(&["BGSAVE"]);
    let scrape = temp.path().join("metrics");
    fs::write(&scrape, get(ports[0], "/metrics").body).unwrap();
    succeeds(
        Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(File::open(scrape).unwrap()),
    );
    prometheus.wait_for("sum(kvd_ready) == 3");
    prometheus.wait_for(&format!("kvd_build_info{{name=`{MARKUP_NAME}`}}"));
    let mut queries = dashboard_queries();
    queries.retain(|query| !is_optional(query));
    for query in queries {
        // These nodes have no certificate.
        until(&query, || {
            prometheus.has_result(&query) || query.contains("kvd_tls_")
        });
    }
    nodes.truncate(1);
    prometheus.wait_for("ALERTS{alertname='KvdNoQuorum'}");
}

#[test]
fn promtool_accepts_the_configuration_and_the_alerts() {
    let deploy = repository().join("deploy/prometheus");
    for args in [
        ["check", "config", "prometheus.yml"],
        ["test", "rules", "alerts.test.yml"],
    ] {
        succeeds(Command::new("promtool").args(args).current_dir(&deploy));
    }
}
