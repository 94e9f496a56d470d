//! A worker that has left, or whose time is over, takes no job.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::proxy::Trouble;
use kvd_tests::{
    Client, Node, QUICK_TIMEOUTS, assert_equal_replicas, pause, rounds, shared, until,
};

use super::stall::{PATIENT, Stall, StallCause, answered, has_queued_writes, members, waiting};
use crate::cluster::hazards::proxied::Wired;
use crate::commands::blocking::{blocked, until_blocked};
use crate::dialogue::{Dialogue as _, shown};
use crate::slow::delays::{HANG, delay, release};

/// The first node leads.
fn with_members(count: usize, flags: &[&str], test: impl FnOnce(&[Node])) {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    test(&members(temp.path(), count, flags));
}

/// The jobs in `q`, after all that the node has proposed so far.
fn queued_jobs(node: &Node) -> Vec<String> {
    answered(node, "SET settled 1");
    match answered(node, "LRANGE q 0 -1") {
        Reply::Array(jobs) => jobs.iter().map(shown).collect(),
        other => panic!("{other:?}"),
    }
}

/// The stall lasts until the leader has served or closed all workers.
fn push_to_ten_workers(leader: &Node, stall: impl FnOnce(), heal: impl FnOnce()) {
    let workers: Vec<Client> = (0..10).map(|_| blocked(leader, "BRPOP q 0")).collect();
    let token = shown(&answered(leader, "ONCE.TOKEN"));
    let push = format!("ONCE {token} 1 LPUSH q 0 1 2 3 4 5 6 7 8 9");
    let mut producer = leader.client();
    stall();
    producer.say(&push);
    until_blocked(leader, 0);
    let mut jobs = Vec::new();
    for mut worker in workers {
        if let Ok(Reply::Array(popped)) = worker.receive() {
            jobs.push(shown(&popped[1]));
        }
    }
    heal();
    assert_eq!(answered(leader, &push), Reply::Int(10));
    jobs.extend(queued_jobs(leader));
    jobs.sort();
    assert_eq!(jobs.concat(), "0123456789");
}

#[test]
fn workers_that_a_hung_leader_closes_take_no_job() {
    with_members(3, &["--hold=2s", QUICK_TIMEOUTS], |nodes| {
        let leader = &nodes[0];
        push_to_ten_workers(
            leader,
            || delay(leader, "sync", HANG, "/"),
            || release(leader),
        );
    });
}

#[test]
fn workers_that_a_leader_without_followers_closes_take_no_job() {
    with_members(3, &["--hold=2s", QUICK_TIMEOUTS], |nodes| {
        push_to_ten_workers(
            &nodes[0],
            || nodes[1..].iter().for_each(Node::pause),
            || nodes[1..].iter().for_each(Node::resume),
        );
    });
}

/// A worker and a producer share a follower. The script runs until `leave` returns.
fn push_behind_a_script(pop: &str, leave: impl FnOnce(Client)) {
    with_members(2, PATIENT, |nodes| {
        let follower = &nodes[1];
        let stall = Stall::begin(StallCause::Script, nodes);
        let worker = waiting(follower, &[pop]);
        until("the worker is blocked, or has timed out", || {
            follower.info_number("blocked_clients") == 1 || follower.info("cmdstat_brpop").is_some()
        });
        let mut producer = waiting(follower, &["LPUSH q job"]);
        until("the leader has the push", || has_queued_writes(&nodes[0]));
        leave(worker);
        until_blocked(follower, 0);
        stall.end();
        producer.hears("1");
        assert_eq!(queued_jobs(follower), ["job"]);
    });
}

#[test]
fn a_worker_that_closes_while_a_push_waits_takes_no_job() {
    push_behind_a_script("BRPOP q 0", drop);
}

#[test]
fn a_worker_times_out_while_a_push_waits() {
    push_behind_a_script("BRPOP q 1", |mut worker| worker.hears("*nil"));
}

/// The job has committed, so the pop itself waits in the leader's queue.
fn pop_behind_a_script(pop: &str, leave: impl Fn(&Node, Client)) {
    with_members(2, PATIENT, |nodes| {
        let leader = &nodes[0];
        leader.client().asks("LPUSH q job", "1");
        for node in nodes {
            let stall = Stall::begin(StallCause::Script, nodes);
            leave(leader, waiting(node, &[pop]));
            until("the pop is withdrawn", || !has_queued_writes(leader));
            stall.end();
            assert_eq!(queued_jobs(node), ["job"]);
        }
    });
}

#[test]
fn a_close_withdraws_a_pop_from_the_leaders_queue() {
    pop_behind_a_script("BRPOP q 0", |leader, worker| {
        until("the leader has the pop", || has_queued_writes(leader));
        drop(worker);
    });
}

#[test]
fn a_timeout_withdraws_a_pop_from_the_leaders_queue() {
    with_members(2, PATIENT, |nodes| {
        let follower = &nodes[1];
        let mut worker = blocked(follower, "BRPOP q 5");
        // The pause keeps the pop back until the script runs.
        follower.client().asks("CLIENT PAUSE 600000 WRITE", "OK");
        nodes[0].client().asks("LPUSH q job", "1");
        let stall = Stall::begin(StallCause::Script, nodes);
        follower.client().asks("CLIENT UNPAUSE", "OK");
        worker.hears("*nil");
        stall.end();
        assert_eq!(queued_jobs(follower), ["job"]);
    });
}

/// All other members are frozen until member `n` has ended the workers' connections.
fn give_up_without_a_quorum(n: usize) {
    with_members(3, PATIENT, |nodes| {
        let node = &nodes[n];
        let others = [&nodes[(n + 1) % 3], &nodes[(n + 2) % 3]];
        node.client().asks("RPUSH q a b c d e", "5");
        assert_equal_replicas(nodes);
        others.into_iter().for_each(Node::pause);
        let workers: Vec<Client> = (0..5).map(|_| waiting(node, &["BLPOP q 0"])).collect();
        pause("the workers' timeout", Duration::from_millis(200));
        drop(workers);
        until("the workers are gone", || {
            node.info_number("connected_clients") == 1
        });
        others.into_iter().for_each(Node::resume);
        assert_eq!(queued_jobs(node).concat(), "abcde");
    });
}

#[test]
fn workers_that_give_up_on_a_leader_without_a_quorum_take_no_job() {
    give_up_without_a_quorum(0);
}

#[test]
fn workers_that_give_up_on_a_follower_without_a_quorum_take_no_job() {
    give_up_without_a_quorum(1);
}

#[test]
fn a_pipeline_waits_for_the_worker_on_a_follower_that_lags() {
    with_members(3, PATIENT, |nodes| {
        let follower = &nodes[1];
        let mut worker = blocked(follower, "BRPOP q 0");
        delay(follower, "sync", HANG, "/");
        // A long entry is synced off Raft's thread, so the follower still gets the leader's response.
        let filler = format!("SET filler {}", "x".repeat(8000));
        let mut producer = waiting(follower, &[&filler, "LPUSH q job", "DEL q"]);
        pause("longer than a reply yields", Duration::from_millis(1500));
        release(follower);
        producer.hears("OK; 1; 0");
        worker.hears("[q job]");
    });
}

#[test]
fn a_pop_on_a_follower_that_lags_tries_its_keys_in_order() {
    with_members(3, PATIENT, |nodes| {
        let follower = &nodes[1];
        let mut producer = nodes[0].client();
        for _ in 0..rounds(4, 30) {
            let mut worker = blocked(follower, "BLPOP high low 0");
            // Each change of the delay ends one sync. The follower gets `a` as a committed entry,
            // and applies it when the others have committed all four writes.
            delay(follower, "sync", HANG, "/");
            producer.run("INCR round");
            producer.asks("RPUSH low a", "1");
            delay(follower, "sync", 2 * HANG, "/");
            pause("the follower receives `a`", Duration::from_millis(100));
            let taken = producer.run("LPOP low");
            producer.asks("RPUSH high b", "1");
            producer.asks("RPUSH low c", "1");
            delay(follower, "sync", Duration::from_millis(100), "/");
            worker.hears(if taken == Reply::Null {
                "[low a]"
            } else {
                "[high b]"
            });
            release(follower);
            producer.run("DEL high low");
        }
    });
}

#[test]
fn a_worker_that_gives_up_on_a_frozen_node_takes_no_job() {
    with_members(1, PATIENT, |nodes| {
        let mut worker = nodes[0].client();
        worker.asks("RPUSH q job", "1");
        nodes[0].pause();
        pause("all threads stop", Duration::from_millis(100));
        worker.say("BRPOP q 0");
        pause("the worker waits", Duration::from_millis(300));
        drop(worker);
        nodes[0].resume();
        until("the connection has ended", || {
            nodes[0].info_number("connected_clients") == 1
        });
        assert_eq!(queued_jobs(&nodes[0]), ["job"]);
    });
}

#[test]
fn a_follower_answers_a_pop_without_the_leaders_response() {
    const JOB_BYTES: usize = 20_000;
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let wired = Wired::start(temp.path(), 2, 2, PATIENT);
    wired.lead(0);
    let follower = &wired.nodes[1];
    let job = "x".repeat(JOB_BYTES);
    let mut worker = follower.client();
    worker.asks(&format!("RPUSH q {job}"), "1");
    assert_equal_replicas(&wired.nodes);
    let lost_links = || follower.log().matches("connection lost").count();
    let before = lost_links();
    // The response has the job, and the entry has only the command.
    wired.trouble(0, 1, Trouble::LosesFrom(JOB_BYTES));
    worker.asks("BRPOP q 0", &format!("[q {job}]"));
    assert_eq!(lost_links(), before, "{}", follower.log());
}
