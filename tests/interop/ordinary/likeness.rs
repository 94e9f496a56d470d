//! Compares a run on kvd with the run on Redis, as far as timing cannot change the result.

use std::fmt::Debug;

use super::differences::{jobs_may_differ, queue_ttl_may_differ, reply_may_differ};
use super::finding::{FaultKind, Finding};
use super::pipeline::Expects;
use super::promises::{Fate, Record};
use super::run::{Outcome, QUEUE_TTL, shown_ttl};
use super::shape::Operation;
use crate::dialogue::shown;

/// The first difference. Both runs have kept the promises.
pub(super) fn difference(kvd: &Record<'_>, redis: &Record<'_>) -> Option<Finding> {
    let program = kvd.program;
    let mut senders = 0..program.endings.len();
    let has_same_fate = |sender| {
        let fate = kvd.fate(sender);
        fate != Fate::Either && fate == redis.fate(sender)
    };
    let is_determined = program.is_ordered() && senders.clone().all(has_same_fate);
    let in_replies = senders.find_map(|sender| compare_replies(kvd, redis, sender, is_determined));
    if in_replies.is_some() || !is_determined {
        return in_replies;
    }
    let ours = kvd.outcome;
    let theirs = redis.outcome;
    let mut data = ours.data.iter();
    let in_data = data.find_map(|(name, value)| {
        let is_accepted = *name == QUEUE_TTL && queue_ttl_may_differ(program);
        compare(name, value, &theirs.data[name]).filter(|_| !is_accepted)
    });
    if in_data.is_some() || jobs_may_differ(program) {
        return in_data;
    }
    compare("the delivered jobs", &delivered(ours), &delivered(theirs))
        .or_else(|| compare("the queued jobs", &ours.queued, &theirs.queued))
}

fn compare_replies(
    kvd: &Record<'_>,
    redis: &Record<'_>,
    sender: usize,
    is_determined: bool,
) -> Option<Finding> {
    if kvd.fate(sender) != Fate::Applied {
        return None;
    }
    let mut pairs = kvd.answers_of(sender).zip(redis.answers_of(sender));
    pairs.find_map(|(ours, theirs)| {
        let what = format!("sender {sender}, round {}", ours.round);
        match ours.expects {
            Expects::One(_) | Expects::Job if !is_determined => None,
            Expects::One(operation) if reply_may_differ(kvd.program, *operation) => None,
            Expects::One(Operation::QueueTtl) => compare(
                &format!("{what}, TTL"),
                &shown_ttl(ours.reply),
                &shown_ttl(theirs.reply),
            ),
            Expects::One(operation) => {
                compare(&format!("{what}, {operation:?}"), ours.reply, theirs.reply)
            }
            _ => compare(&what, &shown(ours.reply), &shown(theirs.reply)),
        }
    })
}

/// Which worker gets which job depends on the order in which they have blocked.
fn delivered(outcome: &Outcome) -> Vec<String> {
    let mut jobs = outcome.deliveries.concat();
    jobs.sort();
    jobs
}

fn compare<T: PartialEq + Debug>(what: &str, ours: &T, theirs: &T) -> Option<Finding> {
    (ours != theirs).then(|| {
        let ours = format!("{ours:?}");
        let theirs = format!("{theirs:?}");
        FaultKind::UnlikeRedis.found(format!("{what}: {ours:.200}, and in Redis {theirs:.200}"))
    })
}
