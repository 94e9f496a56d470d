//! Shows that the checks refuse wrong outcomes, which are Redis's with one change each.

use std::time::Duration;

use kvd::resp::Reply;
use kvd_tests::shared;

use super::commits::{check_bound, exceeds_release};
use super::finding::FaultKind;
use super::pipeline::Pipeline;
use super::program::{Ending, Habit, Login, Place, Program, Trouble, Workers};
use super::run::{COUNTER, Commits, Outcome};
use super::servers::start_redis;
use super::shape::{Operation, Queue, Shape, Wrapper};
use super::trial::Trial;

/// Two half-closed clients send `INCR n; LPUSH q job` three times, beside a worker that takes one job.
fn program() -> Program {
    Program {
        seed: 0,
        place: Place::SoleNode,
        trouble: Trouble::QuickDisk,
        stall_time: Duration::ZERO,
        pause_from: None,
        workers: Workers {
            count: 1,
            habit: Habit::OneJob,
            acknowledge: false,
        },
        login: Login::DefaultUser,
        uses_tracking: false,
        pops_first: false,
        shape: Shape {
            queue: Queue::List,
            wrapper: Wrapper::Pipeline,
            wrapped: vec![Operation::Increment, Operation::Push],
            plain: Vec::new(),
            scripts_name_queue: false,
        },
        rounds: 3,
        endings: vec![Ending::HalfCloses; 2],
    }
}

#[test]
fn each_wrong_result_is_found() {
    let _shared = shared();
    let temp = tempfile::tempdir().unwrap();
    let trial = Trial::new(program(), &start_redis(temp.path()));
    assert!(trial.faults_of(trial.on_redis()).is_empty());
    let changes: [(FaultKind, fn(&mut Outcome)); 9] = [
        (FaultKind::Dropped, |outcome| outcome.queued.truncate(4)),
        (FaultKind::Dropped, |outcome| outcome.counters.clear()),
        (FaultKind::Repeated, |outcome| {
            outcome.counters.insert(COUNTER.to_owned(), 7);
        }),
        (FaultKind::Repeated, |outcome| {
            outcome.deliveries[0].push("0.1".to_owned());
        }),
        (FaultKind::Disorder, |outcome| outcome.queued.swap(1, 2)),
        (FaultKind::Disorder, |outcome| outcome.replies.swap(0, 1)),
        (FaultKind::MissingReply, |outcome| {
            outcome.replies[1].truncate(5);
        }),
        (FaultKind::ErrorReply, |outcome| {
            outcome.replies[0][1] = Reply::error("TRYAGAIN the node is overloaded");
        }),
        (FaultKind::UnlikeRedis, |outcome| {
            outcome.queued.insert(0, outcome.deliveries[0].remove(0));
        }),
    ];
    for (kind, change) in changes {
        let mut outcome = trial.on_redis().clone();
        change(&mut outcome);
        let findings = trial.faults_of(&outcome);
        let kinds: Vec<FaultKind> = findings.iter().map(|finding| finding.kind).collect();
        assert_eq!(kinds, [kind], "{findings:?}");
    }
}

#[test]
fn only_the_senders_commits_count_against_the_limits() {
    let program = program();
    let pipelines = Pipeline::all_of(&program);
    let commits = |entries, worker_writes| Commits {
        entries,
        worker_writes,
    };
    assert!(check_bound(&program, &pipelines, commits(112, 100)).is_none());
    assert!(check_bound(&program, &pipelines, commits(113, 100)).is_some());
    assert!(!exceeds_release(&program, commits(108, 100), commits(2, 0)));
    assert!(exceeds_release(&program, commits(109, 100), commits(2, 0)));
}
