//! The commands that are pipelined behind a push, or behind a blocking pop.

use kvd_tests::{Client, cluster, shared};

use super::blocking::blocked;
use crate::dialogue::{Dialogue as _, shown};

/// What workers wait for, a pipeline, and the reply of each worker.
const PIPELINES: &[(&str, &str, &[&str])] = &[
    (
        "BRPOP q 0",
        "MULTI; LPUSH q a; LTRIM q 0 0; EXEC; MULTI; LPUSH q b; LTRIM q 0 0; EXEC",
        &["[q a]", "[q b]"],
    ),
    (
        "BRPOP q 0",
        "LPUSH q a; LTRIM q 0 0; LPUSH q b; LTRIM q 0 0",
        &["[q a]", "[q b]"],
    ),
    ("BRPOP q 0", "LPUSH q a; DEL q", &["[q a]"]),
    ("BRPOP q 0", "LPUSH q a; FLUSHDB", &["[q a]"]),
    ("BRPOP q 0", "LPUSH q a; MULTI; FLUSHALL; EXEC", &["[q a]"]),
    (
        "BRPOP q 0",
        "LPUSH q a; LMOVE q other LEFT LEFT",
        &["[q a]"],
    ),
    (
        "BRPOP q 0",
        "LPUSH other a; RENAME other q; DEL q",
        &["[q a]"],
    ),
    (
        "BRPOP q 0",
        r#"EVAL "redis.call('lpush', KEYS[1], 'a')" 1 q; DEL q"#,
        &["[q a]"],
    ),
    (
        "BRPOP q 0",
        r#"LPUSH q a; EVAL "redis.call('del', KEYS[1])" 1 q"#,
        &["[q a]"],
    ),
    ("BZPOPMIN z 0", "ZADD z 1 a; ZREM z a", &["[z a 1]"]),
    (
        "XREAD BLOCK 0 STREAMS s $",
        "MULTI; XADD s 1 f a; EXEC; DEL s",
        &["[[s [[1-0 [f a]]]]]"],
    ),
    (
        "XREAD BLOCK 0 STREAMS s $",
        "XADD s 1 f a; XTRIM s MAXLEN 0",
        &["[[s [[1-0 [f a]]]]]"],
    ),
];

fn run_pipeline(client: &mut Client, pipeline: &str) {
    client.say(pipeline);
    for command in pipeline.split("; ") {
        let reply = client.receive().unwrap();
        assert!(!reply.is_error(), "{command}: {reply:?}");
    }
}

#[test]
fn a_pipeline_does_not_pass_the_workers_that_it_wakes() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let mut wrong = Vec::new();
    for node in &cluster(temp.path(), &["redb"; 2]) {
        let role = node.info("raft_role").unwrap();
        let mut producer = node.client();
        for (wait, pipeline, expected) in PIPELINES {
            let mut workers: Vec<Client> = expected.iter().map(|_| blocked(node, wait)).collect();
            run_pipeline(&mut producer, pipeline);
            // A worker that was passed would otherwise wait for ever.
            run_pipeline(
                &mut producer,
                "LPUSH q late late; ZADD z 9 late; XADD s 9 f late",
            );
            let replies: Vec<String> = workers
                .iter_mut()
                .map(|worker| shown(&worker.receive().unwrap()))
                .collect();
            if replies != *expected {
                wrong.push(format!("{role}: {pipeline}: {replies:?}"));
            }
            producer.run("FLUSHALL");
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_change_of_permissions_during_a_pop_reaches_the_commands_behind_it() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    for node in &cluster(temp.path(), &["redb"; 2]) {
        let mut admin = node.client();
        for (before, change, replies) in [
            ("~k", "+set +get", "OK; v"),
            ("+set +get", "~k", "OK; v"),
            ("~k +set +get", "-set -get", "-NOPERM; -NOPERM"),
        ] {
            admin.run(&format!(
                "ACL SETUSER worker reset on >secret ~q +blpop {before}"
            ));
            let mut worker = blocked(node, "AUTH worker secret; BLPOP q 0; SET k v; GET k");
            admin.run(&format!("ACL SETUSER worker {change}"));
            admin.run("RPUSH q job");
            worker.hears(&format!("OK; [q job]; {replies}"));
        }
    }
}
