//! redis-benchmark runs without errors: on one node, on three, and through a failover.

use std::process::Command;

use kvd::resp::Reply;
use kvd_tests::{
    Node, QUICK_TIMEOUTS, alone, assert_equal_replicas, cluster, cluster_with, leader, repetitions,
    rounds, shared, until,
};

/// Requests of each test of redis-benchmark.
fn requests() -> String {
    repetitions("KVD_REQUESTS", 800, 40_000).to_string()
}

/// Runs every default test with and without pipelining. redis-benchmark
/// prints errors and warnings among the rest.
fn benchmark(node: &Node) {
    for pipeline in ["1", "16"] {
        let output = Command::new("redis-benchmark")
            .args(["-p", &node.port.to_string()])
            .args(["-n", &requests(), "-c", "50", "-P", pipeline, "--csv"])
            .output()
            .expect("redis-benchmark is installed");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (said, complained) = (text(&output.stdout), text(&output.stderr));
        assert!(
            output.status.success() && complained.is_empty(),
            "{complained}{said}"
        );
        let lower = said.to_lowercase();
        assert!(
            !lower.contains("error") && !lower.contains("warn"),
            "{said}"
        );
        let tests = [
            "PING_INLINE",
            "PING_MBULK",
            "SET",
            "GET",
            "INCR",
            "LPUSH",
            "RPOP",
            "SADD",
            "HSET",
            "SPOP",
            "ZADD",
            "ZPOPMIN",
            "LRANGE_600 (first 600 elements)",
            "MSET (10 keys)",
        ];
        for test in tests {
            let rate = said.lines().find_map(|line| {
                let rest = line.strip_prefix(&format!("\"{test}\",\""))?;
                rest.split('"').next()?.parse::<f64>().ok()
            });
            assert!(rate.is_some_and(|rate| rate > 0.0), "{test}: {said}");
        }
        eprintln!("port {}, P={pipeline}:\n{said}", node.port);
    }
}

#[test]
fn redis_benchmark_runs_without_an_error_on_a_single_node() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    benchmark(&cluster(temp.path(), &["redb"])[0]);
}

#[test]
fn redis_benchmark_runs_without_an_error_on_each_of_three_nodes() {
    // With the default timeouts, this load alone must cause no election.
    let _alone = alone();
    let temp = tempfile::tempdir().unwrap();
    let nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    let term = nodes[leader(&nodes)].info_number("raft_term");
    for node in &nodes {
        benchmark(node);
    }
    let after = nodes[leader(&nodes)].info_number("raft_term");
    assert_eq!(after, term, "an election under load");
}

#[test]
fn redis_benchmark_on_a_survivor_outlives_the_leader() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut nodes = cluster_with(temp.path(), &["redb", "redb", "redb"], &[QUICK_TIMEOUTS]);
    for round in 0..rounds(1, 10) {
        let first = leader(&nodes);
        let survivor = (first + 1) % nodes.len();
        let before = nodes[survivor].info_number("total_commands_processed");
        let benchmark = Command::new("redis-benchmark")
            .args(["-p", &nodes[survivor].port.to_string(), "-t", "set,get"])
            .args(["-n", "8000", "-c", "20", "--csv"])
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .expect("redis-benchmark is installed");
        let progressed = |nodes: &[Node], by: u64| {
            until("the benchmark is under way", || {
                nodes[survivor].info_number("total_commands_processed") > before + by
            });
        };
        progressed(&nodes, 800);
        let to = format!("node{survivor}");
        assert_eq!(
            nodes[survivor]
                .client()
                .call(&["RAFT.TRANSFER_LEADER", &to]),
            Reply::Ok
        );
        let to = format!("node{first}");
        assert_eq!(
            nodes[survivor]
                .client()
                .call(&["RAFT.TRANSFER_LEADER", &to]),
            Reply::Ok
        );
        progressed(&nodes, 2400);
        nodes[first].kill();
        progressed(&nodes, 4000);
        let output = benchmark.wait_with_output().expect("it ends");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).to_lowercase();
        let (said, complained) = (text(&output.stdout), text(&output.stderr));
        assert!(
            output.status.success() && !said.contains("error") && complained.is_empty(),
            "round {round}: {complained}{said}"
        );
        nodes[first].start();
        assert_equal_replicas(&nodes);
    }
}
