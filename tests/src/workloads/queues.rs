//! Lists and sorted sets as queues.

use super::delivery::Deliveries;
use super::exchange::{Command, Exchange, command, final_read};
use super::{BACKLOG, Draw, WAITER, Workload, element};

const READ_LIST: &str = "LRANGE jobs 0 -1";
const READ_INBOX: &str = "LRANGE inbox 0 -1";
const READ_ARCHIVE: &str = "LRANGE archive 0 -1";
const READ_SORTED_SET: &str = "ZRANGE jobs 0 -1";

/// A list with a backlog.
pub(super) struct List;

impl Workload for List {
    fn setup(&self) -> Vec<Command> {
        let mut push = command("RPUSH jobs");
        push.extend((0..BACKLOG).map(element));
        vec![push]
    }

    fn next(&self, mut draw: Draw, _: &[Exchange]) -> Command {
        match draw.below(4) {
            0 => command("LPOP jobs"),
            1 => command("BLPOP jobs 0.1"),
            _ => command(&format!("RPUSH jobs {}", element(draw.id))),
        }
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![command(READ_LIST)]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        deliveries(history).check(&final_read(history, READ_LIST)?)
    }
}

/// A list that is mostly empty, so that its consumer blocks. Elements move to a second list.
pub(super) struct Mailbox;

impl Workload for Mailbox {
    fn setup(&self) -> Vec<Command> {
        Vec::new()
    }

    fn next(&self, mut draw: Draw, _: &[Exchange]) -> Command {
        match (draw.client, draw.below(8)) {
            (WAITER, _) => command("BLMOVE inbox archive LEFT RIGHT 1"),
            (_, 0) => command("BLMOVE inbox archive LEFT RIGHT 0.1"),
            (_, 1) => command("LMOVE inbox archive LEFT RIGHT"),
            _ => command(&format!("RPUSH inbox {}", element(draw.id))),
        }
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![command(READ_INBOX), command(READ_ARCHIVE)]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        let (deliveries, left) = (deliveries(history), final_read(history, READ_INBOX)?);
        deliveries.check_kept(&final_read(history, READ_ARCHIVE)?, &left)?;
        let woken = deliveries.woken();
        deliveries.check(&left)?;
        Ok(woken)
    }
}

/// A priority queue. Its key has the list's name, in another database.
pub(super) struct SortedSet;

impl Workload for SortedSet {
    fn setup(&self) -> Vec<Command> {
        let mut add = command("ZADD jobs");
        add.extend((0..BACKLOG).flat_map(|id| [id.to_string(), element(id)]));
        vec![add]
    }

    fn next(&self, mut draw: Draw, _: &[Exchange]) -> Command {
        let score = draw.below(draw.id);
        match draw.below(4) {
            0 => command("ZPOPMIN jobs"),
            1 => command("BZPOPMIN jobs 0.1"),
            _ => command(&format!("ZADD jobs {score} {}", element(draw.id))),
        }
    }

    fn final_reads(&self) -> Vec<Command> {
        vec![command(READ_SORTED_SET)]
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        deliveries(history).check(&final_read(history, READ_SORTED_SET)?)
    }
}

fn deliveries(history: &[Exchange]) -> Deliveries {
    let mut deliveries = Deliveries::default();
    for exchange in history {
        let args = &exchange.command[2..];
        match exchange.name() {
            "RPUSH" => {
                for element in args {
                    deliveries.push(exchange, element, None);
                }
            }
            "ZADD" => {
                for pair in args.chunks(2) {
                    deliveries.push(exchange, &pair[1], pair[0].parse().ok());
                }
            }
            "LPOP" | "LMOVE" | "BLMOVE" | "ZPOPMIN" => {
                deliveries.pop(exchange, exchange.words().first());
            }
            "BLPOP" | "BZPOPMIN" => deliveries.pop(exchange, exchange.words().get(1)),
            _ => {}
        }
    }
    deliveries
}
