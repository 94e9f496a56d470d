//! Injected bugs, which the chaos test's checks must detect.

use std::sync::Mutex;
use std::time::Duration;

use kvd_tests::{Node, leader, pause, shared, until};

use super::cache::CacheLoad;
use super::clients::{Plant, Shared};
use super::cluster::{Cluster, ELECTION_MS};
use super::report::Report;
use super::staying::{Deposition, StayingReaders};
use super::{read_all, work};
use crate::durability::power::Disk;

/// Three members on volatile engines, so that only the logs can restore the data.
const ENGINES: [&str; 3] = ["memory", "memory", "memory"];

fn addrs(cluster: &Cluster<'_>) -> Vec<String> {
    cluster.nodes.iter().map(Node::addr).collect()
}

#[test]
fn the_checker_detects_stale_local_reads() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let report = Mutex::new(Report::new());
    let cluster = Cluster::start(temp.path(), &ENGINES, &report);
    let shared = Shared::new(addrs(&cluster), &report).with(Plant::LocalReads);
    work(&shared, 1, || {
        until("a read is stale", || {
            // Isolate a follower.
            for other in [0, 1] {
                cluster.wires.cut(cluster.id(other), cluster.id(2));
            }
            pause("the length of the partition", Duration::from_secs(1));
            cluster.wires.heal();
            shared.check_between_calls().is_err()
        });
    });
    let error = shared.record.lock().unwrap().check().unwrap_err();
    assert!(error.contains("no order explains"), "{error}");
}

/// A leader that reads locally is like one whose lease never ends.
#[test]
fn a_staying_reader_detects_stale_reads_on_a_deposed_leader() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let report = Mutex::new(Report::new());
    let mut cluster = Cluster::start(temp.path(), &ENGINES, &report);
    let staying = StayingReaders::new(ENGINES.len());
    let mut shared = Shared::new(addrs(&cluster), &report);
    shared.staying = Some(&staying);
    let n = leader(&cluster.nodes);
    cluster.nodes[n].client().run("CONFIG SET read-level local");
    work(&shared, 1, || {
        staying.replace_leader(&mut cluster, n, Deposition::Isolation);
        let before = staying.stale_reads(n);
        until("a read is stale", || staying.stale_reads(n) > before);
        cluster.mend();
    });
    let error = staying.check().unwrap_err();
    assert!(error.contains(&format!("a stale read: node{n}")), "{error}");
}

#[test]
fn the_checker_detects_retries_without_a_token() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let report = Mutex::new(Report::new());
    let mut cluster = Cluster::start(temp.path(), &ENGINES, &report);
    let shared = Shared::new(addrs(&cluster), &report).with(Plant::SentAgain);
    until("a write is executed twice", || {
        let workers = work(&shared, 1, || {
            for n in 0..3 {
                pause("the time between kills", Duration::from_millis(300));
                cluster.kill(n);
                cluster.mend();
            }
            cluster.settle();
        });
        workers
            .into_iter()
            .any(|mut worker| worker.settle(&mut cluster.nodes[0].client()).is_err())
    });
}

#[test]
fn the_checker_detects_ignored_syncs_after_a_power_loss() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let report = Mutex::new(Report::new());
    let mut cluster = Cluster::start(temp.path(), &ENGINES, &report);
    let shared = Shared::new(addrs(&cluster), &report);
    // From now on all members skip their syncs. They start together, so that they remember the same
    // votes. Otherwise a term could get two leaders, and a node that noticed would exit.
    for n in 0..3 {
        cluster.kill(n);
    }
    for n in 0..3 {
        cluster.lose_power(n);
        cluster.nodes[n].set_env("KVD_POWER_LIE", Some("1"));
        // A simulated power loss does not bring back the file that a purge has removed.
        cluster.nodes[n].set_env("KVD_MAX_LOG_BYTES", None);
    }
    cluster.settle();
    work(&shared, 1, || {
        pause(
            "writes accumulate before the power loss",
            Duration::from_secs(2),
        );
        for n in 0..3 {
            cluster.kill(n);
        }
        for n in 0..3 {
            // A member that kept some sectors would find its log damaged, and would not start.
            cluster.lose_power_on(n, Disk::keeping_no_sector);
            cluster.nodes[n].set_env("KVD_POWER_LIE", None);
        }
        cluster.settle();
    });
    let mut record = shared.record.lock().unwrap();
    read_all(&cluster, &mut record);
    let error = record.check().unwrap_err();
    assert!(error.contains("no order explains"), "{error}");
}

#[test]
fn the_checker_detects_a_stale_victim_a_protected_key_and_a_drifting_count() {
    let _shared = shared();
    for (bug, finding) in [
        ("evicted_stale_victim", "the log evicts neither its value"),
        ("evicted_protected_key", "the protected key"),
        ("drifting_count", "the count is"),
    ] {
        let temp = tempfile::tempdir().unwrap();
        let report = Mutex::new(Report::new());
        let mut cluster = Cluster::start(temp.path(), &ENGINES, &report);
        let cache = CacheLoad::new(temp.path(), 1);
        // The archive begins with a client's first write.
        cluster.nodes[0].client().run("SET first 1");
        for node in &mut cluster.nodes {
            cache.configure(node);
            node.set_env("PLANT", Some(bug));
        }
        cluster.restart_with_timeout(ELECTION_MS);
        CacheLoad::await_start(&cluster.nodes);
        let mut shared = Shared::new(addrs(&cluster), &report);
        shared.cache = Some(&cache);
        let mut checked = Ok(0);
        until("the bug has had an effect", || {
            work(&shared, 1, || {
                pause("the cache turns over", Duration::from_secs(1))
            });
            checked = cache.check(&cluster.nodes);
            checked.is_err()
        });
        let error = checked.unwrap_err();
        assert!(error.contains(finding), "{bug}: {error}");
    }
}
