//! Checks the replies and messages of pipelines against the final lists.

use std::collections::{BTreeMap, BTreeSet};

use kvd::resp::Reply;

use super::Pipeline;
use super::step::{DONE, JOBS, Kind, Outcome, Step, ids};

/// The final ids of each key.
type Lists<'a> = BTreeMap<&'a str, Vec<u64>>;

/// The history is in the order in which the pipelines ended.
pub(super) fn check(
    history: &[Pipeline],
    lists: &Lists<'_>,
) -> Result<Vec<(&'static str, usize)>, String> {
    // For each list: when a pipeline ended, and the length that its replies had shown.
    let mut lengths: BTreeMap<&str, Vec<(u64, usize)>> = BTreeMap::new();
    for pipeline in history {
        let list = &lists[pipeline.list.as_str()];
        let lengths = lengths.entry(&pipeline.list).or_default();
        let earlier = lengths.iter().filter(|(ended, _)| *ended < pipeline.began);
        let mut length = earlier.map(|(_, length)| *length).max().unwrap_or(0);
        let explain = |error| format!("{error}\n{pipeline:?}\nthe list: {list:?}");
        for (step, outcome) in pipeline.outcomes() {
            length = check_step(step, outcome, list, length)
                .map_err(|error| explain(format!("{step:?} {error}")))?;
        }
        check_messages(pipeline, list).map_err(explain)?;
        lengths.push((pipeline.ended, length));
    }
    check_jobs(history, lists)?;
    let answered = |kind| {
        let outcomes = history.iter().flat_map(Pipeline::outcomes);
        outcomes
            .filter(|(step, outcome)| step.kind == kind && matches!(outcome, Outcome::Answered(_)))
            .count()
    };
    let messages = history.iter().map(|pipeline| pipeline.messages.len()).sum();
    Ok(vec![
        ("pipelined-transaction", answered(Kind::Transaction)),
        ("pipelined-read", answered(Kind::Read)),
        ("pipelined-job", answered(Kind::TakeJob)),
        ("pipelined-message", messages),
    ])
}

/// The list is known to have had `length` elements before the step. Returns the same for after it.
fn check_step(
    step: &Step,
    outcome: Outcome<'_>,
    list: &[u64],
    length: usize,
) -> Result<usize, &'static str> {
    if matches!(outcome, Outcome::Answered(reply) if has_error(reply)) {
        return Err("got an unexpected error");
    }
    match (step.kind, outcome) {
        (Kind::Read | Kind::ReadTransaction, Outcome::Answered(reply)) => {
            check_read(&ids(reply), list, length)
        }
        (kind, _) if kind.appends() > 0 => check_write(step, outcome, list, length),
        _ => Ok(length),
    }
}

fn has_error(reply: &Reply) -> bool {
    reply.is_error() || matches!(reply, Reply::Array(items) if items.iter().any(has_error))
}

fn check_read(seen: &[u64], list: &[u64], length: usize) -> Result<usize, &'static str> {
    if !list.starts_with(seen) {
        Err("saw what the list never was")
    } else if seen.len() < length {
        Err("missed an earlier write")
    } else if !seen.is_empty() && seen.last() == list.get(seen.len()) {
        Err("saw half of a transaction")
    } else {
        Ok(seen.len())
    }
}

fn check_write(
    step: &Step,
    outcome: Outcome<'_>,
    list: &[u64],
    length: usize,
) -> Result<usize, &'static str> {
    let Some(start) = list.iter().position(|id| *id == step.id) else {
        return match outcome {
            Outcome::Answered(_) => Err("was acknowledged and lost"),
            Outcome::NotDone | Outcome::Unknown => Ok(length),
        };
    };
    let end = start + step.kind.appends();
    if list.get(end - 1) != Some(&step.id) {
        return Err("is not whole");
    }
    if list[end..].contains(&step.id) {
        return Err("was applied twice");
    }
    if start < length {
        return Err("overtook an earlier step");
    }
    match outcome {
        Outcome::NotDone => Err("was applied, though its reply denies it"),
        // It may be applied at any later time, so the following steps need not see it.
        Outcome::Unknown => Ok(length),
        Outcome::Answered(reply) if ids(reply).last() == Some(&(end as u64)) => Ok(end),
        Outcome::Answered(_) => Err("got a wrong reply"),
    }
}

fn check_messages(pipeline: &Pipeline, list: &[u64]) -> Result<(), String> {
    let mut messages = pipeline.messages.iter().peekable();
    for (step, outcome) in pipeline
        .outcomes()
        .filter(|(step, _)| step.kind.publishes())
    {
        let is_heard = messages.next_if_eq(&&step.id).is_some();
        let is_undone =
            outcome == Outcome::NotDone || step.kind.appends() > 0 && !list.contains(&step.id);
        if is_heard && is_undone {
            return Err(format!("{step:?} published, though it did not happen"));
        }
        if !is_heard && pipeline.is_complete() && matches!(outcome, Outcome::Answered(_)) {
            return Err(format!("the message of {step:?} is not in its place"));
        }
    }
    match messages.next() {
        Some(id) => Err(format!("the message {id} is repeated or late")),
        None => Ok(()),
    }
}

fn check_jobs(history: &[Pipeline], lists: &Lists<'_>) -> Result<(), String> {
    let mut jobs = BTreeSet::new();
    if let Some(id) = lists[DONE]
        .iter()
        .chain(&lists[JOBS])
        .find(|id| !jobs.insert(**id))
    {
        return Err(format!("the job {id} exists twice"));
    }
    let mut undelivered: BTreeSet<_> = lists[DONE].iter().collect();
    let mut unknown_takes = 0;
    for pipeline in history {
        let list = &lists[pipeline.list.as_str()];
        for (step, outcome) in pipeline.outcomes() {
            if step.kind.pushes_job() && jobs.contains(&step.id) != list.contains(&step.id) {
                return Err(format!("{step:?} has only one of its job and its append"));
            }
            match (step.kind, outcome) {
                (Kind::TakeJob, Outcome::Unknown) => unknown_takes += 1,
                (Kind::TakeJob, Outcome::Answered(reply)) => {
                    let taken = ids(reply).first().and_then(|id| undelivered.take(id));
                    taken.ok_or_else(|| {
                        format!("{step:?} got a job that it did not take: {reply:?}")
                    })?;
                }
                _ => {}
            }
        }
    }
    if undelivered.len() > unknown_takes {
        return Err(format!(
            "the jobs {undelivered:?} reached no worker, and only {unknown_takes} replies were lost"
        ));
    }
    Ok(())
}
