//! The commits of a pipeline beside idle workers depend on their number, and not on its length.

use std::path::Path;
use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::{Client, Node, in_pairs, shared, until};

use super::delays::delay;
use super::impatient::stall::{PATIENT, Stall, StallCause, members, waiting};
use super::workers::{LIST_WORKER, STREAM_WORKER, Workers, jobs};
use crate::commands::blocking::blocked;
use crate::dialogue::{Dialogue as _, shown};

const JOBS: usize = 1000;

const TRIMMED: &str = "LPUSH q JOB; LTRIM q 0 9999";
const EXPIRING: &str = "LPUSH q JOB; EXPIRE q 900";
const CAPPED: &str = "XADD x MAXLEN ~ 10000 * f JOB";
const COUNTED: &str = "LPUSH q JOB; LLEN q";

/// With slow syncs, a worker is back before the next job unless the jobs share a commit.
fn slow_members(root: &Path, count: usize, flags: &[&str]) -> Vec<Node> {
    let nodes = members(root, count, &[PATIENT, flags].concat());
    for node in &nodes {
        delay(node, "sync", Duration::from_millis(5), "groups/0/log");
    }
    nodes
}

/// Sends `shape` for each job in one pipeline to the last node. Returns the entries of all clients
/// until its last reply.
fn entries_for(nodes: &[Node], shape: &str) -> u64 {
    let requests: Vec<String> = jobs(JOBS)
        .iter()
        .map(|job| shape.replace("JOB", job))
        .collect();
    let pipeline = requests.join("; ");
    let mut producer = nodes[nodes.len() - 1].client();
    let before = nodes[0].info_number("raft_proposed_entries");
    producer.say(&pipeline);
    for request in pipeline.split("; ") {
        let reply = producer.receive().unwrap();
        assert!(!reply.is_error(), "{request}: {reply:?}");
    }
    nodes[0].info_number("raft_proposed_entries") - before
}

/// Checks that every job is delivered once, within `entries_max`.
fn deliver(nodes: &[Node], shape: &str, command: &'static str, count: u64, entries_max: u64) {
    let node = &nodes[nodes.len() - 1];
    if command == STREAM_WORKER {
        node.client().asks("XGROUP CREATE x g $ MKSTREAM", "OK");
    }
    let workers = Workers::start(node, command, count);
    let entries = entries_for(nodes, shape);
    assert_eq!(workers.finish(node), jobs(JOBS), "{shape}");
    assert!(entries <= entries_max, "{shape}: {entries} entries");
}

fn workers_that_come_back(count: usize, flags: &[&str]) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = slow_members(temp.path(), count, flags);
    // Two or three batches, and the entries of the workers that have come back.
    for shape in [TRIMMED, EXPIRING, COUNTED] {
        deliver(&nodes, shape, LIST_WORKER, 10, 120);
    }
    deliver(&nodes, CAPPED, STREAM_WORKER, 4, 60);
}

#[test]
fn a_worker_that_comes_back_does_not_end_the_same_batch_again() {
    workers_that_come_back(1, &[]);
}

#[test]
fn a_worker_that_comes_back_to_a_follower_does_not_end_the_same_batch_again() {
    workers_that_come_back(2, &[]);
}

#[test]
fn workers_that_come_back_end_no_batch_at_earlier_levels() {
    let levels = ["--max-feature-level=13", "--max-feature-level=9"];
    in_pairs(levels, |level| workers_that_come_back(1, &[level]));
}

#[test]
fn a_hundred_workers_end_no_batch_at_a_long_ttl_or_a_trim_that_spares_their_jobs() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = slow_members(temp.path(), 1, &[]);
    for shape in [
        TRIMMED,
        EXPIRING,
        "MULTI; RPUSH q JOB; LTRIM q -9999 -1; EXEC",
    ] {
        let workers = Workers::start(&nodes[0], LIST_WORKER, 100);
        let entries = entries_for(&nodes, shape);
        assert!(entries <= 60, "{shape}: {entries} entries");
        until("the queue is empty", || {
            nodes[0].client().run("LLEN q") == Reply::Int(0)
        });
        assert_eq!(workers.finish(&nodes[0]), jobs(JOBS), "{shape}");
    }
    // The stream is full, so each trim removes an entry that the group has passed.
    entries_for(&nodes, "XADD x * f old; XADD x * f old");
    deliver(&nodes, "XADD x MAXLEN 2000 * f JOB", STREAM_WORKER, 100, 60);
}

#[test]
fn the_trims_of_several_clients_take_no_job_from_many_workers() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 2, PATIENT);
    nodes[0].client().run("XGROUP CREATE x g $ MKSTREAM");
    for node in &nodes {
        // Alone, no trim of these clients would remove anything.
        let workers = Workers::start(node, LIST_WORKER, 10);
        let stall = Stall::begin(StallCause::Script, &nodes);
        let push = |job: &String| waiting(node, &[&format!("LPUSH q {job}"), "LTRIM q 0 0"]);
        let mut producers: Vec<Client> = jobs(3).iter().map(push).collect();
        stall.end();
        for producer in &mut producers {
            producer.receive().unwrap();
            producer.hears("OK");
        }
        assert_eq!(workers.finish(node), jobs(3));

        for (command, shape) in [
            (LIST_WORKER, "LPUSH q JOB; LTRIM q 0 1"),
            (LIST_WORKER, "LPUSH q JOB; PEXPIRE q 1"),
            (STREAM_WORKER, "XADD x MAXLEN 2 * f JOB"),
        ] {
            let workers = Workers::start(node, command, 10);
            let pushes: Vec<String> = jobs(10)
                .iter()
                .map(|job| shape.replace("JOB", job))
                .collect();
            let mut producer = node.client();
            producer.say(&format!("{}; PING", pushes.join("; ")));
            while producer.receive().unwrap() != Reply::simple("PONG") {}
            assert_eq!(workers.finish(node), jobs(10), "{shape}");
        }
    }
}

const WAKES_NOBODY: &str = r#"EVAL "return redis.call('INCR', 'n')" 1 z"#;

#[test]
fn scripts_that_wake_nobody_share_commits() {
    let _shared = shared();
    let transaction = format!("MULTI; {WAKES_NOBODY}; EXEC");
    let between_others = ["INCR other", "ZCARD z"].map(|other| format!("{WAKES_NOBODY}; {other}"));
    for (flags, further) in [
        (&["--max-feature-level=13"][..], &[][..]),
        (&[], &between_others),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let nodes = members(temp.path(), 1, flags);
        let _worker = blocked(&nodes[0], "BZPOPMIN z 0");
        for shape in further.iter().chain([&transaction]) {
            let entries = entries_for(&nodes, shape);
            assert!(entries <= 30, "{flags:?}, {shape}: {entries} entries");
        }
    }
}

#[test]
fn a_worker_is_not_passed_after_many_steps_that_have_not_woken_it() {
    let _shared = shared();
    for flags in [&["--max-feature-level=13"][..], &[]] {
        let temp = tempfile::tempdir().unwrap();
        for node in &members(temp.path(), 2, flags) {
            let mut producer = node.client();
            for (idle, tracking) in [
                (WAKES_NOBODY, "OFF"),
                (WAKES_NOBODY, "ON"),
                ("ZADD z XX 1 a", "OFF"),
                // These steps end the batch for other workers.
                (&format!("LPUSH q a; {WAKES_NOBODY}"), "OFF"),
            ] {
                producer.asks(&format!("DEL q; CLIENT TRACKING {tracking}"), "0; OK");
                let mut worker = blocked(node, "BZPOPMIN z 0");
                let others = if idle.starts_with("LPUSH") { 8 } else { 0 };
                let others: Vec<Client> = (0..others).map(|_| blocked(node, "BRPOP q 0")).collect();
                let futile = format!("{idle}; ZCARD z; ").repeat(8);
                producer.say(&format!(
                    r#"{futile}EVAL "return redis.call('ZADD', 'z', 1, 'job')" 1 z; DEL z"#
                ));
                for _ in futile.matches("; ") {
                    assert!(!producer.receive().unwrap().is_error());
                }
                producer.hears("1; 0");
                worker.hears("[z job 1]");
                for mut other in others {
                    other.hears("[q a]");
                }
            }
        }
    }
}

#[test]
fn a_worker_that_loses_its_jobs_to_another_node_ends_few_batches() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = slow_members(temp.path(), 2, &[]);
    let on_leader = Workers::start(&nodes[0], LIST_WORKER, 4);
    let workers = Workers::start(&nodes[1], LIST_WORKER, 2).and(on_leader);
    let entries = entries_for(&nodes, COUNTED);
    assert_eq!(workers.finish(&nodes[0]), jobs(JOBS));
    assert!(entries <= 80, "{entries}");
}

#[test]
fn a_worker_counts_if_it_arrives_while_the_batch_waits() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let nodes = members(temp.path(), 1, PATIENT);
    let node = &nodes[0];
    let mut admin = node.client();

    let mut producer = blocked(node, "BLPOP go 0; LPUSH q job; DEL q");
    let mut worker = blocked(node, "BRPOP q 0");
    admin.asks("LPUSH go now", "1");
    producer.hears("[go now]; 1; 0");
    worker.hears("[q job]");

    // Its first write is queued when the pause begins.
    let stall = Stall::begin(StallCause::Script, &nodes);
    let mut producer = waiting(node, &["XADD x 1 f job", "DEL x"]);
    admin.asks("CLIENT PAUSE 3600000 WRITE", "OK");
    until("the pause holds the producer", || {
        shown(&admin.run("CLIENT LIST")).contains("flags=b")
    });
    stall.end();
    let mut reader = blocked(node, "XREAD BLOCK 0 STREAMS x 0");
    admin.asks("CLIENT UNPAUSE", "OK");
    producer.hears("1-0; 1");
    reader.hears("[[x [[1-0 [f job]]]]]");
}
