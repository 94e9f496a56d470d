use bytes::Bytes;
use kvd_core::level::FEATURE_LEVEL;
use kvd_core::storage::{Flow, Range, Read as _};

use super::*;
use crate::raft::apply::entries::executor::Executor;
use crate::raft::entry;
use crate::raft::entry::Stamp;
use crate::raft::fixtures::{self, entry_of, executor, group};

const COUNT: &str = "return redis.call('incr', 'n')";

fn stamp() -> Stamp {
    fixtures::stamp(FEATURE_LEVEL, 1000)
}

fn script(body: &str) -> Group {
    group(&["EVAL", body, "0"])
}

/// Passes `run` a rehearsal whose scripts have a minute.
fn rehearsing<T>(
    control: &RehearsalControl,
    entry_bytes: usize,
    run: impl FnOnce(Rehearsal<'_>) -> T,
) -> T {
    run(Rehearsal {
        scripts: &Scripts::new(Duration::from_secs(60)),
        context: ScriptContext {
            audience: &Default::default(),
            access: &Default::default(),
            caller: None,
            lists_reads: false,
        },
        header: stamp().into(),
        allowance: Allowance {
            setting: "max-entry-bytes",
            bytes: 1 << 20,
            reserve: &|_| true,
            cancelled: Some(&control.cancelled),
        },
        entry_bytes,
        control,
        costs: &BatchCosts::default(),
    })
}

/// Prepares the entry after `last`, and keeps its result as the proposer does. Also returns whether
/// there was one.
fn prepare(leader: &Executor, last: u64, groups: &[Group], entry_bytes: usize) -> (Bytes, bool) {
    let results = leader.precomputed();
    let base = RehearsalBase {
        store: leader.store(),
        expiry_floor: Default::default(),
        reads: None,
        overlays: &results.overlays(leader.position().index(), last).unwrap(),
    };
    let prepared = rehearsing(&RehearsalControl::default(), entry_bytes, |it| {
        it.prepare(&base, groups).unwrap()
    });
    assert!(!has_scripts(&prepared.groups));
    let bytes = entry::encode(stamp(), &[prepared.groups, vec![prepared.guard]].concat());
    let kept = prepared
        .computed
        .map(|computed| results.add(bytes.clone(), computed));
    (bytes, kept.is_some())
}

fn apply(executor: &mut Executor, bytes: &Bytes) -> Vec<Vec<Reply>> {
    let entry = entry_of(1, executor.position().index() + 1, bytes.clone());
    let mut outcomes = executor.apply([&entry].into_iter()).unwrap();
    outcomes.remove(0).applied.groups
}

fn contents(executor: &Executor) -> Vec<(Vec<u8>, Vec<u8>)> {
    let all = Range {
        from: b"",
        to: None,
        reverse: false,
    };
    let (view, mut pairs) = (executor.store().read().unwrap(), Vec::new());
    let scanned = view.scan(all, &mut |key, value| {
        pairs.push((key.to_vec(), value.to_vec()));
        Flow::Continue
    });
    scanned.unwrap();
    pairs
}

#[tokio::test(start_paused = true)]
async fn results_apply_only_at_the_index_that_they_were_computed_for() {
    let mut leader = executor();
    let groups = [script(COUNT), group(&["INCR", "n"]), script(COUNT)];
    let (stale, _) = prepare(&leader, 0, &groups, usize::MAX);
    let (on_stale, _) = prepare(&leader, 1, &groups, usize::MAX);
    let other = entry::encode(stamp(), &[group(&["SET", "n", "10"])]);
    assert_eq!(apply(&mut leader, &other), [[Reply::Ok]]);
    assert!(apply(&mut leader, &stale).is_empty());
    assert!(apply(&mut leader, &on_stale).is_empty());

    let (all, _) = prepare(&leader, 3, &groups, usize::MAX);
    assert_eq!(
        apply(&mut leader, &all),
        [11, 12, 13].map(|n| [Reply::Int(n)])
    );
    let (first, _) = prepare(&leader, 4, &groups, 1);
    assert_eq!(apply(&mut leader, &first), [[Reply::Int(14)]]);
}

#[tokio::test(start_paused = true)]
async fn scripts_see_the_entries_that_are_not_applied_yet() {
    let (mut leader, mut follower) = (executor(), executor());
    let steps = [
        ("return redis.call('rpush', 'l', 'a', 'b')", 2),
        ("redis.call('set', 'k', 1) return redis.call('dbsize')", 2),
        ("redis.call('lpop', 'l') return redis.call('llen', 'l')", 1),
        ("redis.call('flushall') return redis.call('incr', 'k')", 1),
        ("return #redis.call('keys', '*')", 1),
    ];
    let mut entries = Vec::new();
    for (last, (body, _)) in steps.iter().enumerate() {
        let (bytes, is_kept) = prepare(&leader, last as u64, &[script(body)], usize::MAX);
        assert!(is_kept, "{body}");
        entries.push(bytes);
    }
    for (bytes, (body, reply)) in entries.iter().zip(steps) {
        for member in [&mut leader, &mut follower] {
            assert_eq!(apply(member, bytes), [[Reply::Int(reply)]], "{body}");
        }
        assert_eq!(contents(&leader), contents(&follower), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_stores_the_same_bytes_after_writes_that_were_rolled_back() {
    let (mut leader, mut follower) = (executor(), executor());
    let bodies = [
        "redis.call('set', 'gone', 1) return ('x'):rep(2^21)",
        "redis.call('set', 's', 'x') redis.pcall('incr', 's') redis.call('hset', 'h', 'f', 1)",
    ];
    for (last, body) in bodies.into_iter().enumerate() {
        let groups = [script(body), script(COUNT)];
        let (bytes, is_kept) = prepare(&leader, last as u64, &groups, usize::MAX);
        assert!(!is_kept, "{body}");
        assert_eq!(apply(&mut leader, &bytes), apply(&mut follower, &bytes));
        assert_eq!(contents(&leader), contents(&follower), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_publishes_the_kept_result() {
    let mut leader = executor();
    let (bytes, _) = prepare(&leader, 0, &[script("return ('x'):rep(99)")], usize::MAX);
    let computed = leader.precomputed().take(&entry_of(1, 1, bytes.clone()));
    // Executing the entry would give an equal reply in another place.
    let place = |replies: &[Vec<Reply>]| replies[0].as_ptr();
    let kept = place(&computed.as_ref().unwrap().outcome.applied.groups);
    leader.precomputed().add(bytes.clone(), computed.unwrap());
    assert_eq!(place(&apply(&mut leader, &bytes)), kept);
}

#[test]
fn only_the_writes_of_a_script_count_towards_its_replay() {
    let write_time = |body: &str| {
        let leader = executor();
        let state = leader.store().latest();
        let mut txn = Txn::begin(&state, Databases::read(&state).unwrap(), 0, 1000);
        txn.begin_entry(1, 1000, 7);
        let args = [b"EVAL", body.as_bytes(), b"0"];
        let (spec, call) = (command::lookup(&args).unwrap(), Call::new(&args, 1));
        let written = rehearsing(&RehearsalControl::default(), 0, |it| {
            it.scripts
                .write(spec, &call, it.context, &mut txn, it.allowance)
        });
        let (reply, effects) = written.unwrap();
        assert!(!reply.is_error(), "{reply:?}");
        effects.write_time
    };
    assert!(write_time("for i = 1, 100 do redis.call('get', 'n') end").is_zero());
    assert!(!write_time("for i = 1, 100 do redis.call('incr', 'n') end").is_zero());
}

#[test]
fn an_endless_script_is_left_out_of_a_cancelled_rehearsal() {
    let leader = executor();
    let control = RehearsalControl::default();
    control.cancel();
    let base = RehearsalBase {
        store: leader.store(),
        expiry_floor: Default::default(),
        reads: None,
        overlays: &[],
    };
    let groups = [script("while true do end")];
    let prepared = rehearsing(&control, 1 << 20, |it| it.prepare(&base, &groups).unwrap());
    assert!(prepared.groups.is_empty() && prepared.computed.is_none());
}
