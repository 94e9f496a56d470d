//! The effects of an entry must not depend on runs of commands, or on the member's version.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use kvd_core::command::data::wait_queue::{Interest, Queue};
use kvd_core::keyspace::{Db, Event, Limits, Room};
use kvd_core::storage::{Flow, Mark, MemoryEngine, Range, Read, Store};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::raft::entry::GroupBuilder;
use crate::raft::steps::{StepMarks, StepMarksBuilder};

/// Everything that an entry leaves behind.
type Effects = (
    BatchOutcome,
    Room,
    Vec<Event>,
    Vec<(Vec<u8>, Option<Bytes>)>,
);

fn group(rule: Rule, commands: &[String]) -> Group {
    let mut group = GroupBuilder::new(rule);
    for command in commands {
        group.command(&command.split(' ').collect::<Vec<_>>());
    }
    group.finish()
}

fn apply(store: &Store, index: u64, group: &Group, separately: bool) -> Effects {
    let base = store.latest();
    let mut txn = Txn::new(&base, index, index * 1000, 0, Limits::default()).unwrap();
    txn.note_events();
    // Small enough to end some divisible batches.
    txn.set_room(Room {
        any: 30_000,
        light: 0,
    });
    let interceptor: Option<Interceptor<'_>> = Some(&mut run_command);
    let interceptor = interceptor.filter(|_| separately);
    let Ok((outcome, times)) = run_group(group, &mut txn, index, &mut false, interceptor) else {
        panic!("entry {index} cannot be applied");
    };
    assert_eq!(times.as_nanos().len(), outcome.replies().len());
    let (room, finished) = (txn.room(), txn.end());
    let changes = finished.memtable.points();
    let changes = changes.map(|(key, value)| (key.to_vec(), value.cloned()));
    let changes = changes.collect();
    let mark = Mark {
        index,
        ..Mark::default()
    };
    store.apply(finished.memtable, mark).unwrap();
    (outcome, room, finished.events, changes)
}

/// A command on the key of one type. Sizes cross the limits of records, pages and overflow pages.
fn command(random: &mut StdRng, kind: usize, grows: bool) -> String {
    let member = format!("m{}", random.random_range(0..300));
    let value = "v".repeat([1, 8, 100, 100, 700, 1500][random.random_range(0..6)]);
    let (n, key) = (random.random_range(1..40), ["l", "h", "s", "z", "x"][kind]);
    let adds = random.random_bool(if grows { 0.85 } else { 0.15 });
    let forms = match (key, adds) {
        ("l", true) => vec![format!("LPUSH l {value}"), format!("RPUSH l {value} a")],
        ("l", false) => vec!["LPOP l".into(), format!("RPOP l {}", n / 8)],
        ("h", true) => vec![
            format!("HSET h {member} {value}"),
            format!("HSETNX h {member} {value}"),
            format!("HMSET h {member} {value}"),
            format!("HINCRBY h n{n} 1"),
            format!("HINCRBYFLOAT h f{n} 0.5"),
        ],
        ("h", false) => vec![format!("HDEL h {member} n{n} f{n}")],
        ("s", true) => vec![format!("SADD s {member}"), format!("SADD s {n}{value}")],
        ("s", false) => vec![format!("SREM s {member} {n}{value}")],
        ("z", true) => vec![
            format!("ZADD z {n} {member}"),
            format!("ZADD z XX GT {n} {member}"),
            format!("ZINCRBY z {n} {member}"),
        ],
        ("z", false) => vec![format!("ZREM z {member}")],
        (_, true) => vec![format!("XADD x * f {value}")],
        (_, false) => vec![format!("XADD x NOMKSTREAM MAXLEN {n} * f {value}")],
    };
    let unusual = [
        format!("EXPIRE {key} {}", n * 3),
        format!("PERSIST {key}"),
        format!("DEL {key}"),
        format!("HEXPIRE {key} {n} FIELDS 1 {member}"),
        format!("HINCRBY {key} {member} 1"),
        format!("XADD {key} 1-1 f v"),
        format!("SADD {key} {member}"),
    ];
    let forms = match random.random_bool(0.01) {
        true => &unusual[..],
        false => &forms,
    };
    forms[random.random_range(0..forms.len())].clone()
}

#[test]
fn runs_store_and_reply_exactly_as_separate_commands() {
    for seed in 0..4 {
        let mut random = StdRng::seed_from_u64(seed);
        let stores = [(); 2].map(|()| Store::new(Arc::new(MemoryEngine::new())));
        for index in 1..=200 {
            let (kind, grows) = (random.random_range(0..5), index % 100 < 50);
            let commands: Vec<_> = (0..random.random_range(2..60))
                .map(|_| command(&mut random, kind, grows))
                .collect();
            let rule = [Rule::Each, Rule::All][usize::from(random.random_bool(0.2))];
            let mut group = group(rule, &commands);
            if rule == Rule::Each && index % 2 == 0 {
                group.set_divisible();
            }
            let in_runs = apply(&stores[0], index, &group, false);
            let separately = apply(&stores[1], index, &group, true);
            assert!(in_runs == separately, "seed {seed}, entry {index}");
        }
    }
}

/// Counts the lookups that reach the store.
struct Counted<R>(R, Cell<usize>);

impl<R: Read> Read for Counted<R> {
    fn get(&self, key: &[u8], out: &mut dyn FnMut(&[u8])) -> storage::Result<bool> {
        self.1.set(self.1.get() + 1);
        self.0.get(key, out)
    }

    fn scan(
        &self,
        range: Range<'_>,
        out: &mut dyn FnMut(&[u8], &[u8]) -> Flow,
    ) -> storage::Result<()> {
        self.0.scan(range, out)
    }
}

#[test]
fn a_run_opens_its_collection_once() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    apply(&store, 1, &group(Rule::Each, &["SADD s a".into()]), false);
    let lookups = |commands: usize| {
        let base = Counted(store.latest(), Cell::new(0));
        let mut txn = Txn::new(&base, 2, 2000, 0, Limits::default()).unwrap();
        let group = group(Rule::Each, &vec!["SADD s a".to_owned(); commands]);
        assert!(run_group(&group, &mut txn, 0, &mut false, None).is_ok());
        base.1.get()
    };
    assert_eq!(lookups(100), lookups(2));
}

#[test]
fn a_watcher_sees_an_effect_before_the_next_command_unless_it_may_be_rolled_back() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    apply(&store, 1, &group(Rule::Each, &["SET text a".into()]), false);
    let commands = ["DEL absent", "SET k v", "INCR text"].map(String::from);
    for (rule, expected) in [(Rule::Each, &[false, false, true][..]), (Rule::All, &[])] {
        let base = store.latest();
        let mut txn = Txn::new(&base, 2, 2000, 0, Limits::default()).unwrap();
        let mut effects = Vec::new();
        let mut watch = |txn: &Txn<'_>| effects.push(txn.has_effect());
        let batch = group(rule, &commands);
        assert!(run_group_watched(&batch, &mut txn, 0, &mut false, None, &mut watch).is_ok());
        assert_eq!(effects, expected);
    }
}

#[test]
fn below_level_7_once_stores_the_errors_that_older_members_store() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let base = store.latest();
    let mut txn = Txn::new(&base, 1, 1000, 0, Limits::default()).unwrap();
    txn.set_level(6);
    let mut run = |line: String| {
        let Ok((BatchOutcome::Executed(mut replies), _)) =
            run_group(&group(Rule::Each, &[line]), &mut txn, 0, &mut false, None)
        else {
            panic!("the entry cannot be applied");
        };
        replies.remove(0)
    };
    let Reply::Bulk(token) = run("ONCE.TOKEN".into()) else {
        panic!("no token");
    };
    let token = token.escape_ascii().to_string();
    for (sequence, (line, retried)) in (1..).zip([
        (
            "ZUNIONSTORE r 1 z AGGREGATE COUNT",
            Reply::error("ERR syntax error"),
        ),
        (
            "ZINTERSTORE r 1 z AGGREGATE COUNT",
            Reply::error("ERR syntax error"),
        ),
        ("BITOP ONE r k", Reply::Ok),
        ("XADD s ACKED * f v", Reply::Ok),
        ("DELEX k", Reply::Ok),
    ]) {
        assert!(run(format!("ONCE {token} {sequence} {line}")).is_error());
        assert_eq!(
            run(format!("ONCE {token} {sequence} SET k v")),
            retried,
            "{line}"
        );
    }
}

#[test]
fn at_level_10_only_writes_to_documents_wait_once_an_entry_has_done_its_indexing() {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let of = |lines: &str| {
        group(
            Rule::Each,
            &Vec::from_iter(lines.split("; ").map(From::from)),
        )
    };
    let setup = "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC; HSET d:1 n 1; HSET d:2 n 1";
    apply(&store, 1, &of(setup), false);
    let base = store.latest();
    let mut txn = Txn::new(&base, 2, 2000, 0, Limits::default()).unwrap();
    txn.set_level(DOCUMENTS_LEVEL);
    txn.set_room(Room { any: 1, light: 0 });
    let mut executed = |lines, is_divisible| {
        let mut group = of(lines);
        if is_divisible {
            group.set_divisible();
        }
        run_group(&group, &mut txn, 0, &mut false, None)
            .map_or(usize::MAX, |(done, _)| done.replies().len())
    };
    assert_eq!(
        executed("HSET d:1 n 2; INCR c; HSET d:1 n 3; INCR c", true),
        2
    );
    for write in [
        "HSET d:new n 1",
        "DEL x d:2",
        "SET d:2 text",
        "RENAME x d:3",
        "FT.CREATE j SCHEMA n TAG",
    ] {
        assert_eq!(executed(write, true), 0, "{write}");
    }
    assert_eq!(executed("INCR c; HSET d:1 n 3", false), 0);
    let others = "HSET x n 1; SET d:4 text; HGET d:1 n; SELECT 1; HSET d:1 n 3";
    assert_eq!(executed(others, false), 5);
    txn.select(Db::FIRST);
    let mut count = Vec::new();
    (txn.view()
        .string(b"c", |value: &[u8]| count = value.to_vec()))
    .unwrap();
    assert_eq!(count, b"1");
}

#[test]
fn a_batch_that_runs_out_of_work_ends_between_its_steps() {
    use StepMark::{Begins, Continues};

    let store = Store::new(Arc::new(MemoryEngine::new()));
    let base = store.latest();
    let mut txn = Txn::new(&base, 1, 1000, 0, Limits::default()).unwrap();
    let mut batch = group(Rule::Each, &vec!["RPUSH list element".to_owned(); 5]);
    batch.set_divisible();
    batch.steps = Some(StepMarks::new(
        &[Begins, Continues, Continues, Begins, Continues],
        None,
    ));

    txn.set_level(STEPS_LEVEL - 1);
    assert!(run_group(&batch, &mut txn, 0, &mut false, None).is_err());

    txn.set_level(STEPS_LEVEL);
    txn.set_room(Room { any: 1, light: 0 });
    let outcome = run_group(&batch, &mut txn, 0, &mut false, None)
        .ok()
        .map(|(outcome, _)| outcome);
    let first_step = [1, 2, 3].map(Reply::Int).to_vec();
    assert_eq!(outcome, Some(BatchOutcome::ExecutedInPart(first_step)));
}

/// Executes `commands` at `level`, the last one under `condition` on the waiters of the key `q`. Returns
/// whether that one ran, and the reply of `probe` afterwards.
fn under_condition(
    level: u16,
    commands: &str,
    interest: Interest,
    condition: StepCondition,
    probe: &str,
) -> Option<(bool, Reply)> {
    let store = Store::new(Arc::new(MemoryEngine::new()));
    let base = store.latest();
    let mut txn = Txn::new(&base, 1, 1000, 0, Limits::default()).unwrap();
    txn.set_level(level);
    let commands: Vec<String> = commands.split("; ").map(str::to_owned).collect();
    let mut marks = StepMarksBuilder::default();
    for _ in &commands {
        marks.push(StepMark::Begins, false);
    }
    marks.require(commands.len() - 1, condition);
    marks.details.queues.push(Queue {
        db: Db::FIRST,
        key: "q".into(),
        interest,
    });
    let mut batch = group(Rule::Each, &commands);
    batch.set_divisible();
    batch.steps = Some(marks.finish());
    let has_run = match run_group(&batch, &mut txn, 0, &mut false, None).ok()?.0 {
        BatchOutcome::Executed(replies) if !replies.iter().any(Reply::is_error) => true,
        BatchOutcome::BeforeWaiters(replies, 0) if replies.len() == commands.len() - 1 => false,
        other => panic!("{other:?}"),
    };
    let probe = group(Rule::Each, &[probe.to_owned()]);
    let (outcome, _) = run_group(&probe, &mut txn, 0, &mut false, None).ok()?;
    Some((has_run, outcome.replies()[0].clone()))
}

#[test]
fn a_step_with_a_condition_runs_only_if_it_takes_nothing_from_the_waiters() {
    use Interest::{List, SortedSet};
    use StepCondition::{KeepsSupply, NoSupply};

    let workers = || Interest::Group("g".into());
    // The group has read the first of two entries.
    let stream = "XADD q 1 f v; XADD q 2 f v; XGROUP CREATE q g 1";
    for (before, step, interest, condition, runs, probe, left) in [
        ("RPUSH q a", "DEL q", List, NoSupply, false, "LLEN q", 1),
        ("SADD q a", "DEL q", List, NoSupply, true, "EXISTS q", 0),
        ("RPUSH p a", "DEL p", List, NoSupply, true, "EXISTS p", 0),
        (
            "RPUSH q a b",
            "LTRIM q 0 1",
            List,
            KeepsSupply,
            true,
            "LLEN q",
            2,
        ),
        (
            "RPUSH q a b",
            "LTRIM q 0 0",
            List,
            KeepsSupply,
            false,
            "LLEN q",
            2,
        ),
        (
            "ZADD q 1 a",
            "ZREM q a",
            SortedSet,
            KeepsSupply,
            false,
            "ZCARD q",
            1,
        ),
        (stream, "DEL q", workers(), NoSupply, false, "XLEN q", 2),
        (
            stream,
            "XADD q MAXLEN 2 3 f v",
            workers(),
            KeepsSupply,
            true,
            "XLEN q",
            2,
        ),
        (
            stream,
            "XADD q MAXLEN 1 3 f v",
            workers(),
            KeepsSupply,
            false,
            "XLEN q",
            2,
        ),
        (
            stream,
            "XGROUP DESTROY q g",
            workers(),
            KeepsSupply,
            false,
            "XLEN q",
            2,
        ),
    ] {
        let commands = format!("{before}; {step}");
        let at = |level| under_condition(level, &commands, interest.clone(), condition, probe);
        let expected = (runs, Reply::Int(left));
        assert_eq!(at(STEP_DETAILS_LEVEL), Some(expected), "{commands}");
        assert_eq!(at(STEP_DETAILS_LEVEL - 1), None, "{commands}");
    }
}
