//! Each checker accepts a correct history, and rejects it after a small change.

use super::exchange::command;
use super::*;

/// Parses lines of `command => reply words`, which run one after another. `?` is a lost reply. A
/// line that starts with `&` began before the line above it.
fn parse(text: &str) -> Vec<Exchange> {
    let exchange = |(line, n): (&str, u64)| {
        let (sent, reply) = line.trim().split_once(" =>").unwrap();
        let words = reply.split_whitespace().map(Reply::bulk_from).collect();
        Exchange {
            command: command(sent.trim_start_matches('&')),
            began: 10 * n - if sent.starts_with('&') { 11 } else { 0 },
            ended: (reply != " ?").then_some((10 * n + 1, Reply::Array(words))),
        }
    };
    text.lines().zip(1..).map(exchange).collect()
}

/// Each of `changes` is a part of `correct`, its replacement, and a part of the expected error.
#[track_caller]
fn verify(workload: &dyn Workload, correct: &str, count: usize, changes: &[[&str; 3]]) {
    assert_eq!(workload.check(&parse(correct)), Ok(count));
    for [old, new, expected] in changes {
        let checked = workload.check(&parse(&correct.replace(old, new)));
        assert!(
            checked
                .as_ref()
                .is_err_and(|error| error.contains(expected)),
            "{new}: {checked:?}"
        );
    }
}

#[test]
fn a_list_must_not_lose_duplicate_invent_or_reorder_elements() {
    let history = "RPUSH jobs a b => 2
        RPUSH jobs c => 3
        RPUSH jobs d => 4
        LPOP jobs => a
        BLPOP jobs 1 => jobs b
        LRANGE jobs 0 -1 => c d";
    let changes = [
        ["=> c d", "=> c", "d is lost"],
        ["=> jobs b", "=> jobs a", "a is duplicated"],
        ["=> c d", "=> b c d", "b is duplicated"],
        ["=> c d", "=> c d e", "e was never pushed"],
        ["=> c d", "=> d c", "c was passed over"],
        ["jobs a b", "jobs b a", "b was passed over"],
        ["=> 4", "=> 4\nLPOP jobs =>", "a was passed over"],
        ["=> c d", "=> ?", "never answered"],
    ];
    verify(&queues::List, history, 2, &changes);
}

#[test]
fn concurrent_pushes_and_pops_take_effect_in_either_order() {
    for (push, pop) in [("&", ""), ("", "&")] {
        let history = format!(
            "RPUSH jobs a => 1
            {push}RPUSH jobs b => 2
            LPOP jobs => b
            {pop}LPOP jobs => a
            LRANGE jobs 0 -1 =>"
        );
        verify(&queues::List, &history, 2, &[["&", "", "passed over"]]);
    }
}

#[test]
fn a_pop_without_a_reply_explains_one_element_that_goes_missing_later() {
    let history = "RPUSH jobs a b c => 3
        RPUSH jobs late => ?
        RPUSH jobs never => ?
        LPOP jobs => a
        LPOP jobs => ?
        LRANGE jobs 0 -1 => c late";
    let changes = [
        ["=> c late", "=> late", "c is lost"],
        ["=> a", "=> b", "a is lost"],
    ];
    verify(&queues::List, history, 1, &changes);
}

#[test]
fn a_move_without_a_reply_explains_no_loss() {
    let history = "RPUSH inbox a b => 2
        &BLMOVE inbox archive => a
        BLMOVE inbox archive => ?
        LRANGE inbox 0 -1 =>
        LRANGE archive 0 -1 => a b";
    let changes = [
        ["=> a b", "=> a", "b is lost"],
        ["=> a b", "=> a b b", "b is duplicated"],
        ["inbox 0 -1 =>", "inbox 0 -1 => b", "b is duplicated"],
    ];
    verify(&queues::Mailbox, history, 1, &changes);
}

#[test]
fn a_priority_queue_delivers_the_lowest_score_once() {
    let history = "ZADD jobs 5 a 7 b => 2
        ZPOPMIN jobs => a 5
        ZADD jobs 1 c => 1
        BZPOPMIN jobs 1 => jobs c 1
        ZRANGE jobs 0 -1 => b";
    let changes = [
        ["=> b", "=>", "b is lost"],
        ["=> b", "=> a b", "a is duplicated"],
        ["7 b", "3 b", "b was passed over"],
    ];
    verify(&queues::SortedSet, history, 2, &changes);
}

#[test]
fn a_group_delivers_each_entry_once_and_keeps_it_until_it_is_acknowledged() {
    let history = "XADD events * job a => 1-0
        XADD events * job b => 2-0
        XADD events * job c => 3-0
        XREADGROUP => events 1-0 job a
        XREADGROUP => ?
        XACK events workers 1-0 => 1
        XRANGE events - + => 1-0 job a 2-0 job b 3-0 job c
        XINFO GROUPS events => last-delivered-id 2-0
        XPENDING events workers - + 100000 => 2-0 client 9 1";
    let changes = [
        [" 3-0 job c", "", "c is lost"],
        ["3-0 job c", "3-0 job c 4-0 job c", "c is duplicated"],
        ["=> ?", "=> events 1-0 job a", "a is duplicated"],
        [" 2-0 client 9 1", "", "2-0 is lost from the pending"],
        ["9 1", "9 1 1-0 client 9 1", "1-0 is pending after XACK"],
        ["id 2-0", "id 1-0", "was not delivered"],
        ["XACK", "XACK events workers 1-0 => 1\nXACK", "twice"],
    ];
    verify(&stream::Group, history, 1, &changes);
}

#[test]
fn fields_and_scores_are_linearizable() {
    let hash = "HSET members a 0 b 0 => 2
        HSET members a 7 => 0
        HINCRBY members b 1 => 1
        HGET members a => 7
        HGETALL members => a 7 b 1";
    let sorted_set = "ZADD members 0 a 0 b => 2
        ZADD members 7 a => 0
        ZINCRBY members 1 b => 1
        ZSCORE members a => 7
        ZRANGE members => a 7 b 1";
    let changes = [
        ["=> 7", "=> 0", "no order explains"],
        ["7 b 1", "7 b 2", "no order explains"],
        ["7 b 1", "7", "lost or duplicated"],
        ["7 b 1", "7 b 1 b 0", "lost or duplicated"],
    ];
    verify(&registers::Registers::Hash, hash, 3, &changes);
    verify(&registers::Registers::SortedSet, sorted_set, 3, &changes);
}

#[test]
fn transfers_are_atomic_and_happen_once() {
    let history = "EVAL_RO => 0 100 100 100
        EVAL x 0 1 60 => ?
        EVAL y 0 2 60 => 2 40 160 100
        EVAL z 1 2 10 => 3 40 150 110
        EVAL_RO audit => 3 40 150 110
        LRANGE ledger 0 -1 => x y z";
    let audit = "audit => 3 40 150 110";
    let changes = [
        ["x y z", "x y", "z is lost"],
        ["x y z", "x y z x", "x is duplicated"],
        ["2 40 160 100", "2 -20 160 160", "the ledger gives"],
        [audit, "audit => 3 40 150 100", "does not explain"],
        [audit, "audit => 2 40 160 100", "no order explains"],
    ];
    verify(&bank::Bank, history, 3, &changes);
}

#[test]
fn a_lock_has_one_holder() {
    let history = "SET fence 0 => OK
        EVAL acquire a => acquired 1 a
        EVAL acquire b => unchanged 1 a
        EVAL release a => released 2
        EVAL acquire b => ?
        EVAL release c => unchanged 3 b";
    let changes = [
        ["unchanged 1 a", "acquired 1 b", "two holders"],
        ["unchanged 1 a", "acquired 2 b", "disagree"],
        ["release a", "release b", "two holders"],
        ["unchanged 3 b", "unchanged 1 a", "no order explains"],
    ];
    verify(&lock::Lock, history, 1, &changes);
}

#[test]
fn a_rejected_command_fails_the_check() {
    let mut workloads = Workloads::default();
    let (request, began) = (workloads.next(WAITER, 0), workloads.begin());
    workloads.end(&request, began, Some(&Reply::error("ERR unknown command")));
    assert!(workloads.check().unwrap_err().contains("unknown command"));
}
