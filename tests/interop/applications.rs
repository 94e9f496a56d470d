//! Job queues, caches, locks and rate limiters, unchanged: on one node, through a follower and
//! through Sentinel discovery. Also the libraries that need JSON and search, and the agent example.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use kvd_tests::patience::Patience;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, assert_equal_replicas, built, cluster, cluster_with, leader, pause,
    shared, until,
};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::programs::{self, client_script};

/// The scripts in `clients/apps`. They mostly wait for their libraries' timers, so they run at once.
const SCRIPTS: [&str; 10] = [
    "bullmq_jobs.js",
    "celery_jobs.py",
    "django_cache.py",
    "faststream_claim.py",
    "rate_limiter.js",
    "redis_om_expiry.py",
    "redis_py_cache.py",
    "redis_py_lock.py",
    "rq_jobs.py",
    "sidekiq_jobs.rb",
];

/// BullMQ alone takes a minute to notice a crashed worker.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A running script. It has its own process group, so that no worker outlives it.
pub(crate) struct Application {
    process: Child,
    log: PathBuf,
}

impl Application {
    /// Starts a script that connects to the first node, or uses all as its Sentinels.
    /// Arguments may follow its name.
    pub(crate) fn start(line: &str, nodes: &[Node], dir: &Path) -> Self {
        let (script, args) = line.split_once(' ').unwrap_or((line, ""));
        let ports: Vec<_> = nodes.iter().map(|node| node.port.to_string()).collect();
        let log = dir.join(format!("{line}.log"));
        let output = File::create(&log).unwrap();
        let process = client_script(&format!("apps/{script}"))
            .args(args.split_whitespace())
            .env("REDIS_URL", format!("redis://{}", nodes[0].addr()))
            .env("SENTINEL_PORTS", ports.join(" "))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .process_group(0)
            .spawn()
            .unwrap();
        Application { process, log }
    }

    /// The output of a script that must still be running.
    pub(crate) fn output(&mut self) -> String {
        let status = self.process.try_wait().unwrap();
        let output = fs::read_to_string(&self.log).unwrap();
        assert_eq!(status, None, "{}: {output}", self.log.display());
        output
    }

    /// Tells a script that runs until the end of its input to finish.
    pub(crate) fn closing_input(mut self) -> Self {
        self.process.stdin = None;
        self
    }

    /// Waits for the script, and returns its output if it failed or timed out.
    fn failure(mut self, patience: &mut Patience) -> Option<String> {
        let status = loop {
            match self.process.try_wait().unwrap() {
                Some(status) if status.success() => return None,
                Some(status) => break status.to_string(),
                None if patience.is_over() => break "timed out".to_owned(),
                None => pause("polling", Duration::from_millis(100)),
            }
        };
        let output = fs::read_to_string(&self.log).unwrap();
        Some(format!("--- {}: {status}\n{output}", self.log.display()))
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        // The group may be empty already.
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}

fn run_all(node: &Node, dir: &Path) {
    assert_succeed(
        SCRIPTS.map(|script| Application::start(script, std::slice::from_ref(node), dir)),
    );
}

pub(crate) fn assert_succeed(applications: impl IntoIterator<Item = Application>) {
    let mut patience = Patience::new(TIMEOUT);
    let failures: String = applications
        .into_iter()
        .filter_map(|application| application.failure(&mut patience))
        .collect();
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn applications_work_on_one_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    run_all(&cluster(temp.path(), &["redb"])[0], temp.path());
}

#[test]
fn applications_work_through_a_follower() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "fjall", "sled"]);
    run_all(&nodes[(leader(&nodes) + 1) % nodes.len()], temp.path());
    assert_equal_replicas(&nodes);
}

/// These have a cluster of their own, because an index changes how writes are batched.
#[test]
fn search_applications_work_through_a_follower() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster(temp.path(), &["redb", "fjall", "sled"]);
    let follower = std::slice::from_ref(&nodes[(leader(&nodes) + 1) % nodes.len()]);
    let scripts = [
        "langgraph_state.py",
        "redis_om_search.py",
        "redisvl_search.py",
    ];
    assert_succeed(scripts.map(|script| Application::start(script, follower, temp.path())));
    assert_equal_replicas(&nodes);
}

#[test]
fn the_example_agent_resumes_after_its_leader_is_killed() {
    let _shared = shared();
    let output = programs::script("examples/agent/main.py")
        .arg("--kvd")
        .arg(built().join("kvd"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.ends_with("6 payments, 0 repeated, 0 lost\n"),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr),
    );
}

#[test]
fn sentinel_clients_survive_the_leaders_death() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &[QUICK_TIMEOUTS]);
    let first = leader(&nodes);
    nodes.swap(0, first);
    let mut applications = [
        "sentinel_celery.py",
        "sentinel_ioredis.js",
        "sentinel_redis_py.py",
    ]
    .map(|script| Application::start(script, &nodes, temp.path()));
    for Application { process, log } in &mut applications {
        until("the script is ready, or has failed", || {
            fs::read_to_string(&log)
                .unwrap()
                .contains("ready for the kill")
                || process.try_wait().unwrap().is_some()
        });
    }
    nodes[0].kill();
    assert_succeed(applications.map(Application::closing_input));
}

#[test]
fn a_full_cache_costs_its_neighbouring_queues_no_job_through_a_failover() {
    const LIMIT_BYTES: u64 = 512 << 10;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let limit = format!("--max-cache-bytes={LIMIT_BYTES}");
    let policy = "--maxmemory-policy=allkeys-lru";
    let flags = [QUICK_TIMEOUTS, policy, &limit, "--cache-prefixes=cache:"];
    let mut nodes = cluster_with(temp.path(), &["redb"; 3], &flags);
    let first = leader(&nodes);
    nodes.swap(0, first);
    let ready = |script: &str| {
        let mut application = Application::start(script, &nodes, temp.path());
        until("the script is ready", || {
            application.output().contains("ready for the kill")
        });
        application
    };
    let queue = ready("shared_queue.js");
    let cache = ready(&format!("shared_cache.py {LIMIT_BYTES}"));
    let evicted = nodes[2].info_number("evicted_keys");
    nodes[0].kill();
    assert_succeed([cache.closing_input()]);
    assert!(nodes[2].info_number("evicted_keys") > evicted);
    assert_succeed([queue.closing_input()]);
    assert_equal_replicas(&nodes[1..]);
}
