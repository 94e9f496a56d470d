//! Unchanged Redis Cluster clients and tools, while shards are added, rebalanced and removed.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use kvd::keyspace::slot;
use kvd::resp::Reply;
use kvd_tests::patience::Patience;
use kvd_tests::shards::{Follower, add, even, start, status};
use kvd_tests::{Node, PATIENCE, done, shared, until};
use redis::AsyncCommands as _;
use redis::cluster::ClusterClient;

use crate::applications::{Application, assert_succeed};

/// Writes counters in many slots, and checks each reply against its own count.
#[tokio::main(flavor = "current_thread")]
async fn redis_rs(node: &Node, rounds: &AtomicU64, is_done: &AtomicBool) {
    let client = ClusterClient::new([format!("redis://{}", node.addr())]).unwrap();
    let connection = &mut client.get_async_connection().await.unwrap();
    let script = "return redis.call('INCR', KEYS[1])";
    while !is_done.load(SeqCst) {
        let round = rounds.load(SeqCst);
        for key in (0..20).map(|n| format!("rs:{n}")) {
            assert_eq!(connection.incr(&key, 1).await, Ok(3 * round + 1));
            let mut eval = redis::cmd("EVAL");
            let eval = eval.arg((script, 1, &key)).query_async(connection);
            assert_eq!(eval.await, Ok(3 * round + 2));
            let mut transaction = redis::pipe();
            transaction.atomic().incr(&key, 1);
            let mut patience = Patience::new(PATIENCE);
            let executed = loop {
                match transaction.query_async::<(u64,)>(connection).await {
                    // redis-rs does not follow the MOVED of a queued command, only a lone one's.
                    Err(error) if error.to_string().contains("error: Moved") => {
                        assert_eq!(connection.get(&key).await, Ok(3 * round + 2));
                        assert!(!patience.is_over(), "the redirects do not end: {error}");
                    }
                    executed => break executed,
                }
            };
            assert_eq!(executed, Ok((3 * round + 3,)));
        }
        rounds.fetch_add(1, SeqCst);
    }
}

fn shard(node: &Node, args: &[&str]) {
    done(&[&["shard"], args, &["--addr", &node.addr()]].concat());
}

#[test]
fn cluster_clients_see_no_error_while_shards_come_and_go() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut shards = Vec::from_iter(
        [3, 1, 1]
            .iter()
            .enumerate()
            .map(|(n, size)| start(temp.path(), n, *size, &[])),
    );
    let (mut leaving, first) = (shards.remove(1).remove(0), &shards[0][0]);
    let mut applications = ["cluster_bullmq.js", "cluster_redis_py.py"]
        .map(|script| Application::start(script, &shards[0], temp.path()));
    let (rounds, is_done) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let rust = scope.spawn(|| redis_rs(first, &rounds, &is_done));
        let operator = scope.spawn(|| {
            let rust = rust;
            // Every client completes a round between any two changes.
            let mut await_progress = || {
                let mut count = || {
                    assert!(!rust.is_finished(), "redis-rs has failed");
                    let [js, python] = applications
                        .each_mut()
                        .map(|it| it.output().lines().count() as u64);
                    [js, python, rounds.load(SeqCst)]
                };
                let before = count();
                until("the clients go on", || {
                    count().iter().zip(before).all(|(now, then)| *now > then)
                });
            };
            await_progress();
            for new in [&leaving, &shards[1][0]] {
                shard(first, &["add", &new.raft_addr(), "--yes"]);
                shard(first, &["rebalance"]);
                await_progress();
            }
            let queue = slot(b"{jobs}").to_string();
            for to in ["shard1", "shard2", "shard0", "shard2", "shard1"] {
                shard(first, &["move", &queue, "--to", to]);
                await_progress();
            }
            shard(first, &["remove", "shard1", "--yes"]);
            await_progress();
        });
        let operated = operator.join();
        is_done.store(true, SeqCst);
        operated.unwrap();
    });
    assert_succeed(applications.map(Application::closing_input));
    assert_eq!(status(first).shards.len(), 2);
    assert_eq!(leaving.client().call(&["DBSIZE"]), Reply::Int(0));
    assert_eq!(leaving.terminate(), Some(0));
}

#[test]
fn subscribers_leave_a_removed_shard_that_keeps_running() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes: Vec<Node> = even(temp.path(), 2, 1, &[]).into_iter().flatten().collect();
    // The second shard has the slot of this channel.
    let mut subscribers = Application::start("cluster_subscribers.js a", &nodes, temp.path());
    until("the clients have subscribed", || {
        subscribers.output().contains("ready")
    });
    until("all four are on the second shard", || {
        let counted = nodes[1].client().call(&["PUBSUB", "NUMSUB", "a"]);
        counted == Reply::Array(vec![Reply::bulk("a"), Reply::Int(4)])
    });
    shard(&nodes[0], &["remove", "shard1", "--yes"]);
    until("every client gets messages again", || {
        nodes[0].client().call(&["PUBLISH", "a", "after"]);
        let output = subscribers.output();
        let clients = ["node-redis-2", "node-redis-3", "ioredis", "glide"];
        (clients.iter()).all(|name| output.contains(&format!("{name} after")))
    });
    assert_succeed([subscribers.closing_input()]);
}

/// Runs a program that must succeed, and returns what it has printed.
fn run(program: &str, args: &[&str], dir: &Path) -> String {
    let output = Command::new(program)
        .args(args)
        .current_dir(dir)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{program} {args:?}: {text}");
    text
}

#[test]
fn redis_cli_checks_and_rebalances_shards() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let (first, second) = (start(temp.path(), 0, 1, &[]), start(temp.path(), 1, 1, &[]));
    let (addr, keys) = (
        first[0].addr(),
        Vec::from_iter((0..2000).map(|n| format!("key:{n}"))),
    );
    let pairs = keys.iter().flat_map(|key| [key.as_str(); 2]);
    assert_eq!(
        first[0]
            .client()
            .call(&Vec::from_iter(["MSET"].into_iter().chain(pairs))),
        Reply::Ok
    );
    add(&first[0], &second[0]);
    let cli = |args: &[&str]| run("redis-cli", &[&["--cluster"], args].concat(), temp.path());
    let id = |node: &Node| {
        run(
            "redis-cli",
            &["-p", &node.port.to_string(), "CLUSTER", "MYID"],
            temp.path(),
        )
    };

    // It moves one slot at a time, so a small weight keeps the test short.
    let weight = format!("{}=0.02", id(&second[0]).trim());
    cli(&[
        "rebalance",
        &addr,
        "--cluster-use-empty-masters",
        "--cluster-weight",
        &weight,
        "--cluster-threshold",
        "0.1",
    ]);
    let (from, to) = (id(&second[0]), id(&first[0]));
    cli(&[
        "reshard",
        &addr,
        "--cluster-from",
        from.trim(),
        "--cluster-to",
        to.trim(),
        "--cluster-slots",
        "21",
        "--cluster-yes",
    ]);
    let slots = status(&first[0]).shards[1].slot_count();
    assert!((299..=301).contains(&slots), "{slots}");

    let report = cli(&["check", &second[0].addr()]);
    for line in [
        "2000 keys in 2 masters",
        "All nodes agree",
        "All 16384 slots covered",
    ] {
        assert!(report.contains(line), "{report}");
    }
    let mut client = Follower::new(&first[0]);
    assert!(
        keys.iter()
            .all(|key| client.call(&["GET", key]) == Reply::bulk(key.clone()))
    );
}

#[test]
fn redis_benchmark_runs_on_three_shards() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let shards = even(temp.path(), 3, 2, &[]);
    let report = run(
        "redis-cli",
        &["--cluster", "check", &shards[1][1].addr()],
        temp.path(),
    );
    assert!(
        report.contains("All nodes agree") && report.matches("1 additional replica").count() == 3,
        "{report}"
    );
    let port = shards[0][0].port.to_string();
    let args = [
        "--cluster",
        "-p",
        &port,
        "-n",
        "600",
        "-c",
        "6",
        "-r",
        "1000",
        "--csv",
    ];
    let report = run("redis-benchmark", &args, temp.path());
    let lower = report.to_lowercase();
    assert!(
        report.contains("\"MSET (10 keys)\"")
            && !lower.contains("error")
            && !lower.contains("warn"),
        "{report}"
    );
    assert!(
        status(&shards[0][0])
            .shards
            .iter()
            .all(|shard| shard.keys > Some(0))
    );
}
