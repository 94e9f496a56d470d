//! The checker accepts a right history, and rejects each wrong change to it.

use kvd::resp::Reply;

use super::Pipelines;
use super::step::Kind;

/// One pipeline, whose steps have the ids 2 to 7, and a later read.
struct Case {
    append: Reply,
    transaction: Reply,
    read: Reply,
    take: Reply,
    publish: Reply,
    later_read: Reply,
    messages: Vec<u64>,
    list: Reply,
    jobs: Reply,
    done: Reply,
}

fn array(numbers: &[i64]) -> Reply {
    Reply::Array(numbers.iter().copied().map(Reply::Int).collect())
}

fn check(change: fn(&mut Case)) -> Result<(), String> {
    let mut case = Case {
        append: Reply::Int(1),
        transaction: array(&[2, 1, 1, 3]),
        read: array(&[2, 3, 3]),
        take: Reply::bulk("3"),
        publish: Reply::Int(1),
        later_read: array(&[2, 3, 3]),
        messages: vec![3, 6, 7],
        list: array(&[2, 3, 3]),
        jobs: array(&[]),
        done: array(&[3]),
    };
    change(&mut case);
    let mut pipelines = Pipelines::default();
    let kinds = [
        Kind::Append,
        Kind::Transaction,
        Kind::Read,
        Kind::TakeJob,
        Kind::Publish,
    ];
    let mut first = pipelines.begin_with("channel", &kinds);
    first.replies = vec![case.append, Reply::Ok];
    first.replies.resize(6, Reply::queued());
    first.replies.extend([
        case.transaction,
        case.read,
        case.take,
        case.publish,
        Reply::Int(1),
    ]);
    first.messages = case.messages;
    pipelines.end(first);
    let mut second = pipelines.begin_with("channel", &[Kind::Read]);
    second.add_reply(case.later_read);
    pipelines.end(second);
    pipelines
        .check(&[case.list, case.jobs, case.done])
        .map(drop)
}

#[track_caller]
fn rejects(part: &str, change: fn(&mut Case)) {
    let error = check(change).unwrap_err();
    assert!(error.contains(part), "{error}");
}

#[test]
fn right_histories_pass() {
    check(|_| {}).unwrap();
    check(|case| case.transaction = Reply::error("TIMEOUT")).unwrap();
    check(|case| case.take = Reply::error("UNKNOWN")).unwrap();
    check(|case| case.messages.truncate(1)).unwrap();
}

#[test]
fn wrong_writes_are_detected() {
    rejects("lost", |case| case.list = array(&[3, 3]));
    rejects("applied twice", |case| case.list = array(&[2, 3, 3, 2]));
    rejects("not whole", |case| case.list = array(&[2, 3]));
    rejects("denies", |case| case.append = Reply::error("CLUSTERDOWN"));
    rejects("unexpected error", |case| case.append = Reply::error("ERR"));
    rejects("wrong reply", |case| case.append = Reply::Int(2));
    rejects("overtook", |case| {
        case.append = Reply::Int(3);
        case.list = array(&[3, 3, 2]);
    });
}

#[test]
fn wrong_reads_are_detected() {
    rejects("never was", |case| case.read = array(&[3, 3, 2]));
    rejects("missed", |case| case.read = array(&[2]));
    rejects("missed", |case| case.later_read = array(&[2]));
    rejects("half", |case| {
        case.transaction = Reply::error("TIMEOUT");
        case.read = array(&[2, 3]);
    });
}

#[test]
fn wrong_messages_are_detected() {
    rejects("its place", |case| case.messages = vec![6, 3, 7]);
    rejects("its place", |case| case.messages = vec![3, 7]);
    rejects("repeated", |case| case.messages = vec![3, 3]);
    rejects("published", |case| case.publish = Reply::error("BUSY"));
}

#[test]
fn wrong_jobs_are_detected() {
    rejects("exists twice", |case| case.jobs = array(&[3]));
    rejects("only one of", |case| case.done = array(&[]));
    rejects("did not take", |case| case.take = Reply::bulk("2"));
    rejects("no worker", |case| case.take = Reply::Null);
}
