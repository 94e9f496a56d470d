//! A scripted lock with a fencing counter.
//!
//! Acquiring and releasing both increment the counter, so it is odd exactly while the lock is held.
//! There is mutual exclusion if the counter is linearizable, each odd value has one holder, and
//! only that holder ends it.

use std::collections::BTreeMap;

use super::exchange::{Command, Exchange, command, script};
use super::{Draw, Workload};
use crate::history::{Op, linearizable};

/// Replies with what happened, the counter, and the holder if there is one.
const SOURCE: &str = "\
    local result = 'unchanged' \
    if ARGV[1] == 'acquire' and redis.call('SET', KEYS[1], ARGV[2], 'NX') then \
        result = 'acquired' \
    elseif ARGV[1] == 'release' and redis.call('GET', KEYS[1]) == ARGV[2] then \
        redis.call('DEL', KEYS[1]) \
        result = 'released' \
    end \
    if result ~= 'unchanged' then redis.call('INCR', KEYS[2]) end \
    return {result, redis.call('GET', KEYS[2]), redis.call('GET', KEYS[1])}";

pub(super) struct Lock;

impl Workload for Lock {
    fn setup(&self) -> Vec<Command> {
        vec![command("SET fence 0")]
    }

    fn next(&self, mut draw: Draw, history: &[Exchange]) -> Command {
        let client = format!("client{}", draw.client);
        let last = history.last().map(Exchange::words).unwrap_or_default();
        // Now and then a client tries to release another's lock.
        let releases = last.contains(&client) || draw.below(4) == 0;
        attempt(if releases { "release" } else { "acquire" }, &client)
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![attempt("release", "nobody")]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        let (mut calls, mut holders, mut releases) = (Vec::new(), BTreeMap::new(), 0);
        for exchange in history {
            let words = exchange.words();
            let op = match words.first().map(String::as_str) {
                Some("OK") => {
                    calls.push(exchange.as_call(Op::Set("0".into()), words.first().cloned()));
                    continue;
                }
                Some("unchanged") => Op::Get,
                result => {
                    releases += usize::from(result == Some("released"));
                    Op::Incr
                }
            };
            calls.push(exchange.as_call(op, words.get(1).cloned()));
            if let Some((fence, holder)) = holder(exchange)?
                && *holders.entry(fence).or_insert_with(|| holder.clone()) != holder
            {
                return Err(format!("two holders at {fence}: {exchange:?}"));
            }
        }
        linearizable(&calls)?;
        Ok(releases)
    }
}

fn attempt(action: &str, client: &str) -> Command {
    script("EVAL", SOURCE, &format!("2 lock fence {action} {client}"))
}

/// The counter value and the holder that a reply reveals.
fn holder(exchange: &Exchange) -> Result<Option<(u64, String)>, String> {
    let [action, client] = exchange.command.last_chunk().expect("two arguments");
    let [result, fence, holder @ ..] = &exchange.words()[..] else {
        return Ok(None);
    };
    let fence: u64 = fence.parse().map_err(|_| exchange.unexpected())?;
    let (held, acquires) = (!fence.is_multiple_of(2), action == "acquire");
    match (result.as_str(), held, holder) {
        ("acquired", true, [holder]) if holder == client => Ok(Some((fence, holder.clone()))),
        ("released", false, []) if fence > 0 => Ok(Some((fence - 1, client.clone()))),
        ("unchanged", true, [holder]) if acquires || holder != client => {
            Ok(Some((fence, holder.clone())))
        }
        ("unchanged", false, []) if !acquires => Ok(None),
        _ => Err(format!("the lock and its counter disagree: {exchange:?}")),
    }
}
