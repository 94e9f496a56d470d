//! A stream with a consumer group. Each entry is delivered once, in order, and stays pending until
//! it is acknowledged.

use super::delivery::Deliveries;
use super::exchange::{Command, Exchange, command, final_read};
use super::{BACKLOG, Draw, Workload, element};

const READ_ENTRIES: &str = "XRANGE events - +";
const READ_GROUP: &str = "XINFO GROUPS events";
const READ_PENDING: &str = "XPENDING events workers - + 100000";

pub(super) struct Group;

impl Workload for Group {
    fn setup(&self) -> Vec<Command> {
        let create = command("XGROUP CREATE events workers 0");
        (0..BACKLOG).map(add).chain([create]).collect()
    }

    fn next(&self, mut draw: Draw, history: &[Exchange]) -> Command {
        let read = format!("XREADGROUP GROUP workers client{} COUNT 1", draw.client);
        let reads = history.iter().filter(|read| read.name() == "XREADGROUP");
        let last_id = reads.rev().find_map(|read| read.words().into_iter().nth(1));
        match (draw.below(5), last_id) {
            (0, _) => command(&format!("{read} STREAMS events >")),
            (1, _) => command(&format!("{read} BLOCK 100 STREAMS events >")),
            (2, Some(id)) => command(&format!("XACK events workers {id}")),
            _ => add(draw.id),
        }
    }

    fn final_reads(&self) -> Vec<Command> {
        [READ_ENTRIES, READ_GROUP, READ_PENDING].map(command).into()
    }

    fn check(&self, history: &[Exchange]) -> Result<usize, String> {
        let mut deliveries = Deliveries::default();
        for exchange in history {
            match exchange.name() {
                "XADD" => deliveries.push(exchange, &exchange.command[4], None),
                // The reply is the key, the id, the field and the element.
                "XREADGROUP" => deliveries.pop(exchange, exchange.words().get(3)),
                _ => {}
            }
        }
        let (ids, elements): (Vec<_>, Vec<_>) = final_read(history, READ_ENTRIES)?
            .as_chunks::<3>()
            .0
            .iter()
            .map(|entry| (entry[0].clone(), entry[2].clone()))
            .unzip();
        // The only id in the group's description is the last delivered one.
        let group = final_read(history, READ_GROUP)?;
        let last = ids.iter().position(|id| group.contains(id));
        let (consumed, left) = elements.split_at(last.map_or(0, |last| last + 1));
        deliveries.check_kept(consumed, left)?;
        check_pending(history, &ids[..consumed.len()])?;
        deliveries.check(left)
    }
}

fn add(id: u64) -> Command {
    command(&format!("XADD events * job {}", element(id)))
}

fn check_pending(history: &[Exchange], delivered: &[String]) -> Result<(), String> {
    let rows = final_read(history, READ_PENDING)?;
    let pending: Vec<&String> = rows.iter().step_by(4).collect();
    if let Some(id) = pending.iter().find(|id| !delivered.contains(id)) {
        return Err(format!("{id} is pending, but was not delivered"));
    }
    for id in delivered {
        let is_ack = |ack: &&Exchange| ack.name() == "XACK" && ack.command[3] == *id;
        let acks: Vec<&Exchange> = history.iter().filter(is_ack).collect();
        let unknown = acks.iter().filter(|ack| ack.ended.is_none()).count();
        let removals = acks.iter().filter(|ack| ack.words() == ["1"]).count();
        let violation = match (pending.contains(&id), removals) {
            (true, _) if unknown < acks.len() => "is pending after XACK",
            (false, 0) if unknown == 0 => "is lost from the pending entries",
            (_, 2..) => "was acknowledged twice",
            _ => continue,
        };
        return Err(format!("{id} {violation}"));
    }
    Ok(())
}
