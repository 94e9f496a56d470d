//! Real clients through outages that reset no connection: a silent host, and a node that is cut off
//! from its peers. Run with `--no-capture` to see how long each client needed.

use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use kvd_tests::patience::Patience;
use kvd_tests::{Node, PATIENCE, QUICK_TIMEOUTS, alone, leader, until};
use redis::RedisError;
use redis::cluster::ClusterClient;

use crate::applications::Application;
use crate::proxied::Wired;

/// Clients that submit work continuously. Each prints `done TIME` with the submission time of what
/// has succeeded.
struct Clients(Vec<(&'static str, Output)>);

type Output = Box<dyn FnMut() -> String>;

fn now_ms() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis()
}

impl Clients {
    fn start(scripts: &[&'static str], nodes: &[Node], dir: &Path) -> Self {
        let start = |script: &&'static str| {
            let mut application = Application::start(script, nodes, dir);
            (*script, Box::new(move || application.output()) as Output)
        };
        Clients(scripts.iter().map(start).collect())
    }

    /// Waits until every client has completed work that it submitted after this call. Time without a
    /// CPU does not count towards `limit`.
    fn resume(&mut self, event: &str, limit: Duration) {
        let (since, mut patience) = (now_ms(), Patience::new(limit));
        let is_new =
            |line: &str| line.strip_prefix("done ").and_then(|ms| ms.parse().ok()) > Some(since);
        let mut waiting = Vec::from_iter(&mut self.0);
        while !waiting.is_empty() {
            if patience.is_over() {
                let outputs = waiting
                    .iter_mut()
                    .map(|(name, output)| format!("--- {name}\n{}", output()));
                panic!(
                    "{event} at {since}: stalled for {}\n{}",
                    patience.spent(),
                    String::from_iter(outputs)
                );
            }
            std::thread::sleep(Duration::from_millis(100));
            waiting.retain_mut(|(name, output)| {
                let has_resumed = output().lines().any(is_new);
                if has_resumed {
                    println!("{event}: {name}: {} ms", now_ms() - since);
                }
                !has_resumed
            });
        }
        // No worker has exited meanwhile.
        self.0.iter_mut().for_each(|(_, output)| drop(output()));
    }
}

/// redis-rs's cluster client, with the settings of docs/develop/clients.md.
fn redis_rs(nodes: &[Node]) -> Output {
    let client =
        ClusterClient::builder(nodes.iter().map(|node| format!("redis://{}", node.addr())))
            .connection_timeout(Duration::from_secs(2))
            .response_timeout(Duration::from_secs(3))
            .build()
            .unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let output = Arc::new(Mutex::new(String::new()));
    let lines = output.clone();
    runtime.spawn(async move {
        let mut connection = client.get_async_connection().await.unwrap();
        loop {
            let submitted = now_ms();
            let result = redis::cmd("INCR")
                .arg("redis-rs")
                .exec_async(&mut connection)
                .await;
            // The client keeps a connection that has timed out.
            if result.as_ref().is_err_and(RedisError::is_timeout)
                && let Ok(new) = client.get_async_connection().await
            {
                connection = new;
            }
            let line = match result {
                Ok(()) => format!("done {submitted}\n"),
                Err(error) => format!("failed {submitted}: {error}\n"),
            };
            lines.lock().unwrap().push_str(&line);
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    });
    Box::new(move || {
        let _keeps_running = &runtime;
        output.lock().unwrap().clone()
    })
}

/// Fills the accept queue of a stopped node. The kernel then ignores new connections, as a dead host does.
fn fill_accept_queue(node: &Node) -> Vec<TcpStream> {
    let addr = node.addr().parse().unwrap();
    let connect = || TcpStream::connect_timeout(&addr, Duration::from_millis(100)).ok();
    std::iter::from_fn(connect).collect()
}

#[test]
fn clients_with_timeouts_leave_a_silent_leader() {
    const LIMIT: Duration = Duration::from_secs(45);
    // The clients must resume within a time that the manual promises.
    let _alone = alone();
    let scripts = [
        "outage_bullmq.js sentinel timeouts",
        "outage_bullmq.js cluster timeouts",
        "outage_celery.py timeouts",
        "outage_node_redis.js",
        "outage_redis_py.py sentinel",
        "outage_redis_py.py cluster",
    ];
    for (event, accepts) in [("frozen leader", true), ("dead host", false)] {
        let temp = tempfile::tempdir().unwrap();
        let wired = Wired::start(temp.path(), 3, 3, &["--tcp-backlog", "64", QUICK_TIMEOUTS]);
        // The worst case: it is also the first node that the clients ask.
        wired.lead(0);
        let mut clients = Clients::start(&scripts, &wired.nodes, temp.path());
        clients.0.push(("redis-rs", redis_rs(&wired.nodes)));
        clients.resume("start", PATIENCE);
        wired.nodes[0].pause();
        let _queued = (!accepts).then(|| fill_accept_queue(&wired.nodes[0]));
        clients.resume(event, LIMIT);
    }
}

#[test]
fn default_job_queues_leave_a_node_that_is_cut_off_from_its_peers() {
    const LIMIT: Duration = Duration::from_secs(15);
    // The clients must resume within a time that the manual promises.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 3, 3, &[QUICK_TIMEOUTS]);
    let scripts = [
        "outage_bullmq.js sentinel",
        "outage_bullmq.js cluster",
        "outage_celery.py",
    ];
    wired.lead(0);
    let mut clients = Clients::start(&scripts, &wired.nodes, temp.path());
    clients.resume("start", PATIENCE);
    let cut_off = |clients: &mut Clients, n, event| {
        wired.cut_off(n);
        clients.resume(event, LIMIT);
        // The node notices within this time, and the clients must also survive what it does then.
        std::thread::sleep(Duration::from_secs(4));
        clients.resume("still cut off", LIMIT);
        wired.wires.heal();
        // The clients keep writing, so the members are never at one index for long.
        until("the node has caught up", || {
            let verdict = wired.nodes[n].client().try_call(&["RAFT.COMPARE"]);
            format!("{verdict:?}").contains("equal")
        });
    };
    cut_off(&mut clients, 0, "leader cut off");

    // Sentinel clients stay with a former leader, which forwards their writes.
    let used = leader(&wired.nodes);
    wired.lead(3 - used);
    clients.resume("transfer", PATIENCE);
    cut_off(&mut clients, used, "follower in use cut off");
    cut_off(&mut clients, 0, "first Sentinel cut off");
}
