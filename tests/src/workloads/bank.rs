//! Scripted transfers between accounts.
//!
//! A transfer also appends its id to a ledger, and every reply holds the ledger's length and all
//! balances. Replaying the ledger must give each reply, so the total is constant and no account is
//! overdrawn. The lengths must form a linearizable counter.

use std::collections::BTreeMap;

use super::exchange::{Command, Exchange, command, final_read, script};
use super::{Draw, Workload};
use crate::history::{Op, linearizable};

const ACCOUNTS: usize = 3;
const OPENING_BALANCE: usize = 100;
const KEYS: &str = "4 account1 account2 account3 ledger";
const READ_LEDGER: &str = "LRANGE ledger 0 -1";

const TRANSFER: &str = "\
    local from, to, amount = KEYS[ARGV[2] + 1], KEYS[ARGV[3] + 1], tonumber(ARGV[4]) \
    if tonumber(redis.call('GET', from)) >= amount then \
        redis.call('SET', from, redis.call('GET', from) - amount) \
        redis.call('SET', to, redis.call('GET', to) + amount) \
    end \
    return {redis.call('RPUSH', KEYS[4], ARGV[1]), redis.call('MGET', unpack(KEYS, 1, 3))}";

const AUDIT: &str = "return {redis.call('LLEN', KEYS[4]), redis.call('MGET', unpack(KEYS, 1, 3))}";

pub(super) struct Bank;

impl Workload for Bank {
    fn setup(&self) -> Vec<Command> {
        let open = |n| command(&format!("SET account{n} {OPENING_BALANCE}"));
        (1..=ACCOUNTS).map(open).collect()
    }

    fn next(&self, mut draw: Draw, _: &[Exchange]) -> Command {
        if draw.below(3) == 0 {
            return script("EVAL_RO", AUDIT, KEYS);
        }
        let [from, to, amount] =
            [ACCOUNTS, ACCOUNTS, OPENING_BALANCE].map(|end| draw.below(end as u64));
        let args = format!("{KEYS} {} {from} {to} {amount}", draw.id);
        script("EVAL", TRANSFER, &args)
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![script("EVAL_RO", AUDIT, KEYS), command(READ_LEDGER)]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        let states = replay(history)?;
        let mut calls = Vec::new();
        for exchange in history {
            let op = match exchange.name() {
                "EVAL" => Op::Incr,
                "EVAL_RO" if exchange.ended.is_some() => Op::Get,
                _ => continue,
            };
            let words = exchange.words();
            if exchange.ended.is_some() && !states.contains(&words) {
                return Err(format!("the ledger does not explain {exchange:?}"));
            }
            // The checker's counter is absent until its first increment.
            let length = words.into_iter().next().filter(|length| length != "0");
            calls.push(exchange.as_call(op, length));
        }
        linearizable(&calls)?;
        Ok(states.len() - 1)
    }
}

/// The reply that belongs to each length of the ledger.
fn replay(history: &[Exchange]) -> Result<Vec<Vec<String>>, String> {
    let mut transfers = BTreeMap::new();
    for exchange in history.iter().filter(|exchange| exchange.name() == "EVAL") {
        let [id, from, to, amount] = exchange.command.last_chunk().expect("four arguments");
        let numbers = [from, to, amount].map(|arg| arg.parse::<usize>().expect("a number"));
        transfers.insert(id, (exchange, numbers));
    }
    let state = |length: usize, balances: [usize; ACCOUNTS]| -> Vec<String> {
        [length]
            .iter()
            .chain(&balances)
            .map(usize::to_string)
            .collect()
    };
    let mut balances = [OPENING_BALANCE; ACCOUNTS];
    let mut states = vec![state(0, balances)];
    for id in final_read(history, READ_LEDGER)? {
        let Some((exchange, [from, to, amount])) = transfers.remove(&id) else {
            return Err(format!("transfer {id} is duplicated, or was refused"));
        };
        if balances[from] >= amount {
            balances[from] -= amount;
            balances[to] += amount;
        }
        let after = state(states.len(), balances);
        if exchange.ended.is_some() && exchange.words() != after {
            return Err(format!("the ledger gives {after:?} for {exchange:?}"));
        }
        states.push(after);
    }
    match transfers.iter().find(|(_, (sent, _))| sent.ended.is_some()) {
        Some((id, _)) => Err(format!("transfer {id} is lost")),
        None => Ok(states),
    }
}
