//! The fields of a hash and the scores of a sorted set, each checked as a linearizable register.

use std::collections::BTreeMap;

use super::exchange::{Command, Exchange, command};
use super::{BACKLOG, Draw, Workload, element};
use crate::history::{Call, Op, linearizable};

/// Clients contend for this many members. The others share their pages, and must not change.
const CONTENDED: u64 = 4;

pub(super) enum Registers {
    Hash,
    SortedSet,
}

impl Registers {
    fn set(&self, values: impl IntoIterator<Item = (String, u64)>) -> Command {
        let mut set = command(match self {
            Registers::Hash => "HSET members",
            Registers::SortedSet => "ZADD members",
        });
        set.extend(values.into_iter().flat_map(|(member, value)| match self {
            Registers::Hash => [member, value.to_string()],
            Registers::SortedSet => [value.to_string(), member],
        }));
        set
    }
}

impl Workload for Registers {
    fn setup(&self) -> Vec<Command> {
        vec![self.set((0..BACKLOG).map(|id| (element(id), 0)))]
    }

    fn next(&self, mut draw: Draw, _: &[Exchange]) -> Command {
        let (number, reads) = (draw.below(CONTENDED), draw.below(2) == 0);
        let member = element(number);
        match self {
            Registers::Hash if reads => command(&format!("HGET members {member}")),
            Registers::SortedSet if reads => command(&format!("ZSCORE members {member}")),
            // A member is either overwritten or incremented, which lets the checker prune.
            _ if number.is_multiple_of(2) => self.set([(member, draw.id)]),
            Registers::Hash => command(&format!("HINCRBY members {member} 1")),
            Registers::SortedSet => command(&format!("ZINCRBY members 1 {member}")),
        }
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![command(match self {
            Registers::Hash => "HGETALL members",
            Registers::SortedSet => "ZRANGE members 0 -1 WITHSCORES",
        })]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        let mut members: BTreeMap<String, Vec<Call>> = BTreeMap::new();
        for exchange in history {
            for (member, call) in calls(exchange, members.keys())? {
                members.entry(member).or_default().push(call);
            }
        }
        for (member, calls) in &members {
            linearizable(calls).map_err(|error| format!("{member}: {error}"))?;
        }
        // Neither the setup nor the final read counts.
        let answered = history.iter().filter_map(Exchange::reply).count();
        Ok(answered.saturating_sub(2))
    }
}

/// What an exchange does with each member.
fn calls<'a>(
    exchange: &Exchange,
    members: impl ExactSizeIterator<Item = &'a String>,
) -> Result<Vec<(String, Call)>, String> {
    let (args, words) = (&exchange.command[2..], exchange.words());
    let call = |member: &String, op, result| (member.clone(), exchange.as_call(op, result));
    let set = |member, value: &String| call(member, Op::Set(value.clone()), Some("OK".into()));
    let result = words.first().cloned();
    Ok(match exchange.name() {
        "HSET" => args.chunks(2).map(|pair| set(&pair[0], &pair[1])).collect(),
        "ZADD" => args.chunks(2).map(|pair| set(&pair[1], &pair[0])).collect(),
        "HINCRBY" => vec![call(&args[0], Op::Incr, result)],
        "ZINCRBY" => vec![call(&args[1], Op::Incr, result)],
        _ if exchange.ended.is_none() => Vec::new(),
        "HGET" | "ZSCORE" => vec![call(&args[0], Op::Get, result)],
        _ if words.len() != 2 * members.len() => {
            return Err(format!("a member is lost or duplicated: {words:?}"));
        }
        _ => members
            .map(|member| {
                let pair = words.chunks(2).find(|pair| pair[0] == *member);
                call(member, Op::Get, pair.map(|pair| pair[1].clone()))
            })
            .collect(),
    })
}
